// Records a primary's changes of names and of ordinary files in the manifest (docs/internals/files.md).
#pragma once

#include <atomic>
#include <optional>

#include "fuse/capture/capture.h"
#include "fuse/tree_quorum.h"

namespace sluice::fuse {

/// Without CaptureOptions::recorder, it records nothing. Thread-safe.
class PrimaryTree final : public TreeObserver, public FileObserver {
 public:
  /// The arguments outlive this object.
  PrimaryTree(storage::CaptureContext& context, const CaptureOptions& options)
      : context_(context), options_(options) {}

  /// With `sync`, call it before any other function. `quorum` outlives its use.
  void use_quorum(TreeQuorum* quorum) { quorum_ = quorum; }
  /// See Capture::refuse_tree_changes().
  void refuse_changes() { refuses_changes_ = true; }
  /// Publishes every write that has ended (I18). The caller may hold a commit lock.
  void publish_all(storage::OpenFileRule rule = storage::OpenFileRule::all) const;
  /// The same, for a commit.
  void publish_for_commit();
  /// Runs `rename`, whose entry_moved() the caller records itself.
  static int without_recording_move(FunctionRef<int()> rename);

  TreeAccess access() const override;
  void entry_changed(const std::string& path) override;
  void entry_moved(const std::string& from, const std::string& to) override;
  void attributes_changed(const std::string& path) override;
  TreeQuorum* quorum() override { return quorum_; }

  Published publish(const storage::FilePtr& file, Publication occasion) override;
  bool publishes_at_close() const override { return !options_.is_only_writer; }
  std::uint64_t file_commits() const override { return file_commits_; }
  bool has_unsynced_tree() const override;
  Published sync_tree(const std::string& path) override { return replicate({path}); }

 private:
  Published replicate(const std::vector<std::string>& paths);

  storage::CaptureContext& context_;
  const CaptureOptions& options_;
  TreeQuorum* quorum_ = nullptr;
  std::atomic<bool> refuses_changes_{false};
  std::atomic<std::uint64_t> file_commits_{0};
  std::atomic<storage::Manifest::Cursor> synced_end_{0};  ///< of the last replicate() that has succeeded
};

}  // namespace sluice::fuse
