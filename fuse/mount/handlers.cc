#include "fuse/mount/handlers.h"

#include <sys/file.h>

#include <cerrno>
#include <exception>

#include "base/log.h"
#include "fuse/mount/session.h"
#include "fuse/session/lowlevel.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::fuse {

/// No exception may reach libfuse. Unwinding destroys the Request, which answers EIO.
struct Handlers {
  template <class Call>
  static void call(fuse_req_t req, Call body) {
    auto* session = static_cast<Session*>(fuse_req_userdata(req));
    try {
      body(session->operations_, Request(req, session->inode_mask_));
    } catch (const std::exception& e) {
      LOG_ERROR("file operation failed: {}", e.what());
    }
  }

  /// call(), for a request that begins a change.
  template <class Call>
  static void change(fuse_req_t req, Call body) {
    call(req, [&](Operations& ops, Request r) {
      const int refusal = ops.only_writer.refusal(r, true);
      refusal != 0 ? r.error(refusal) : body(ops, std::move(r));
    });
  }

  static void forget_node(Operations& ops, InodeId node, std::uint64_t lookups) {
    if (HistoryOps::owns(node)) return ops.history.forget(node, lookups);
    ops.names.forget(node, lookups);
  }

  static void init(void* session, fuse_conn_info* conn) {
    const unsigned off = FUSE_CAP_AUTO_INVAL_DATA | FUSE_CAP_ATOMIC_O_TRUNC | FUSE_CAP_SPLICE_READ |
                         FUSE_CAP_SPLICE_WRITE | FUSE_CAP_SPLICE_MOVE | FUSE_CAP_WRITEBACK_CACHE |
                         FUSE_CAP_POSIX_LOCKS | FUSE_CAP_FLOCK_LOCKS | FUSE_CAP_READDIRPLUS |
                         FUSE_CAP_READDIRPLUS_AUTO | FUSE_CAP_HANDLE_KILLPRIV | FUSE_CAP_IOCTL_DIR;
    const unsigned on = FUSE_CAP_EXPLICIT_INVAL_DATA | FUSE_CAP_PARALLEL_DIROPS | FUSE_CAP_ASYNC_READ |
                        FUSE_CAP_ASYNC_DIO | FUSE_CAP_CACHE_SYMLINKS;
    conn->want = (conn->want & ~off) | (conn->capable & on);
    if (static_cast<Session*>(session)->operations_.parts.serves_locks)
      conn->want |= FUSE_CAP_POSIX_LOCKS | FUSE_CAP_FLOCK_LOCKS;
    conn->max_write = 1u << 20;
    conn->time_gran = 1;
  }

