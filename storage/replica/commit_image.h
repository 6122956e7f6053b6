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

/// Accompanies the first commit of a database, whose image is the whole file instead of a change set.
struct NewDatabase {
  std::uint32_t page_size = 0;  ///< bytes
  std::uint32_t uid = 0;
  std::uint32_t gid = 0;
  std::uint32_t mode = 0;
};

}  // namespace sluice::storage
