#include "fuse/ops/open_nodes.h"

#include <fcntl.h>
#include <unistd.h>

#include "base/check.h"
#include "base/log.h"
#include "fuse/files/kind.h"
#include "fuse/files/shown_inode.h"
#include "fuse/protocol.h"
#include "fuse/session/passthrough.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::fuse {

std::optional<NodeView> OpenNodes::find_node(InodeId id) {
  auto node = p_.nodes.find(id);
  if (node && node->opens > 0 && !node->file && node->kind != FileKind::virtual_file) reopen(*node);
  return node;
}

int OpenNodes::stat_node(InodeId id, struct stat& st, FileKind& kind) {
  find_node(id);  // may reopen the file, which takes the tree lock
  const std::shared_lock tree(names_.paths_mutex());
  const auto node = p_.nodes.find(id);
  if (!node) return ESTALE;
  kind = node->kind;
  const std::string& path = node->names->path;
  if (kind == FileKind::virtual_file) return virtual_attr(p_.virtual_files, *virtual_kind(path), path, st);
  if (node->file) {
    if (::fstat(node->file->fd.get(), &st) != 0) return errno;
    // The hidden name does not count.
    if (node->hidden && node->shared && st.st_nlink > 0) --st.st_nlink;
    if (node->hidden && !node->shared && !node->linked) st.st_nlink = 0;
    // Nor does the link that keeps a removed file's version readable.
    if (!node->linked && node->file->tracked && p_.store->files().view(node->file->tracked).names.empty())
      st.st_nlink = 0;
    names_.show_pending_size(kind, path, node->backing_ino, st);
    st.st_ino ^= incarnation_mask(node->incarnation);
    return 0;
  }
  // A client can still have a removed directory open, but the mount cannot. It shows the root's owner and
  // mode. On a replica, the kernel may not know of the removal, and needs ESTALE to look the name up again.
  if (!node->linked && kind == FileKind::directory && !p_.is_replica() && p_.tree.stat("", st) == 0) {
    st.st_ino = node->backing_ino;
    st.st_nlink = 0;
    return 0;
  }
  if (!node->linked) return ESTALE;
  const int err = p_.tree.stat(path, st);
  if (err != 0) return err == ENOENT ? ESTALE : err;
  if (st.st_ino != node->backing_ino) return ESTALE;
  if (kind == FileKind::plain) names_.show_pending_size(kind, path, node->backing_ino, st);
  st.st_ino ^= incarnation_mask(node->incarnation);
  return 0;
}

std::optional<timespec> OpenNodes::birth_time(InodeId id) {
  const std::shared_lock tree(names_.paths_mutex());
  const auto node = p_.nodes.find(id);
  if (!node) return std::nullopt;
  UniqueFd named;
  if (!node->file && confined::open(p_.tree.locate(node->names->path), O_PATH, 0, named) != 0)
    return std::nullopt;
  struct statx st{};
  const int fd = node->file ? node->file->fd.get() : named.get();
  if (::statx(fd, "", AT_EMPTY_PATH, STATX_BTIME, &st) != 0 || (st.stx_mask & STATX_BTIME) == 0)
    return std::nullopt;
  return timespec{st.stx_btime.tv_sec, st.stx_btime.tv_nsec};
}

int OpenNodes::truncate_node(InodeId id, std::uint64_t size) {
  auto node = find_node(id);
  if (!node) return ESTALE;
  std::shared_ptr<const BackingFile> file = node->file;
  if (!file || !file->writable) {
    const std::shared_lock tree(names_.paths_mutex());
    node = p_.nodes.find(id);
    if (!node || !node->linked) return ESTALE;
    FileKind kind{};
    if (const int err = open_backing(*node, true, file, kind); err != 0) return err;
  }
  const auto truncate = [&] {
    const storage::BackingGuard::OwnWrite own(p_.guard(), file->fd.get());
    return ::ftruncate(file->fd.get(), static_cast<off_t>(size)) == 0 ? 0 : errno;
  };
  const bool is_tracked = file->tracked != nullptr && node->kind == FileKind::plain;
  const auto cut_off = [size] { return storage::ByteRange{size, storage::kEndOfFile}; };
  const Change change = size == 0 ? Change::emptying : Change::in_place;
  if (const int err = is_tracked ? change_file(id, file->tracked, change, cut_off, truncate) : truncate())
    return err;
  if (size == 0 && node->shown_counter != 0) p_.nodes.show_counter(id, 0);
  return 0;
}

