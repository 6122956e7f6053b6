#include "replication/sender/history_check.h"

#include <algorithm>

#include "base/check.h"

namespace sluice::replication {
namespace {

using storage::Lineage;
using storage::LineageEpoch;

/// True if an election or the operator has chosen this node's data over the replica's. `common` is the last
/// epoch of `own` that the replica has.
bool may_rewind(const Lineage& own, const LineageEpoch& common, const Hello& hello,
                const HistoryCheck& replica) {
  const LineageEpoch& last = replica.lineage.epochs.back();
  if (last.is_same(own.epochs.back())) {
    // The replica has accepted this epoch before, and was interrupted while it caught up.
    const bool has_adopted = hello.adopted == last.number && replica.adopted_from == last.primary;
    return !has_adopted && (last.is_elected() || !hello.databases.is_partial());
  }
  bool only_elections = common.is_elected() && own.number() > last.number;
  for (const LineageEpoch* later = &common; later++ != own.current();) {
    if (later->start == storage::EpochStart::static_lease_on_copy) return false;
    only_elections = only_elections && later->is_elected();
  }
  // In a manual failover, the operator makes the former primary a replica.
  return only_elections || last.primary == hello.node_id;
}

/// True if the replica's cluster has lost all disks, and has gone on from its backup.
bool is_restored_since(const Lineage& own, const Lineage& replica) {
  return own.cluster == replica.cluster && !own.epochs.empty() && !replica.is_static() &&
         own.epochs.front().start == storage::EpochStart::restoring_election &&
         own.epochs.front().number > replica.number();
}

/// True if this node, a replica too, may just not have received all that the other one has. Once it has
/// caught up (`is_synced`), it lacks only commits of the present epoch, and none of those is ever discarded.
bool trails(const storage::Store& store, const Lineage& own, const HistoryCheck& replica,
            const std::vector<Positions::Entry>& positions, bool is_synced) {
  const auto may_follow = [&](Epoch epoch) { return !is_synced || epoch == own.number(); };
  if (store.manifest().version().sequence < replica.manifest && may_follow(replica.lineage.number()))
    return true;
  return std::ranges::any_of(positions, [&](const Positions::Entry& entry) {
    const auto database = store.find(entry.name);
    return database != nullptr && database->pos().txid < entry.pos.txid && may_follow(entry.epoch);
  });
}

/// True if the replica's manifest has changed since this node left `common`.
bool lacks_metadata(const Lineage& own, const LineageEpoch& common, const HistoryCheck& replica) {
  if (&common == own.current()) return false;
  // A primary sends metadata before it is durable, so a crash may undo the last changes on the same disk.
  const bool has_restarted = (&common + 1)->primary == common.primary;
  if (has_restarted && common.is_same(replica.lineage.epochs.back())) return false;
  const Txid end = own.end_of(common, storage::kManifestKey);
  return end != Txid(0) && end.value() < replica.manifest;
}

/// True if `own` has the epoch that the replica knows under `number`. Two static primaries can take one
/// number.
bool has_epoch(const Lineage& own, Epoch number, const Hello& hello) {
  const LineageEpoch* const epoch = own.at_or_before(number);
  if (epoch == nullptr || epoch->number != number) return false;
  return !hello.history || number != hello.adopted || hello.history->adopted_from == epoch->primary;
}

}  // namespace

bool is_discarded(const Lineage& own, const Positions::Entry& replica, const Hello& hello) {
  if (replica.epoch == Epoch(0) || replica.pos.checksum == kEmptyChecksum) return false;
  const Epoch reached =
      has_epoch(own, hello.adopted, hello) ? std::max(replica.epoch, hello.adopted) : replica.epoch;
  const bool is_within_lineage = own.at_or_before(reached) != nullptr && reached <= own.number();
  if (!has_epoch(own, reached, hello)) return is_within_lineage;
  return storage::last_shared_txid(storage::log_key(replica.name), {own, reached, replica.pos.txid},
                                   {own, own.number(), Txid(UINT64_MAX)}) < replica.pos.txid;
}

Result<void> check_history(const storage::Store& store, const Hello& hello,
                           const std::vector<Positions::Entry>& positions, Checker checker) {
  const bool relays = checker == Checker::synced_replica;
  CHECK(hello.history);
  const HistoryCheck& replica = *hello.history;
  const auto lineage = store.epochs().lineage();
  const Lineage& own = *lineage;
  const Lineage& theirs = replica.lineage;
  const LineageEpoch* const common = storage::last_common_epoch(own, theirs);
  if (common != nullptr && !own.is_static() && !theirs.is_static() && theirs.number() > own.number())
    return make_error(Errc::stale_epoch,
                      fmt::format("the replica follows epoch {}, but its upstream node is still in epoch {}",
                                  theirs.number(), own.number()));
  const bool may_trail = checker != Checker::primary && common != nullptr && !own.is_static();
  if (may_trail && trails(store, own, replica, positions, relays))
    return make_error(Errc::stale_epoch, "the upstream node is a replica that has not received as much yet");
  if (common != nullptr ? may_rewind(own, *common, hello, replica) : is_restored_since(own, theirs))
    return {};
  const bool knows_epoch = common != nullptr && common->is_same(theirs.epochs.back());
  const bool has_ended_epoch = knows_epoch && common != own.current();

  const auto contains = [&](const Positions::Entry& entry) -> bool {
    const storage::LogKey key = storage::log_key(entry.name);
    const auto database = store.find(entry.name);
    std::optional<Pos> logged;
    if (database != nullptr) logged = database->log().position_at(entry.pos.txid);
    if (logged == entry.pos) return true;
    // A node that joined after a database was deleted has no record of it.
    if (entry.pos.checksum == kEmptyChecksum && (!has_ended_epoch || own.end_of(*common, key) == Txid(0)))
      return true;
    if (database == nullptr) return relays && knows_epoch && !has_ended_epoch;
    if (logged) return false;
    // The log does not reach the position.
    const storage::Relation relation = storage::compare(key, {own, own.number(), database->pos().txid},
                                                        {theirs, theirs.number(), entry.pos.txid});
    return relation == storage::Relation::ahead || relation == storage::Relation::same;
  };
  const auto lost = std::find_if_not(positions.begin(), positions.end(), contains);
  if (lost == positions.end()) {
    if (common == nullptr || !lacks_metadata(own, *common, replica)) return {};
    return make_error(Errc::position,
                      "the upstream node lacks changes of owners, modes, directories or links, because its "
                      "data is older or was restored from a copy");
  }
  return make_error(
      Errc::position,
      fmt::format("the upstream node lacks TXID {} of {}, because {}", lost->pos.txid, lost->name,
                  common != nullptr ? "its data is older or was restored from a copy"
                                    : "it started on an empty disk or belongs to another cluster"));
}

}  // namespace sluice::replication
