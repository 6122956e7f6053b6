#pragma once

#include <functional>
#include <optional>
#include <string>

#include "backup/restore/replay.h"
#include "base/temp_file.h"

namespace sluice::backup {

/// A test of a restored database file.
struct FileCheck {
  std::string tmp_dir{};
  /// Returns an error for a damaged database. Otherwise returns why it could not test the file, or an empty
  /// string. Without this function, only the checksums are compared.
  std::function<Result<std::string>(const std::string& path, const std::function<bool()>& cancelled)> run{};
};

/// Computes the checksum of a restore point, and keeps its pages in a temporary file for a FileCheck. Does
/// without the file if that would take more than half of the disk's free space.
class CheckedCopy final : public PageConsumer {
 public:
  /// `check` outlives it.
  explicit CheckedCopy(const FileCheck& check) : check_(check) {}

  Result<std::optional<ltx::Decoder::Progress>> begin(const RestorePlan& plan) override;
  Result<void> page(Pgno pgno, ByteView content) override;
  Result<Checksum> end() override { return table_.end(); }

  /// After a successful replay of `point`. Returns the result of FileCheck::run, or why there is no file. The
  /// damage of a database that was only copied in is no error, but a remark.
  Result<std::string> check(const DatabasePoint& point, const std::function<bool()>& cancelled) const;

 private:
  const FileCheck& check_;
  ChecksumTable table_;
  std::optional<TempFile> file_;
};

}  // namespace sluice::backup
