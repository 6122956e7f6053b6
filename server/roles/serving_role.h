// The interface of the primary and replica roles. Each role change creates a new role object; NodeParts
// refers to the components that live as long as the node.
#pragma once

#include <atomic>
#include <memory>
#include <optional>
#include <string>

#include "base/descriptor_store.h"
#include "base/thread_pool.h"
#include "fuse/orphans/orphan_fence.h"
#include "replication/sender/publisher.h"
#include "server/api/api.h"
#include "server/config/config.h"
#include "server/maintenance/volume_stamper.h"
#include "server/roles/shared_lease_state.h"
#include "server/status/status.h"
#include "storage/manifest/manifest_recorder.h"
#include "storage/store.h"

namespace sluice::server {

/// Forwards store notifications to the current role's publisher and to the event hub.
class StoreObserver final : public storage::DatabaseObserver {
 public:
  void set_publisher(std::shared_ptr<replication::Publisher> publisher) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    publisher_.swap(publisher);
  }
  std::shared_ptr<replication::Publisher> publisher() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return publisher_;
  }
  /// nullptr unless this node captures changes.
  void set_recorder(std::shared_ptr<const storage::ManifestRecorder> recorder) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    recorder_.swap(recorder);
  }
  void on_manifest_changed() const {
    if (const auto to = publisher()) to->manifest_changed();
    if (stamper_ != nullptr) stamper_->changed();
  }
  void on_appended(storage::Database& database) override {
    if (const auto to = recorder()) to->record_database(database);
    if (const auto to = publisher()) to->on_appended(database);
  }
  /// Call before the store is used.
  void set_listeners(EventHub* events, VolumeStamper* stamper) {
    events_ = events;
    stamper_ = stamper;
  }
  void on_durable(storage::Database& database) override {
    if (const auto to = publisher()) to->on_durable(database);
    if (events_ != nullptr) events_->changed(database.name());
    if (stamper_ != nullptr) stamper_->changed();
  }
  void on_removed(const std::string& name) override {
    if (const auto to = publisher()) to->on_removed(name);
  }

 private:
  std::shared_ptr<const storage::ManifestRecorder> recorder() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return recorder_;
  }

  EventHub* events_ = nullptr;
  VolumeStamper* stamper_ = nullptr;
  mutable Mutex mutex_;
  std::shared_ptr<replication::Publisher> publisher_ GUARDED_BY(mutex_);
  std::shared_ptr<const storage::ManifestRecorder> recorder_ GUARDED_BY(mutex_);
};

struct NodeParts {
  const Config& config;
  const std::string& hostname;
  const std::string& token;
  DescriptorStore* descriptors;
  storage::Store& store;
  ThreadPool& pool;
  fuse::OrphanFence& fence;
  StoreObserver& store_observer;
  const std::atomic<bool>& stopping;
  /// True for nodes that an election consults. Empty with a static lease. Set before creating a role.
  std::function<bool(NodeId)> is_member{};
  /// See replication::PublisherOptions::has_moved. Set like `is_member`.
  std::function<bool(NodeId, const std::string&)> has_moved{};
  SharedLeaseState* lease_state = nullptr;  ///< only with elections and hot restart
  /// See fuse::Mount::see_wal_writes. Set before creating a role.
  std::function<Result<void>(const std::string& database)> see_wal_writes{};
  /// See storage::ReplicaOptions::on_applied. Set before creating a role.
  std::function<void(const std::string& database)> on_applied{};
};

/// Thread-safe after serve(), except for the calls that start and stop the role. Callers share ownership, so
/// a role may still be queried after it has been replaced.
class ServingRole {
 public:
  virtual ~ServingRole() = default;
  virtual storage::Role role() const = 0;
  virtual fuse::Observer& observer() = 0;

  /// Installs this role's API callbacks.
  virtual void add_to(ApiContext& context) = 0;
  /// Adds the status fields that do not depend on the number of databases. Cheap.
  virtual void add_summary(NodeStatus& status) const = 0;
  virtual void add_databases(NodeStatus& status) const = 0;
  /// Both are empty if this node is the primary or no primary is known.
  virtual std::string primary_host() const = 0;
  virtual std::string primary_url() const = 0;
  virtual std::optional<std::int64_t> lag_ms() const = 0;
  /// Returns the position of a non-empty database. A primary captures pending commits first.
  virtual Pos position(storage::Database& database) = 0;
  virtual void scrub_found(const std::string& name, const VerifyReport& report) = 0;

  /// Shutdown step before the unmount: closes every file opened through the mount.
  virtual void release_mount() = 0;
  /// Shutdown step after the unmount.
  virtual void stop() = 0;
};

}  // namespace sluice::server