  static void lookup(fuse_req_t req, fuse_ino_t parent, const char* name) {
    call(req, [&](Operations& ops, Request r) {
      if (ops.own_directory.lookup(r, InodeId(parent), name)) return;
      if (ops.history.owns(InodeId(parent), name))
        return ops.history.lookup(std::move(r), InodeId(parent), name);
      if (ops.pending.lookup(r, InodeId(parent), name)) return;
      ops.names.lookup(std::move(r), InodeId(parent), name);
    });
  }
  static void forget(fuse_req_t req, fuse_ino_t ino, std::uint64_t lookups) {
    call(req, [&](Operations& ops, Request r) {
      forget_node(ops, InodeId(ino), lookups);
      r.none();
    });
  }
  static void forget_multi(fuse_req_t req, std::size_t count, fuse_forget_data* forgets) {
    call(req, [&](Operations& ops, Request r) {
      for (std::size_t i = 0; i < count; ++i) forget_node(ops, InodeId(forgets[i].ino), forgets[i].nlookup);
      r.none();
    });
  }
  static void getattr(fuse_req_t req, fuse_ino_t ino, fuse_file_info* info) {
    call(req, [&](Operations& ops, Request r) {
      if (InodeId(ino) == OwnDirectory::kNode) return OwnDirectory::getattr(r);
      if (PendingOps::owns(InodeId(ino))) return ops.pending.getattr(std::move(r), InodeId(ino));
      if (HistoryOps::owns(InodeId(ino))) return ops.history.getattr(std::move(r), InodeId(ino));
      ops.files.getattr(std::move(r), InodeId(ino), info != nullptr);
    });
  }
  static void setattr(fuse_req_t req, fuse_ino_t ino, struct stat* attr, int to_set, fuse_file_info* info) {
    change(req, [&](Operations& ops, Request r) {
      if (PendingOps::owns(InodeId(ino))) return ops.pending.await_node(std::move(r), InodeId(ino));
      if (HistoryOps::owns(InodeId(ino))) return r.error(EROFS);
      const AttrChange change{to_set, *attr,
                              info != nullptr ? std::optional(HandleId(info->fh)) : std::nullopt};
      ops.forwarded.setattr(std::move(r), InodeId(ino), change);
    });
  }
  static void readlink(fuse_req_t req, fuse_ino_t ino) {
    call(req, [&](Operations& ops, Request r) {
      if (HistoryOps::owns(InodeId(ino))) return ops.history.readlink(std::move(r), InodeId(ino));
      ops.names.readlink(std::move(r), InodeId(ino));
    });
  }
  static void mknod(fuse_req_t req, fuse_ino_t parent, const char* name, mode_t mode, dev_t) {
    change(req, [&](Operations& ops, Request r) {
      if (ops.history.owns(InodeId(parent), name)) return r.error(EROFS);
      if (ops.pending.await_names(r, {{InodeId(parent), name}})) return;
      ops.forwarded.mknod(std::move(r), InodeId(parent), name, mode);
    });
  }
  static void mkdir(fuse_req_t req, fuse_ino_t parent, const char* name, mode_t mode) {
    change(req, [&](Operations& ops, Request r) {
      if (ops.history.owns(InodeId(parent), name)) return r.error(EROFS);
      if (ops.pending.await_names(r, {{InodeId(parent), name}})) return;
      ops.forwarded.mkdir(std::move(r), InodeId(parent), name, mode);
    });
  }
  static void symlink(fuse_req_t req, const char* target, fuse_ino_t parent, const char* name) {
    change(req, [&](Operations& ops, Request r) {
      if (ops.history.owns(InodeId(parent), name)) return r.error(EROFS);
      if (ops.pending.await_names(r, {{InodeId(parent), name}})) return;
      ops.forwarded.symlink(std::move(r), target, InodeId(parent), name);
    });
  }
  static void unlink(fuse_req_t req, fuse_ino_t parent, const char* name) {
    change(req, [&](Operations& ops, Request r) {
      if (ops.history.owns(InodeId(parent), name)) return r.error(EROFS);
      if (ops.pending.await_names(r, {{InodeId(parent), name}})) return;
      ops.forwarded.unlink(std::move(r), InodeId(parent), name);
    });
  }
  static void rmdir(fuse_req_t req, fuse_ino_t parent, const char* name) {
    change(req, [&](Operations& ops, Request r) {
      if (ops.history.owns(InodeId(parent), name)) return r.error(EROFS);
      ops.forwarded.rmdir(std::move(r), InodeId(parent), name);
    });
  }
  static void rename(fuse_req_t req, fuse_ino_t parent, const char* name, fuse_ino_t new_parent,
                     const char* new_name, unsigned flags) {
    change(req, [&](Operations& ops, Request r) {
      if (ops.history.owns(InodeId(parent), name) || ops.history.owns(InodeId(new_parent), new_name))
        return r.error(EROFS);
      if (ops.pending.await_names(r, {{InodeId(parent), name}, {InodeId(new_parent), new_name}})) return;
      ops.forwarded.rename(std::move(r), InodeId(parent), name, InodeId(new_parent), new_name, flags);
    });
  }
  static void link(fuse_req_t req, fuse_ino_t ino, fuse_ino_t parent, const char* name) {
    change(req, [&](Operations& ops, Request r) {
      if (PendingOps::owns(InodeId(ino))) return ops.pending.await_node(std::move(r), InodeId(ino));
      if (HistoryOps::owns(InodeId(ino)) || ops.history.owns(InodeId(parent), name)) return r.error(EROFS);

      if (ops.pending.await_names(r, {{InodeId(parent), name}})) return;
      ops.forwarded.link(std::move(r), InodeId(ino), InodeId(parent), name);
    });
  }
  static void fallocate(fuse_req_t req, fuse_ino_t ino, int mode, off_t offset, off_t length,
                        fuse_file_info*) {
    call(req, [&](Operations& ops, Request r) {
      ops.files.fallocate(std::move(r), InodeId(ino), mode, offset, length);
    });
  }
  static void create(fuse_req_t req, fuse_ino_t parent, const char* name, mode_t mode, fuse_file_info* fi) {
    change(req, [&](Operations& ops, Request r) {
      if (ops.history.owns(InodeId(parent), name)) return r.error(EROFS);

      if (ops.pending.await_names(r, {{InodeId(parent), name}})) return;
      ops.forwarded.create(std::move(r), InodeId(parent), name, mode, fi->flags);
    });
  }
  static void open(fuse_req_t req, fuse_ino_t ino, fuse_file_info* fi) {
    call(req, [&](Operations& ops, Request r) {
      if (PendingOps::owns(InodeId(ino))) return ops.pending.await_node(std::move(r), InodeId(ino));
      if (HistoryOps::owns(InodeId(ino))) return ops.history.open(std::move(r), InodeId(ino), fi->flags);
      if (const int refusal = ops.only_writer.refusal(r, (fi->flags & O_ACCMODE) != O_RDONLY))
        return r.error(refusal);
      ops.forwarded.open(std::move(r), InodeId(ino), fi->flags);
    });
  }
  static void release(fuse_req_t req, fuse_ino_t ino, fuse_file_info* fi) {
    call(req, [&](Operations& ops, Request r) {
      if (HistoryOps::owns(InodeId(ino))) return r.error(0);
      if (ops.parts.serves_locks) ops.locks.handle_released(InodeId(ino), HandleId(fi->fh));
      ops.files.release(std::move(r), InodeId(ino), HandleId(fi->fh));
    });
  }
  static void read(fuse_req_t req, fuse_ino_t ino, std::size_t size, off_t offset, fuse_file_info* fi) {
    call(req, [&](Operations& ops, Request r) {
      if (HistoryOps::owns(InodeId(ino)))
        return ops.history.read(std::move(r), InodeId(ino), size, static_cast<std::uint64_t>(offset));

      ops.files.read(std::move(r), InodeId(ino), HandleId(fi->fh), size, static_cast<std::uint64_t>(offset));
    });
  }
  static void write(fuse_req_t req, fuse_ino_t ino, const char* data, std::size_t size, off_t offset,
                    fuse_file_info* fi) {
    call(req, [&](Operations& ops, Request r) {
      const bool is_mapped = fi->writepage != 0;
      // A client that had the file open on a replica is still there when the promotion finds an undo.
      const bool may_be_refused = !is_mapped && ops.only_writer.keeps_clients_out();
      if (const int refusal = may_be_refused ? ops.only_writer.refusal(r, true) : 0) return r.error(refusal);
      const bool appends = (fi->flags & O_APPEND) != 0 && !is_mapped;
      ops.files.write(
          std::move(r),
          {InodeId(ino), HandleId(fi->fh), static_cast<std::uint64_t>(offset), appends, is_mapped},
          std::as_bytes(std::span(data, size)));
    });
  }
  static void fsync(fuse_req_t req, fuse_ino_t ino, int data_only, fuse_file_info* fi) {
    call(req, [&](Operations& ops, Request r) {
      if (HistoryOps::owns(InodeId(ino))) return r.error(0);

      ops.files.fsync(std::move(r), InodeId(ino), HandleId(fi->fh), data_only != 0);
    });
  }
  static void ioctl(fuse_req_t req, fuse_ino_t ino, unsigned command, void*, fuse_file_info* fi, unsigned,
                    const void*, std::size_t, std::size_t) {
    call(req, [&](Operations& ops, Request r) {
      if (HistoryOps::owns(InodeId(ino))) return r.error(ENOTTY);

      ops.files.ioctl(std::move(r), HandleId(fi->fh), command);
    });
  }
  static void getlk(fuse_req_t req, fuse_ino_t ino, fuse_file_info* fi, struct flock* lock) {
    call(req, [&](Operations& ops, Request r) {
      ops.locks.test(std::move(r), {InodeId(ino), fi->lock_owner}, *lock);
    });
  }
  static void setlk(fuse_req_t req, fuse_ino_t ino, fuse_file_info* fi, struct flock* lock, int blocks) {
    call(req, [&](Operations& ops, Request r) {
      const LockRequest wanted{{InodeId(ino), fi->lock_owner}, HandleId(fi->fh), *lock, blocks != 0};
      ops.locks.set(std::move(r), wanted);
    });
  }
  static void set_flock(fuse_req_t req, fuse_ino_t ino, fuse_file_info* fi, int operation) {
    call(req, [&](Operations& ops, Request r) {
      LockRequest wanted{
          {InodeId(ino), fi->lock_owner}, HandleId(fi->fh), {}, (operation & LOCK_NB) == 0, true};
      wanted.lock.l_type = F_RDLCK;
      if ((operation & LOCK_EX) != 0) wanted.lock.l_type = F_WRLCK;
      if ((operation & LOCK_UN) != 0) wanted.lock.l_type = F_UNLCK;
      ops.locks.set(std::move(r), wanted);
    });
  }
  static void flush(fuse_req_t req, fuse_ino_t ino, fuse_file_info* fi) {
    call(req, [&](Operations& ops, Request r) {
      if (HistoryOps::owns(InodeId(ino))) return r.error(0);
      const auto unlock = [&ops, owner = LockTable::Owner{InodeId(ino), fi->lock_owner}](Request flushed) {
        ops.parts.serves_locks ? ops.locks.flush(std::move(flushed), owner) : flushed.error(0);
      };
      ops.files.flush(std::move(r), InodeId(ino), HandleId(fi->fh), unlock);
    });
  }
  static void opendir(fuse_req_t req, fuse_ino_t, fuse_file_info*) { fuse_reply_err(req, ENOSYS); }
  static void readdir(fuse_req_t req, fuse_ino_t ino, std::size_t size, off_t offset, fuse_file_info*) {
    call(req, [&](Operations& ops, Request r) {
      if (HistoryOps::owns(InodeId(ino)))
        return ops.history.readdir(std::move(r), InodeId(ino), size, static_cast<std::uint64_t>(offset));
      ops.names.readdir(std::move(r), InodeId(ino), size, offset);
    });
  }
  static void fsyncdir(fuse_req_t req, fuse_ino_t ino, int, fuse_file_info*) {
    call(req, [&](Operations& ops, Request r) {
      if (HistoryOps::owns(InodeId(ino))) return r.error(0);
      ops.names.fsyncdir(std::move(r), InodeId(ino));
    });
  }
  static void getxattr(fuse_req_t req, fuse_ino_t ino, const char* name, std::size_t size) {
    call(req,
         [&](Operations& ops, Request r) { ops.attributes.get(std::move(r), InodeId(ino), name, size); });
  }
  static void listxattr(fuse_req_t req, fuse_ino_t ino, std::size_t size) {
    call(req, [&](Operations& ops, Request r) { ops.attributes.list(std::move(r), InodeId(ino), size); });
  }
  static void setxattr(fuse_req_t req, fuse_ino_t ino, const char* name, const char* value, std::size_t size,
                       int flags) {
    if (name == std::string_view(storage::kOnlyWriterAttribute))  // also while clients are kept out
      return call(req, [&](Operations& ops, Request r) { r.error(ops.only_writer.set(r, size != 0)); });
    change(req, [&](Operations& ops, Request r) {
      ops.forwarded.set_attribute(std::move(r), InodeId(ino), name, std::string(value, size), flags);
    });
  }
  static void removexattr(fuse_req_t req, fuse_ino_t ino, const char* name) {
    change(req, [&](Operations& ops, Request r) {
      ops.forwarded.set_attribute(std::move(r), InodeId(ino), name, std::nullopt, 0);
    });
  }
  static void statfs(fuse_req_t req, fuse_ino_t) {
    call(req, [&](Operations& ops, Request r) { ops.names.statfs(std::move(r)); });
  }

