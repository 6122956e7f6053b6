// Decides which bytes of one version of an ordinary file a replica requests, and stores them (decision 0045).
#pragma once

#include <deque>

#include "replication/wire/frames.h"
#include "storage/tree/content/staged_file.h"

namespace sluice::replication {

/// Not thread-safe; its functions block on the disk. Answers must come in the order of the requests.
class FileTransfer {
 public:
  /// The most bytes of one request. They must cross a slow link within the quorum's timeout.
  static constexpr std::uint64_t kPieceBytes = 256u << 10;

  /// `path` is the file's name upstream, and `staged_path` is absolute. `base` is this node's version, if
  /// any.
  FileTransfer(storage::FileTable& table, FileSystem& fs, std::string path, storage::FileVersion version,
               storage::Revision base, std::string staged_path)
      : table_(table),
        fs_(fs),
        path_(std::move(path)),
        version_(std::move(version)),
        base_(std::move(base)),
        staged_path_(std::move(staged_path)) {}

  const std::string& path() const { return path_; }
  const storage::FileVersion& version() const { return version_; }
  const std::string& staged_path() const { return staged_path_; }

  /// nullopt if it has to wait for an answer, or is complete. After an error of this function or of
  /// received(), only discard() may follow. Errc::corrupt blames the upstream node, and any other error this
  /// node's disk.
  Result<std::optional<FileRequest>> next_request();
  Result<void> received(const FileRequest& request, ByteView payload);
  /// True once next_request() has found the whole version present and correct.
  bool is_complete() const { return is_complete_; }
  /// True if the staged file of a complete transfer must be synced before finish().
  bool needs_sync() const { return staged_->is_whole(); }
  storage::ContentPtr finish() { return staged_->finish(); }
  void discard();

 private:
  /// Each attempt follows a wrong digest of the one before it.
  enum class Attempt {
    none,
    direct,        ///< a small file, or the new end of a file that has probably grown: one round trip
    by_digests,    ///< compares the blocks of each group that differs
    without_base,  ///< the same, in case this node's own bytes are damaged
  };

  Result<void> begin_next_attempt();
  /// The bytes that a direct attempt would fetch; empty if it is not worth trying.
  storage::ByteRange direct_range() const;

  storage::FileTable& table_;
  FileSystem& fs_;
  const std::string path_;
  const storage::FileVersion version_;
  const storage::Revision base_;
  const std::string staged_path_;
  Attempt attempt_ = Attempt::none;
  std::optional<storage::StagedFile> staged_;
  std::deque<std::uint64_t> groups_;       ///< whose digests are not requested yet
  std::deque<storage::ByteRange> ranges_;  ///< that are not requested yet
  std::map<std::uint64_t, std::uint64_t>
      group_ends_;  ///< the group that a piece completes, by that piece's end
  std::size_t unanswered_ = 0;
  bool is_complete_ = false;
};

}  // namespace sluice::replication