int OpenNodes::change_file(InodeId id, const storage::FilePtr& file, Change change,
                           FunctionRef<storage::ByteRange()> find_range, FunctionRef<int()> perform) {
  if (file == nullptr) return perform();
  storage::FileTable& table = p_.store->files();
  const storage::FileTable::View view = table.view(file);
  const Writer writer = !p_.is_replica()                        ? Writer::primary
                        : p_.serves_locks && view.has_version() ? Writer::replica
                                                                : Writer::none;
  Origin origin = p_.handles.origin_of(id);
  if (change == Change::emptying) origin = std::max(origin, Origin::emptied);
  const bool appends =
      change == Change::keeps_bytes ? view.edit == storage::Edit::modification : change == Change::append;
  const storage::Edit edit = decide_edit(origin, appends);
  const WriteStep step = decide_write(writer, view.place, origin, edit);
  if (step == WriteStep::refuse_modification || step == WriteStep::refuse_outdated)
    table.report_refusal(view);
  if (step != WriteStep::write) return step == WriteStep::refuse_outdated ? ESTALE : EROFS;
  const int err = table.write(file, edit, find_range, [&] {
    // The close of another descriptor may just have made it a database. Capture must see the repeated call.
    const auto node = p_.nodes.find(id);
    if (node && node->kind == FileKind::database) return EINTR;
    if (node && node->file && !view.has_descriptor) table.set_descriptor(file, {node->file, &node->file->fd});
    p_.nodes.store_file_id(id, view.version.id);  // a failover can have changed it
    {
      MutexLock lock(write_state_mutex_);
      p_.nodes.store_write_state(id, edit == storage::Edit::replacement ? restart::WriteState::replacement
                                                                        : restart::WriteState::modification);
    }
    return perform();
  });
  if (err == 0 && change == Change::emptying) p_.handles.raise_origin(id, Origin::emptied);
  return err;
}

void OpenNodes::note_publication(InodeId id, FunctionRef<bool()> is_published) {
  MutexLock lock(write_state_mutex_);
  if (is_published()) p_.nodes.store_write_state(id, restart::WriteState::published);
}

int OpenNodes::open_node(InodeId id, bool write, OpenState& state) {
  MutexLock lock(p_.nodes.open_mutex(id));
  const auto already = p_.nodes.add_open(id);
  if (!already) return open_first(id, write, state);
  state = *already;
  if (const int err = state.backing_id == 0 ? refuse_unshared_index(id) : 0) {
    p_.nodes.drop_open(id);
    return err;
  }
  if (!state.file) {  // open since before a hot restart
    const auto inherited = p_.nodes.find(id);
    if (inherited) state.file = reopen_file(*inherited);
    if (state.file) {
      p_.nodes.replace_file(id, state.file);
    } else {
      p_.nodes.drop_open(id);
      return ESTALE;
    }
  }
  if (!write || state.file->writable) return 0;
  std::shared_ptr<const BackingFile> file;
  FileKind kind{};
  int err = ESTALE;
  {
    const std::shared_lock tree(names_.paths_mutex());
    const auto node = p_.nodes.find(id);
    if (node && node->linked) err = open_backing(*node, true, file, kind);
  }
  if (err == 0) {
    p_.nodes.replace_file(id, file);
    state.file = std::move(file);
  } else {
    p_.nodes.drop_open(id);
  }
  return err;
}

// All opens of a node share its I/O path, and capture reads a wal-index in the backing tree. So SQLite must
// not join an open from a time when the file had no database: capture would miss its commits.
int OpenNodes::refuse_unshared_index(InodeId id) {
  const std::shared_lock tree(names_.paths_mutex());
  const auto node = io_path_.load() == IoPath::native ? p_.nodes.find(id) : std::nullopt;
  if (!node || !node->linked || names_.kind_by_name(node->names->path) != FileKind::shm) return 0;
  if (!std::ranges::all_of(p_.handles.of_node(id), &OpenFile::own)) {
    LOG_ERROR("{} was opened before its database existed; close it in that program", node->names->path);
    return EBUSY;
  }
  p_.nodes.lost_name(id);
  return ESTALE;  // the kernel repeats the lookup, and gets a new node
}