  static fuse_lowlevel_ops table() {
    fuse_lowlevel_ops t{};
    t.init = init;
    t.lookup = lookup;
    t.forget = forget;
    t.forget_multi = forget_multi;
    t.getattr = getattr;
    t.setattr = setattr;
    t.readlink = readlink;
    t.mknod = mknod;
    t.mkdir = mkdir;
    t.symlink = symlink;
    t.unlink = unlink;
    t.rmdir = rmdir;
    t.rename = rename;
    t.link = link;
    t.fallocate = fallocate;
    t.create = create;
    t.open = open;
    t.release = release;
    t.read = read;
    t.write = write;
    t.fsync = fsync;
    t.ioctl = ioctl;
    t.getlk = getlk;
    t.setlk = setlk;
    t.flock = set_flock;
    t.flush = flush;
    t.opendir = opendir;
    t.readdir = readdir;
    t.fsyncdir = fsyncdir;
    t.statfs = statfs;
    t.getxattr = getxattr;
    t.listxattr = listxattr;
    t.setxattr = setxattr;
    t.removexattr = removexattr;
    return t;
  }
};

const fuse_lowlevel_ops& lowlevel_operations() {
  static const fuse_lowlevel_ops table = Handlers::table();
  return table;
}

}  // namespace sluice::fuse
