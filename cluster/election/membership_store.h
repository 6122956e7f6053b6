#pragma once

#include "base/function_ref.h"
#include "cluster/election/election.h"

namespace sluice::cluster {

/// Caches the cluster record of the lease store and keeps the local cluster id consistent with it. Only the
/// node with the newest epoch in the record may change the record (decision 0009). Not thread-safe.
class MembershipStore {
 public:
  /// `timeout` limits each lease store call. `on_joined` receives the cluster id once that is saved.
  MembershipStore(Leaser& leaser, const Clock& clock, Duration timeout, std::function<NodeId()> self,
                  ClusterIdStore id_store, std::function<void(const std::string&)> on_joined)
      : leaser_(leaser),
        clock_(clock),
        timeout_(timeout),
        self_(std::move(self)),
        id_store_(std::move(id_store)),
        on_joined_(std::move(on_joined)) {}

  /// The record as last read or written.
  const Record& record() const { return record_; }
  /// The id of the cluster whose data this node holds; empty until the node has finished joining.
  std::string joined_cluster() const;

  Result<void> read();
  /// Compare-and-swap against the cached version. Errc::busy: the stored record has changed.
  Result<void> write(const Record& updated);
  /// Checks that this node may follow the primary. Joining finishes once the record lists the node, which
  /// then has the cluster's data. Errc::invalid_argument: the local data belongs to another cluster.
  Result<void> join(NodeRole& role);
  /// Writes `epoch` into the record, so that older primaries can no longer change it. Calls `may_continue`
  /// before each attempt and `new_id` to name a new cluster. Errc::stale_epoch, or as join().
  Result<void> claim(Epoch epoch, FunctionRef<Result<void>()> may_continue,
                     FunctionRef<std::uint64_t()> new_id);
  /// Marks exactly the `complete` members as in sync. Must precede the first commit of the epoch.
  Result<void> begin_epoch(const std::vector<Answer>& answers, const std::set<NodeId>& complete);
  /// Replaces begin_epoch() after a restore from the backup. The other nodes join again once they have the
  /// data.
  Result<void> begin_alone(Member self);

 private:
  Result<void> check_cluster_id() const;
  Result<void> adopt_cluster_id();

  Leaser& leaser_;
  const Clock& clock_;
  const Duration timeout_;
  const std::function<NodeId()> self_;
  const ClusterIdStore id_store_;
  const std::function<void(const std::string&)> on_joined_;
  Record record_;
  std::string version_;
};

}  // namespace sluice::cluster
