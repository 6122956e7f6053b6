// Whose content a replica takes (I4), and what it keeps of its own before that is replaced (I8).
#include "base/log.h"
#include "storage/divergence/diverged.h"
#include "storage/replica/replica_database.h"

namespace sluice::storage::apply {

void LiveReplicaDatabase::follow(const History& history) {
  MutexLock lock(apply_mutex_);
  history_ = history;
  joined_ = history.from && *history.from == database_->pos();
  kept_.reset();
}

/// `epoch`: of what is to become content. Its primary's epoch is that or a later one.
Result<EpochStore::Pass> LiveReplicaDatabase::admit(Epoch epoch) {
  const Epoch primary_epoch = std::max(history_.primary_epoch, epoch);
  if (primary_epoch < database_->epoch()) {
    return make_error(Errc::stale_epoch,
                      fmt::format("of epoch {}, the newest seen is {}", primary_epoch, database_->epoch()));
  }
  return context_.store.epochs().enter(primary_epoch);
}

/// Before a snapshot takes the place of the content: what only this node has goes to lost+found. An error
/// means that nothing may be replaced yet.
Result<void> LiveReplicaDatabase::keep_diverged() {
  const Pos mine = database_->pos();
  if (joined_ || mine.txid == Txid(0) || kept_ == mine || history_.primary_epoch == Epoch(0)) return {};
  Diverged lost;
  lost.ancestor = common_ancestor(*database_, history_.history_samples);
  if (lost.ancestor == mine) return {};
  const EpochNumbers numbers = context_.store.epochs().numbers();
  if (!lost.ancestor) {
    // Too far behind to compare. What was taken from this primary in this epoch it has for sure; who has
    // never adopted anything was a replica of the time before epochs.
    const bool same_epoch =
        numbers.adopted == history_.primary_epoch && numbers.adopted_from == history_.primary;
    const bool behind = mine.txid <= history_.newest.txid;
    if (behind && (same_epoch || numbers.adopted == Epoch(0) || !history_.sends_history_samples)) return {};
  }
  lost.database = name_;
  lost.epoch = database_->epoch();
  lost.primary_epoch = history_.primary_epoch;
  lost.primary = history_.primary;
  lost.pos = mine;
  const auto read = [this](Pgno pgno, ByteSpan out) NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
    MutexLock lock(database_->commit_mutex());
    return read_page(pgno, out);
  };
  const LostAndFound::Content content{database_->page_size(), database_->page_count(), read};
  const bool readable = (live_ || idle_) && !failed() && content.pages != 0;
  const bool whole = readable && (std::uint64_t{content.pages} * content.page_size <= kKeepWhole ||
                                  !log_has_all(lost, numbers));
  LostAndFound lost_and_found(context_.store);
  TRY_ASSIGN(const Diverged kept,
             lost_and_found.keep(*database_, std::move(lost), whole ? &content : nullptr));
  kept_ = mine;
  LOG_ERROR(
      "{}: {} change sets up to {} that the cluster {} in epoch {} are kept in lost+found; see `sluice "
      "diverged show {} {}`",
      name_, kept.change_sets, mine.txid, kept.ancestor ? "does not have" : "may not have",
      history_.primary_epoch, name_, kept.id);
  return {};
}

/// Are all the change sets there that this node may have made alone? A primary's retention asks nobody.
bool LiveReplicaDatabase::log_has_all(const Diverged& lost, const EpochNumbers& numbers) const {
  const ChangeLog& log = database_->log();
  if (lost.ancestor) return lost.ancestor->txid.next() >= log.first_readable();
  if (numbers.adopted_from != context_.store.node_id() || database_->epoch() < numbers.adopted) return true;
  const auto oldest = log.find(log.first_readable());
  return oldest.has_value() && oldest->info.epoch < numbers.adopted;
}

/// Of a database that the primary does not have at all: its files are at `moved`.
Result<void> LiveReplicaDatabase::note_discarded(const std::string& moved) {
  Diverged lost;
  lost.database = name_;
  lost.epoch = database_->epoch();
  lost.primary_epoch = history_.primary_epoch;
  lost.primary = history_.primary;
  lost.pos = database_->pos();
  lost.copy =
      moved.substr(context_.store.lost_found_dir().size() + 1) + "/" + name_.substr(name_.rfind('/') + 1);
  TRY(LostAndFound(context_.store).note(std::move(lost)));
  return {};
}

}  // namespace sluice::storage::apply
