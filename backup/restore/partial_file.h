#pragma once

#include <string>

#include "backup/restore/replay.h"
#include "base/os.h"
#include "storage/snapshot/image_file.h"

namespace sluice::backup {

/// Assembles a database in a staging file. A second file, PATH.progress, lets a later process resume the
/// download of the snapshot. The caller makes sure that only one process uses the path.
class PartialFile final : public PageConsumer {
 public:
  /// `source_url` identifies the backup, so that the progress of another one is ignored.
  PartialFile(FileSystem& fs, std::string path, std::string source_url)
      : fs_(fs), path_(std::move(path)), source_url_(std::move(source_url)) {}

  Result<std::optional<ltx::Decoder::Progress>> begin(const RestorePlan& plan) override;
  Result<void> page(Pgno pgno, ByteView content) override;
  Result<void> reached(const ltx::Decoder::Progress& progress) override;
  void discard() override { ignore_error(fs_.unlink(progress_path()), "the file may not exist"); }
  /// Syncs the file. Reads back only the pages that an earlier process has written.
  Result<Checksum> end() override;
  /// After end().
  HashedPages take_checksums() { return {point_.page_size, std::move(checksums_)}; }

  const std::string& path() const { return path_; }
  /// True if a later process can resume.
  bool has_progress() const;
  /// Removes both files, as far as they exist.
  void remove();

 private:
  struct Saved;
  std::string progress_path() const { return path_ + ".progress"; }
  Result<void> save(const ltx::Decoder::Progress& progress);
  std::optional<ltx::Decoder::Progress> load(const RestorePlan& plan) const;

  FileSystem& fs_;
  const std::string path_;
  const std::string source_url_;
  std::optional<storage::ImageFile> image_;
  DatabasePoint point_;
  std::vector<Checksum> checksums_;  ///< as in HashedPages; 0 for a page that has not arrived since begin()
  std::uint64_t snapshot_id_ = 0;
  std::uint64_t saved_offset_ = 0;
};

}  // namespace sluice::backup
