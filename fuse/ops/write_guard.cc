#include "fuse/ops/write_guard.h"

#include <cerrno>

#include "base/check.h"
#include "base/log.h"
#include "fuse/files/kind.h"

namespace sluice::fuse {

int WriteGuard::run(const Op& op, FunctionRef<int()> perform) {
  if (op.own) return perform();
  if (options_.forwarding != nullptr && !op.unlinked)
    if (const auto result = options_.forwarding->run_pending(op, perform)) return *result;
  // Tests the delegation before and after ends_commit. If the delegation begins or ends in between, one test
  // fails, so the guard never writes a commit frame that it has not forwarded.
  const bool forwarded = op.file == FileKind::wal && is_forwarding(op);
  const bool ends_commit = op.file == FileKind::wal && ends_forwarded_commit(op);
  if (const int err = refuse(op)) {
    if (op.file == FileKind::database && (op.write_only || op.by_path))
      LOG_WARN("{}: you cannot copy a database into a replica; use `sluice db import` on the primary",
               op.path);
    return err;
  }
  if (op.kind == OpKind::write && op.file == FileKind::wal && !forwarded) return EROFS;
  if (op.kind == OpKind::fsync && forwarded) return options_.forwarding->sync_commit(op);
  // SQLite is syncing a commit that it wrote before a demotion, or before the loss of the write token.
  if (op.kind == OpKind::fsync && op.file == FileKind::wal && op.write_access) return EIO;
  const int err = ends_commit ? options_.forwarding->before_commit(op) : 0;
  return err != 0 ? err : perform();
}

int WriteGuard::refuse(const Op& op) const {
  switch (op.kind) {
    case OpKind::open:
    case OpKind::create:
      return refuse_open(op);
    case OpKind::rename:
      return refuse_rename(op);
    case OpKind::fsync:
      return 0;
    case OpKind::unlink:
      if (op.file == FileKind::super_journal) return EROFS;  // its removal would be a commit
      if (op.file == FileKind::database && !names_.is_replicated(op.path)) return 0;
      return is_database_file(op.file) && names_.is_replicated(op.database) ? EROFS : 0;
    case OpKind::write:
    case OpKind::truncate:
      // Readers also write the wal-index, and size it with ftruncate.
      if (op.file == FileKind::shm) return keeps_writers_out_ ? EROFS : 0;
      if (op.kind == OpKind::write && op.file == FileKind::wal && !op.unlinked && is_forwarding(op)) return 0;
      // Journals and WALs could only have been opened before this node became a replica.
      return is_observed(op.file) ? EROFS : 0;
  }
  return EROFS;
}

int WriteGuard::refuse_open(const Op& op) const {
  CHECK(op.kind == OpKind::open || op.kind == OpKind::create);
  if (is_database_file(op.file) && !serving_) return EAGAIN;
  switch (op.file) {
    case FileKind::database:
      // On EROFS SQLite reopens read-only and reports "attempt to write a readonly database" on a write.
      if (!op.write_access) return 0;
      if (!options_.allow_write_opens || op.write_only) return EROFS;
      return names_.is_replicated(op.path) && !names_.is_locked(op.path) ? EROFS : 0;
    case FileKind::wal:
      // Passthrough writes to a WAL cannot be observed, so deny write access. On EACCES (not EROFS) SQLite's
      // unixOpen opens an existing WAL read-only. With allow_write_opens, the node's WRITE lock blocks
      // SQLite.
      if (!op.write_access) return 0;
      if (keeps_writers_out_) return EACCES;
      return op.kind == OpKind::open && options_.allow_write_opens && !op.write_only ? 0 : EACCES;
    case FileKind::journal:
    case FileKind::super_journal:
      return op.write_access || op.kind == OpKind::create ? EACCES : 0;
    case FileKind::shm:
    case FileKind::plain:
    case FileKind::directory:
    case FileKind::virtual_file:
      return 0;
  }
  return 0;
}

int WriteGuard::refuse_rename(const Op& op) const {
  CHECK(op.kind == OpKind::rename);
  if (op.file == FileKind::directory) return names_.has_replicated_below(op.path) ? EROFS : 0;
  if (is_database_file(op.file) && names_.is_replicated(op.database)) return EROFS;
  if (op.replaces && is_database_file(op.replaced_kind) && names_.is_replicated(op.new_path)) return EROFS;
  // I3: SQLite would play back a journal that is moved beside a database.
  if (const auto side = side_file(op.new_path); side && names_.is_replicated(side->base)) return EROFS;
  // A rename must not replace a -wal, -shm or -journal file.
  if (op.replaces && op.replaced_kind != FileKind::database && is_database_file(op.replaced_kind))
    return EROFS;
  return 0;
}

}  // namespace sluice::fuse