int OpenNodes::create_node(const Creation& creation, EntryReply& entry, OpenState& state, Origin& origin) {
  UniqueFd fd;
  if (const int err = names_.make_node(creation, entry, fd); err != 0) return err;
  origin = fd ? Origin::created : Origin::existing;
  int err = 0;
  if (!fd) {
    // The observer approved a new file. ESTALE makes the kernel repeat the lookup and open the existing one.
    const auto existing = p_.nodes.find(entry.node);
    const bool other = existing && existing->kind != FileKind::plain;
    err = other ? ESTALE : open_node(entry.node, creation.write, state);
  } else {
    const auto node = p_.nodes.find(entry.node);
    auto file = node ? make_backing(std::move(fd), true, *node, node->kind, true) : nullptr;
    MutexLock lock(p_.nodes.open_mutex(entry.node));
    if (const auto already = p_.nodes.add_open(entry.node))
      state = *already;
    else
      err = file ? register_open(entry.node, node->kind, std::move(file), state) : ESTALE;
  }
  if (err != 0) p_.nodes.forget(entry.node, 1);
  return err;
}

void OpenNodes::close_node(InodeId id) {
  OpenState last;
  {
    MutexLock lock(p_.nodes.open_mutex(id));
    last = p_.nodes.drop_open(id);
    if (last.backing_id != 0) close_backing_id(device_fd_, last.backing_id);
  }
  if (last.hidden && p_.hidden != nullptr) p_.hidden->remove(id);
  // The descriptor closes here, without the mutex: dropping a removed file's last reference can take long.
}

storage::FilePtr OpenNodes::track_renamed(InodeId id) {
  MutexLock lock(p_.nodes.open_mutex(id));
  const std::shared_lock tree(names_.paths_mutex());
  const auto node = p_.nodes.find(id);
  if (!node || !node->linked || !is_ordinary(node->kind, node->names->path)) return nullptr;
  UniqueFd fd(node->file ? ::fcntl(node->file->fd.get(), F_DUPFD_CLOEXEC, 0) : -1);
  if (const auto tracked =
          fd ? make_backing(std::move(fd), node->file->writable, *node, node->kind) : nullptr)
    p_.nodes.replace_file(id, tracked);
  return p_.store->files().track(node->names->path, node->backing_ino);
}

bool OpenNodes::is_ordinary(FileKind kind, const std::string& path) const {
  return kind == FileKind::plain && p_.store != nullptr && storage::is_ordinary_name(*p_.store, path);
}

std::shared_ptr<const BackingFile> OpenNodes::make_backing(UniqueFd fd, bool writable, const NodeView& node,
                                                           FileKind kind, bool is_new) const {
  CHECK(fd && (writable || !is_new));
  storage::FilePtr tracked;
  // Once it exists, only its entry in the table tells a new file from what a former database has left.
  const bool is_new_plain = is_new && kind == FileKind::plain && p_.store != nullptr &&
                            !names_.detector().is_local(node.names->path);
  if (node.linked && (is_new_plain || is_ordinary(kind, node.names->path))) {
    tracked = p_.store->files().track(node.names->path, node.backing_ino, is_new);
    if (tracked == nullptr) return nullptr;
    if (is_new && !p_.is_replica())
      p_.store->files().apply(p_.store->files().view(tracked), storage::FileEvent::written);
  }
  p_.nodes.store_file_id(node.id, tracked != nullptr ? p_.store->files().view(tracked).version.id : 0);
  return std::make_shared<const BackingFile>(BackingFile{std::move(fd), writable, std::move(tracked)});
}

