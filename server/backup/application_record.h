// Records in the root directory which version of the application runs, and with which settings (decision
// 0057).
#pragma once

#include "api/cluster_status.h"
#include "base/scheduler.h"
#include "config/config.h"
#include "fuse/capture/capture.h"
#include "server/backup/node_backup.h"

namespace sluice::server {

/// Thread-safe.
class ApplicationRecord {
 public:
  /// Returns nullptr unless the node is the primary. Does not block.
  using FindCapture = std::function<std::shared_ptr<fuse::Capture>()>;

  /// The references outlive it.
  ApplicationRecord(const Config& config, storage::Store& store, const NodeBackup& backup,
                    FindCapture capture)
      : config_(config), store_(store), backup_(backup), capture_(std::move(capture)) {}

  /// From now on, it looks at the settings every two seconds.
  void start() { scheduler_.schedule("", monotonic_now()); }
  /// Call once the backup's term has ended, which cancels an upload.
  void stop() { scheduler_.join(); }

  /// The value of storage::kVersionAttribute.
  std::string version() const;
  /// If `record` is an update, the present state first becomes a restore point. Blocks on the disk, but not
  /// on the backup. `has_left` tells whether the caller has stopped waiting, and so has let the application
  /// start.
  Result<void> set_version(backup::VersionRecord record, const std::function<bool()>& has_left)
      EXCLUDES(version_mutex_);

  enum class Upload { if_changed, always };
  /// Uploads the settings, and then makes the following restore points refer to that copy. Blocks.
  Result<void> save_settings(Upload upload) EXCLUDES(settings_mutex_, mutex_);
  /// The failure of the last such call.
  std::optional<Problem> problem() const EXCLUDES(mutex_);

 private:
  Result<void> upload_settings(Upload upload) REQUIRES(settings_mutex_);
  void look();

  const Config& config_;
  storage::Store& store_;
  const NodeBackup& backup_;
  const FindCapture capture_;
  Mutex version_mutex_{"ApplicationRecord.version"};
  Mutex settings_mutex_{"ApplicationRecord.settings"};
  /// The upload is repeated then, in case the store has lost the object.
  MonotonicTime repeat_at_{};                          ///< only for look()
  std::string reference_ GUARDED_BY(settings_mutex_);  ///< of the last attempt
  mutable Mutex mutex_{"ApplicationRecord"};
  std::optional<Problem> problem_ GUARDED_BY(mutex_);
  Scheduler scheduler_{"settings", 1, [this](const std::string&) { look(); }};
};

}  // namespace sluice::server
