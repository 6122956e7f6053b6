#pragma once

#include "fuse/ops/file_ops.h"
#include "fuse/ops/name_resolver.h"
#include "fuse/ops/waiting_writes.h"

namespace sluice::fuse {

/// Handles MKDIR, SYMLINK, RMDIR, UNLINK, RENAME and SETATTR if the observer's LockArbiter forwards them to
/// the primary. Replication then changes the backing tree. Each method returns false, and leaves `request`
/// unanswered, if the change is local.
class ForwardedOps {
 public:
  ForwardedOps(const OperationParts& parts, Dispatcher& dispatcher, NameResolver& names, FileOps& files,
               WaitingWrites& waiting)
      : p_(parts), dispatcher_(dispatcher), names_(names), files_(files), waiting_(waiting) {}

  bool mkdir(Request& request, InodeId parent, const char* name, mode_t mode);
  bool symlink(Request& request, const char* target, InodeId parent, const char* name);
  bool setattr(Request& request, InodeId id, const AttrChange& change);
  bool remove(Request& request, NameChange::Kind kind, InodeId parent, const char* name);
  bool rename(Request& request, InodeId parent, const char* name, InodeId new_parent, const char* new_name,
              unsigned flags);

 private:
  using Answer = std::function<void(Request&, int)>;

  bool forward(Request& request, NameChange change, InodeId parent, const char* name);
  /// Makes the `changes` in order, and calls `answer` with 0 or the first error.
  bool forward(Request& request, std::vector<NameChange> changes, Answer answer);
  void wait_for_primary(Request& request, const std::vector<NameChange>& changes, const Answer& answer);
  void answer(Request& request, int err, NameChange::Kind kind, InodeId parent, const std::string& name);

  const OperationParts& p_;
  Dispatcher& dispatcher_;
  NameResolver& names_;
  FileOps& files_;
  WaitingWrites& waiting_;
};

}  // namespace sluice::fuse
