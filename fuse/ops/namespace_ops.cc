#include "fuse/ops/namespace_ops.h"

#include <dirent.h>
#include <fcntl.h>
#include <linux/fs.h>

#include <algorithm>

#include "base/check.h"
#include "fuse/files/kind.h"
#include "fuse/name_refusal.h"
#include "fuse/ops/hard_links.h"
#include "fuse/ops/listing.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/name_limits.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::fuse {
namespace {

// Requests for a file with hard links reach it through any one of its names, not only the caller's.
bool may_have_links(const std::optional<NodeView>& node) {
  return node && node->shared && node->kind == FileKind::plain;
}

int check_non_file(const OperationParts& parts, const NameResolver& names, const std::string& path,
                   std::size_t more_bytes) {
  const int refusal = names.check_new_name(path, more_bytes);
  return refusal != 0 || parts.store == nullptr
             ? refusal
             : refusal_of_name(storage::check_side_name(*parts.store, path, std::nullopt));
}

}  // namespace

struct NamespaceOps::Removal {
  ino_t ino = 0;
  FileKind kind = FileKind::plain;
  bool happened = false;  ///< before a hot restart; only the bookkeeping is left
  restart::Flight flight{};
  std::string observed_path;  ///< as the observer knows it; empty unless it is a database's file
};

struct NamespaceOps::Renaming {
  InodeId parent;
  std::string name;
  InodeId new_parent;
  std::string new_name;
  unsigned flags = 0;
  bool directory = false;
  bool leaves_local = false;  ///< a local file becomes a replicated one
  bool enters_local = false;
  ino_t ino = 0;
  std::uint64_t kinds = 0;  ///< for restart::Flight::before(1)
  bool happened = false;    ///< see Removal
  restart::Flight flight{};
  std::optional<std::pair<std::string, std::string>> observed_paths{};  ///< old and new, if it is observed
};

void NamespaceOps::lookup(Request request, InodeId parent, const char* name) {
  if (replay_.answer_entry_again(request)) return;
  if (!p_.own_threads.contains(request.thread_id()) && !names_.before_lookup(parent, name)) {
    request.no_entry(0);
    return;
  }
  if (!names_.fence().is_being_replaced(parent, name)) return answer_lookup(request, parent, name);
  dispatcher_.post(
      [this, parked = std::make_shared<Request>(std::move(request)), parent, copy = std::string(name)] {
        names_.fence().await_replacement(parent, copy);
        answer_lookup(*parked, parent, copy);
      },
      &lookups_);
}

void NamespaceOps::answer_lookup(Request& request, InodeId parent, std::string_view name) {
  EntryReply reply;
  int err = names_.find_entry(parent, name, reply);
  for (int attempts = 100; err == 0 && attempts != 0 && retries_.is_retrying(request.thread_id());
       --attempts) {
    const auto node = p_.nodes.find(reply.node);
    if (!S_ISREG(reply.attr.st_mode) || !node || node->kind != FileKind::plain ||
        retries_.hold(request.thread_id(), reply.node))
      break;
    p_.nodes.forget(reply.node, 1);
    err = names_.find_entry(parent, name, reply);
  }
  err == 0 ? retries_.remember(request.thread_id(), reply) : retries_.forget(request.thread_id());
  if (err == ENOENT)
    request.no_entry(reply.entry_timeout_s);
  else if (err != 0)
    request.error(err);
  else
    names_.answer_entry(request, reply);
}

void NamespaceOps::forget(InodeId node, std::uint64_t lookups) {
  p_.nodes.forget(node, lookups);
  if (!p_.nodes.find(node)) p_.invalidator.forget(node);
}

void NamespaceOps::readlink(Request request, InodeId id) {
  std::string target;
  int err = ESTALE;
  {
    const std::shared_lock tree(names_.paths_mutex());
    const auto node = p_.nodes.find(id);
    if (node && node->linked) err = confined::read_symlink(p_.tree.locate(node->names->path), target);
  }
  if (err != 0)
    request.error(err);
  else
    request.link(target);
}

