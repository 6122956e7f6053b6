// The election's own thread and what it knows (election.h is the interface).
#pragma once

#include <deque>
#include <map>
#include <random>

#include "base/mutex.h"
#include "cluster/election/election.h"
#include "cluster/election/lease_keeper.h"

namespace sluice::cluster {

class Election::Machine {
 public:
  Machine(Tasks& tasks, Leaser& leaser, NodeRole& role, ClusterIdStore id_store, ElectionOptions options);

  void resume(std::shared_ptr<Lease> lease, bool leads) EXCLUDES(mutex_);  ///< before run()
  void run() EXCLUDES(mutex_);                                             ///< the thread "election"
  void watch_store() EXCLUDES(mutex_);  ///< the thread "lease-store": waits for another primary
  void stop() EXCLUDES(mutex_);         ///< asks run() to hand over and to return
  /// Runs `job` on the election's thread. Errc::deadline: it was not run.
  Result<void> call(std::function<void()> job, MonotonicTime deadline) EXCLUDES(mutex_);

  ElectionStatus status() const EXCLUDES(mutex_);
  Result<Promise> promise(Epoch epoch) EXCLUDES(mutex_);
  Result<void> hand_over(const std::string& node) EXCLUDES(mutex_);
  Result<void> force() EXCLUDES(mutex_);
  Result<void> forget(const std::string& node) EXCLUDES(mutex_);

  Tasks& tasks_;
  Leaser& leaser_;
  std::unique_ptr<Tasks::Task> thread_;
  std::unique_ptr<Tasks::Task> store_thread_;

 private:
  struct Job {
    std::function<void()> body;
    enum { waiting, running, done, given_up } state = waiting;
    std::unique_ptr<Wakeup> changed;
  };

  // election.cc
  MonotonicTime now() { return tasks_.clock().now(); }
  MonotonicTime in(Duration d) { return now() + d; }
  bool stopping() const EXCLUDES(mutex_);
  bool forced() { return now() < forced_until_; }
  void wait_until(MonotonicTime time) EXCLUDES(mutex_);  ///< or something happened; runs jobs
  void run_jobs() EXCLUDES(mutex_);
  void set_state(ElectionState state, std::string waits_for = "") EXCLUDES(mutex_);
  void without_lease() EXCLUDES(mutex_);
  void follow(const PrimaryInfo& primary) EXCLUDES(mutex_);
  void consider_candidacy() EXCLUDES(mutex_);
  Duration patience(const Record& record);
  Duration random_up_to(Duration most);
  void fail(const Error& error, ElectionState state) EXCLUDES(mutex_);

  // election_record.cc
  Result<void> read_record() EXCLUDES(mutex_);
  Result<void> write_record(const Record& record) EXCLUDES(mutex_);
  Result<void> claim_record() EXCLUDES(mutex_);
  Result<void> begin_record(const std::vector<Answer>& answers, const std::set<NodeId>& complete)
      EXCLUDES(mutex_);
  void update_record() EXCLUDES(mutex_);
  void note_in_sync();
  bool update_members(Record& record);
  Result<void> check_cluster(const Record& record);
  Result<void> join_cluster() EXCLUDES(mutex_);
  Result<void> adopt_cluster_id(const std::string& id) EXCLUDES(mutex_);
  std::string joined_cluster() const;

  // election_epoch.cc
  void stand() EXCLUDES(mutex_);
  Result<void> take_over() EXCLUDES(mutex_);
  std::vector<Member> members_to_ask() const;
  std::vector<Answer> ask_members(std::vector<Member>& silent) EXCLUDES(mutex_);
  Result<void> fetch(const Lacking& lacking) EXCLUDES(mutex_);
  Result<void> still_ours();
  void lead_on() EXCLUDES(mutex_);
  void take_up_record() EXCLUDES(mutex_);
  bool cut_off();
  void end_epoch(ElectionState state) EXCLUDES(mutex_);
  std::optional<Member> successor(const std::string& node, std::string& why_not);

  NodeRole& role_;
  const ClusterIdStore id_store_;
  const ElectionOptions options_;
  const bool static_;  ///< the configuration decides: no record, nobody is asked
  std::mt19937_64 random_;
  const std::unique_ptr<Wakeup> wakeup_;
  const std::unique_ptr<Wakeup> store_wakeup_;

  // Of the election's thread alone.
  Epoch epoch_;  ///< that this node stands for or leads; 0: none
  bool leading_ = false;
  bool deposed_ = false;  ///< promised to a later epoch
  bool resumed_ = false;  ///< the epoch began in a process before this one, and its record was not read yet
  std::optional<PrimaryInfo> following_;
  Record record_;        ///< as last read or written
  std::string version_;  ///< of that
  MonotonicTime record_due_{};
  std::map<NodeId, MonotonicTime> in_sync_since_;
  std::map<NodeId, MonotonicTime> in_sync_until_;
  std::map<NodeId, MonotonicTime> connected_;  ///< when a member was last seen so in this epoch
  std::optional<MonotonicTime> stand_at_;      ///< set when the lease became free
  MonotonicTime not_before_{};
  unsigned failures_ = 0;
  MonotonicTime forced_until_{};  ///< `sluice promote --force` counts until then
  std::optional<MonotonicTime>
      cut_off_at_;  ///< when the last sight of a quorum is too old; set when there was one

  mutable Mutex mutex_;
  ElectionStatus status_ GUARDED_BY(mutex_);
  std::deque<std::shared_ptr<Job>> jobs_ GUARDED_BY(mutex_);
  bool heard_ GUARDED_BY(mutex_) = false;  ///< status_.primary is what the store said
  bool stopping_ GUARDED_BY(mutex_) = false;

  LeaseKeeper keeper_;  // last: its threads use the others
};

}  // namespace sluice::cluster
