#include "storage/replica/divergence_tracker.h"

#include <algorithm>
#include <set>

#include "base/command_text.h"
#include "base/log.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::storage {
namespace {

/// True if a rename in the manifest has moved all content of `database`, and nothing has changed since.
bool ends_with_rename(const Database& database, const Manifest& manifest) {
  return std::ranges::any_of(*manifest.renames(), [&](const Rename& rename) {
    return rename.from == database.name() && rename.first.epoch == database.epoch() &&
           rename.deletion().pos == database.pos() &&
           database.log().position_at(rename.last) == rename.source();
  });
}

}  // namespace

void DivergenceTracker::follow(const History& history) {
  history_ = history;
  in_history_ = history.from && *history.from == database_.pos();
  saved_.reset();
}

Result<EpochStore::Pass> DivergenceTracker::admit(Epoch epoch) {
  return context_.store.epochs().enter(std::max(history_.primary_epoch, epoch));
}

Result<EpochStore::Pass> DivergenceTracker::admit_discard() {
  return admit(history_.primary_epoch == Epoch(0) ? database_.epoch() : history_.primary_epoch);
}

Result<void> DivergenceTracker::save_diverged() {
  const Pos mine = database_.pos();
  if (in_history_ || mine.txid == Txid(0) || saved_ == mine || history_.primary_epoch == Epoch(0)) return {};
  Diverged lost;
  lost.ancestor = common_ancestor(database_, history_.history_samples);
  if (lost.ancestor == mine) return {};
  const EpochNumbers numbers = context_.store.epochs().numbers();
  if (!lost.ancestor && (is_only_behind(numbers) || was_recovered(numbers))) return {};
  lost.database = name_;
  lost.epoch = database_.epoch();
  lost.primary_epoch = history_.primary_epoch;
  lost.primary = history_.primary;
  lost.pos = mine;
  lost.is_unacknowledged = has_only_unacknowledged_commits(numbers);
  const auto read = [this](Pgno pgno, ByteSpan out) { return files_.lock_and_read_page(pgno, out); };
  const LostAndFound::Content content{database_.page_size(), database_.page_count(), read};
  const bool readable = (files_.is_open() || files_.idle()) && !health_.failed() && content.pages != 0;
  const bool is_small = std::uint64_t{content.pages} * content.page_size <= kKeepWhole;
  // No warning asks the operator to remove unacknowledged commits, so they must take little space.
  const bool whole = readable && !lost.is_unacknowledged && (is_small || !log_has_all(lost, numbers));
  LostAndFound lost_and_found(context_.store);
  TRY_ASSIGN(const Diverged kept,
             lost_and_found.keep(database_, std::move(lost), whole ? &content : nullptr));
  saved_ = mine;
  if (kept.is_unacknowledged) {
    LOG_INFO("{}: undoing the commits up to {} that had not reached their quorum", name_, mine.txid);
    return {};
  }
  LOG_ERROR("{}: {} change sets up to {} that the cluster {} in epoch {} are kept in lost+found; see {}",
            name_, kept.change_sets, mine.txid, kept.ancestor ? "does not have" : "may not have",
            history_.primary_epoch, cited_command("sluice repair diverged show {} {}", name_, kept.id));
  return {};
}

// A lossless election discards only commits that were waiting for their quorum, or had missed it. But a copy
// over the database succeeds without a quorum, so it must count as a loss. A copy changes the identity. So
// does the reversal of a commit, but that also returns to an earlier checksum.
bool DivergenceTracker::has_only_unacknowledged_commits(const EpochNumbers& numbers) const {
  const auto lineage = context_.store.epochs().lineage();
  if (!lineage->is_lossless_after(numbers.adopted)) return false;
  const Txid shared = last_shared_txid(log_key(name_), {*lineage, numbers.adopted, database_.pos().txid},
                                       {*lineage, lineage->number(), Txid(UINT64_MAX)});
  std::optional<DatabaseId> identity;
  std::set<Checksum> earlier;
  Pos reached;
  const Result<void> read = database_.log().for_each(shared, [&](const ChangeLog::Handle& record) {
    const RecordInfo& change = record.info;
    const bool is_commit = identity ? change.identity == *identity || earlier.contains(change.pos.checksum)
                                    : change.pos.txid == shared;
    if (!is_commit) return false;
    identity = change.identity;
    earlier.insert(change.pre.checksum);
    reached = change.pos;
    return true;
  });
  return read.has_value() && reached == database_.pos() && shared < reached.txid;
}

// A server that recovers the backup shares no epoch with this node, and logs the recovered content as TXID 1.
bool DivergenceTracker::was_recovered(const EpochNumbers& numbers) const {
  if (context_.store.epochs().lineage()->at_or_before(numbers.adopted) != nullptr) return false;
  return std::ranges::count(history_.history_samples, Pos{Txid(1), database_.pos().checksum}) != 0;
}

// Decides for a replica that is too far behind to compare the logs.
bool DivergenceTracker::is_only_behind(const EpochNumbers& numbers) const {
  const Txid txid = database_.pos().txid;
  if (txid > history_.newest.txid) return false;
  if (numbers.adopted == Epoch(0)) return true;  // a partial replica never adopts an epoch
  if (numbers.adopted_from == NodeId(0)) return false;
  // The primary certainly has everything that it sent in this epoch.
  if (numbers.adopted == history_.primary_epoch) return numbers.adopted_from == history_.primary;
  // The comparison below covers only changes up to the adopted epoch. A later deletion by a rename loses
  // nothing, because the content has moved to the new name.
  if (database_.epoch() > numbers.adopted) return ends_with_rename(database_, context_.store.manifest());
  const auto lineage = context_.store.epochs().lineage();
  const Relation relation = compare(log_key(name_), {*lineage, numbers.adopted, txid},
                                    {*lineage, history_.primary_epoch, history_.newest.txid});
  return relation == Relation::behind || relation == Relation::same;
}

// True if the log still has every change set that only this node may have. Retention on a primary does not
// wait for replicas.
bool DivergenceTracker::log_has_all(const Diverged& lost, const EpochNumbers& numbers) const {
  const ChangeLog& log = database_.log();
  if (lost.ancestor) return lost.ancestor->txid.next() >= log.first_readable();
  const bool may_have_led =
      numbers.adopted_from == context_.store.node_id() || numbers.adopted_from == NodeId(0);
  if (!may_have_led || database_.epoch() < numbers.adopted) return true;
  const auto oldest = log.find(log.first_readable());
  return oldest.has_value() && oldest->info.epoch < numbers.adopted;
}

Result<void> DivergenceTracker::report_discarded(const std::string& moved) {
  Diverged lost;
  lost.database = name_;
  lost.epoch = database_.epoch();
  lost.primary_epoch = history_.primary_epoch;
  lost.primary = history_.primary;
  lost.pos = database_.pos();
  lost.copy =
      moved.substr(context_.store.lost_found_dir().size() + 1) + "/" + name_.substr(name_.rfind('/') + 1);
  TRY(LostAndFound(context_.store).note(std::move(lost)));
  return {};
}

}  // namespace sluice::storage