void NamespaceOps::mknod(Request request, InodeId parent, const std::string& name, mode_t mode) {
  if (!S_ISREG(mode)) {
    const Creation special{parent, name, mode, request.uid(), request.gid(), true, false, request.flight()};
    make_entry(std::move(request), special, TreeChange::Entry::local,
               [&](const std::string& at) { return confined::make_node(p_.tree.locate(at), mode); });
    return;
  }
  if (replay_.answer_entry_again(request)) return;
  Creation creation{parent, name, mode, request.uid(), request.gid(), true, false, request.flight()};
  std::string path;
  Op op;
  op.kind = OpKind::create;
  op.own = p_.own_threads.contains(request.thread_id());
  {
    const std::shared_lock tree(names_.paths_mutex());
    path = p_.nodes.child_path(parent, name).value_or(std::string{});
    if (!names_.may_pair(request, path, nullptr)) return request.error(EACCES);
    op.file = names_.kind_by_name(path);
  }
  op.path = path;
  op.database = database_of(op.file, path);
  const bool is_ordinary = open_nodes_.is_ordinary(op.file, path);
  if (is_ordinary && p_.is_replica()) return request.error(EROFS);
  dispatcher_.observe(std::move(request), op,
                      [this, is_ordinary, creation = std::move(creation)](const ObserverSwitch::Use& observer,
                                                                          Request& r, const Op& o) {
                        int err = observer->run(o, [] { return 0; });
                        EntryReply entry;
                        UniqueFd fd;
                        if (err == 0) err = names_.make_node(creation, entry, fd);
                        if (err == 0 && is_ordinary) observer->tree().entry_changed(std::string(o.path));
                        if (err != 0)
                          r.error(err);
                        else
                          names_.answer_entry(r, entry);
                      });
}

void NamespaceOps::mkdir(Request request, InodeId parent, const std::string& name, mode_t mode) {
  const Creation creation{parent, name, mode, request.uid(), request.gid(), true, false, request.flight()};
  make_entry(std::move(request), creation, TreeChange::Entry::replicated, [&](const std::string& path) {
    if (const int refusal = check_non_file(p_, names_, path, 0)) return refusal;
    return confined::make_directory(p_.tree.locate(path), mode & 07777);
  });
}

void NamespaceOps::symlink(Request request, const std::string& target, InodeId parent,
                           const std::string& name) {
  const Creation creation{parent, name, 0777, request.uid(), request.gid(), true, false, request.flight()};
  make_entry(std::move(request), creation, TreeChange::Entry::replicated, [&](const std::string& path) {
    if (const int refusal = check_non_file(p_, names_, path, target.size())) return refusal;
    return confined::make_symlink(target, p_.tree.locate(path));
  });
}

void NamespaceOps::link(Request request, InodeId id, InodeId parent, const std::string& name) {
  if (replay_.answer_entry_again(request)) return;
  const std::string path = p_.nodes.child_path(parent, name).value_or("");
  TreeChange change(p_, dispatcher_, request);
  const bool is_ordinary = open_nodes_.is_ordinary(FileKind::plain, path);
  change.will_create({parent, name, path},
                     is_ordinary ? TreeChange::Entry::replicated : TreeChange::Entry::local);
  EntryReply reply;
  if (const int err = link_now(request.flight(), id, parent, name, reply)) return request.error(err);
  ObserverSwitch::Use(p_.observers)->tree().entry_changed(path);
  request.flight().done(0, reply.node.value());
  reply_with_entry(std::move(change), std::move(request), reply);
}

int NamespaceOps::link_now(const restart::Flight& flight, InodeId id, InodeId parent, const std::string& name,
                           EntryReply& reply) {
  const std::shared_lock tree(names_.paths_mutex());
  const auto node = p_.nodes.find(id);
  const auto path = p_.nodes.child_path(parent, name);
  if (!node || !node->linked || !path) return ESTALE;
  if (node->kind != FileKind::plain) return EPERM;
  const std::string& from = node->names->path;
  struct stat st{};
  if (p_.tree.stat(from, st) != 0 || st.st_ino != node->backing_ino) return ESTALE;
  // Symbolic links are replicated by name, so they cannot share an inode either.
  if (S_ISLNK(st.st_mode) || names_.classify(from, st) != FileKind::plain ||
      !hard_links::allows_name(p_.tree, from) || !hard_links::allows_name(p_.tree, *path))
    return EPERM;
  if (S_ISREG(st.st_mode)) {
    const bool is_ordinary = open_nodes_.is_ordinary(FileKind::plain, *path);
    if (is_ordinary != open_nodes_.is_ordinary(FileKind::plain, from)) return EXDEV;
    if (is_ordinary && p_.is_replica()) return EROFS;
  }
  if (const int refusal = flight.begun_before() ? 0 : names_.check_new_name(*path)) return refusal;
  const bool existed = names_.existed_before(flight, *path);
  flight.begin(existed ? 1 : 0);
  p_.nodes.share(id);
  const auto link = [&] { return confined::link(p_.tree.locate(from), p_.tree.locate(*path)); };
  int err = p_.store != nullptr ? p_.store->files().link(from, *path, link) : link();
  if (err == EEXIST && flight.begun_before() && !existed) err = 0;
  if (err == 0) err = p_.tree.stat(*path, st);
  return err != 0 ? err : names_.enter(parent, name, *path, st, false, reply);
}

