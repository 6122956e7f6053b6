#include "replication/sender/history_check.h"

#include <algorithm>

#include "storage/timeline_store.h"

namespace sluice::replication {
namespace {

std::optional<std::uint64_t> last_common_timeline(const storage::Lineage& own, const HistoryCheck& replica) {
  const auto common = std::find_first_of(replica.timelines.rbegin(), replica.timelines.rend(),
                                         own.timelines.begin(), own.timelines.end());
  return common == replica.timelines.rend() ? std::nullopt : std::optional(*common);
}

// True if this node ended the last common timeline when it started on a copied or restored data directory.
bool continues_from_copy(const storage::Store& store, const storage::Lineage& own,
                         const HistoryCheck& replica) {
  const auto common = last_common_timeline(own, replica);
  const auto end = common ? store.timelines().end_of(*common) : std::nullopt;
  return end && end->on_copy();
}

// True if the replica's manifest has changed since this node left their last common timeline.
bool lacks_metadata(const storage::Store& store, const storage::Lineage& own, const HistoryCheck& replica) {
  const auto common = last_common_timeline(own, replica);
  if (!common) return false;
  // A primary sends metadata before it is durable, so a crash may undo the last changes on the same disk.
  const bool same_node = replica.primary == NodeId(0) || replica.primary == store.node_id();
  if (same_node && *common == replica.timeline) return false;
  const auto end = store.timelines().end_of(*common);
  return end && end->manifest() != 0 && end->manifest() < replica.manifest;
}

}  // namespace

Result<void> check_history(const storage::Store& store, const HistoryCheck& replica,
                           const std::vector<Positions::Entry>& positions, bool relays) {
  const storage::Lineage own = store.timelines().lineage();
  // A member of an elected cluster may have no timelines, so a common database has to identify the cluster.
  const auto is_known = [&store](const Positions::Entry& entry) { return store.find(entry.name) != nullptr; };
  const bool same_cluster = replica.root != 0 ? replica.root == own.root
                                              : std::any_of(positions.begin(), positions.end(), is_known);
  if (same_cluster && replica.may_rewind && !continues_from_copy(store, own, replica)) return {};
  const bool shared = replica.timeline == 0 || std::find(own.timelines.begin(), own.timelines.end(),
                                                         replica.timeline) != own.timelines.end();
  const auto end = store.timelines().end_of(replica.timeline);

  const auto contains = [&](const Positions::Entry& entry) -> bool {
    const auto database = store.find(entry.name);
    std::optional<Pos> logged;
    if (database != nullptr) logged = database->log().position_at(entry.pos.txid);
    if (logged == entry.pos) return true;
    // A node that joined after a database was deleted has no record of it.
    if (entry.pos.checksum == kEmptyChecksum && (!end || end->get(entry.name) == Txid(0))) return true;
    if (database == nullptr) return relays && same_cluster && replica.timeline == own.current();
    if (logged || database->pos().txid < entry.pos.txid) return false;
    // The log no longer reaches back to the position.
    return shared && (!end || entry.pos.txid <= end->get(entry.name));
  };
  const auto lost = std::find_if_not(positions.begin(), positions.end(), contains);
  if (lost == positions.end()) {
    if (!lacks_metadata(store, own, replica)) return {};
    return make_error(Errc::position,
                      "the upstream node lacks changes of owners, modes, directories or links, because its "
                      "data is older or was restored from a copy");
  }
  return make_error(
      Errc::position,
      fmt::format("the upstream node lacks TXID {} of {}, because {}", lost->pos.txid, lost->name,
                  same_cluster ? "its data is older or was restored from a copy"
                               : "it started on an empty disk or belongs to another cluster"));
}

}  // namespace sluice::replication
