// Who leads: takes the lease, makes sure that nothing is missing, lets the node lead or follow, and ends a
// epoch in time. The protocol is docs/decisions/0009-epochs.md; docs/ARCHITECTURE.md has the states and
// threads.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "cluster/election/catch_up_plan.h"
#include "cluster/election/cluster_record.h"
#include "cluster/election/node_role.h"
#include "cluster/election/tasks.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

/// What the configuration says.
struct ElectionOptions {
  PrimaryInfo self;  ///< hostname and url of this node
  NodeId node_id;
  bool candidate = true;  ///< may become the primary
  /// http://host:port of nodes that hold data, this one may be among them. A host name with several addresses
  /// stands for all of them. Needed only until the lease store's record has them.
  std::vector<std::string> members;
  QuorumRules rules;  ///< `sync`: how many members there are, how many hold a commit
  Duration jitter = std::chrono::milliseconds(
      200);  ///< at most so long a candidate waits when the lease is free; one that is behind waits longer
  Duration ask_timeout = std::chrono::seconds(1);        ///< for the members' promises
  Duration store_timeout = std::chrono::seconds(3);      ///< for one call to the lease store
  Duration catch_up_timeout = std::chrono::seconds(60);  ///< for fetching what this node lacks
  Duration stop_time = std::chrono::milliseconds(
      500);  ///< before the lease ends writers are stopped; less than a third of its TTL
  Duration handoff_timeout = std::chrono::seconds(
      2);  ///< for the next primary to have everything, then to take the lease before others try
  Duration cut_off_timeout = std::chrono::seconds(5);  ///< a primary that has lost its quorum lets others try
  Duration retry = std::chrono::milliseconds(500);     ///< after a failure; doubles up to 16 times as long
  std::function<void(const Lease* held)>
      note_lease{};  ///< for a process after this one, see LeaseKeeperOptions::note
};

/// A text in DATA: the cluster that this node's data belong to; with a '?' behind it while the node is
/// joining that and has not all of its data yet. Empty: none.
struct ClusterIdStore {
  std::function<std::string()> load;
  std::function<Result<void>(const std::string&)> save;  ///< durable on return
};

enum class ElectionState {
  starting,     ///< the lease store was not heard yet
  following,    ///< another node is the primary
  waiting,      ///< nobody is, and this node does not try (now)
  candidate,    ///< has the lease, asks the members
  catching_up,  ///< fetches what it lacks
  leading,
  stepping_down,
  stale,    ///< it, or whoever it could reach, is too old to speak for the cluster: others, or a person
  foreign,  ///< the lease store is another cluster's
  stopped,
};
std::string_view to_string(ElectionState state);

/// For /v1/status and metrics.
struct ElectionStatus {
  ElectionState state = ElectionState::starting;
  bool candidate = false;
  Epoch epoch;  ///< of the epoch that this node stands for or leads, or of the primary that it follows
  std::optional<PrimaryInfo> primary;  ///< as the lease store said last
  std::string cluster_id;
  std::string waits_for;               ///< why nothing goes on, for people; empty: all is well
  std::string store_error;             ///< of the last call to the lease store, if that failed
  std::vector<Member> members;         ///< the record as last seen here
  std::optional<Duration> lease_left;  ///< while leading; nothing with a static lease
  std::uint64_t elections_won = 0;     ///< begun by this node since its start
  std::uint64_t leases_lost = 0;       ///< epochs that the watch had to end
  std::uint64_t handoffs = 0;
};

/// Thread-safe. `leaser` and `role` outlive it; it is `role`'s only caller.
class Election {
 public:
  Election(Tasks& tasks, Leaser& leaser, NodeRole& role, ClusterIdStore id_store, ElectionOptions options);
  /// Calls stop().
  ~Election();

  /// Before start(), for a node that took over from a process before it, clients and all. `lease`: that
  /// process's, nullptr if it had none any more. `leads`: it served as the primary, and so does this one.
  /// Without a lease that is still good writers are stopped at once, and the epoch ends as any other. The
  /// node serves already.
  void resume(std::shared_ptr<Lease> lease, bool leads);
  void start();
  /// A primary hands over to a member that is up to date, if there is one. No role changes afterwards;
  /// cancels `leaser`.
  void stop();

  ElectionStatus status() const;
  /// What another node asks for. A primary or candidate of an older epoch steps down. Errors as
  /// NodeRole::promise(), Errc::deadline.
  Result<Promise> promise(Epoch epoch, MonotonicTime deadline);
  /// On the primary: makes `node` (id as 16 hex digits, hostname or url; empty: the best) the next one.
  /// Returns when it may take the lease. Errc::read_only: not the primary; Errc::not_found; Errc::busy: it is
  /// not up to date.
  Result<void> hand_over(const std::string& node, MonotonicTime deadline);
  /// On the primary: `node` (as for hand_over()) is no member any more, so nobody waits for its answer when
  /// there is no primary. Errc::busy: what it has may not be on enough other members yet, or it is connected.
  /// Errc::read_only, Errc::not_found.
  Result<void> forget(const std::string& node, MonotonicTime deadline);
  /// `sluice promote --force`: this node takes the lease when it is free, with what it and those who answer
  /// have. May lose what others have. Errc::busy: there is a primary. Returns before it has happened;
  /// status() tells.
  Result<void> force(MonotonicTime deadline);

 private:
  class Machine;
  std::unique_ptr<Machine> machine_;
};

}  // namespace sluice::cluster
