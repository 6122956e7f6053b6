#include "cluster/election/membership_store.h"

#include "base/check.h"

namespace sluice::cluster {

std::string MembershipStore::joined_cluster() const {
  std::string id = id_store_.load();
  return id.ends_with('?') ? std::string() : id;
}

Result<void> MembershipStore::read() {
  TRY_ASSIGN(const ClusterRecord stored, leaser_.read_record(clock_.now() + timeout_));
  TRY_ASSIGN(record_, parse_record(stored.text));
  version_ = stored.version;
  return {};
}

Result<void> MembershipStore::write(const Record& updated) {
  CHECK(updated.epoch >= record_.epoch);
  TRY_ASSIGN(version_, leaser_.write_record({encode_record(updated), version_}, clock_.now() + timeout_));
  record_ = updated;
  return {};
}

Result<void> MembershipStore::join(NodeRole& role) {
  TRY(read());
  TRY(check_cluster_id());
  if (!joined_cluster().empty()) return {};
  if (record_.cluster_id.empty())
    return make_error(Errc::unavailable, "the first primary has not initialized the cluster yet");
  if (record_.find(self_()) != nullptr) return adopt_cluster_id();
  if (!id_store_.load().empty()) return {};
  TRY_ASSIGN(const Promise own, role.promise(role.newest_epoch()));
  if (own.databases.empty()) return id_store_.save(record_.cluster_id + "?");
  return make_error(Errc::invalid_argument, "this node has databases that do not belong to cluster " +
                                                record_.cluster_id +
                                                "; join with an empty data directory, then import them");
}

Result<void> MembershipStore::claim(Epoch epoch, FunctionRef<Result<void>()> may_continue,
                                    FunctionRef<std::uint64_t()> new_id) {
  constexpr int kClaimAttempts = 5;
  for (int attempt = 1;; ++attempt) {
    TRY(may_continue());
    TRY(read());  // on every attempt: a write may have succeeded although its response was lost
    TRY(check_cluster_id());
    if (record_.epoch > epoch) return make_error(Errc::stale_epoch, "a later epoch has already begun");
    Record claimed = record_;
    claimed.epoch = epoch;
    if (claimed.cluster_id.empty()) claimed.cluster_id = joined_cluster();
    if (claimed.cluster_id.empty()) claimed.cluster_id = to_hex(new_id());
    Result<void> written = write(claimed);
    if (written.has_value() || attempt == kClaimAttempts) return written;
  }
}

Result<void> MembershipStore::begin_epoch(const std::vector<Answer>& answers,
                                          const std::set<NodeId>& complete) {
  Record updated = record_;
  updated.preferred = NodeId(0);
  const bool first = updated.members.empty();
  for (const Answer& answer : answers) {
    const NodeId id = answer.promise.id;
    if (updated.find(id) == nullptr && (id == self_() || (first && complete.contains(id))))
      updated.members.push_back(answer.member);
    // A node at a new URL may be an outdated clone, so it takes the member's place only if it is complete.
    Member* const member = updated.find(id);
    if (member != nullptr && complete.contains(id))
      *member = {id, answer.member.hostname, answer.url(), false, answer.promise.adopted};
  }
  for (Member& member : updated.members) member.in_sync = complete.contains(member.id);
  TRY(write(updated));
  return adopt_cluster_id();
}

Result<void> MembershipStore::begin_alone(Member self) {
  Record updated = record_;
  updated.preferred = NodeId(0);
  self.in_sync = true;
  updated.members = {std::move(self)};
  TRY(write(updated));
  return adopt_cluster_id();
}

Result<void> MembershipStore::check_cluster_id() const {
  std::string own = id_store_.load();
  if (own.ends_with('?')) own.pop_back();
  if (own.empty() || record_.cluster_id.empty() || own == record_.cluster_id) return {};
  return make_error(Errc::invalid_argument,
                    "this node's data belongs to cluster " + own + ", but the lease store holds cluster " +
                        record_.cluster_id +
                        "; correct the lease configuration, or join with an empty data directory");
}

Result<void> MembershipStore::adopt_cluster_id() {
  CHECK(!record_.cluster_id.empty());
  if (joined_cluster() == record_.cluster_id) return {};
  TRY(id_store_.save(record_.cluster_id));
  on_joined_(record_.cluster_id);
  return {};
}

}  // namespace sluice::cluster
