// The halt lock on a replica: the databases that clients of this node may write with the primary's leave.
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

class HttpClient;

/// Thread-safe.
class LocalHalts final : public HaltApi, public fuse::WriteForwarding {
 public:
  /// `primary_url`: empty while none is known.
  LocalHalts(const NodeParts& parts, std::function<std::string()> primary_url);
  ~LocalHalts() override;

  /// Before that nothing can be halted. `replica` outlives stop().
  void serve(storage::Replica& replica) EXCLUDES(mutex_);
  Result<Halt> halt(const std::string& database, const std::string& id, const std::string& node) override
      EXCLUDES(mutex_);
  Result<void> end_halt(const std::string& database, const std::string& id) override EXCLUDES(mutex_);
  /// Another primary comes, or this node becomes it: no commit of a client succeeds any more, and what the
  /// primary has taken is in the log. Who does not end his transaction in `wait_ms` keeps SQLite's lock.
  void end_all(int wait_ms = 0) EXCLUDES(mutex_) { end_all(wait_ms, false); }
  /// … for good. The primary is told.
  void stop() EXCLUDES(mutex_);

  bool may_write(std::string_view database) const override EXCLUDES(mutex_);
  bool sees_writes(std::string_view database) const override EXCLUDES(mutex_);
  bool ends_commit(const fuse::Op& op) const override;
  int before_commit(const fuse::Op& op) override;
  ThreadPool& pool() override { return *waiting_; }

 private:
  struct Held {
    std::string id;
    std::string url;  ///< of the primary that gave it
    Epoch epoch;
    std::shared_ptr<storage::ReplicaDatabase> database;
    storage::ForwardingDatabase* forwarding = nullptr;  ///< the same; nullptr: it begins
    bool open = false;                                  ///< clients may write
    bool ending = false;
  };
  void end_all(int wait_ms, bool tell) EXCLUDES(mutex_);
  Result<Held> begin(const std::string& database);
  /// False: meanwhile another primary has come, or this node stops.
  bool open(const std::string& database, const Held& begun) EXCLUDES(mutex_);
  void forget(const std::string& database) EXCLUDES(mutex_);
  Result<Halt> renew(const std::string& database, const std::string& id);
  Result<Held> find(std::string_view database) const EXCLUDES(mutex_);
  /// `tell` the primary.
  void take_back(const std::string& database, int wait_ms, bool tell) EXCLUDES(mutex_);
  void give_back(const std::string& database, const Held& held) const;
  storage::CommitOutcome send_commit(const std::string& database, const Held& held,
                                     const storage::LocalCommit& commit, MonotonicTime deadline) const;
  HttpClient client(const std::string& url, int answer_ms) const;
  bool is_ending(const std::string& database, const std::string& id) const EXCLUDES(mutex_);

  const NodeParts parts_;
  const std::function<std::string()> primary_url_;
  std::unique_ptr<ThreadPool>
      waiting_;  ///< for commits that wait for the primary; there since the first halt
  mutable Mutex mutex_;
  storage::Replica* replica_ GUARDED_BY(mutex_) = nullptr;
  std::map<std::string, Held, std::less<>> held_ GUARDED_BY(mutex_);
  std::atomic<bool> any_{false};  ///< held_ is not empty: every open and write asks
  std::unique_ptr<storage::apply::IdleTimer> timer_ GUARDED_BY(mutex_);  ///< since the first halt
};

}  // namespace sluice::server