void NamespaceOps::unlink(Request request, InodeId parent, const std::string& name) {
  Removal removal;
  removal.flight = request.flight();
  std::string path;
  int err = ESTALE;
  {
    const std::shared_lock tree(names_.paths_mutex());
    if (const auto found = p_.nodes.child_path(parent, name)) {
      path = *found;
      struct stat st{};
      err = p_.tree.stat(path, st);
      removal.happened = names_.removed_before(removal.flight, path);
      if (removal.happened) {
        err = removal.flight.result();
        removal.ino = removal.flight.before(0);
        removal.kind = static_cast<FileKind>(removal.flight.before(1));
      } else if (err == 0) {
        removal.ino = st.st_ino;
        removal.kind = names_.kind_of_child(parent, name, path, st);
        if ((removal.kind == FileKind::plain || removal.kind == FileKind::database) &&
            !ObserverSwitch::Use(p_.observers)->tree().may_remove(path))
          err = EROFS;
      } else if (err == ENOENT && names_.is_virtual(parent, name, path)) {
        err = EACCES;
      }
    }
  }
  if (err != 0) return request.error(err);
  const FileKind kind = removal.kind;
  if (is_database_file(kind)) removal.observed_path = path;
  auto perform = [this, parent, name, removal] {
    const auto node = p_.hidden != nullptr ? p_.nodes.child(parent, name) : std::nullopt;
    std::unique_lock<Mutex> no_opens;  // between the check and the removal
    if (node) no_opens = std::unique_lock(p_.nodes.open_mutex(node->id));
    const int rc = unlink_now(parent, name, removal);
    no_opens = {};
    if (rc == 0 && (removal.kind == FileKind::plain || removal.kind == FileKind::database))
      report_entry(parent, name);
    return rc;
  };
  if (!is_observed(kind)) {
    TreeChange change(p_, dispatcher_, request);
    change.will_move({{parent, name, path}});
    if (const int rc = perform(); rc != 0) return request.error(rc);
    return std::move(change).reply(std::move(request));
  }
  const bool is_client_on_primary = !removal.happened && !p_.own_threads.contains(request.thread_id()) &&
                                    !ObserverSwitch::Use(p_.observers)->changes_side_files();
  if (!is_client_on_primary || !(in_use_.concerns_unlink(kind, path, request.thread_id()) ||
                                 names_.fence().may_be_late_unlink(kind, path, request.thread_id())))
    return observe_unlink(std::move(request), parent, name, path, removal, perform);
  dispatcher_.post(
      [=, this, parked = std::make_shared<Request>(std::move(request))] {
        if (names_.fence().is_late_unlink(kind, path, parked->thread_id())) return parked->error(EBUSY);
        if (const int rc = in_use_.before_unlink(kind, path, parked->thread_id())) return parked->error(rc);
        observe_unlink(std::move(*parked), parent, name, path, removal, perform);
      },
      &in_use_.pool());
}

// The observer can refuse a change that preceded a hot restart, for example during a demotion. After an
// error, the kernel and the inode table would keep the old names for ever.
int NamespaceOps::run_or_replay(const ObserverSwitch::Use& observer, const Op& op, bool happened,
                                FunctionRef<int()> perform) {
  const int rc = names_.fence().run(observer, op, perform);
  return rc != 0 && happened ? perform() : rc;
}

void NamespaceOps::observe_unlink(Request request, InodeId parent, const std::string& name,
                                  const std::string& path, const Removal& removal,
                                  const std::function<int()>& perform) {
  CHECK(is_observed(removal.kind));
  const FileKind kind = removal.kind;
  Op op;
  op.kind = OpKind::unlink;
  op.file = kind;
  op.path = path;
  op.database = database_of(kind, path);
  op.own = p_.own_threads.contains(request.thread_id());
  const auto side = kind == FileKind::wal ? side_file(name) : std::nullopt;
  const auto database = side ? p_.nodes.child(parent, side->base) : std::nullopt;
  if (database && database->opens > 1) {  // SQLite has it open while it removes the -wal
    const auto is_client = [](const OpenFile& file) { return !file.own; };
    op.database_in_use = std::ranges::count_if(p_.handles.of_node(database->id), is_client) > 1;
  }
  dispatcher_.observe(std::move(request), op,
                      [this, parent, kind, perform, happened = removal.happened, name](
                          const ObserverSwitch::Use& observer, Request& r, const Op& o) {
                        // On a replica, a parked UNLINK of a journal commits, and waits for the primary.
                        std::optional<EntryInvalidator::Deferral> deferral;
                        if (o.parked && observer->changes_side_files()) deferral.emplace(p_.entries);
                        const auto remove = [&] {
                          const int rc = run_or_replay(observer, o, happened, perform);
                          if (rc == 0 && kind == FileKind::database)
                            p_.invalidator.post(parent);  // X-pos goes with it
                          if (rc == 0 && o.database_in_use)
                            p_.nodes.removed(parent, name);  // the observer may have replaced the file
                          return rc;
                        };
                        if (!TreeQuorum::runs(o)) return r.error(remove());
                        run_and_reply(p_, dispatcher_, *observer, r, o, happened, {{parent, name}}, remove);
                      });
}

