#include "fuse/ops/tree_change.h"

#include <algorithm>

#include "base/log.h"

namespace sluice::fuse {
namespace {

int fail_without_quorum() {
  LOG_WARN("a change from before the hot restart has no quorum, because this node no longer waits for one");
  return EIO;
}

void invalidate(const OperationParts& parts, const std::vector<ChangedName>& names) {
  for (const ChangedName& one : names) parts.entries.invalidate(one.parent, one.name);
}

}  // namespace

void TreeChange::require_quorum() {
  waits_ = true;
  flight_.require_quorum();
}

void TreeChange::will_create(ChangedName name, Entry kind) {
  if (quorum_ != nullptr && kind == Entry::replicated && quorum_->needs_quorum(name.path)) require_quorum();
  paths_ = {name.path};
  names_ = {std::move(name)};
}

void TreeChange::will_move(std::vector<ChangedName> names) {
  names_ = std::move(names);
  if (quorum_ == nullptr) return;
  for (const ChangedName& one : names_) paths_.push_back(one.path);
  if (std::ranges::any_of(paths_, [this](const auto& path) { return quorum_->is_replicated(path); }) &&
      std::ranges::any_of(paths_, [this](const auto& path) { return quorum_->needs_quorum(path); }))
    require_quorum();
}

void TreeChange::will_set(InodeId node, const Permissions& permissions) {
  if (quorum_ == nullptr || !(permissions.uid || permissions.gid || permissions.mode)) return;
  const auto view = p_.nodes.find(node);
  if (!view || !view->linked) return;
  paths_ = {view->names->path};
  if (quorum_->waits_for(paths_.front(), permissions)) require_quorum();
}

void TreeChange::reply(Request request) && {
  std::move(*this).reply(std::move(request), [](Request& r, int outcome) { r.error(outcome); });
}

void TreeChange::reply(Request request, std::function<void(Request&, int)> answer) && {
  if (!waits_) return answer(request, 0);
  Dispatcher& dispatcher = dispatcher_;
  ThreadPool* const pool = quorum_ != nullptr ? &quorum_->pool() : nullptr;
  const auto parked = std::make_shared<std::pair<TreeChange, Request>>(std::move(*this), std::move(request));
  dispatcher.post(
      [parked, send = std::move(answer)] {
        const TreeChange& change = parked->first;
        const int outcome =
            change.quorum_ != nullptr ? change.quorum_->await_manifest(change.paths_) : fail_without_quorum();
        send(parked->second, outcome);
        if (outcome != 0) invalidate(change.p_, change.names_);
      },
      pool);
}

void run_and_reply(const OperationParts& parts, Dispatcher& dispatcher, Observer& observer, Request& request,
                   const Op& op, bool happened, const std::vector<ChangedName>& names,
                   FunctionRef<int()> perform) {
  TreeQuorum* const quorum = observer.tree_quorum();
  if (quorum != nullptr) {
    request.flight().require_quorum();
    bool changed = happened;
    const int rc = quorum->run(op, happened, [&] {
      const int err = perform();
      changed |= err == 0;
      return err;
    });
    request.error(rc);
    if (rc != 0 && changed) invalidate(parts, names);
    return;
  }
  const int rc = perform();
  if (!request.flight().needs_quorum() || (rc != 0 && !happened)) return request.error(rc);
  request.error(fail_without_quorum());
  // This may be a FUSE worker, which must not wait for a directory's lock.
  dispatcher.post([&parts, names] { invalidate(parts, names); });
}

}  // namespace sluice::fuse
