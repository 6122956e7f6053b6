#pragma once

#include "storage/replica/snapshot_installer.h"

namespace sluice::storage {

/// Opens a replica database from the files that a shutdown, a crash, a hot restart or a demotion has left.
/// Used once, under the apply mutex.
class ReplicaOpener {
 public:
  ReplicaOpener(ReplicaFiles& files, Checkpointer& checkpointer, SnapshotInstaller& installer)
      : files_(files), checkpointer_(checkpointer), installer_(installer) {}

  /// Files that do not match the log are not an error: the database then needs a snapshot.
  Result<void> open();

 private:
  Result<void> recover_live();
  Result<void> continue_without_space(std::unique_ptr<LiveFiles> files, const std::string& why);
  Result<void> adopt(LockedFiles held);
  Result<void> open_checkpointed(std::unique_ptr<LiveFiles> files);
  Result<bool> resume();
  Result<bool> resume_live(std::unique_ptr<LiveFiles> files, bool trusted = false);
  Result<void> publish_last();
  Result<bool> is_published(const ChangeLog::Handle& record);

  ReplicaFiles& files_;
  Checkpointer& checkpointer_;
  SnapshotInstaller& installer_;
  ReplicaContext& context_ = files_.context();
  Database& database_ = files_.database();
  ReplicaHealth& health_ = files_.health();
  const std::string& name_ = database_.name();
};

}  // namespace sluice::storage