void NamespaceOps::rmdir(Request request, InodeId parent, const std::string& name) {
  TreeChange change(p_, dispatcher_, request);
  int err = ESTALE;
  {
    const std::shared_lock tree(names_.paths_mutex());
    if (const auto path = p_.nodes.child_path(parent, name)) {
      change.will_move({{parent, name, *path}});
      const restart::Flight& flight = request.flight();
      struct stat st{};
      if (names_.removed_before(flight, *path)) {
        err = flight.result();
      } else if (!ObserverSwitch::Use(p_.observers)->tree().may_remove(*path)) {
        err = EROFS;
      } else if (err = p_.tree.stat(*path, st); err == 0) {
        flight.begin(st.st_ino);
        err = confined::remove_directory(p_.tree.locate(*path));
      }
      if (err == 0 && !flight.done_before()) p_.nodes.removed(parent, name);
      flight.done(err);
    }
  }
  if (err != 0) return request.error(err);
  report_entry(parent, name);
  std::move(change).reply(std::move(request));
}

void NamespaceOps::rename(Request request, InodeId parent, const std::string& name, InodeId new_parent,
                          const std::string& new_name, unsigned flags) {
  if (flags == RENAME_EXCHANGE) return exchange(std::move(request), parent, name, new_parent, new_name);
  if ((flags & ~static_cast<unsigned>(RENAME_NOREPLACE)) != 0) return request.error(EINVAL);
  Renaming renaming{parent, name, new_parent, new_name, flags};
  renaming.flight = request.flight();
  Op op;
  op.kind = OpKind::rename;
  std::string path;
  std::string new_path;
  if (const int err = describe_rename(request, renaming, op, path, new_path); err != 0)
    return request.error(err);
  if (path == new_path) return request.error(0);  // the kernel can have two inodes for a replaced name
  renaming.directory = op.file == FileKind::directory;
  const bool observed =
      renaming.directory || is_observed(op.file) || side_file(new_name).has_value() ||
      (op.replaces && (is_observed(op.replaced_kind) || op.replaced_kind == FileKind::directory));
  const bool happened = renaming.happened;
  const bool leaves_local = renaming.leaves_local;
  if (observed) renaming.observed_paths.emplace(path, new_path);
  std::vector<ChangedName> changed{{parent, name, path}, {new_parent, new_name, new_path}};
  auto perform = [this, renaming = std::move(renaming)] {
    const auto target =
        p_.hidden != nullptr ? p_.nodes.child(renaming.new_parent, renaming.new_name) : std::nullopt;
    std::unique_lock<Mutex> no_opens;
    if (target) no_opens = std::unique_lock(p_.nodes.open_mutex(target->id));  // see unlink()
    const int rc = rename_now(renaming);
    no_opens = {};
    if (rc == 0) report_rename(renaming);
    return rc;
  };
  if (!observed) {
    TreeChange change(p_, dispatcher_, request);
    change.will_move(std::move(changed));
    if (const int rc = perform(); rc != 0) return request.error(rc);
    if (const auto moved = p_.nodes.child(new_parent, new_name)) {
      if (leaves_local) change.publish_too(open_nodes_.track_renamed(moved->id));
      names_.detect_database(moved->id);
    }
    return std::move(change).reply(std::move(request));
  }
  op.path = path;
  op.database = database_of(op.file, path);
  op.new_path = new_path;
  op.own = p_.own_threads.contains(request.thread_id());
  dispatcher_.observe(
      std::move(request), op, [=, this](const ObserverSwitch::Use& observer, Request& r, const Op& o) {
        run_and_reply(p_, dispatcher_, *observer, r, o, happened, changed, [&] {
          int rc = run_or_replay(observer, o, happened, perform);
          if (const auto moved = rc == 0 ? p_.nodes.child(new_parent, new_name) : std::nullopt) {
            const auto file = leaves_local ? open_nodes_.track_renamed(moved->id) : nullptr;
            if (file != nullptr && observer->files().publish(file, Publication::closed) != Published::yes)
              rc = EIO;
            names_.detect_database(moved->id);
          }
          // The previous process, or this one's recovery, may have copied the WAL's commits into the file.
          const bool may_have_changed = happened && o.parked && o.file == FileKind::database;
          if (const auto moved = may_have_changed ? p_.nodes.find_path(o.new_path) : std::nullopt)
            p_.invalidator.inode(*moved, 0, 0);
          if (rc == 0 && (o.file == FileKind::database || o.replaced_kind == FileKind::database))
            for (const ChangedName& one : changed) p_.invalidator.post(one.parent);
          return rc;
        });
      });
}

