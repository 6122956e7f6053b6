// The replica's side of the halt lock: lets local clients write and forwards their commits to the primary.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "fuse/write_guard.h"
#include "server/halt/halt_api.h"
#include "server/roles/serving_role.h"
#include "storage/halt/forwarding_database.h"
#include "storage/replica/idle_timer.h"

namespace sluice::server {

class ApiClient;

/// Thread-safe.
class LocalHalts final : public HaltApi, public fuse::WriteForwarding {
 public:
  /// `primary_url` returns an empty string while no primary is known.
  LocalHalts(const NodeParts& parts, std::function<std::string()> primary_url);
  ~LocalHalts() override;

  /// Starts accepting halt requests. `replica` must stay valid until stop() returns.
  void serve(storage::Replica& replica) EXCLUDES(mutex_);
  Result<Halt> halt(const std::string& database, const std::string& id, const std::string& node) override
      EXCLUDES(mutex_);
  Result<void> end_halt(const std::string& database, const std::string& id) override EXCLUDES(mutex_);
  /// Ends all halts before the primary changes. Further commits fail, and every commit that the primary
  /// accepted is in the log. A client with an open transaction keeps SQLite's lock.
  void end_all() EXCLUDES(mutex_) { end_all(false); }
  /// Ends all halts, notifies the primary and rejects new halts.
  void stop() EXCLUDES(mutex_);

  bool may_write(std::string_view database) const override EXCLUDES(mutex_);
  bool sees_writes(std::string_view database) const override EXCLUDES(mutex_);
  bool ends_commit(const fuse::Op& op) const override;
  int before_commit(const fuse::Op& op) override;
  ThreadPool& pool() override { return *waiting_; }

 private:
  struct Held {
    std::string id;
    std::string url;  ///< the primary that granted the lock
    Epoch epoch;
    std::shared_ptr<storage::ReplicaDatabase> database;
    storage::ForwardingDatabase* forwarding = nullptr;  ///< `database`; nullptr while acquiring
    bool open = false;                                  ///< clients may write
    bool ending = false;
  };
  void end_all(bool notify_primary) EXCLUDES(mutex_);
  Result<Held> begin(const std::string& database);
  /// Allows client writes. Returns false if the primary changed or the node began to stop in the meantime.
  bool open(const std::string& database, const Held& begun) EXCLUDES(mutex_);
  void forget(const std::string& database) EXCLUDES(mutex_);
  Result<Halt> renew(const std::string& database, const std::string& id);
  Result<Held> find(std::string_view database) const EXCLUDES(mutex_);
  /// Ends write forwarding. If `notify_primary` is true, also releases the lock on the primary.
  void end_forwarding(const std::string& database, int wait_ms, bool notify_primary) EXCLUDES(mutex_);
  void release_on_primary(const std::string& database, const Held& held) const;
  storage::CommitOutcome send_commit(const std::string& database, const Held& held,
                                     const storage::LocalCommit& commit, MonotonicTime deadline) const;
  ApiClient client(const std::string& url, int answer_ms) const;
  bool is_ending(const std::string& database, const std::string& id) const EXCLUDES(mutex_);

  const NodeParts parts_;
  const std::function<std::string()> primary_url_;
  std::unique_ptr<ThreadPool> waiting_;  ///< runs forwarded commits; created by the first halt
  mutable Mutex mutex_;
  storage::Replica* replica_ GUARDED_BY(mutex_) = nullptr;
  std::map<std::string, Held, std::less<>> held_ GUARDED_BY(mutex_);
  std::atomic<bool> any_{false};  ///< !held_.empty(); read without the lock on every open and write
  std::unique_ptr<storage::apply::IdleTimer> timer_ GUARDED_BY(mutex_);  ///< created by the first halt
};

}  // namespace sluice::server
