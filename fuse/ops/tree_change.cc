#include "fuse/ops/tree_change.h"

#include <algorithm>

#include "base/check.h"
#include "base/log.h"
#include "base/os.h"
#include "fuse/restart/state.h"
#include "storage/tree/content/file_table.h"

namespace sluice::fuse {
namespace {

int fail_without_quorum() {
  LOG_WARN("a change from before the hot restart has no quorum, because this node no longer waits for one");
  return EIO;
}

/// A RenameRecord whose `node` has this value in its upper 16 bits stands for a StaleEntry.
constexpr std::uint64_t kStaleEntryTag = 0xfffe;

/// A directory entry that the kernel keeps because its change was answered with an error.
struct StaleEntry {
  std::uint64_t record;  ///< RenameRecord::node
  InodeId parent;
  std::string name;
};

// Call before the reply. The invalidation can only follow the reply, and the process may die in between.
std::vector<StaleEntry> note_stale(const OperationParts& parts, const std::vector<ChangedName>& names) {
  std::vector<StaleEntry> entries;
  for (const ChangedName& one : names) {
    entries.push_back({kStaleEntryTag << 48 | random_u64() >> 16, one.parent, one.name});
    if (parts.state != nullptr) parts.state->note_rename(entries.back().record, one.parent.value(), one.name);
  }
  return entries;
}

void invalidate(const OperationParts& parts, const std::vector<StaleEntry>& entries) {
  for (const StaleEntry& one : entries) {
    parts.entries.invalidate(one.parent, one.name);
    if (parts.state != nullptr) parts.state->forget_rename(one.record);
  }
}

}  // namespace

std::function<void()> unfinished_invalidations(const OperationParts& parts) {
  std::vector<StaleEntry> stale;
  for (const restart::RenameRecord& record : parts.state->renames())
    if (const std::uint64_t key = record.node; key >> 48 == kStaleEntryTag)
      stale.push_back({key, InodeId(record.new_parent), std::string(restart::load_name(record.new_name))});
  return [&parts, stale] { invalidate(parts, stale); };
}

void TreeChange::require_quorum() {
  CHECK(quorum_ != nullptr);
  waits_ = true;
  flight_.require_quorum();
}

void TreeChange::will_create(ChangedName name, Entry kind) {
  CHECK(paths_.empty() && names_.empty());
  if (quorum_ != nullptr && kind == Entry::replicated && quorum_->needs_quorum(name.path)) require_quorum();
  paths_ = {name.path};
  names_ = {std::move(name)};
}

void TreeChange::will_move(std::vector<ChangedName> names) {
  CHECK(names_.empty() && (names.size() == 1 || names.size() == 2));
  names_ = std::move(names);
  if (quorum_ == nullptr) return;
  for (const ChangedName& one : names_) paths_.push_back(one.path);
  const bool replaces = paths_.size() == 2 && quorum_->is_replicated(paths_.back());
  if (std::ranges::any_of(paths_, [this](const auto& path) { return quorum_->is_replicated(path); }) &&
      std::ranges::any_of(paths_, [&](const auto& path) { return quorum_->needs_quorum(path, replaces); }))
    require_quorum();
}

void TreeChange::will_set(InodeId node, const Permissions& permissions) {
  if (quorum_ == nullptr || !(permissions.uid || permissions.gid || permissions.mode)) return;
  const auto view = p_.nodes.find(node);
  if (!view || !view->linked) return;
  paths_ = {view->names->path};
  await_ = &TreeQuorum::await_permissions;
  if (quorum_->waits_for(paths_.front(), permissions)) require_quorum();
}

void TreeChange::will_change(const std::string& path) {
  paths_ = {path};
  if (quorum_ != nullptr && quorum_->is_replicated(path) && quorum_->needs_quorum(path)) require_quorum();
}

void TreeChange::publish_too(storage::FilePtr file) {
  unpublished_ = std::move(file);
}

void TreeChange::reply(Request request) && {
  std::move(*this).reply(std::move(request), [](Request& r, int outcome) { r.error(outcome); });
}

void TreeChange::reply(Request request, std::function<void(Request&, int)> answer) && {
  if (!waits_ && unpublished_ == nullptr) return answer(request, 0);
  Dispatcher& dispatcher = dispatcher_;
  ThreadPool* const pool = quorum_ != nullptr ? &quorum_->pool() : nullptr;
  const auto parked = std::make_shared<std::pair<TreeChange, Request>>(std::move(*this), std::move(request));
  dispatcher.post(
      [parked, send = std::move(answer)] {
        const TreeChange& change = parked->first;
        int outcome = change.unpublished_ != nullptr &&
                              change.observer_->files().publish(change.unpublished_, Publication::closed) !=
                                  Published::yes
                          ? EIO
                          : 0;
        if (outcome == 0 && change.waits_)
          outcome = change.quorum_ != nullptr ? (change.quorum_->*change.await_)(change.paths_)
                                              : fail_without_quorum();
        if (outcome == 0) return send(parked->second, 0);
        const auto stale = note_stale(change.p_, change.names_);
        send(parked->second, outcome);
        invalidate(change.p_, stale);
      },
      pool);
}

void run_and_reply(const OperationParts& parts, Dispatcher& dispatcher, Observer& observer, Request& request,
                   const Op& op, bool happened, const std::vector<ChangedName>& names,
                   FunctionRef<int()> perform) {
  CHECK(TreeQuorum::runs(op));
  TreeQuorum* const quorum = observer.tree().quorum();
  if (quorum != nullptr) {
    request.flight().require_quorum();
    bool changed = happened;
    const int rc = quorum->run(op, happened, [&] {
      const int err = perform();
      changed |= err == 0;
      return err;
    });
    if (rc == 0 || !changed) return request.error(rc);
    const auto stale = note_stale(parts, names);
    request.error(rc);
    return invalidate(parts, stale);
  }
  const int rc = perform();
  if (!request.flight().needs_quorum() || (rc != 0 && !happened)) return request.error(rc);
  const auto stale = note_stale(parts, names);
  request.error(fail_without_quorum());
  // This may be a FUSE worker, which must not wait for a directory's lock.
  dispatcher.post([&parts, stale] { invalidate(parts, stale); });
}

}  // namespace sluice::fuse