bool NamespaceOps::is_surely_plain(const std::string& path, const struct stat& st) const {
  const auto node = p_.nodes.node_at(path);  // SQLite may have opened an ordinary file
  return S_ISREG(st.st_mode) && p_.store != nullptr && !side_file(path) &&
         names_.classify(path, st) == FileKind::plain && (!node || node->kind == FileKind::plain);
}

void NamespaceOps::exchange(Request request, InodeId parent, const std::string& name, InodeId other_parent,
                            const std::string& other_name) {
  TreeChange change(p_, dispatcher_, request);
  int err = ESTALE;
  {
    const std::unique_lock tree(names_.paths_mutex());
    const auto path = p_.nodes.child_path(parent, name);
    const auto other_path = p_.nodes.child_path(other_parent, other_name);
    if (path && other_path) {
      const std::vector<ChangedName> names{{parent, name, *path}, {other_parent, other_name, *other_path}};
      change.will_move(names);
      err = exchange_now(request.flight(), names[0], names[1]);
    }
  }
  if (err != 0) return request.error(err);
  report_rename({parent, name, other_parent, other_name});
  std::move(change).reply(std::move(request));
}

// The caller holds the tree lock exclusively.
int NamespaceOps::exchange_now(const restart::Flight& flight, const ChangedName& one,
                               const ChangedName& other) {
  if (flight.done_before()) return flight.result();
  struct stat st{};
  struct stat other_st{};
  if (const int err = p_.tree.stat(one.path, st)) return err;
  if (const int err = p_.tree.stat(other.path, other_st)) return err;
  if (!names_.removed_before(flight, one.path)) {
    if (!is_surely_plain(one.path, st) || !is_surely_plain(other.path, other_st) ||
        names_.detector().is_local(one.path) != names_.detector().is_local(other.path))
      return EINVAL;
    if (const ObserverSwitch::Use observer(p_.observers);
        !observer->tree().may_remove(one.path) || !observer->tree().may_remove(other.path))
      return EROFS;
    flight.begin(st.st_ino);
    const auto swap = [&] { return p_.tree.rename(one.path, other.path, RENAME_EXCHANGE); };
    if (const int err = p_.store->files().exchange(one.path, other.path, swap)) return err;
    std::swap(st, other_st);
  }
  // The previous process may have exchanged the nodes too. No entry can have the name "/".
  if (const auto node = p_.nodes.child(one.parent, one.name); node && node->backing_ino != st.st_ino) {
    p_.nodes.moved(one.parent, one.name, one.parent, "/");
    p_.nodes.moved(other.parent, other.name, one.parent, one.name);
  }
  if (p_.nodes.child(one.parent, "/")) p_.nodes.moved(one.parent, "/", other.parent, other.name);
  flight.done(0);
  return 0;
}

// `mv X*` and a recursive removal would list these files, and then miss them: they go with their database.
bool NamespaceOps::is_unused_side_file(const NodeView& directory, const std::string& name) const {
  const auto side = p_.serves_locks ? side_file(name) : std::nullopt;
  if (!side || (side->kind != FileKind::wal && side->kind != FileKind::shm)) return false;
  const std::string base(side->base);
  const std::string& path = directory.names->path;
  if (!ObserverSwitch::Use(p_.observers)
           ->side_files()
           .hides_unused_side_files(path.empty() ? base : path + "/" + base))
    return false;
  const auto wal = p_.nodes.child(directory.id, base + "-wal");
  return !wal || std::ranges::all_of(p_.handles.of_node(wal->id), &OpenFile::own);
}

// OPENDIR is not implemented, which saves two requests per directory sync. Listings therefore have no handle
// and use the backing file system's offsets, which stay valid while entries change.
// Virtual files are not listed, so that recursive tools skip them (decision 0002).
void NamespaceOps::readdir(Request request, InodeId id, std::size_t size, std::int64_t offset) {
  Listing listing(size);
  const auto fill = [&] {
    const std::shared_lock tree(names_.paths_mutex());
    const auto node = p_.nodes.find(id);
    if (!node || !node->linked || node->kind != FileKind::directory) return ESTALE;
    for (std::vector<DirectoryEntry> entries;; offset = entries.back().next) {
      if (const int err = p_.tree.list(node->names->path, offset, entries)) return err;
      if (entries.empty()) return 0;
      for (const DirectoryEntry& entry : entries) {
        if (is_unused_side_file(*node, entry.name)) continue;
        // A socket may stand for a pending database, and the kernel keeps the listing.
        const auto type = entry.type == DT_SOCK ? mode_t{0} : static_cast<mode_t>(DTTOIF(entry.type));
        if (!listing.add(entry.name, request.shown_inode(entry.ino), type, entry.next)) return 0;
      }
    }
  };
  if (const int err = fill()) return request.error(err == ENOENT ? ESTALE : err);
  request.data(listing.bytes());
}

