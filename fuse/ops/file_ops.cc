#include "fuse/ops/file_ops.h"

#include <fcntl.h>

#include <algorithm>
#include <thread>

#include "base/check.h"
#include "base/log.h"
#include "base/os.h"
#include "fuse/files/kind.h"
#include "fuse/name_refusal.h"
#include "fuse/ops/hard_links.h"
#include "fuse/ops/tree_change.h"
#include "fuse/protocol.h"
#include "fuse/session/lowlevel.h"
#include "storage/replica/pending_file.h"
#include "storage/sqlite/change_counter.h"
#include "storage/sqlite/database_header.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest.h"
#include "storage/tree/ordinary_files.h"
#include "storage/tree/own_access.h"

namespace sluice::fuse {
namespace {

constexpr auto kWriterRetryPause = std::chrono::milliseconds(1);

Op op_on(const NodeView& node, OpKind kind) {
  Op op;
  op.kind = kind;
  op.file = node.kind;
  op.path = node.names->path;
  op.database = node.names->database;
  op.unlinked = !node.linked;
  return op;
}

Op op_of_open(const NodeView& node, const OpenFile& file) {
  Op op = op_on(node, OpKind::open);
  op.write_access = file.write_access;
  op.write_only = file.write_only;
  op.own = file.own;
  return op;
}

Op with_handle(Op op, HandleId handle) {
  op.handle = handle.value();
  return op;
}

/// Updates OpenFile::last_writer. In each transaction, SQLite writes the journal's header before any page.
/// That clears the flag, so that a sync by the previous writer cannot commit the new transaction.
void track_writer(OpenFiles& handles, const InodeTable& nodes, const Op& write) {
  CHECK(write.kind == OpKind::write);
  if (write.file == FileKind::database) return handles.set_last_writer(HandleId(write.handle));
  if (write.file != FileKind::journal || write.offset != 0 || write.unlinked) return;
  if (const auto database = nodes.find_path(write.database)) handles.clear_last_writer(*database);
}

/// Grows to the largest read this thread has served (the kernel asks for max_readahead or 1 MiB at most).
ByteSpan read_buffer(std::size_t size) {
  thread_local Bytes buffer;
  if (buffer.size() < size) buffer.resize(size);
  return ByteSpan(buffer).first(size);
}

constexpr int kTouch = FUSE_SET_ATTR_MTIME | FUSE_SET_ATTR_MTIME_NOW;  ///< what ChangeNotifier sets

}  // namespace

bool may_be_sqlite_open(int flags) {
  return (flags & (O_ACCMODE | O_EXCL | O_TRUNC | O_APPEND)) == O_RDWR;
}

// I23. It goes by the name, because a database that has been emptied or removed looks like an ordinary file.
std::string FileOps::suspect_database(const Request& request, const std::string& path) const {
  if (p_.store == nullptr) return "";
  for (const std::string& name : {path, storage::side_file_base(path)})
    if (!name.empty() && p_.store->guard().is_suspect(name))
      return p_.own_threads.contains(request.thread_id()) ? "" : name;
  return "";
}

// The comparison takes the commit lock, whose holder may be waiting for a FUSE worker.
void FileOps::after_comparison(Request request, const std::string& database,
                               std::function<void(Request)> then) {
  dispatcher_.post(
      [this, database, then = std::move(then), parked = std::make_shared<Request>(std::move(request))] {
        if (ObserverSwitch::Use(p_.observers)->side_files().has_foreign_change(database))
          return parked->error(EIO);
        then(std::move(*parked));
      });
}

void FileOps::create(Request request, InodeId parent, const std::string& name, mode_t mode, int flags) {
  const std::string suspect = suspect_database(request, p_.nodes.child_path(parent, name).value_or(""));
  if (suspect.empty()) return create_now(std::move(request), parent, name, mode, flags);
  after_comparison(std::move(request), suspect,
                   [=, this](Request r) { create_now(std::move(r), parent, name, mode, flags); });
}

void FileOps::create_now(Request request, InodeId parent, const std::string& name, mode_t mode, int flags) {
  Creation creation{parent,
                    name,
                    mode,
                    request.uid(),
                    request.gid(),
                    (flags & O_EXCL) != 0,
                    (flags & O_ACCMODE) != O_RDONLY,
                    request.flight()};
  if (replay_.answer_create_again(request)) return;
  std::string path;
  Op op = open_op(OpKind::create, request, flags);
  {
    const std::shared_lock tree(names_.paths_mutex());
    const auto found = p_.nodes.child_path(parent, name);
    if (!found) return request.error(ESTALE);
    path = *found;
    if (!names_.may_pair(request, path, nullptr)) return request.error(EACCES);
    op.file = names_.kind_by_name(path);
    if (open_nodes_.is_ordinary(op.file, path)) {
      const ObserverSwitch::Use observer(p_.observers);
      if (observer->tree().access() == TreeAccess::read_only && !may_be_sqlite_open(flags))
        return request.error(EROFS);
    }
    // The node's side files have the database's attributes from the start, because the kernel caches them.
    struct stat database{};
    if (op.own && (is_side_file(op.file) || op.file == FileKind::journal) &&
        p_.tree.stat(std::string(database_of(op.file, path)), database) == 0) {
      creation.mode = database.st_mode & 0666;
      creation.uid = database.st_uid;
      creation.gid = database.st_gid;
    }
  }
  op.path = path;
  op.database = database_of(op.file, path);
  if (op.file == FileKind::super_journal) op.write_only = false;  // SQLite creates it with O_EXCL
  const auto obstacle = [this, path] { return in_use_.owner_if_in_use(path); };
  if (op.write_only && is_client_on_primary(request) && !obstacle().empty())
    return in_use_.await_close(std::move(request), "to create " + path, obstacle,
                               [=, this](Request r) { create(std::move(r), parent, name, mode, flags); });
  if (fence_.is_late_journal(op, request.thread_id()) || fence_.is_late_index(op, request.thread_id()))
    return request.error(ESTALE);
  dispatcher_.observe(
      std::move(request), op,
      [this, creation = std::move(creation)](const ObserverSwitch::Use& observer, Request& r, const Op& o) {
        int err = observer->run(o, [] { return 0; });
        EntryReply entry;
        OpenState state;
        Origin origin{};
        if (err == 0) err = open_nodes_.create_node(creation, entry, state, origin);
        if (err == ESTALE) return retries_.refuse(r);
        if (err != 0) return r.error(err);
        answer_creation(observer, r, o, entry, state, origin);
      });
}

void FileOps::answer_creation(const ObserverSwitch::Use& observer, Request& request, const Op& op,
                              const EntryReply& entry, const OpenState& state, Origin origin) {
  CHECK(op.kind == OpKind::create && state.file != nullptr);
  const HandleId handle = add_handle(observer, request, entry.node, op, origin);
  if (fence_.is_late_index(op, request.thread_id()))
    request.error(ESTALE);
  else if (request.create(entry, open_nodes_.make_open_reply(state, handle, op.file, op.write_access,
                                                             request.thread_id())))
    return;
  p_.handles.remove(handle);
  open_nodes_.close_node(entry.node);
  p_.nodes.forget(entry.node, 1);
  observer->released(with_handle(op, handle));
}

bool FileOps::open_created(Request& request, InodeId parent, const std::string& name, int flags,
                           Origin origin) {
  EntryReply entry;
  if (names_.find_entry(parent, name, entry) != 0) return false;
  Op op = open_op(OpKind::create, request, flags);
  const auto node = p_.nodes.find(entry.node);
  OpenState state;
  if (!node || node->kind != FileKind::plain || !S_ISREG(entry.attr.st_mode) ||
      open_nodes_.open_node(entry.node, op.write_access, state) != 0) {
    p_.nodes.forget(entry.node, 1);
    return false;
  }
  // Another node may have written the new file already. The kernel leaves O_TRUNC to a creation.
  if (entry.attr.st_size != 0) origin = Origin::existing;
  if ((flags & O_TRUNC) != 0 && origin == Origin::existing && open_nodes_.truncate_node(entry.node, 0) == 0) {
    entry.attr.st_size = 0;
    origin = Origin::emptied;
  }
  op.file = node->kind;
  op.path = node->names->path;
  answer_creation(ObserverSwitch::Use(p_.observers), request, op, entry, state, origin);
  return true;
}

// Returns 0, EROFS, or ESTALE if the kernel should look the name up again, which it does only once.
int FileOps::check_ordinary_open(const NodeView& node, int flags, bool is_retry) const {
  const std::string& path = node.names->path;
  struct stat st{};
  // The kernel can still have the name of a file that replication has just replaced or removed.
  const bool is_outdated = p_.tree.stat(path, st) == 0 ? st.st_ino != node.backing_ino : p_.is_replica();
  if (is_outdated && !is_retry) return ESTALE;
  if ((flags & O_ACCMODE) == O_RDONLY || !p_.is_replica()) return 0;
  if (st.st_size == 0 && may_be_sqlite_open(flags)) return 0;  // it may become a database
  if (!p_.serves_locks) return EROFS;
  const storage::FilePtr file = p_.store->files().track(path, node.backing_ino);
  return file == nullptr || p_.store->files().view(file).has_version() ? 0 : EROFS;
}

void FileOps::open(Request request, InodeId id, int flags, bool is_retry, const std::string& fetched) {
  const auto node = p_.nodes.find(id);
  const std::string suspect = node && node->linked ? suspect_database(request, node->names->path) : "";
  if (suspect.empty()) return open_now(std::move(request), id, flags, is_retry, fetched);
  after_comparison(std::move(request), suspect,
                   [=, this](Request r) { open_now(std::move(r), id, flags, is_retry, fetched); });
}

void FileOps::open_now(Request request, InodeId id, int flags, bool is_retry, const std::string& fetched) {
  if (replay_.answer_open_again(request, (flags & O_ACCMODE) != O_RDONLY)) return;
  const auto node = names_.find_reclassified(id);
  if (!node || node->stale) return retries_.refuse(request);
  if (node->kind == FileKind::virtual_file) {
    open_virtual(request, id, flags);
    return;
  }
  Op op = open_op(OpKind::open, request, flags);
  if (open_nodes_.is_ordinary(node->kind, node->names->path) && (op.write_access || node->opens != 0)) {
    if (const int err = check_ordinary_open(*node, flags, is_retry))
      return err == ESTALE ? retries_.refuse(request, fetched) : request.error(err);
  }
  op.file = node->kind;
  op.path = node->names->path;
  op.database = node->names->database;
  op.unlinked = !node->linked;
  // Writes to a WAL can bypass the node, so a side file is refused here. A database is refused only at its
  // first change, because programs also open it in this way to create it if it is missing.
  const bool is_side = is_database_file(node->kind) && node->kind != FileKind::database;
  if (op.write_only && node->linked && is_side && is_client_on_primary(request)) {
    const auto obstacle = [this, names = node->names] { return in_use_.database_if_in_use(names->database); };
    if (!obstacle().empty())
      return in_use_.await_close(std::move(request), "to overwrite " + node->names->path, obstacle,
                                 [=, this](Request r) { open(std::move(r), id, flags, is_retry, fetched); });
  }
  if (fence_.is_late_journal(op, request.thread_id()) || fence_.is_late_index(op, request.thread_id()))
    return request.error(ESTALE);
  if (writers_wait_.load() && op.file == FileKind::database && op.write_access && !op.own) {
    std::this_thread::sleep_for(kWriterRetryPause);
    request.error(EINTR);
    return;
  }
  dispatcher_.observe(
      std::move(request), op, [this, id, fetched](const ObserverSwitch::Use& observer, Request& r, Op o) {
        int err = observer->run(o, [] { return 0; });
        const bool falls_back = err == EACCES && needs_fallback(o);
        if (falls_back) {
          o.write_access = false;
          err = observer->run(o, [] { return 0; });
        }
        if (err == 0 && o.parked && fence_.is_stale(id)) err = ESTALE;  // fenced while it waited
        OpenState state;
        if (err == 0) err = open_nodes_.open_node(id, o.write_access, state);
        if (err == ESTALE) return retries_.refuse(r, fetched);
        if (err != 0) return r.error(err);
        const HandleId handle = add_handle(observer, r, id, o);
        CHECK(state.file != nullptr && (state.file->writable || !o.write_access));
        OpenReply reply = open_nodes_.make_open_reply(state, handle, o.file, o.write_access, r.thread_id());
        if (falls_back) reply.flags |= protocol::kOpenDirectIo;  // overrides passthrough for writes
        if (const auto file = p_.handles.find(handle); file && file->incomplete) reply.bypass_cache();
        if (fence_.is_late_index(o, r.thread_id()))
          r.error(ESTALE);
        else if (r.open(reply))
          return;
        p_.handles.remove(handle);
        open_nodes_.close_node(id);
        observer->released(with_handle(o, handle));
      });
}

void FileOps::release(Request request, InodeId id, HandleId handle) {
  const ObserverSwitch::Use observer(p_.observers);
  const std::shared_lock announcing(announce_mutex_);
  // The origin passes to the writers that were opened before this close. The ids of the requests tell them
  // from a later open that has overtaken the RELEASE.
  if (const auto closing = p_.handles.find(handle); closing && closing->origin != Origin::existing)
    p_.handles.raise_origin(id, closing->origin, request.flight().unique());
  const auto file = p_.handles.remove(handle);
  auto node = names_.find_reclassified(id);
  if (!file || !node || node->kind == FileKind::virtual_file) return request.error(0);
  if (node->kind == FileKind::plain && file->write_access) {
    open_nodes_.find_node(id);  // reopens the file after a hot restart
    names_.detect_database(id);
    node = p_.nodes.find(id);
  }
  // The kernel sends RELEASE in the background, so the next writer may have begun already.
  if (node->kind == FileKind::plain && file->write_access && !has_writer(id))
    publisher_.publish_later(node->file);
  kinds_.before_release(*node, *file);
  node->file.reset();  // so that open_nodes_.close_node() closes it
  open_nodes_.close_node(id);
  observer->released(with_handle(op_of_open(*node, *file), handle));
  relist_side_files(observer, op_of_open(*node, *file));
  request.error(0);
}

bool FileOps::is_client_on_primary(const Request& request) const {
  return !p_.own_threads.contains(request.thread_id()) &&
         !ObserverSwitch::Use(p_.observers)->changes_side_files();
}

bool FileOps::has_writer(InodeId id) const {
  return std::ranges::any_of(p_.handles.of_node(id), &OpenFile::write_access);
}

void FileOps::flush(Request request, InodeId id, HandleId handle, const FilePublisher::Then& then) {
  const auto file = p_.handles.find(handle);
  const auto before = file && file->write_access ? p_.nodes.find(id) : std::nullopt;
  if (!before || (before->kind != FileKind::plain && !file->write_only)) return then(std::move(request));
  // Writes to a WAL and its index can bypass the check in write_now().
  if (const std::string& path = before->names->path;
      is_side_file(before->kind) && before->linked && p_.store != nullptr)
    if (const int refusal = refusal_of_name(storage::check_side_name(*p_.store, path, path)))
      return request.error(refusal);
  kinds_.before_flush(std::move(request), id, handle, [this, id, then](Request classified) {
    const auto node = open_nodes_.find_node(id);
    if (!node || node->kind != FileKind::plain) return then(std::move(classified));
    if (node->file && node->file->tracked) p_.store->files().note_close(node->file->tracked);
    if (node->file && !ObserverSwitch::Use(p_.observers)->files().publishes_at_close())
      return then(std::move(classified));  // release() does
    publisher_.publish(std::move(classified), id, node->file, Publication::closed, then);
  });
}

// A copy of a file that lacks commits can be damaged (decision 0029). The mount cannot refuse the open,
// because a read-only SQLite connection begins in the same way. But SQLite first reads exactly the header.
bool FileOps::allows_read(const NodeView& node, HandleId handle, std::size_t size, std::uint64_t offset) {
  CHECK(node.file != nullptr);
  const auto file = node.kind == FileKind::database ? p_.handles.find(handle) : std::nullopt;
  if (!file || !file->incomplete) return true;
  if (offset == 0 && size == sqlite::kDatabaseHeaderSize) {
    p_.handles.set_flag(handle, &OpenFile::incomplete, false);
    return true;
  }
  // A program may check the file's type. A copy needs a further read.
  if (offset == 0 && size < value_or(file_size(node.file->fd.get(), ""), 0, "the read is then refused"))
    return true;
  MutexLock lock(log_mutex_);
  if (refused_reads_.admits(node.names->path))
    LOG_WARN(
        "{}: refused to copy the file, because it lacks commits that are in its WAL; free disk space if it "
        "is full, and try again",
        node.names->path);
  return false;
}

void FileOps::read(Request request, InodeId id, HandleId handle, std::size_t size, std::uint64_t offset,
                   bool is_compared) {
  const auto node = open_nodes_.find_node(id);
  if (!node) return request.error(ESTALE);
  if (node->kind == FileKind::virtual_file) {
    read_virtual(std::move(request), *node, handle, size, offset);
    return;
  }
  if (!node->file) return request.error(EBADF);
  if (!allows_read(*node, handle, size, offset)) return request.error(EIO);
  const ByteSpan buffer = read_buffer(size);
  std::size_t done = 0;
  int err = 0;
  const auto pending = names_.pending_file(node->kind, node->names->path, node->backing_ino);
  if (pending != nullptr) {
    const Result<std::size_t> length = pending->read(offset, buffer);
    err = length.has_error() ? EIO : 0;
    done = value_or(length, 0, "`err` reports it");
  } else {
    err = read_all(node->file->fd.get(), offset, buffer, done);
  }
  if (node->shown_counter != 0 && (pending == nullptr || !pending->has_written(0, 1)))
    sqlite::show_change_counter(node->file->fd.get(), node->shown_counter, offset, buffer.first(done));
  if (fence_.is_stale(id) && !fence_.is_intact(*node)) return request.error(ESTALE);
  if (err != 0) return request.error(err);
  // I23. After the read, because the change can come at any moment.
  if (node->kind == FileKind::database && p_.store != nullptr && !is_compared &&
      p_.store->guard().is_written(node->file->fd.get()) && !p_.own_threads.contains(request.thread_id()))
    return after_comparison(std::move(request), node->names->path,
                            [=, this](Request r) { read(std::move(r), id, handle, size, offset, true); });
  request.data(buffer.first(done));
}

// A write may wait for one of two things: the close of a database that it would overwrite, or the quorum's
// confirmation of earlier writes to ordinary files.
void FileOps::write(Request request, const WriteRequest& write, ByteView data) {
  const auto node = open_nodes_.find_node(write.node);
  const auto handle = p_.handles.find(write.handle);
  const auto write_later = [&]() -> FilePublisher::Then {
    return [this, write, copy = Bytes(data.begin(), data.end())](Request later) {
      p_.handles.set_flag(write.handle, &OpenFile::is_guarded, false);
      write_now(std::move(later), write, copy);
    };
  };
  if (!node || !node->file || node->stale) return write_now(std::move(request), write, data);
  if (handle && handle->is_guarded && node->linked)
    return in_use_.await_close(
        std::move(request), "to overwrite " + node->names->path,
        [this, names = node->names] { return in_use_.database_if_in_use(names->database); }, write_later(),
        [this, write, size = data.size()] { p_.invalidator.drop(write.node, write.offset, size); });
  if (node->kind == FileKind::plain && publisher_.pace(request, node->file, data.size(), write_later)) return;
  write_now(std::move(request), write, data);
}

void FileOps::write_now(Request request, const WriteRequest& write, ByteView data) {
  auto node = open_nodes_.find_node(write.node);
  if (!node || !node->file || !node->file->writable) return request.error(node ? EBADF : ESTALE);
  if (node->stale && node->kind != FileKind::shm) return request.error(ESTALE);  // I11
  const auto handle = write.offset == 0 && !write.is_mapped ? p_.handles.find(write.handle) : std::nullopt;
  if (handle && kinds_.before_first_page(*node, *handle, data)) node = p_.nodes.find(write.node);
  if (!node) return request.error(ESTALE);
  // SQLite opens its side files for reading too. Only a super-journal's flags are those of an upload.
  const bool may_be_upload = handle && (handle->write_only || node->kind == FileKind::super_journal);
  if (may_be_upload && node->linked && is_observed(node->kind) && p_.store != nullptr)
    if (const int refusal = refusal_of_name(storage::check_side_name(*p_.store, node->names->path, data)))
      return request.error(refusal);
  if (is_observed(node->kind)) return write_observed(std::move(request), *node, write, data);
  write_plain(std::move(request), *node, write, data);
}

// The event "write" of docs/internals/files.md. A local file is only written.
void FileOps::write_plain(Request request, const NodeView& node, const WriteRequest& write, ByteView data) {
  const int fd = node.file->fd.get();
  const restart::Flight& flight = request.flight();
  std::uint64_t offset = write.offset;
  // The kernel takes the end of the file from its cache, which may lack what replication has appended. A
  // WRITE that it resends after a hot restart must not append its bytes a second time.
  const auto find_range = [&] {
    if (write.appends) {
      offset = flight.begun_before()
                   ? flight.before(0)
                   : value_or(file_size(fd, ""), offset, "the kernel's offset is the best one left");
      flight.begin(offset);
    }
    return storage::ByteRange{offset, offset + data.size()};
  };
  std::size_t done = 0;
  const auto perform = [&] { return write_all(fd, offset, data, done); };
  const auto change = write.appends ? OpenNodes::Change::append : OpenNodes::Change::in_place;
  const int err = open_nodes_.change_file(node.id, node.file->tracked, change, find_range, perform);
  if (err == EINTR) return write_now(std::move(request), write, data);  // it has just become a database

  // The kernel's cache has the bytes at the offset that it has chosen, even if the write has failed.
  if (offset != write.offset) p_.invalidator.post(node.id);
  if (err != 0 && done == 0) {
    p_.invalidator.drop(node.id, write.offset, data.size());
    return request.error(err);
  }
  request.written(done);
}

void FileOps::write_observed(Request request, const NodeView& node, const WriteRequest& write,
                             ByteView data) {
  const InodeId id = node.id;
  const auto file = p_.handles.find(write.handle);
  Op op = op_on(node, OpKind::write);
  op.offset = write.offset;
  op.data = data;
  op.handle = write.handle.value();
  op.write_access = true;
  op.write_only = file && file->write_only;
  op.is_fenced = [this, id] { return fence_.is_stale(id); };
  op.own = (file && file->own) || p_.own_threads.contains(request.thread_id());
  const bool ends_shown_counter =
      node.shown_counter != 0 && write.offset == 0 && !op.own &&
      (op.write_only || sqlite::continues_change_counter(data, node.shown_counter));
  dispatcher_.observe(std::move(request), op,
                      [this, id, backing = node.file, ends_shown_counter](const ObserverSwitch::Use& observer,
                                                                          Request& r, const Op& o) {
                        std::size_t done = o.data.size();  // if the observer stores the data itself
                        const int err = observer->run(o, [&] {
                          if (o.file != FileKind::shm && o.is_fenced())
                            return ESTALE;  // fenced while it waited
                          track_writer(p_.handles, p_.nodes, o);
                          done = 0;
                          const storage::BackingGuard::OwnWrite own(
                              o.file == FileKind::database ? p_.guard() : nullptr, backing->fd.get());
                          const int rc = write_all(backing->fd.get(), o.offset, o.data, done);
                          if (rc == 0 && ends_shown_counter) p_.nodes.show_counter(id, 0);
                          // A rename may have copied the WAL since the check above, without this frame.
                          return o.file == FileKind::wal && o.is_fenced() ? ESTALE : rc;
                        });
                        if (err == 0) {
                          if (o.file == FileKind::database) p_.invalidator.after_write(id, o.offset, done);
                          r.written(done);
                          return;
                        }
                        // Linux 7, unlike 6.18, keeps the data of a failed write in its cache. After EINTR,
                        // SQLite repeats the write (see QuorumCommit). Journals are not cached.
                        if (err != EINTR && o.file != FileKind::journal)
                          p_.invalidator.drop(id, o.offset, o.data.size());
                        r.error(err);
                      });
}

// The lock would not exclude the programs of other nodes. Having emptied the file is not enough, because lock
// libraries open their file with O_TRUNC. The refusal must not cost the file its content, so it undoes that.
bool FileOps::refuse_lock(Request& request, InodeId id) {
  const auto node = open_nodes_.find_node(id);
  const bool is_ordinary = node && node->kind == FileKind::plain && node->file && node->file->tracked;
  if (!is_ordinary || !p_.is_replica() || p_.handles.origin_of(id) == Origin::created) return false;
  const storage::FileTable::View view = p_.store->files().view(node->file->tracked);
  if (view.place == storage::TrackedFile::Place::removed) return false;
  p_.store->files().report_refusal(view);
  const bool is_empty =
      value_or(file_size(node->file->fd.get(), ""), 1, "only an empty file is withdrawn") == 0;
  if (is_empty || !view.has_changed()) p_.handles.raise_origin(id, Origin::locked_out);
  if (is_empty && view.has_changed())
    publisher_.publish(std::move(request), id, node->file, Publication::withdrawn, {});
  else
    request.error(EROFS);
  return true;
}

void FileOps::fsync(Request request, InodeId id, HandleId handle, bool data_only) {
  const auto node = open_nodes_.find_node(id);
  if (!node || !node->file) {
    // Virtual files have nothing to sync.
    request.error(!node ? ESTALE : node->kind == FileKind::virtual_file ? 0 : EIO);
    return;
  }
  auto perform = [backing = node->file, data_only] {
    const int fd = backing->fd.get();
    return (data_only ? ::fdatasync(fd) : ::fsync(fd)) == 0 ? 0 : errno;
  };
  if (node->kind == FileKind::plain) {
    if (const int err = perform(); err != 0) return request.error(err);
    return publisher_.publish(std::move(request), id, node->file, Publication::synced,
                              [](Request r) { r.error(0); });
  }
  if (node->kind != FileKind::database && node->kind != FileKind::wal) return request.error(perform());
  Op op = with_handle(op_on(*node, OpKind::fsync), handle);
  const auto file = p_.handles.find(handle);
  op.own = (file && file->own) || p_.own_threads.contains(request.thread_id());
  op.write_access = file && file->write_access;
  op.by_last_writer = !file || file->last_writer;
  dispatcher_.observe(std::move(request), op,
                      [perform](const ObserverSwitch::Use& observer, Request& r, const Op& o) {
                        r.error(observer->run(o, perform));
                      });
}

// Capture must see every change of a database. On EOPNOTSUPP, glibc's posix_fallocate() writes instead.
void FileOps::fallocate(Request request, InodeId id, int mode, off_t offset, off_t length) {
  const auto node = open_nodes_.find_node(id);
  if (!node || !node->file) return request.error(node ? EBADF : ESTALE);
  if (node->kind != FileKind::plain) return request.error(EOPNOTSUPP);
  const auto begin = static_cast<std::uint64_t>(offset);
  const bool keeps_bytes = (mode & ~FALLOC_FL_KEEP_SIZE) == 0;  // FUSE has no mode that shifts bytes
  const auto find_range = [&] {
    return storage::ByteRange{begin, keeps_bytes ? begin : begin + static_cast<std::uint64_t>(length)};
  };
  const auto perform = [&] {
    return ::fallocate(node->file->fd.get(), mode, offset, length) == 0 ? 0 : errno;
  };
  request.error(open_nodes_.change_file(
      id, node->file->tracked, keeps_bytes ? OpenNodes::Change::keeps_bytes : OpenNodes::Change::in_place,
      find_range, perform));
}

void FileOps::ioctl(Request request, HandleId handle, unsigned command) {
  constexpr unsigned kGetFeatures = 0x8004f50c;  // F2FS_IOC_GET_FEATURES
  if (command == kGetFeatures) p_.handles.set_flag(handle, &OpenFile::needs_wal_fallback, true);
  request.error(ENOTTY);
}

// A replica refuses to open a WAL for writing, and SQLite's unix VFS then opens it read-only. The VFS of
// ncruces/go-sqlite3 has no such fallback, so the mount falls back for it: the open succeeds and writes fail.
// Such a handle cannot use passthrough, which is why other clients do not get one (decision 0015). That VFS
// reveals itself by an ioctl on every file that it opens.
bool FileOps::needs_fallback(const Op& op) const {
  if (op.file != FileKind::wal || op.write_only) return false;
  const auto database = p_.nodes.find_path(std::string(op.database));
  return database && std::ranges::any_of(p_.handles.of_node(*database), &OpenFile::needs_wal_fallback);
}

void FileOps::getattr(Request request, InodeId node, bool by_handle) {
  struct stat st{};
  FileKind kind{};
  const std::optional<struct stat> found = retries_.take_attributes(request.thread_id(), node);
  const auto refuse = [&] { found ? void(request.attr(*found, 0)) : retries_.refuse(request); };
  const int err = open_nodes_.stat_node(node, st, kind);
  if (fence_.is_stale(node)) {
    if (fence_.answer_revoker(request, node)) return;
    if (!by_handle || err != 0) return refuse();
    request.attr(st, 0);
    return;
  }
  if (kind == FileKind::plain) hard_links::keep_kernel_link_count(p_, node);
  if (err == ESTALE && kind == FileKind::plain && !found) return getattr_replaced(std::move(request), node);
  if (err != 0) return err == ESTALE ? refuse() : request.error(err);
  request.attr(st, names_.attr_timeout_s(kind, st),
               request.is_statx() ? open_nodes_.birth_time(node) : std::nullopt);
}

// Answers GETATTR for a file that replication has replaced. The request may be the permission check of an
// open(2). After ESTALE the kernel repeats that call, but only once, and the OPEN may need that repetition to
// fetch a newer version. On a forwarding replica, the reply therefore avoids ESTALE where it can.
void FileOps::getattr_replaced(Request request, InodeId id) {
  const auto node = p_.nodes.find(id);
  if (!node || !p_.serves_locks || p_.store == nullptr ||
      OwnThreads::is_in_this_process(request.thread_id()) || !p_.is_replica())
    return retries_.refuse(request);
  if (!node->shared) {
    // The kernel accepts the attributes of the file that has the name now, unless its type differs.
    struct stat st{};
    if (!node->regular || p_.tree.stat(node->names->path, st) != 0 || !S_ISREG(st.st_mode) ||
        p_.store->files().find(node->names->path).file == nullptr)
      return retries_.refuse(request);
    p_.store->files().hide_append(st);
    request.attr(st, 0);
    return;
  }
  // The request does not say which name the client has used. Replication replaces them one by one, so the
  // repetition has to wait for the last. It must also find the primary's last version, because no further
  // repetition is left for the OPEN to fetch that.
  ObserverSwitch::Use observer(p_.observers);
  LockArbiter* const arbiter = observer->lock_arbiter();
  const NameChange refresh{.kind = NameChange::Kind::refresh,
                           .path = node->names->path,
                           .uid = request.uid(),
                           .gid = request.gid()};
  const auto parked =
      std::make_shared<std::pair<ObserverSwitch::Use, Request>>(std::move(observer), std::move(request));
  dispatcher_.post(
      [this, parked, arbiter, refresh] {
        const EntryInvalidator::Deferral deferral(p_.entries);
        if (arbiter != nullptr && arbiter->forwards(refresh))
          arbiter->forward(refresh);  // a writer's OPEN reports any error
        const MutexLock lock(p_.store->manifest().tree_mutex());
        retries_.refuse(parked->second);
      },
      arbiter != nullptr ? &arbiter->waiting_pool() : nullptr);
}

void FileOps::setattr(Request request, InodeId id, const AttrChange& change) {
  const auto node = names_.find_reclassified(id);
  if (!node || node->stale) return retries_.refuse(request);
  // A virtual file accepts, and ignores, only the new modification time that ChangeNotifier sets.
  if (node->kind == FileKind::virtual_file && change.what != kTouch) return request.error(EACCES);
  // ChangeNotifier's own request only raises an event. Under a library that shifts the clock, such as
  // libfaketime, it has a time in place of "now".
  if ((change.what | FUSE_SET_ATTR_MTIME_NOW) == kTouch && p_.own_threads.contains(request.thread_id()))
    return getattr(std::move(request), id, false);
  const bool empties_by_path =
      (change.what & FUSE_SET_ATTR_SIZE) != 0 && change.attr.st_size == 0 && !change.handle;
  if (empties_by_path) kinds_.note_emptying(id, request.thread_id());
  if (open_nodes_.is_ordinary(node->kind, node->names->path))
    return set_plain_attributes(std::move(request), *node, change);
  if ((change.what & FUSE_SET_ATTR_SIZE) == 0) {
    finish_setattr(std::move(request), id, change);
    return;
  }
  const auto size = static_cast<std::uint64_t>(change.attr.st_size);
  if (!is_observed(node->kind)) {
    if (const int err = open_nodes_.truncate_node(id, size); err != 0)
      request.error(err);
    else
      finish_setattr(std::move(request), id, change);
    return;
  }
  const auto file = change.handle ? p_.handles.find(*change.handle) : std::nullopt;
  const bool is_foreign =
      !change.handle || (file && file->is_guarded);  // SQLite truncates only by its handles
  if (is_foreign && node->linked && is_database_file(node->kind) && is_client_on_primary(request)) {
    const bool empties = node->kind == FileKind::database && empties_by_path;
    const auto caller = empties ? std::optional(request.thread_id()) : std::nullopt;
    const auto obstacle = [this, caller, names = node->names] {
      return in_use_.database_if_in_use(names->database, caller);
    };
    if (!obstacle().empty())
      return in_use_.await_close(std::move(request), "to truncate " + node->names->path, obstacle,
                                 [=, this](Request r) { setattr(std::move(r), id, change); });
    if (empties && !kinds_.expects_copy(id))
      return kinds_.empty_database(std::move(request), *node,
                                   [=, this](Request r) { finish_setattr(std::move(r), id, change); });
  }
  // The node's own access to a mapped wal-index that has shrunk would end the process with SIGBUS.
  struct stat st{};
  const bool shrinks_index = node->kind == FileKind::shm && node->linked &&
                             p_.tree.stat(node->names->path, st) == 0 && change.attr.st_size < st.st_size;
  const bool is_own = shrinks_index && p_.own_threads.contains(request.thread_id());
  // LiveIndex::grow() holds no lock, so a client may have grown the file further since it read the size.
  if (is_own && size != 0) return finish_setattr(std::move(request), id, change);
  if (!shrinks_index || is_own || node->opens <= (change.handle ? 1 : 0))
    return observe_truncate(std::move(request), *node, change);
  dispatcher_.post(
      [this, parked = std::make_shared<Request>(std::move(request)), index = *node, change] {
        // SQLite truncates only by handle.
        if (fence_.is_index_mapped(index.names->path).value_or(!change.handle)) return parked->error(EBUSY);
        observe_truncate(std::move(*parked), index, change);
      },
      &in_use_.pool());
}

// A new size or modification time is published with the content: when a writer closes the file, or now if
// there is none. If only the time changes, it is published at once, because a later close could overwrite
// another node's newer version.
void FileOps::set_plain_attributes(Request request, const NodeView& node, const AttrChange& change) {
  CHECK(node.kind == FileKind::plain && p_.store != nullptr);
  const InodeId id = node.id;
  const bool resizes = (change.what & FUSE_SET_ATTR_SIZE) != 0;
  const bool changes_version = resizes || (change.what & FUSE_SET_ATTR_MTIME) != 0;
  const storage::FilePtr file = node.file     ? node.file->tracked
                                : node.linked ? p_.store->files().track(node.names->path, node.backing_ino)
                                              : nullptr;
  if (file != nullptr && p_.is_replica() && !p_.serves_locks && p_.store->files().view(file).has_version())
    return request.error(EROFS);
  int err = resizes ? open_nodes_.truncate_node(id, static_cast<std::uint64_t>(change.attr.st_size)) : 0;
  if (err != 0) return err == ESTALE ? retries_.refuse(request) : request.error(err);
  if (file == nullptr || !changes_version) return finish_setattr(std::move(request), id, change);
  const storage::FileTable::View before = p_.store->files().view(file);
  const bool changes_only_time = !resizes && !before.needs_publication(false);
  // A file without names has been removed, or replaced by a newer version.
  if (changes_only_time && before.names.empty()) return finish_setattr(std::move(request), id, change);
  AttrChange times = change;
  times.what &= FUSE_SET_ATTR_ATIME | FUSE_SET_ATTR_ATIME_NOW | kTouch;
  err = open_nodes_.change_file(
      id, file,
      resizes && change.attr.st_size == 0 ? OpenNodes::Change::emptying : OpenNodes::Change::keeps_bytes,
      [] { return storage::ByteRange(); }, [&] { return apply_attr(id, times); });
  if (err != 0) return err == ESTALE ? retries_.refuse(request) : request.error(err);
  AttrChange rest = change;
  rest.what &= ~times.what;
  if (has_writer(id) && !changes_only_time) return finish_setattr(std::move(request), id, rest);
  const auto published =
      node.file ? node.file : std::make_shared<const BackingFile>(BackingFile{{}, false, file});
  publisher_.publish(std::move(request), id, published, Publication::closed,
                     [this, id, rest](Request r) { finish_setattr(std::move(r), id, rest); });
}

void FileOps::observe_truncate(Request request, const NodeView& node, const AttrChange& change) {
  CHECK(is_observed(node.kind) && (change.what & FUSE_SET_ATTR_SIZE) != 0);
  const InodeId id = node.id;
  Op op = op_on(node, OpKind::truncate);
  op.size = static_cast<std::uint64_t>(change.attr.st_size);
  op.own = p_.own_threads.contains(request.thread_id());
  op.by_path = !change.handle;
  if (change.handle && node.kind == FileKind::database) p_.handles.set_last_writer(*change.handle);
  op.is_fenced = [this, id] { return fence_.is_stale(id); };
  dispatcher_.observe(std::move(request), op,
                      [this, id, change](const ObserverSwitch::Use& observer, Request& r, const Op& o) {
                        const auto perform = [&] {
                          return o.is_fenced() ? ESTALE : open_nodes_.truncate_node(id, o.size);
                        };
                        if (const int err = observer->run(o, perform)) return r.error(err);
                        if (o.file == FileKind::shm && !o.own) drop_cached_wal(o.database);
                        finish_setattr(std::move(r), id, change);
                      });
}

void FileOps::announce_opens() {
  const ObserverSwitch::Use observer(p_.observers);
  const std::unique_lock announcing(announce_mutex_);
  for (const OpenFile& file : p_.handles.list()) {
    auto node = p_.nodes.find(file.node);
    if (node && node->stale) node->linked = false;  // ConnectionFence is about to unlink it
    const bool known = !node || node->kind == FileKind::virtual_file || file.told == observer.generation();
    if (!known) observer->opened(with_handle(op_of_open(*node, file), file.id));
  }
}

std::set<std::string> FileOps::databases_in_use() const {
  std::set<std::string> names;
  for (const OpenFile& file : p_.handles.list()) {
    const auto node = p_.nodes.find(file.node);
    if (node && !file.own && node->linked && !node->names->database.empty())
      names.insert(node->names->database);
  }
  return names;
}

Op FileOps::open_op(OpKind kind, const Request& request, int flags) const {
  Op op;
  op.kind = kind;
  const int access = flags & O_ACCMODE;
  op.write_access = access != O_RDONLY;
  op.own = p_.own_threads.contains(request.thread_id());
  op.write_only = access == O_WRONLY || (op.write_access && !op.own && !may_be_sqlite_open(flags));
  return op;
}

HandleId FileOps::add_handle(const ObserverSwitch::Use& observer, const Request& request, InodeId node,
                             const Op& op, Origin origin) {
  CHECK(op.kind == OpKind::open || op.kind == OpKind::create);
  CHECK(op.write_access || !op.write_only);
  // ConnectionFence::clients_have_rights() needs the supplementary group that gave access, if there is one.
  gid_t gid = request.gid();
  struct stat st{};
  const auto view = request.uid() != 0 && is_database_file(op.file) ? p_.nodes.find(node) : std::nullopt;
  if (view && view->file && ::fstat(view->file->fd.get(), &st) == 0 && st.st_uid != request.uid() &&
      st.st_gid != gid && (st.st_mode & (op.write_access ? S_IWOTH : S_IROTH)) == 0 &&
      request.is_in_group(st.st_gid))
    gid = st.st_gid;
  const bool incomplete = op.kind == OpKind::open && op.file == FileKind::database && !op.write_access &&
                          !op.own && !op.unlinked && observer->side_files().file_lacks_commits(op.database) &&
                          !OwnThreads::is_in_this_process(request.thread_id());
  const bool is_guarded = op.write_only && op.file == FileKind::database && !op.unlinked &&
                          !in_use_.database_if_in_use(std::string(op.path)).empty();
  const std::shared_lock announcing(announce_mutex_);
  const HandleState state{.node = node,
                          .write_access = op.write_access,
                          .write_only = op.write_only,
                          .own = op.own,
                          .origin = origin,
                          .uid = request.uid(),
                          .gid = gid,
                          .thread_id = request.thread_id(),
                          .incomplete = incomplete,
                          .is_guarded = is_guarded};
  const HandleId handle = p_.handles.add({state, nullptr, observer.generation()}, request.flight().unique());
  observer->opened(with_handle(op, handle));
  relist_side_files(observer, op);
  return handle;
}

// The kernel caches listings. See SideFileObserver::hides_unused_side_files().
void FileOps::relist_side_files(const ObserverSwitch::Use& observer, const Op& op) {
  if (!p_.serves_locks || op.file != FileKind::wal || op.own ||
      !observer->side_files().hides_unused_side_files(op.database))
    return;
  if (const auto parent = p_.nodes.find_parent(op.path)) p_.invalidator.post(*parent);
}

void FileOps::open_virtual(Request& request, InodeId id, int flags) {
  if ((flags & O_ACCMODE) != O_RDONLY) return request.error(EACCES);
  OpenReply reply;
  const HandleId handle = p_.handles.add(OpenFile{{id}}, request.flight().unique());
  reply.handle = handle.value();
  reply.flags = protocol::kOpenDirectIo | protocol::kOpenNoFlush;  // every read comes here
  if (!request.open(reply)) p_.handles.remove(handle);
}

void FileOps::read_virtual(Request request, const NodeView& node, HandleId handle, std::size_t size,
                           std::uint64_t offset) {
  CHECK(virtual_kind(node.names->path).has_value());
  const VirtualKind kind = *virtual_kind(node.names->path);
  auto answer = [](Request& r, const std::string& content, std::uint64_t from, std::size_t most) {
    const std::size_t begin = std::min<std::uint64_t>(from, content.size());
    r.data(as_bytes(std::string_view(content).substr(begin, most)));
  };
  // A read at offset 0 generates the content, and later reads continue in the same copy.
  const auto file = p_.handles.find(handle);
  if (offset != 0 && file && file->content) {
    answer(request, *file->content, offset, size);
    return;
  }
  auto fresh = [this, answer, kind, names = node.names, handle, size, offset](Request& r) {
    auto content = std::make_shared<const std::string>(virtual_content(p_.virtual_files, kind, names->path));
    if (content->empty()) return r.error(ENOENT);
    p_.handles.set_content(handle, content);
    answer(r, *content, offset, size);
  };
  if (kind != VirtualKind::position) {
    fresh(request);
    return;
  }
  auto shared = std::make_shared<Request>(std::move(request));
  dispatcher_.post([shared, fresh] { fresh(*shared); });
}

int FileOps::apply_attr(InodeId id, const AttrChange& change) {
  struct stat st{};
  FileKind kind{};
  if (const int err = open_nodes_.stat_node(id, st, kind); err != 0) return err;
  if (kind == FileKind::virtual_file) return 0;
  std::shared_lock tree(names_.paths_mutex());
  const auto node = p_.nodes.find(id);
  if (!node) return ESTALE;
  const bool by_fd = node->file != nullptr;
  if (!by_fd && !node->linked) return ESTALE;
  const int fd = by_fd ? node->file->fd.get() : -1;
  const std::string& path = node->names->path;
  if ((change.what & (FUSE_SET_ATTR_UID | FUSE_SET_ATTR_GID)) != 0) {
    const uid_t uid = (change.what & FUSE_SET_ATTR_UID) != 0 ? change.attr.st_uid : static_cast<uid_t>(-1);
    const gid_t gid = (change.what & FUSE_SET_ATTR_GID) != 0 ? change.attr.st_gid : static_cast<gid_t>(-1);
    const int err = by_fd ? (::fchown(fd, uid, gid) == 0 ? 0 : errno) : p_.tree.chown(path, uid, gid);
    if (err != 0) return err;
  }
  if ((change.what & FUSE_SET_ATTR_MODE) != 0) {
    const mode_t mode = storage::with_own_access(change.attr.st_mode & 07777, st);
    const int err = by_fd ? (::fchmod(fd, mode) == 0 ? 0 : errno) : p_.tree.chmod(path, mode);
    if (err != 0) return err;
  }
  const bool changes_rights =
      (change.what & (FUSE_SET_ATTR_UID | FUSE_SET_ATTR_GID | FUSE_SET_ATTR_MODE)) != 0;
  if (changes_rights && node->linked && kind == FileKind::database) update_side_files(path, st.st_uid);
  int err = 0;
  constexpr int kTimes = FUSE_SET_ATTR_ATIME | FUSE_SET_ATTR_MTIME;
  if ((change.what & kTimes) != 0) {
    timespec times[2] = {{0, UTIME_OMIT}, {0, UTIME_OMIT}};
    if ((change.what & FUSE_SET_ATTR_ATIME_NOW) != 0)
      times[0].tv_nsec = UTIME_NOW;
    else if ((change.what & FUSE_SET_ATTR_ATIME) != 0)
      times[0] = change.attr.st_atim;
    if ((change.what & FUSE_SET_ATTR_MTIME_NOW) != 0)
      times[1].tv_nsec = UTIME_NOW;
    else if ((change.what & FUSE_SET_ATTR_MTIME) != 0)
      times[1] = change.attr.st_mtim;
    UniqueFd named;
    if (kind == FileKind::database && !by_fd) (void)confined::open(p_.tree.locate(path), O_PATH, 0, named);
    const storage::BackingGuard::OwnWrite own(kind == FileKind::database ? p_.guard() : nullptr,
                                              by_fd ? fd : named.get());
    err = by_fd ? (::futimens(fd, times) == 0 ? 0 : errno) : confined::set_times(p_.tree.locate(path), times);
  }
  // Without the tree lock, as NamespaceOps::report_entry() explains.
  for (std::string reported = "/"; changes_rights; tree.lock()) {
    const auto now = p_.nodes.find(id);
    if (!now || !now->linked || std::exchange(reported, now->names->path) == now->names->path) break;
    // Each hard link has its own entry.
    std::vector<std::string> paths = now->shared && p_.store != nullptr
                                         ? p_.store->files().find(reported).names
                                         : std::vector<std::string>();
    if (paths.empty() && (kind == FileKind::database || !is_observed(kind))) paths.push_back(reported);
    tree.unlock();
    for (const std::string& one : paths) ObserverSwitch::Use(p_.observers)->tree().attributes_changed(one);
  }
  return err;
}

// The node keeps -wal and -shm files where SQLite would have removed them, so they must follow their
// database. Files of another user are skipped, because the caller has no right to change them.
void FileOps::update_side_files(const std::string& database, uid_t former_owner) {
  struct stat wanted{};
  if (p_.tree.stat(database, wanted) != 0) return;
  for (const std::string& path : {database + "-wal", database + "-shm"}) {
    UniqueFd file;
    struct stat st{};
    if (p_.tree.open_file(path, O_RDONLY, 0, file) != 0 || ::fstat(file.get(), &st) != 0) continue;
    if (!S_ISREG(st.st_mode) || st.st_uid != former_owner) continue;
    if (::fchown(file.get(), wanted.st_uid, wanted.st_gid) != 0 ||
        ::fchmod(file.get(), wanted.st_mode & 0666) != 0)
      LOG_WARN("{}: cannot copy the owner and mode of its database (errno {})", path, errno);
    // Dropping only attributes takes no kernel lock that a request can hold.
    if (const auto id = p_.nodes.find_path(path)) p_.invalidator.attributes(*id);
  }
}

void FileOps::finish_setattr(Request request, InodeId id, const AttrChange& change) {
  TreeChange tree_change(p_, dispatcher_, request);
  const auto given = [&change](int bit, std::uint32_t value) {
    return (change.what & bit) != 0 ? std::optional(value) : std::nullopt;
  };
  tree_change.will_set(
      id, {given(FUSE_SET_ATTR_UID, change.attr.st_uid), given(FUSE_SET_ATTR_GID, change.attr.st_gid),
           given(FUSE_SET_ATTR_MODE, change.attr.st_mode)});
  if (const int err = apply_attr(id, change); err != 0)
    return err == ESTALE ? retries_.refuse(request) : request.error(err);
  std::move(tree_change).reply(std::move(request), [this, id](Request& r, int outcome) {
    struct stat st{};
    FileKind kind{};
    if (outcome != 0) p_.invalidator.attributes(id);
    const int err = outcome != 0 ? outcome : open_nodes_.stat_node(id, st, kind);
    if (err == ESTALE)
      retries_.refuse(r);
    else if (err != 0)
      r.error(err);
    else
      r.attr(st, names_.attr_timeout_s(kind, st));
  });
}

// The first client to connect truncates the -shm and reads the whole -wal. It must not see data that a
// refused WRITE has left in the kernel's cache (see Invalidator::drop).
void FileOps::drop_cached_wal(std::string_view database) {
  const auto wal = p_.nodes.node_at(std::string(database) + "-wal");
  if (!wal || wal->backing_id != 0) return;
  struct stat st{};
  const bool empty = wal->file && ::fstat(wal->file->fd.get(), &st) == 0 && st.st_size == 0;
  if (!empty) p_.invalidator.drop(wal->id, 0, 0);
}

}  // namespace sluice::fuse
