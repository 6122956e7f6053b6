// Compares every page of a database with its recorded checksum (I3).
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "storage/database.h"

namespace sluice::server {

inline constexpr const char* kIntegritySkipped = "skipped (the database is encrypted)";

struct VerifyReport {
  Pos pos;                      ///< position at which the database checksum was compared
  std::uint32_t pages = 0;      ///< number of pages read
  std::vector<Pgno> bad_pages;  ///< content differs from the recorded checksum (at most 65536 are listed)
  std::uint64_t bad_count = 0;
  std::uint64_t unknown = 0;   ///< pages whose checksum was not on record and was computed now
  bool sum_matches = false;    ///< XOR of all page checksums equals pos.checksum
  std::uint64_t repaired = 0;  ///< number of damaged pages that were repaired
  std::string integrity;       ///< PRAGMA integrity_check: "ok", findings, or empty (not requested)
  bool ok() const {
    return bad_count == 0 && sum_matches &&
           (integrity.empty() || integrity == "ok" || integrity == kIntegritySkipped);
  }
};

struct VerifyOptions {
  std::function<bool()> cancelled;
  std::uint32_t batch_pages = 64;  ///< pages read per acquisition of the commit lock
  /// Called with no lock held before the batch that starts at page `first`. May block.
  std::function<void(Pgno first, std::uint32_t page_size)> before_batch;
};

/// Blocks. Errors: cancelled, busy (a rollback-journal transaction stayed open), unavailable, I/O errors.
Result<VerifyReport> verify_database(storage::Database& database, const VerifyOptions& options);

std::string verify_json(const std::string& name, const VerifyReport& report);

}  // namespace sluice::server