void NamespaceOps::fsyncdir(Request request, InodeId id) {
  UniqueFd directory;
  std::string path;
  int err = ESTALE;
  {
    const std::shared_lock tree(names_.paths_mutex());
    const auto node = p_.nodes.find(id);
    if (node && node->linked)
      err = p_.tree.open_file(path = node->names->path, O_RDONLY | O_DIRECTORY, 0, directory);
  }
  if (err == 0 && ::fsync(directory.get()) != 0) err = errno;
  if (err != 0 || p_.own_threads.contains(request.thread_id())) return request.error(err);
  publisher_.sync_tree(std::move(request), path);
}

void NamespaceOps::statfs(Request request) {
  struct statvfs st{};
  if (::fstatvfs(p_.tree.fd(), &st) != 0) return request.error(errno);
  request.statfs(st);
}

void NamespaceOps::make_entry(Request request, const Creation& creation, TreeChange::Entry kind,
                              FunctionRef<int(const std::string&)> make) {
  const restart::Flight& flight = creation.flight;
  TreeChange change(p_, dispatcher_, request);
  EntryReply reply;
  reply.node = InodeId(flight.node());
  int err = ESTALE;
  {
    const std::shared_lock tree(names_.paths_mutex());
    if (const auto path = p_.nodes.child_path(creation.parent, creation.name)) {
      change.will_create({creation.parent, creation.name, *path}, kind);
      err = flight.done_before() ? 0 : make_entry_now(creation, *path, make, reply);
    }
  }
  if (err != 0) return request.error(err);
  flight.done(0, reply.node.value());  // a hot restart during the wait must not count the lookup again
  report_entry(creation.parent, creation.name);
  reply_with_entry(std::move(change), std::move(request), reply);
}

void NamespaceOps::reply_with_entry(TreeChange change, Request request, const EntryReply& reply) {
  std::move(change).reply(std::move(request), [this, reply](Request& r, int outcome) {
    if (outcome != 0) {
      r.error(outcome);
      p_.nodes.forget(reply.node, 1);
    } else if (!replay_.answer_entry_again(r)) {
      names_.answer_entry(r, reply);
    }
  });
}

// The caller holds the tree lock.
int NamespaceOps::make_entry_now(const Creation& creation, const std::string& path,
                                 FunctionRef<int(const std::string&)> make, EntryReply& reply) {
  CHECK(!creation.flight.done_before());
  const restart::Flight& flight = creation.flight;
  struct stat st{};
  const bool existed = names_.existed_before(flight, path);
  flight.begin(existed ? 1 : 0);
  int err = 0;
  {
    const CreatingAs client(creation);
    err = make(path);
  }
  const bool made_before = err == EEXIST && flight.begun_before() && !existed;
  if (err != 0 && !made_before) return err;
  err = p_.tree.stat(path, st);
  if (err == 0) err = names_.take_ownership(creation, path, st);
  if (err != 0) {
    // As in NameResolver::make_node(), a failed request leaves no entry.
    if (p_.tree.unlink(path) != 0) (void)confined::remove_directory(p_.tree.locate(path));
    return err;
  }
  return names_.enter(creation.parent, creation.name, path, st, !made_before, reply);
}

// Tells the observer that a name has changed. The lock order is: the manifest's tree mutex, which the
// observer takes, then a node's open_mutex(), then the mount's tree lock. The caller must therefore hold
// neither of the last two. Without the tree lock, a client can rename a directory above the name during the
// report, so the report is repeated until the path stays the same.
void NamespaceOps::report_entry(InodeId parent, const std::string& name) {
  for (std::optional<std::string> reported, path; (path = settled_path(parent, name)) && path != reported;
       reported = path)
    ObserverSwitch::Use(p_.observers)->tree().entry_changed(*path);
}

// See report_entry().
void NamespaceOps::report_rename(const Renaming& r) {
  for (std::pair<std::optional<std::string>, std::optional<std::string>> reported;;) {
    const std::pair paths(settled_path(r.parent, r.name), settled_path(r.new_parent, r.new_name));
    if (!paths.first || !paths.second || std::exchange(reported, paths) == paths) return;
    ObserverSwitch::Use(p_.observers)->tree().entry_moved(*paths.first, *paths.second);
  }
}

std::optional<std::string> NamespaceOps::settled_path(InodeId parent, const std::string& name) {
  const std::shared_lock tree(names_.paths_mutex());
  return p_.nodes.child_path(parent, name);
}

