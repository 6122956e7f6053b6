#include "fuse/ops/name_resolver.h"

#include <fcntl.h>
#include <linux/capability.h>
#include <sys/fsuid.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/check.h"
#include "base/log.h"
#include "fuse/files/kind.h"
#include "fuse/files/shown_inode.h"
#include "fuse/name_refusal.h"
#include "fuse/ops/hard_links.h"
#include "storage/replica/pending_file.h"
#include "storage/store.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest_format.h"
#include "storage/tree/name_limits.h"
#include "storage/tree/own_access.h"

namespace sluice::fuse {

int NameResolver::find_entry(InodeId parent, std::string_view name, EntryReply& reply) {
  const std::shared_lock tree(paths_mutex_);
  const auto path = p_.nodes.child_path(parent, name);
  if (!path) return ESTALE;
  struct stat st{};
  const int err = p_.tree.stat(*path, st);
  if (err == 0) return enter(parent, name, *path, st, false, reply);
  if (err != ENOENT) return err;
  if (is_virtual(parent, name, *path)) {
    if (const int none = virtual_attr(p_.virtual_files, *virtual_kind(*path), *path, st); none != 0)
      return none;
    const auto node = p_.nodes.enter(parent, name, st.st_ino, FileKind::virtual_file, false);
    if (!node) return ESTALE;
    reply = EntryReply{*node, st, 0, 0};
    return 0;
  }
  p_.nodes.removed(parent, name);  // any node there has lost its backing file
  // I17: a rename can give this name to a database or a directory before the kernel can be told, because an
  // invalidation needs the directory's lock. The kernel may therefore cache only the absence of a side file.
  const bool may_cache = side_file(name) && !virtual_kind(*path) && !must_see_lookups(parent, name);
  reply.entry_timeout_s = may_cache ? kLongTimeout_s : 0;
  return ENOENT;
}

// setfsuid(2) drops the capabilities that override file permissions, which the kernel has checked already.
CreatingAs::CreatingAs(const Creation& creation) : is_active_(creation.uid != 0 && ::geteuid() == 0) {
  if (!is_active_) return;
  __user_cap_header_struct header{_LINUX_CAPABILITY_VERSION_3, 0};
  std::array<__user_cap_data_struct, _LINUX_CAPABILITY_U32S_3> capabilities{};
  if (::syscall(SYS_capget, &header, capabilities.data()) != 0) return;
  ::setfsgid(creation.gid);
  ::setfsuid(creation.uid);
  if (::syscall(SYS_capset, &header, capabilities.data()) != 0) ::setfsuid(0);
}

CreatingAs::~CreatingAs() {
  if (!is_active_) return;
  ::setfsuid(0);
  ::setfsgid(::getegid());
}

int NameResolver::make_node(const Creation& creation, EntryReply& entry, UniqueFd& file) {
  const std::shared_lock tree(paths_mutex_);
  const auto path = p_.nodes.child_path(creation.parent, creation.name);
  if (!path) return ESTALE;
  if (virtual_kind(*path) && is_virtual(creation.parent, creation.name, *path)) return EACCES;
  if (hard_links::is_beside_linked_file(p_.tree, p_.nodes, *path)) return EPERM;
  struct stat st{};
  const restart::Flight& flight = creation.flight;
  const bool existed = existed_before(flight, *path);
  // A side file is not listed, and its database must stay writable.
  const bool is_listed = !flight.begun_before() && kind_by_name(*path) == FileKind::plain;
  if (const int refusal = is_listed ? check_new_name(*path) : 0) return refusal;
  const auto former = p_.nodes.child(creation.parent, creation.name);
  flight.begin(existed ? 1 : 0);
  int err = 0;
  {
    const CreatingAs client(creation);
    err = p_.tree.open_file(*path, O_RDWR | O_CREAT | O_EXCL, creation.mode & 0777, file);
  }
  const bool made_before = err == EEXIST && flight.begun_before() && !existed;
  if (made_before) err = p_.tree.open_file(*path, O_RDWR, 0, file);
  if (err == EEXIST && !creation.exclusive) {
    if (err = p_.tree.stat(*path, st); err != 0) return err;
    return S_ISREG(st.st_mode) ? enter(creation.parent, creation.name, *path, st, false, entry) : EEXIST;
  }
  if (err != 0) return err;
  err = ::fstat(file.get(), &st) != 0 ? errno : take_ownership(creation, *path, st);
  // FileTable::track() needs a spare descriptor later. Check for one while the file can still be removed.
  if (err == 0 && !UniqueFd(::fcntl(file.get(), F_DUPFD_CLOEXEC, 0))) err = errno;
  if (err != 0) {
    // The kernel keeps its negative entry after an error, so the file must not stay. Closing it first frees a
    // descriptor, in case the error is EMFILE.
    file.reset();
    p_.tree.unlink(*path);
    return err;
  }
  fence_.file_created(*path);
  promote_base(creation.parent, creation.name, *path);
  // A replica may have looked the new file up meanwhile (OwnDirectory). The client must share that node.
  return enter(creation.parent, creation.name, *path, st, !made_before && former, entry);
}

// The lookup has been counted, and must not be counted again after a hot restart.
void NameResolver::answer_entry(Request& request, const EntryReply& reply) {
  CHECK(reply.node != InodeId());
  request.flight().done(0, reply.node.value());
  if (!request.entry(reply)) p_.nodes.forget(reply.node, 1);
}

void NameResolver::become_database(const NodeView& node) {
  CHECK(node.kind != FileKind::directory && node.kind != FileKind::virtual_file);
  p_.nodes.set_kind(node.id, FileKind::database);
  if (!node.linked) return;
  const std::string& path = node.names->path;
  fence_.fence_empty_predecessors(path);
  // X-pos appears beside it.
  if (const auto parent = p_.nodes.find_parent(path)) p_.invalidator.post(*parent);
}

bool NameResolver::before_lookup(InodeId parent, std::string_view name) {
  const auto side = side_file(name);
  const auto base = side ? p_.nodes.child(parent, side->base) : std::nullopt;
  if (!base || detector_.is_local(base->names->path)) return true;
  if (detector_.note_lookup(*base, side->kind)) {
    ObserverSwitch::Use(p_.observers)->adopt(base->names->path);
    // A replica must refuse SQLite's commits too, but an empty file may be waiting for its database.
    if (!p_.is_replica() || p_.tree.has_bytes(base->names->path)) become_database(*base);
  }
  return side->kind != FileKind::wal ||
         !ObserverSwitch::Use(p_.observers)->side_files().hides_wal(base->names->path);
}

// The kernel must not answer the lookups that DatabaseDetector::note_lookup() relies on.
bool NameResolver::must_see_lookups(InodeId parent, std::string_view name) const {
  const auto side = side_file(name);
  if (!side) return false;
  const auto base = p_.nodes.child(parent, side->base);
  return !base || base->kind != FileKind::database ||
         (p_.store != nullptr && !p_.store->is_logged(base->names->path));
}

void NameResolver::detect_database(InodeId id) {
  const auto node = p_.nodes.find(id);
  if (!node || node->kind != FileKind::plain || !node->linked || node->shared ||
      !detector_.is_database(node->names->path))
    return;
  become_database(*node);
  ObserverSwitch::Use(p_.observers)->adopt(node->names->path);
}

std::shared_ptr<const storage::PendingFile> NameResolver::pending_file(FileKind kind, const std::string& path,
                                                                       ino_t inode) const {
  if (!p_.serves_locks || kind != FileKind::database) return nullptr;
  auto pending = ObserverSwitch::Use(p_.observers)->pending_file(path);
  return pending != nullptr && pending->inode() == inode ? pending : nullptr;
}

void NameResolver::show_pending_size(FileKind kind, const std::string& path, ino_t inode,
                                     struct stat& st) const {
  if (kind == FileKind::plain && p_.store != nullptr) p_.store->files().hide_append(st);
  const auto pending = pending_file(kind, path, inode);
  if (pending == nullptr) return;
  st.st_size = static_cast<off_t>(value_or(pending->size(), 0, "a read reports the error"));
  st.st_blocks = (st.st_size + 511) / 512;  // cp and tar take a file without blocks for a hole
}

// Virtual files change constantly. The kernel sees clients' changes to -wal and -shm, even with passthrough.
double NameResolver::attr_timeout_s(FileKind kind, const struct stat& st) const {
  const bool side_file = kind == FileKind::wal || kind == FileKind::shm;
  const bool changes = kind == FileKind::virtual_file ||
                       (side_file && ObserverSwitch::Use(p_.observers)->changes_side_files());
  if (changes) return 0;
  const bool may_become_database = kind == FileKind::plain && S_ISREG(st.st_mode) && st.st_size == 0;
  return kind == FileKind::database || may_become_database ? kDatabaseTimeout_s : kLongTimeout_s;
}

FileKind NameResolver::classify(const std::string& path, const struct stat& st) const {
  if (S_ISDIR(st.st_mode)) return FileKind::directory;
  if (!S_ISREG(st.st_mode) || detector_.is_local(path)) return FileKind::plain;
  if (const FileKind kind = kind_by_name(path); kind != FileKind::plain) return kind;
  // An empty file becomes a database only through SQLite's use. A WAL or journal beside it may be a leftover.
  return detector_.is_database(path) ? FileKind::database : FileKind::plain;
}

FileKind NameResolver::kind_by_name(const std::string& path) const {
  const std::size_t slash = path.rfind('/');
  const std::size_t name_at = slash == std::string::npos ? 0 : slash + 1;
  const auto side = side_file(std::string_view(path).substr(name_at));
  return side && detector_.is_side_file(path, path.substr(0, name_at) + std::string(side->base))
             ? side->kind
             : FileKind::plain;
}

FileKind NameResolver::kind_of_child(InodeId parent, std::string_view name, const std::string& path,
                                     const struct stat& st) const {
  const auto known = p_.nodes.child(parent, name);
  if (known && known->backing_ino == st.st_ino)
    return known->kind == FileKind::plain && S_ISREG(st.st_mode) ? kind_by_name(path) : known->kind;
  return classify(path, st);
}

std::optional<NodeView> NameResolver::find_reclassified(InodeId id) {
  auto node = p_.nodes.find(id);
  if (!node || node->kind != FileKind::plain || !node->linked || !side_file(node->names->path)) return node;
  const std::shared_lock tree(paths_mutex_);
  const FileKind kind = kind_by_name(node->names->path);
  if (kind != FileKind::plain && p_.tree.is_regular(node->names->path)) p_.nodes.set_kind(id, kind);
  return p_.nodes.find(id);
}

bool NameResolver::is_virtual(InodeId parent, std::string_view name, const std::string& path) const {
  const auto kind = virtual_kind(path);
  if (!kind) return false;
  if (*kind != VirtualKind::position) return true;
  return is_database(parent, position_base(name).value_or(name),
                     std::string(position_base(path).value_or(path)));
}

int NameResolver::enter(InodeId parent, std::string_view name, const std::string& path, const struct stat& st,
                        bool fresh, EntryReply& reply) {
  CHECK(!name.empty() && path.ends_with(name));
  const FileKind kind = fresh ? classify(path, st) : kind_of_child(parent, name, path, st);
  const bool shared = kind == FileKind::plain && st.st_nlink > 1;
  const auto node = p_.nodes.enter(parent, name, st.st_ino, kind, fresh, shared);
  if (!node) return ESTALE;
  if (S_ISREG(st.st_mode)) p_.nodes.set_regular(*node);
  reply = EntryReply{*node, st, must_see_lookups(parent, name) ? 0 : entry_timeout_s(kind),
                     attr_timeout_s(kind, st)};
  show_pending_size(kind, path, st.st_ino, reply.attr);
  // A replica changes permissions in the backing tree. An invalidation can overtake this reply, and then
  // finds no inode. The kernel does order it with the GETATTR that follows.
  const bool is_replicated = kind == FileKind::directory || kind == FileKind::database;
  if (is_replicated && ObserverSwitch::Use(p_.observers)->changes_side_files()) reply.attr_timeout_s = 0;
  // Another node's append reaches an ordinary file in the same way, also on the primary.
  if (kind == FileKind::plain && S_ISREG(st.st_mode) && !fresh && p_.store != nullptr)
    reply.attr_timeout_s = 0;
  if (const auto entered = fence_.was_used() ? p_.nodes.find(*node) : std::nullopt) {
    reply.attr.st_ino ^= incarnation_mask(entered->incarnation);
    if (entered->stale) reply.attr_timeout_s = 0;
  }
  if (const auto view = shared ? p_.nodes.find(*node) : std::nullopt; view && view->hidden)
    --reply.attr.st_nlink;
  if (kind == FileKind::plain) hard_links::keep_kernel_link_count(p_, *node);
  return 0;
}

void NameResolver::promote_base(InodeId parent, std::string_view name, const std::string& path) {
  const auto side = side_file(name);
  if (!side || (side->kind != FileKind::journal && side->kind != FileKind::wal) || detector_.is_local(path))
    return;
  fence_.fence_empty_predecessors(database_of(side->kind, path));
  const auto base = p_.nodes.child(parent, side->base);
  if (base && base->kind == FileKind::plain && kind_by_name(path) != FileKind::plain) become_database(*base);
}

int NameResolver::take_ownership(const Creation& creation, const std::string& path, struct stat& st) const {
  CHECK(path.ends_with(creation.name));
  struct stat parent{};
  if (const int err = p_.tree.stat(storage::manifest_parent(path), parent); err != 0) return err;
  // In a set-group-id directory the file system has chosen the group.
  const gid_t gid = (parent.st_mode & S_ISGID) != 0 ? st.st_gid : creation.gid;
  if (st.st_uid != creation.uid || st.st_gid != gid) {
    // An unprivileged daemon cannot chown, so it owns the files that other users create (allow_other).
    const int err = p_.tree.chown(path, creation.uid, gid);
    if (err != 0 && (err != EPERM || ::geteuid() == 0)) return err;
  }
  if (!S_ISLNK(st.st_mode)) {
    // The daemon's umask and chown may have cleared bits. The kernel has already applied the caller's umask.
    const mode_t wanted = (creation.mode & 07777) | (S_ISDIR(st.st_mode) ? st.st_mode & S_ISGID : 0);
    if (const int err = p_.tree.chmod(path, storage::with_own_access(wanted, st)); err != 0) return err;
  }
  return p_.tree.stat(path, st);
}

bool NameResolver::may_pair(const Request& caller, const std::string& path, const struct stat* moved) const {
  const auto allows = [&](const struct stat* database, const struct stat& side) {
    if (!S_ISREG(side.st_mode) || side.st_uid == caller.uid()) return true;
    // A database that grants no more than the side file reveals nothing, so a whole file set can be moved.
    if (database != nullptr && database->st_uid == side.st_uid && database->st_gid == side.st_gid &&
        (database->st_mode & ~side.st_mode & (S_IRGRP | S_IROTH)) == 0)
      return true;
    const bool in_group = side.st_gid == caller.gid() || caller.is_in_group(side.st_gid);
    if ((side.st_mode & (in_group ? S_IRGRP : S_IROTH)) != 0) return true;
    LOG_WARN(
        "{}: refused to user {}, who cannot read its WAL or journal; remove that file or use another name",
        path, caller.uid());
    return false;
  };
  if (caller.uid() == 0 || (moved != nullptr && !S_ISREG(moved->st_mode))) return true;
  struct stat st{};
  for (const char* suffix : {"-wal", "-journal"})
    if (p_.tree.stat(path + suffix, st) == 0 && !allows(moved, st)) return false;
  const auto side = moved != nullptr ? side_file(path) : std::nullopt;
  return !side || p_.tree.stat(std::string(side->base), st) != 0 || allows(&st, *moved);
}

int NameResolver::check_new_name(const std::string& path, std::size_t more_bytes) const {
  return p_.store != nullptr ? refusal_of_name(storage::check_new_entry(*p_.store, path, more_bytes)) : 0;
}

bool NameResolver::existed_before(const restart::Flight& flight, const std::string& path) const {
  if (flight.begun_before()) return flight.before(0) != 0;
  return flight.unique() == 0 || p_.tree.exists(path);
}

bool NameResolver::removed_before(const restart::Flight& flight, const std::string& path) const {
  if (flight.done_before()) return flight.result() == 0;
  if (!flight.begun_before() || flight.before(0) == 0) return false;
  struct stat st{};
  const int err = p_.tree.stat(path, st);
  return err == ENOENT || (err == 0 && st.st_ino != flight.before(0));
}

bool NameResolver::is_database(InodeId parent, std::string_view name, const std::string& path) const {
  struct stat st{};
  if (p_.tree.stat(path, st) != 0) return false;
  return kind_of_child(parent, name, path, st) == FileKind::database;
}

}  // namespace sluice::fuse