OpenReply OpenNodes::make_open_reply(const OpenState& state, HandleId handle, FileKind kind, bool writes,
                                     pid_t opener) const {
  OpenReply reply;
  reply.handle = handle.value();
  // FLUSH releases a client's locks, and publishes an ordinary file or a copy. A killed node could not exit
  // if it had to answer its own FLUSH. That includes the files that it opens with a client's rights.
  const auto file = kind == FileKind::database || is_side_file(kind) ? p_.handles.find(handle) : std::nullopt;
  const bool may_publish =
      (kind == FileKind::plain || (file && file->write_only)) && writes && p_.store != nullptr;
  if (!(p_.serves_locks || may_publish) || OwnThreads::is_in_this_process(opener))
    reply.flags = protocol::kOpenNoFlush;
  if (state.backing_id != 0) {
    reply.flags |= protocol::kOpenPassthrough;
    CHECK(io_path_.load() == IoPath::native);
    reply.backing_id = state.backing_id;
  } else if (kind == FileKind::journal ||
             (kind == FileKind::wal && io_path_.load() == IoPath::native && wal_changes_externally())) {
    // Other clients read the journal to decide on a rollback, so they must not see data of a refused WRITE.
    reply.flags |= protocol::kOpenDirectIo;
  } else {
    reply.flags |= protocol::kOpenKeepCache;
  }
  return reply;
}

// Opens the file read-write, falling back to read-only unless `write` is set. The caller holds the tree lock.
int OpenNodes::open_backing(const NodeView& node, bool write, std::shared_ptr<const BackingFile>& file,
                            FileKind& kind) {
  CHECK(node.linked);
  const std::string& path = node.names->path;
  UniqueFd fd;
  bool writable = true;
  int err = p_.tree.open_file(path, O_RDWR, 0, fd);
  if (err != 0 && err != ENOENT && !write) {
    writable = false;
    err = p_.tree.open_file(path, O_RDONLY, 0, fd);
  }
  if (err == ENOENT) return ESTALE;
  if (err != 0) return err;
  struct stat st{};
  if (::fstat(fd.get(), &st) != 0) return errno;
  // The backing file was replaced. ESTALE makes the kernel repeat the lookup.
  if (st.st_ino != node.backing_ino) return ESTALE;
  kind = names_.kind_by_name(path);
  if (kind == FileKind::plain) {
    const bool was_database = node.kind == FileKind::database;
    kind = was_database || names_.detector().is_database(path) ? FileKind::database : FileKind::plain;
  }
  file = make_backing(std::move(fd), writable, node, kind);
  return file != nullptr ? 0 : ESTALE;
}

// Makes `file` the node's shared descriptor. The caller holds the node's open_mutex and found it not open.
int OpenNodes::register_open(InodeId id, FileKind kind, std::shared_ptr<const BackingFile> file,
                             OpenState& state) {
  CHECK(file != nullptr && kind != FileKind::virtual_file);
  state = OpenState{std::move(file), 0};
  if (is_side_file(kind)) io_path_.wait(IoPath::automatic);
  const auto enter = [&](bool passthrough) {
    if (passthrough) {
      const auto backing_id = open_backing_id(device_fd_, state.file->fd.get());
      if (!backing_id) {
        LOG_ERROR("{}", backing_id.error().to_string());
        return EIO;
      }
      state.backing_id = *backing_id;
    }
    p_.nodes.first_open(id, state);
    return 0;
  };
  const bool passthrough = is_side_file(kind) && io_path_.load() == IoPath::native;
  if (!passthrough || kind != FileKind::wal) return enter(passthrough);
  const auto node = p_.nodes.find(id);
  const bool may_forward = p_.serves_locks && p_.direct_wal;  // now, or after a demotion
  const ObserverSwitch::Use observer(p_.observers);
  MutexLock lock(wal_mutex_);
  return enter(allows_wal_passthrough_ && !may_forward &&
               (!node || !observer->side_files().needs_wal_writes(node->names->database)));
}

int OpenNodes::open_first(InodeId id, bool write, OpenState& state) {
  std::shared_ptr<const BackingFile> file;
  FileKind kind{};
  std::optional<NodeView> node;
  {
    const std::shared_lock tree(names_.paths_mutex());
    node = p_.nodes.find(id);
    if (!node || !node->linked) return ESTALE;
    if (const int err = open_backing(*node, write, file, kind); err != 0) return err;
  }
  if (kind != node->kind) {
    if (kind == FileKind::database)
      names_.become_database(*node);
    else
      p_.nodes.set_kind(id, kind);
  }
  return register_open(id, kind, std::move(file), state);
}

