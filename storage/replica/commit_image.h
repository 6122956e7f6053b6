#pragma once

#include <memory>
#include <optional>
#include <string>

#include "storage/ltx/decoder.h"
#include "storage/store.h"

namespace sluice::storage {

/// The bytes of a forwarded commit: in memory, or in an unlinked file under DATA/tmp if they are many. The
/// const methods are thread-safe.
class CommitImage {
 public:
  /// Only one image of `database` may be growing at a time.
  CommitImage(Store& store, const std::string& database)
      : fs_(store.fs()), spool_path_(store.tmp_dir() + "/" + escape_name(database) + ".commit") {}

  Result<void> append(ByteView bytes);
  std::uint64_t size() const { return size_; }
  /// Valid until the next append().
  ltx::Source source() const;

 private:
  FileSystem& fs_;
  const std::string spool_path_;
  std::uint64_t size_ = 0;
  Bytes memory_;
  std::unique_ptr<File> spool_;
};

/// Accompanies a commit whose image is a whole database file instead of a change set: the first commit of a
/// database, or a copy.
struct NewDatabase {
  /// The user whose rights the primary checks for a copy.
  struct Copier {
    std::uint32_t uid = 0;
    std::uint32_t gid = 0;
  };
  std::uint32_t page_size = 0;  ///< bytes; 0 for a copy
  // The attributes of a new file. A copy keeps those of an existing file.
  std::uint32_t uid = 0;
  std::uint32_t gid = 0;
  std::uint32_t mode = 0;
  std::optional<Copier> copier{};  ///< set for a copy, which may replace a database
};

}  // namespace sluice::storage