// With hot restart a file that is open keeps a hidden name.
int NamespaceOps::unlink_now(InodeId parent, const std::string& name, const Removal& removal) {
  std::unique_lock<SharedMutex> exclusive(names_.paths_mutex(), std::defer_lock);
  std::shared_lock shared(names_.paths_mutex(), std::defer_lock);
  if (removal.kind == FileKind::plain && may_have_links(p_.nodes.child(parent, name)))
    exclusive.lock();
  else
    shared.lock();
  const auto path = p_.nodes.child_path(parent, name);
  if (!path) return ESTALE;
  const auto node = p_.nodes.child(parent, name);
  if (removal.happened) {
    if (!removal.flight.done_before() && node && node->backing_ino == removal.ino)
      p_.nodes.removed(parent, name);
    removal.flight.done(0);
    return 0;
  }
  // A directory above was renamed after the observer had got the path. ESTALE makes the kernel repeat the
  // request. A side file gets EBUSY instead, because its old path may lead to another database's by then.
  if (!removal.observed_path.empty() && *path != removal.observed_path)
    return removal.kind == FileKind::database ? ESTALE : EBUSY;
  removal.flight.begin(removal.ino, static_cast<std::uint64_t>(removal.kind));
  const bool hide = needs_hidden_name(node);
  const auto remove = [&] {
    return hide ? p_.hidden->hide(p_.tree, *path, node->id) : p_.tree.unlink(*path);
  };
  const bool may_be_ordinary = removal.kind == FileKind::plain || removal.kind == FileKind::database;
  const int rc = may_be_ordinary && p_.store != nullptr ? p_.store->files().remove(*path, remove) : remove();
  if (hide && rc == 0) p_.nodes.set_hidden(node->id);
  if (rc == 0 || rc == ENOENT) p_.nodes.removed(parent, name);
  removal.flight.done(rc);
  return rc;
}

// Fills in `op`. If the rename happened before a hot restart, the file kinds come from the request's record.
int NamespaceOps::describe_rename(const Request& caller, Renaming& r, Op& op, std::string& path,
                                  std::string& new_path) {
  const std::shared_lock tree(names_.paths_mutex());
  const auto from = p_.nodes.child_path(r.parent, r.name);
  const auto to = p_.nodes.child_path(r.new_parent, r.new_name);
  if (!from || !to) return ESTALE;
  path = *from;
  new_path = *to;
  r.happened = names_.removed_before(r.flight, path);
  if (r.happened) {
    r.ino = r.flight.before(0);
    r.kinds = r.flight.before(1);
    op.file = static_cast<FileKind>(r.kinds & 0xff);
    op.replaced_kind = static_cast<FileKind>(r.kinds >> 8 & 0xff);
    op.replaces = r.kinds >> 16 != 0;
    return r.flight.result();
  }
  struct stat st{};
  const int err = p_.tree.stat(path, st);
  if (err != 0) return err == ENOENT && names_.is_virtual(r.parent, r.name, path) ? EACCES : err;
  if (const ObserverSwitch::Use observer(p_.observers);
      !observer->tree().may_remove(path) || !observer->tree().may_remove(new_path))
    return EROFS;
  const bool is_local = names_.detector().is_local(path);
  if (is_local != names_.detector().is_local(new_path) && !S_ISFIFO(st.st_mode) && !S_ISSOCK(st.st_mode)) {
    // As between two file systems: mv copies the file instead.
    if (p_.is_replica() || st.st_nlink > 1 || !is_surely_plain(path, st) || side_file(new_path)) return EXDEV;
    r.leaves_local = is_local;
    r.enters_local = !is_local;
  }
  r.ino = st.st_ino;
  op.file = r.leaves_local && names_.detector().fits_in_pages(path)
                ? FileKind::database
                : names_.kind_of_child(r.parent, r.name, path, st);
  if (const int refusal = check_new_names(path, new_path, op.file)) return refusal;
  const bool has_links = op.file == FileKind::plain && st.st_nlink > 1;
  if (has_links && !hard_links::allows_name(p_.tree, new_path)) return EPERM;
  if (hard_links::is_beside_linked_file(p_.tree, p_.nodes, new_path)) return EPERM;
  if (!names_.may_pair(caller, new_path, &st)) return EACCES;
  op.replaces = p_.tree.stat(new_path, st) == 0;
  if (op.replaces)
    op.replaced_kind = names_.kind_of_child(r.new_parent, r.new_name, new_path, st);
  else if (names_.is_virtual(r.new_parent, r.new_name, new_path))
    return EACCES;
  r.kinds = static_cast<std::uint64_t>(op.file) | static_cast<std::uint64_t>(op.replaced_kind) << 8 |
            (op.replaces ? 1u << 16 : 0u);
  return 0;
}

