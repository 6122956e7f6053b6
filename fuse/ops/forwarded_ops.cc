#include "fuse/ops/forwarded_ops.h"

#include "fuse/session/lowlevel.h"

namespace sluice::fuse {

/// For restart::Flight::begin(). A local change stores a flag or an inode number there.
constexpr std::uint64_t kForwarded = ~std::uint64_t{0};
/// For WaitingWrites. No database has this name.
constexpr const char* kAllNameChanges = "";

bool ForwardedOps::mkdir(Request& request, InodeId parent, const char* name, mode_t mode) {
  return forward(request, {.kind = NameChange::Kind::mkdir, .path = {}, .mode = mode & 07777}, parent, name);
}

bool ForwardedOps::symlink(Request& request, const char* target, InodeId parent, const char* name) {
  return forward(request, {NameChange::Kind::symlink, {}, target}, parent, name);
}

// A request that changes neither the owner nor the mode needs no primary.
bool ForwardedOps::setattr(Request& request, InodeId id, const AttrChange& change) {
  const auto sets = [&change](int bit) { return (change.what & bit) != 0; };
  if (!p_.serves_locks || !sets(FUSE_SET_ATTR_UID | FUSE_SET_ATTR_GID | FUSE_SET_ATTR_MODE)) return false;
  const auto node = p_.nodes.find(id);
  struct stat st {};
  if (!node || !node->linked || node->stale || p_.tree.stat(node->names->path, st) != 0) return false;
  NameChange chown{NameChange::Kind::chown, node->names->path};
  if (sets(FUSE_SET_ATTR_UID) && change.attr.st_uid != st.st_uid) chown.owner = change.attr.st_uid;
  if (sets(FUSE_SET_ATTR_GID) && change.attr.st_gid != st.st_gid) chown.group = change.attr.st_gid;
  const NameChange chmod{
      .kind = NameChange::Kind::chmod, .path = chown.path, .mode = change.attr.st_mode & 07777};
  std::vector<NameChange> changes;
  if (chown.owner != chmod.owner || chown.group != chmod.group) changes.push_back(chown);
  if (sets(FUSE_SET_ATTR_MODE) && chmod.mode != (st.st_mode & 07777)) changes.push_back(chmod);
  return !changes.empty() && forward(request, std::move(changes), [this, id, change](Request& r, int err) {
    err != 0 ? r.error(err) : files_.setattr(std::move(r), id, change);  // the times are local
  });
}

bool ForwardedOps::remove(Request& request, NameChange::Kind kind, InodeId parent, const char* name) {
  return forward(request, {kind, {}}, parent, name);
}

bool ForwardedOps::rename(Request& request, InodeId parent, const char* name, InodeId new_parent,
                          const char* new_name, unsigned flags) {
  const auto new_path = p_.serves_locks ? p_.nodes.child_path(new_parent, new_name) : std::nullopt;
  return new_path && forward(request, {NameChange::Kind::rename, {}, *new_path, flags}, parent, name);
}

bool ForwardedOps::forward(Request& request, NameChange change, InodeId parent, const char* name) {
  const auto path = p_.serves_locks ? p_.nodes.child_path(parent, name) : std::nullopt;
  if (!path) return false;
  change.path = *path;
  const auto reply = [this, kind = change.kind, parent, entry = std::string(name)](Request& r, int err) {
    answer(r, err, kind, parent, entry);
  };
  return forward(request, {std::move(change)}, reply);
}

bool ForwardedOps::forward(Request& request, std::vector<NameChange> changes, Answer answer) {
  // A repeated request could remove a database that another node has created since.
  if (request.flight().begun_before() && request.flight().before(0) == kForwarded) {
    request.error(EIO);
    return true;
  }
  for (NameChange& change : changes) {
    change.uid = request.uid();
    // The kernel has checked that the user is a member of a file's new group.
    change.gid = change.group != static_cast<gid_t>(-1) ? change.group : request.gid();
  }
  ObserverSwitch::Use observer(p_.observers);
  LockArbiter* const arbiter = observer->lock_arbiter();
  if (arbiter == nullptr || !arbiter->forwards(changes.front())) return false;
  // The kernel locks the directory until the answer, and a role change must open files there.
  if (files_.holds_back_writers()) {
    request.error(EROFS);
    return true;
  }
  const WaitingWrites::Ticket ticket = waiting_.enter();
  if (waiting_.is_paused()) {
    wait_for_primary(request, changes, answer);
    return true;
  }
  request.flight().begin(kForwarded);
  const auto parked =
      std::make_shared<std::pair<ObserverSwitch::Use, Request>>(std::move(observer), std::move(request));
  dispatcher_.post(
      [this, parked, ticket, arbiter, wanted = std::move(changes), reply = std::move(answer)] {
        const EntryInvalidator::Deferral deferral(p_.entries);
        int err = 0;
        for (const NameChange& change : wanted)
          if (err == 0) err = arbiter->forward(change);
        if (err == ENOTCONN) return wait_for_primary(parked->second, wanted, reply);
        waiting_.end_outage(kAllNameChanges);
        reply(parked->second, err);
      },
      &arbiter->waiting_pool());
  return true;
}

void ForwardedOps::wait_for_primary(Request& request, const std::vector<NameChange>& changes,
                                    const Answer& answer) {
  request.flight().cancel();
  // The request keeps its directory locked, and the replica may have to open files there before it connects.
  const auto deferral = std::make_shared<EntryInvalidator::Deferral>(p_.entries);
  waiting_.wait(kAllNameChanges, std::move(request), EROFS, [this, deferral, changes, answer](Request again) {
    if (!forward(again, changes, answer)) again.error(EROFS);  // the role has changed
  });
}

void ForwardedOps::answer(Request& request, int err, NameChange::Kind kind, InodeId parent,
                          const std::string& name) {
  if (err != 0 || (kind != NameChange::Kind::mkdir && kind != NameChange::Kind::symlink))
    return request.error(err);
  EntryReply reply;
  err = names_.find_entry(parent, name, reply);
  err != 0 ? request.error(err) : names_.answer_entry(request, reply);
}

}  // namespace sluice::fuse
