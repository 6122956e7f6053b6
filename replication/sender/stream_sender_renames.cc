// The part of StreamSender that orders the streams of a rename's source and target (decision 0024).
//
//   source   change sets up to Rename::last | held back until the target is synced | deletion
//   target   held back until the source is applied | Rename frame, or else a snapshot | change sets
#include <algorithm>
#include <tuple>

#include "base/log.h"
#include "replication/sender/stream_sender.h"

namespace sluice::replication {

using storage::Rename;

// A refresh invalidates Stream::wait, so every held-back stream is queued again.
void StreamSender::refresh_renames() {
  if (!renames_.refresh(context_.store.manifest(), filter_)) return;
  const auto is_unlisted = [this](const RenameId& id) {
    return std::ranges::none_of(renames_.to(id.first),
                                [&id](const Rename* rename) { return rename->first.pos.txid == id.second; });
  };
  std::erase_if(no_rename_frame_, is_unlisted);
  std::erase_if(unordered_, is_unlisted);
  bool has_queued = false;
  for (const std::uint32_t id : busy_) {
    Stream& stream = streams_.at(id);
    if (stream.state != State::held_back) continue;
    set_state(stream, State::queued);
    runnable_.push_back(id);
    has_queued = true;
  }
  if (!has_queued && unknown_.empty()) return;
  context_.loop.post([weak = weak_from_this()] {
    const auto self = weak.lock();
    if (self == nullptr || self->cancelled_) return;
    for (const std::string& name : std::set(self->unknown_)) self->send_unknown_if_due(name);
    self->pump();
  });
}

bool StreamSender::is_renamed(const std::string& name) {
  refresh_renames();
  return !renames_.from(name).empty() || !renames_.to(name).empty();
}

const StreamSender::Stream* StreamSender::find(const std::string& name) const {
  const auto number = numbers_.find(name);
  return number == numbers_.end() ? nullptr : &streams_.at(number->second);
}

void StreamSender::find_implied_renames(const std::vector<const Positions::Entry*>& announced) {
  refresh_renames();
  std::map<DatabaseId, std::shared_ptr<storage::Database>> by_identity;
  for (const auto& database : context_.store.list())
    if (!database->deleted() && filter_.matches(database->name()))
      by_identity[database->identity()] = database;
  for (const Positions::Entry* const entry : announced) {
    const auto own = by_identity.find(entry->identity);
    if (entry->identity == DatabaseId() || own == by_identity.end() || own->second->name() == entry->name)
      continue;
    const auto is_listed = [entry](const Rename* rename) { return rename->last >= entry->pos.txid; };
    if (std::ranges::none_of(renames_.from(entry->name), is_listed))
      renames_.add_implied(entry->name, entry->pos.txid, own->second->name(), own->second->log().sendable());
  }
}

void StreamSender::send_unknown(const std::string& name) {
  refresh_renames();
  if (next_rename_from(name, Txid(0)) == nullptr) return send_in_order(DatabaseUnknown{name});
  unknown_.insert(name);
  ++unready_;
}

void StreamSender::send_unknown_if_due(const std::string& name) {
  if (!unknown_.contains(name) || next_rename_from(name, Txid(0)) != nullptr) return;
  unknown_.erase(name);
  if (!has_stream(name)) send_in_order(DatabaseUnknown{name});  // it may exist by now
  --unready_;
  send_ready_if_due();
}

// True if the replica has synced the target, as far as this node has it. Also true without a stream: a
// candidate does not ask for a target that it has.
bool StreamSender::has_target(const Rename& rename) const {
  const Stream* const target = find(rename.to);
  if (target == nullptr) return is_pull_ || context_.store.find(rename.to) == nullptr;
  return target->held >= std::min(rename.first.pos.txid, target->tracked->database->pos().txid);
}

const Rename* StreamSender::next_rename_from(const std::string& name, Txid sent) const {
  for (const Rename* const rename : renames_.from(name)) {
    if (rename->last >= sent && !has_target(*rename) &&
        !unordered_.contains({rename->to, rename->first.pos.txid}))
      return rename;
  }
  return nullptr;
}

bool StreamSender::is_beyond(const Rename& rename, Txid newest) {
  return newest > rename.last || RenameIndex::is_implied(rename);
}

Txid StreamSender::limit_of(const Stream& stream) {
  refresh_renames();
  const Rename* const rename = next_rename_from(stream.tracked->database->name(), stream.cursor.sent.txid);
  return rename != nullptr ? rename->last : Txid(UINT64_MAX);
}

// The replica's TXID does not count, because its copy may have diverged.
bool StreamSender::is_snapshot_early(const Stream& stream) {
  const Txid newest = stream.tracked->database->pos().txid;  // first: the manifest precedes the logs
  refresh_renames();
  const Rename* const rename = next_rename_from(stream.tracked->database->name(), Txid(0));
  return rename != nullptr && is_beyond(*rename, newest);
}

// For the stream of the target.
StreamSender::Step::Action StreamSender::action_for(const Rename& rename) const {
  using Action = Step::Action;
  const Stream* const source = find(rename.from);
  if (source == nullptr || no_rename_frame_.contains({rename.to, rename.first.pos.txid}))
    return Action::proceed;
  if (source->state == State::waiting || source->start) return Action::await_apply;
  const Pos sent = source->cursor.sent;
  if (sent == rename.source())
    return source->acknowledged == source->sent ? Action::rename : Action::await_apply;
  if (sent.txid >= rename.last) return Action::proceed;
  // The target needs a snapshot if the source is waiting for it, or if the source's log ends too early.
  const bool is_stuck =
      source->state == State::held_back && source->wait == Step{Action::await_target, &rename};
  const bool ends_earlier = source->tracked->database->log().sendable() < rename.last;
  return is_stuck || ends_earlier ? Action::proceed : Action::await_source;
}

StreamSender::Step StreamSender::next_step(const Stream& stream) const {
  using Action = Step::Action;
  const storage::Database& database = *stream.tracked->database;
  const Txid newest = database.pos().txid;
  const Rename* away = next_rename_from(stream.tracked->database->name(),
                                        stream.snapshot_again ? Txid(0) : stream.cursor.sent.txid);
  if (away != nullptr && !is_beyond(*away, newest)) away = nullptr;
  if (stream.snapshot_again) {
    for (const Rename* const rename : renames_.to(database.name())) {
      const Txid first = rename->first.pos.txid;
      if (first <= stream.cursor.sent.txid || RenameIndex::is_implied(*rename)) continue;
      if (first > database.log().sendable() || (away != nullptr && is_beyond(*away, first))) break;
      if (const Action action = action_for(*rename); action != Action::proceed) return {action, rename};
    }
  }
  return away != nullptr ? Step{Action::await_target, away} : Step{};
}

void StreamSender::take_next_step(Stream& stream) {
  refresh_renames();
  const Step step = next_step(stream);
  if (step.action == Step::Action::rename) return send_rename(stream, *step.rename);
  if (!step.waits()) return stream.snapshot_again ? begin_snapshot(stream) : enqueue(stream);
  set_state(stream, State::held_back);
  stream.wait = step;
  // The replica knows from DatabaseStart that the stream has not ended, and forwards writes only after Ready.
  stream.target = Txid(0);
  check_target(stream);
  wake_dependents(stream.tracked->database->name());
  break_cycle(stream);
}

// If the replica fails, it asks for the stream again and gets a snapshot.
void StreamSender::send_rename(Stream& stream, const Rename& rename) {
  auto frame = std::make_shared<Bytes>();
  append_frame(*frame, RenameFrame{stream.tracked->id, rename.first.pos});
  send_content(std::move(frame));
  add_in_flight(stream, kFrameCost);
  no_rename_frame_.emplace(rename.to, rename.first.pos.txid);
  stream.snapshot_again = false;
  continue_at(stream, rename.first);
}

// Databases can exchange their names. If the replica needs snapshots of them, each one waits for another.
void StreamSender::break_cycle(Stream& stream) {
  const auto awaits_acknowledgement = [this](const Stream& one) {
    const Stream* const target =
        one.wait.action == Step::Action::await_target ? find(one.wait.rename->to) : nullptr;
    return target != nullptr && target->same_history_from != UINT64_MAX &&
           target->cursor.sent.txid >= one.wait.rename->first.pos.txid;
  };
  std::vector<const Stream*> path;
  for (const Stream* at = &stream; path.empty() || at != &stream; at = find(at->wait.awaited())) {
    if (at == nullptr || at->state != State::held_back || at->wait.action == Step::Action::await_apply)
      return;
    if (path.size() == busy_.size() || awaits_acknowledgement(*at)) return;
    path.push_back(at);
  }
  // The streams in `path` wait for each other, as after an exchange of two names, so one must go ahead. In
  // order of preference:
  // 1. A target that waits for its source. It gets a snapshot in place of the rename, which loses nothing.
  // 2. A source that waits for its target, from the oldest rename. That target was renamed again later, and
  //    the later rename has waited until a quorum had it, so the source is not the last copy.
  // 3. The source of an implied rename, which is certainly the replica's only copy of the database.
  const Stream* const first = std::ranges::min(path, {}, [](const Stream* one) {
    const Rename& awaited = *one->wait.rename;
    return std::tuple(one->wait.action == Step::Action::await_target, RenameIndex::is_implied(awaited),
                      awaited.sequence);
  });
  const Rename& rename = *first->wait.rename;
  (first->wait.action == Step::Action::await_source ? no_rename_frame_ : unordered_)
      .emplace(rename.to, rename.first.pos.txid);
  enqueue(streams_.at(first->tracked->id));
}

void StreamSender::wake_dependents(const std::string& name) {
  refresh_renames();
  std::vector<std::uint32_t> woken;
  const auto check = [&](const std::string& other) {
    const Stream* const stream = find(other);
    if (stream != nullptr && stream->state == State::held_back && next_step(*stream) != stream->wait)
      woken.push_back(stream->tracked->id);
  };
  for (const Rename* const rename : renames_.from(name)) check(rename->to);
  for (const Rename* const rename : renames_.to(name)) {
    check(rename->from);
    send_unknown_if_due(rename->from);
  }
  for (const std::uint32_t id : woken)
    if (Stream& stream = streams_.at(id); stream.state == State::held_back) enqueue(stream);
}

}  // namespace sluice::replication