// True if a -wal without passthrough can change without the kernel's knowledge.
bool OpenNodes::wal_changes_externally() const {
  const ObserverSwitch::Use observer(p_.observers);
  return p_.direct_wal || observer->changes_side_files();
}

void OpenNodes::reopen(NodeView& node) {
  MutexLock lock(p_.nodes.open_mutex(node.id));
  const auto now = p_.nodes.find(node.id);
  if (!now) return;
  node = *now;
  if (node.file || node.opens == 0) return;
  node.file = reopen_file(node);
  // A -wal can be made immutable to fence writers. Its read-only descriptor is not cached.
  const bool frozen = node.file && !node.file->writable && node.kind == FileKind::wal;
  if (node.file && !frozen)
    p_.nodes.replace_file(node.id, node.file);
  else if (!node.file && !node.stale)
    LOG_ERROR("{}: cannot reopen the file after the hot restart", node.names->path);
}

// Returns nullptr if the file cannot be found. The caller holds the node's open_mutex.
std::shared_ptr<const BackingFile> OpenNodes::reopen_file(const NodeView& node) {
  for (const bool writable : {true, false}) {
    UniqueFd fd;
    if (open_inherited(node, writable ? O_RDWR : O_RDONLY, fd) != 0) continue;
    storage::FilePtr tracked = track_inherited(node, fd.get());
    if (tracked == nullptr) return make_backing(std::move(fd), writable, node, node.kind);
    return std::make_shared<const BackingFile>(BackingFile{std::move(fd), writable, std::move(tracked)});
  }
  return nullptr;
}

// Returns nullptr unless the previous process knew the node as an ordinary file. If another node's version
// has replaced the inode, only the stored id tells which file a close has to publish.
storage::FilePtr OpenNodes::track_inherited(const NodeView& node, int fd) const {
  const std::uint64_t file_id = p_.nodes.stored_record(node.id).file_id;
  if (file_id == 0 || node.kind != FileKind::plain) return nullptr;
  storage::FileTable& table = p_.store->files();
  if (node.linked && !is_ordinary(node.kind, node.names->path)) return nullptr;
  if (auto named = node.linked ? table.track(node.names->path, node.backing_ino) : nullptr) return named;
  struct stat st{};
  const bool has_only_hidden_name = node.hidden && ::fstat(fd, &st) == 0 && st.st_nlink == 1;
  return table.track_inherited(node.backing_ino, file_id, !has_only_hidden_name);
}

// Tries the file's name, its hidden name, the target of an unfinished RENAME, and the name that replication
// has given to an ordinary file.
int OpenNodes::open_inherited(const NodeView& node, int flags, UniqueFd& fd) {
  int first = ENOENT;
  const auto matches = [&](int err) {
    struct stat st{};
    if (err == 0 && ::fstat(fd.get(), &st) == 0 && st.st_ino == node.backing_ino) return true;
    if (err != 0 && err != ENOENT) first = err;
    return false;
  };
  const std::shared_lock tree(names_.paths_mutex());
  if (node.linked && matches(p_.tree.open_file(node.names->path, flags, 0, fd))) return 0;
  if (p_.hidden != nullptr && matches(p_.hidden->open_file(node.id, flags, fd))) return 0;
  if (p_.state == nullptr) return first;
  for (const restart::RenameRecord& rename : p_.state->renames()) {
    if (rename.node.load(std::memory_order_acquire) != node.id.value()) continue;
    const auto path = p_.nodes.child_path(InodeId(rename.new_parent), restart::load_name(rename.new_name));
    if (path && matches(p_.tree.open_file(*path, flags, 0, fd))) return 0;
  }
  const std::uint64_t file_id = p_.nodes.stored_record(node.id).file_id;
  if (file_id == 0) return first;
  storage::FileTable& table = p_.store->files();
  const storage::FileTable::View moved = table.view(table.track_inherited(node.backing_ino, file_id, true));
  const bool is_same = moved.version.id == file_id || moved.state == storage::TrackedFile::State::found;
  if (is_same && !moved.names.empty() && matches(p_.tree.open_file(moved.names.front(), flags, 0, fd)))
    return 0;
  return first;
}

}  // namespace sluice::fuse
