#include "fuse/ops/forwarded_ops.h"

namespace sluice::fuse {

/// For restart::Flight::begin(). A local change stores a flag or an inode number there.
constexpr std::uint64_t kForwarded = ~std::uint64_t{0};
/// For WaitingWrites. No database has this name.
constexpr const char* kAllNameChanges = "";

bool ForwardedOps::mkdir(Request& request, InodeId parent, const char* name, mode_t mode) {
  return forward(request, {.kind = NameChange::Kind::mkdir, .path = {}, .mode = mode & 07777}, parent, name);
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
  // A repeated request could remove a database that another node has created since.
  if (request.flight().begun_before() && request.flight().before(0) == kForwarded) {
    request.error(EIO);
    return true;
  }
  change.path = *path;
  change.uid = request.uid();
  change.gid = request.gid();
  ObserverSwitch::Use observer(p_.observers);
  LockArbiter* const arbiter = observer->lock_arbiter();
  if (arbiter == nullptr || !arbiter->forwards(change)) return false;
  // The kernel locks the directory until the answer, and a role change must open files there.
  if (files_.holds_back_writers()) {
    request.error(EROFS);
    return true;
  }
  const WaitingWrites::Ticket ticket = waiting_.enter();
  if (waiting_.is_paused()) {
    wait_for_primary(request, change, parent, name);
    return true;
  }
  request.flight().begin(kForwarded);
  const auto parked =
      std::make_shared<std::pair<ObserverSwitch::Use, Request>>(std::move(observer), std::move(request));
  dispatcher_.post(
      [this, parked, ticket, arbiter, parent, wanted = std::move(change), entry = std::string(name)] {
        const EntryInvalidator::Deferral deferral(p_.entries);
        const int err = arbiter->forward(wanted);
        if (err == ENOTCONN) return wait_for_primary(parked->second, wanted, parent, entry);
        waiting_.end_outage(kAllNameChanges);
        answer(parked->second, err, wanted.kind, parent, entry);
      },
      &arbiter->waiting_pool());
  return true;
}

void ForwardedOps::wait_for_primary(Request& request, const NameChange& change, InodeId parent,
                                    const std::string& name) {
  request.flight().cancel();
  waiting_.wait(kAllNameChanges, std::move(request), EROFS, [this, change, parent, name](Request again) {
    if (!forward(again, change, parent, name.c_str())) again.error(EROFS);  // the role has changed
  });
}

void ForwardedOps::answer(Request& request, int err, NameChange::Kind kind, InodeId parent,
                          const std::string& name) {
  if (err != 0 || kind != NameChange::Kind::mkdir) return request.error(err);
  EntryReply reply;
  err = names_.find_entry(parent, name, reply);
  err != 0 ? request.error(err) : names_.answer_entry(request, reply);
}

}  // namespace sluice::fuse
