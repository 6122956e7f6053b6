// The primary's side of the halt lock: grants a replica exclusive, time-limited write access to a database.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "fuse/capture/capture.h"
#include "server/halt/halt_api.h"
#include "server/roles/serving_role.h"
#include "storage/halt/halted_database.h"
#include "storage/replica/idle_timer.h"
#include "storage/wal/wal_index_process.h"

namespace sluice::server {

/// Thread-safe.
class HaltGrants final : public HaltApi {
 public:
  /// `capture` must outlive this object.
  HaltGrants(const NodeParts& parts, Epoch epoch, fuse::Capture& capture);
  ~HaltGrants() override { end_all(); }

  /// Starts granting locks. Call once the mount serves; `access` must stay valid until end_all() returns.
  void serve(storage::MountAccess& access) EXCLUDES(mutex_);
  Result<Halt> halt(const std::string& database, const std::string& id, const std::string& node) override
      EXCLUDES(mutex_);
  Result<void> end_halt(const std::string& database, const std::string& id) override EXCLUDES(mutex_);
  Result<void> commit_halted(const std::string& database, const std::string& id, Epoch epoch,
                             const std::string& image) override EXCLUDES(mutex_);
  /// Ends all grants at the end of the epoch and rejects further grants and commits. Does not wait for I/O.
  void end_all() EXCLUDES(mutex_);

 private:
  struct Grant {
    std::string id;
    std::string node;
    std::shared_ptr<storage::apply::HaltedDatabase> database;  ///< nullptr while acquiring SQLite's locks
  };
  Result<Halt> renew(const std::string& database, const std::string& id) EXCLUDES(mutex_);
  Result<std::shared_ptr<storage::apply::HaltedDatabase>> find(const std::string& database,
                                                               const std::string& id) EXCLUDES(mutex_);
  Result<std::shared_ptr<storage::apply::HaltedDatabase>> take(const std::string& database) EXCLUDES(mutex_);
  void expired(const std::string& database) EXCLUDES(mutex_);

  const NodeParts parts_;
  const Epoch epoch_;
  fuse::Capture& capture_;
  Mutex mutex_;
  storage::MountAccess* access_ GUARDED_BY(mutex_) = nullptr;
  std::unique_ptr<storage::apply::WalIndexProcess> wal_index_process_ GUARDED_BY(mutex_);
  std::map<std::string, Grant> grants_ GUARDED_BY(mutex_);
  std::unique_ptr<storage::apply::IdleTimer> timer_ GUARDED_BY(mutex_);  ///< created by the first grant
};

}  // namespace sluice::server