int NamespaceOps::check_new_names(const std::string& from, const std::string& to, FileKind kind) const {
  if (p_.store == nullptr) return 0;
  if (const int refusal = refusal_of_name(storage::check_side_name(*p_.store, to, from))) return refusal;
  return refusal_of_name(storage::check_rename(*p_.store, from, to, kind == FileKind::database));
}

int NamespaceOps::rename_now(const Renaming& r) {
  CHECK(!r.directory || r.observed_paths);  // capture must see the databases that move with it
  std::unique_lock<SharedMutex> exclusive(names_.paths_mutex(), std::defer_lock);
  std::shared_lock shared(names_.paths_mutex(), std::defer_lock);
  if (r.directory || may_have_links(p_.nodes.child(r.parent, r.name)) ||
      may_have_links(p_.nodes.child(r.new_parent, r.new_name)))
    exclusive.lock();
  else
    shared.lock();
  const auto from = p_.nodes.child_path(r.parent, r.name);
  const auto to = p_.nodes.child_path(r.new_parent, r.new_name);
  if (!from || !to) return ESTALE;
  const auto source = p_.nodes.child(r.parent, r.name);
  if (r.happened) {
    if (!r.flight.done_before() && source && source->backing_ino == r.ino)
      p_.nodes.moved(r.parent, r.name, r.new_parent, r.new_name);
    if (!r.directory) reclassify(r, *to);
    r.flight.done(0);
    forget_rename(p_.nodes.child(r.new_parent, r.new_name));
    return 0;
  }
  // The kernel does not lock the directories below one that is being renamed, so the observer may have been
  // given outdated paths. ESTALE makes the kernel repeat the request.
  if (r.observed_paths && *r.observed_paths != std::pair(*from, *to)) return ESTALE;
  // See describe_rename(). Only the exclusive lock keeps new entries out of the directory.
  if (r.directory && p_.store != nullptr && storage::changes_locality_below(*p_.store, *from, *to))
    return EXDEV;
  if (const int refusal = r.directory ? check_new_names(*from, *to, FileKind::directory) : 0) return refusal;
  const auto target = p_.hidden != nullptr ? p_.nodes.child(r.new_parent, r.new_name) : std::nullopt;
  const bool hide = needs_hidden_name(target) && (!source || target->id != source->id);
  note_rename(r);
  r.flight.begin(r.ino, r.kinds);
  int err = hide ? p_.hidden->link_hidden(p_.tree, *to, target->id) : 0;
  if (err == 0) {
    const auto rename = [&] { return p_.tree.rename(*from, *to, r.flags); };
    err = p_.store != nullptr ? p_.store->files().rename(*from, *to, rename) : rename();
    if (err == 0 && (r.enters_local || r.leaves_local))
      p_.store->files().forget(*to);  // it sees no local writes
    if (hide && err == 0) p_.nodes.set_hidden(target->id);
    if (hide && err != 0) p_.hidden->remove(target->id);
  }
  if (err == 0) p_.nodes.moved(r.parent, r.name, r.new_parent, r.new_name);
  r.flight.done(err);
  forget_rename(source);
  if (err == 0 && !r.directory) reclassify(r, *to);
  return err;
}

// A side file is classified by its name. A database remains a database, and an ordinary file an ordinary one.
void NamespaceOps::reclassify(const Renaming& r, const std::string& to) {
  CHECK(!r.directory);
  const auto node = p_.nodes.child(r.new_parent, r.new_name);
  struct stat st{};
  if (!node || node->kind == FileKind::directory || p_.tree.stat(to, st) != 0) return;
  FileKind kind = names_.classify(to, st);
  const bool was_database = static_cast<FileKind>(r.kinds & 0xff) == FileKind::database;
  if (kind == FileKind::plain || kind == FileKind::database)
    kind = was_database ? FileKind::database : FileKind::plain;
  if (kind != node->kind) p_.nodes.set_kind(node->id, kind);
  names_.promote_base(r.new_parent, r.new_name, to);
}

void NamespaceOps::note_rename(const Renaming& renaming) {
  if (p_.state == nullptr) return;
  if (const auto source = p_.nodes.child(renaming.parent, renaming.name))
    p_.state->note_rename(source->id.value(), renaming.new_parent.value(), renaming.new_name);
}

void NamespaceOps::forget_rename(const std::optional<NodeView>& source) {
  if (p_.state != nullptr && source) p_.state->forget_rename(source->id.value());
}

bool NamespaceOps::needs_hidden_name(const std::optional<NodeView>& node) const {
  if (p_.hidden == nullptr || !node || node->opens == 0) return false;
  return !node->shared || (!node->hidden && !p_.nodes.has_aliases(node->id));
}

}  // namespace sluice::fuse
