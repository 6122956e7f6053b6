#include "fuse/ops/decisions.h"

#include <cerrno>

#include "base/check.h"

namespace sluice::fuse {

Destination decide_destination(const ChangeFacts& change) {
  using Access = TreeAccess;
  CHECK(change.can_forward || !change.is_forwarded);
  CHECK(change.is_replicated || !change.would_stay_local);
  if (change.is_forwarded) return Destination::primary;
  if (change.access == Access::read_only && change.would_stay_local) return Destination::refuse_read_only;
  if (change.access != Access::ending || !change.is_replicated) return Destination::this_node;
  if (change.is_for_replica) return Destination::refuse_to_replica;
  return change.can_forward ? Destination::next_primary : Destination::refuse_read_only;
}

CreateStep decide_creation(const CreateFacts& create) {
  constexpr unsigned kMaxAttempts = 100;
  constexpr unsigned kSqliteAttempts = 10;  // the primary does not list a database before its first commit
  CHECK(create.attempts <= kMaxAttempts);
  const bool has_existed = create.primary_error == EEXIST && !create.is_exclusive;
  if (create.primary_error == EROFS && create.may_be_sqlite) return CreateStep::create_here;
  if (create.primary_error != 0 && !has_existed) return CreateStep::fail;
  if (create.exists_here) {
    if (has_existed && !create.has_rights) return CreateStep::look_up_again;
    if (!create.cannot_open) return CreateStep::open;
    if (create.is_database) return CreateStep::look_up_again;
  }
  const bool awaits_database = create.is_database || (has_existed && create.attempts >= kSqliteAttempts);
  if (create.may_be_sqlite && awaits_database) return CreateStep::create_here;
  return create.attempts < kMaxAttempts ? CreateStep::ask_again : CreateStep::create_here;
}

OpenStep decide_open(const OpenFacts& open) {
  // The kernel can still have the name of a file that replication has just replaced or removed.
  const bool is_outdated =
      open.name == OpenFacts::Name::other_file || (open.name == OpenFacts::Name::missing && open.is_replica);
  if (is_outdated && !open.is_retry) return OpenStep::look_up_again;
  if (!open.writes || !open.is_replica) return OpenStep::open;
  return open.may_become_database || open.primary_takes_writes ? OpenStep::open : OpenStep::refuse_read_only;
}

WriteStep decide_write(Writer writer, storage::TrackedFile::Place place, Origin origin, storage::Edit edit) {
  using Place = storage::TrackedFile::Place;
  if (writer == Writer::none) return WriteStep::refuse_read_only;
  if (place == Place::removed) return WriteStep::write;  // no other node will see it
  if (writer == Writer::replica && origin == Origin::existing) return WriteStep::refuse_modification;
  if (place == Place::replaced && edit == storage::Edit::modification) return WriteStep::refuse_outdated;
  return WriteStep::write;
}

}  // namespace sluice::fuse
