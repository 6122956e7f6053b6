// What a node does as the primary, or as a replica. What lives as long as the node is NodeParts; a role is
// made anew each time.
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
#include "server/roles/shared_lease_state.h"
#include "server/status/status.h"
#include "storage/mount_access.h"
#include "storage/store.h"

namespace sluice::server {

/// The store's observer: the publisher of the present role, and who listens to events.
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
  void on_appended(storage::Database& database) override {
    if (const auto to = publisher()) to->on_appended(database);
  }
  /// Before the store is used.
  void set_events(EventHub* events) { events_ = events; }
  void on_durable(storage::Database& database) override {
    if (const auto to = publisher()) to->on_durable(database);
    if (events_ != nullptr) events_->changed(database.name());
  }
  void on_removed(const std::string& name) override {
    if (const auto to = publisher()) to->on_removed(name);
  }

 private:
  EventHub* events_ = nullptr;
  mutable Mutex mutex_;
  std::shared_ptr<replication::Publisher> publisher_ GUARDED_BY(mutex_);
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
  /// Is this node asked before another one becomes the primary? Empty: the lease is static. Set before a role
  /// is made.
  std::function<bool(NodeId)> is_member{};
  SharedLeaseState* lease_state =
      nullptr;  ///< where the primary is elected and another process may take this one's place
  /// See fuse::Mount. Set before a role is made.
  std::function<Result<void>(const std::string& database)> see_wal_writes{};
};

/// Thread-safe from serve() on, but for what begins and ends it. Kept by whoever still asks it when another
/// one has taken its place.
class ServingRole {
 public:
  virtual ~ServingRole() = default;
  virtual storage::Role role() const = 0;
  virtual fuse::Observer& observer() = 0;

  /// What this role adds to the API.
  virtual void add_to(ApiContext& context) = 0;
  /// Without databases and what grows with them: cheap.
  virtual void add_summary(NodeStatus& status) const = 0;
  virtual void add_databases(NodeStatus& status) const = 0;
  /// Of the primary; empty: this node is, or it is not known.
  virtual std::string primary_host() const = 0;
  virtual std::string primary_url() const = 0;
  virtual std::optional<std::int64_t> lag_ms() const = 0;
  /// Of a database that has content, after capturing what is committed.
  virtual Pos position(storage::Database& database) = 0;
  virtual void scrub_found(const std::string& name, const VerifyReport& report) = 0;

  /// The node stops. Before the mount does: nothing stays open through it.
  virtual void release_mount() = 0;
  /// … and after.
  virtual void stop() = 0;
};

}  // namespace sluice::server
