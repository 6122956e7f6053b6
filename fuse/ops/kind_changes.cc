#include "fuse/ops/kind_changes.h"

#include <algorithm>

#include "base/check.h"
#include "base/log.h"
#include "base/test_hooks.h"
#include "fuse/tree_quorum.h"
#include "storage/sqlite/database_header.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/name_limits.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::fuse {

/// A write-only handle that has written belongs to an earlier copy, whose RELEASE is late.
static bool is_about_to_copy(const OpenFile& file) {
  return file.write_only && !file.last_writer;
}

static bool is_named_ordinary_file(const NodeView& node) {
  const bool is_ordinary = node.kind == FileKind::plain && node.file && node.file->tracked;
  return is_ordinary && node.linked && !node.stale;
}

// The kernel may still cache the absence of a former database's journal and WAL, and then hides SQLite's
// lookups. Without a journal, this write is the only sign of SQLite.
bool KindChanges::before_first_page(const NodeView& node, const OpenFile& writer, ByteView data) {
  if (node.kind != FileKind::plain || node.shared) return false;
  const bool is_sqlite = (p_.store == nullptr && sqlite::looks_like_database(data)) ||
                         (!writer.write_only && !writer.has_emptied &&
                          names_.detector().may_be_first_page(node.names->path, data));
  if (!is_sqlite) return false;
  // Random bytes look like an encrypted page, but a database consists of whole pages.
  const std::uint64_t size = value_or(file_size(node.file->fd.get(), ""), 0, "the page decides");
  if (!sqlite::looks_like_database(data) && size % data.size() != 0) return false;
  // Capture does not follow a journal that is an ordinary file, so its rollback must end as it has begun.
  if (p_.store != nullptr && storage::is_ordinary_file(*p_.store, node.names->path + "-journal"))
    return false;
  make_database(node, {0, storage::kEndOfFile});
  return true;
}

void KindChanges::before_flush(Request request, InodeId id, HandleId handle, const Then& then) {
  const auto node = open_nodes_.find_node(id);
  const auto writer = p_.handles.find(handle);
  if (p_.store == nullptr || !node || !node->file || !node->linked || node->stale || !writer ||
      ObserverSwitch::Use(p_.observers)->tree().access() != TreeAccess::writable)
    return then(std::move(request));
  const std::string& path = node->names->path;
  const bool is_ordinary = is_named_ordinary_file(*node) || adopting_.load() == id;
  const bool is_copied_over = node->kind == FileKind::database && writer->write_only && writer->last_writer &&
                              p_.tree.has_bytes(path) && !names_.fence().has_connections(node, true) &&
                              !names_.fence().has_connections_to(path + "-wal");
  if (!is_ordinary && !is_copied_over) return then(std::move(request));
  const bool fits = storage::fits_in_pages(*p_.store, path) &&
                    (p_.store->is_logged(path) || storage::check_new_database(*p_.store, path).has_value());
  if (is_ordinary && fits) {
    const auto change = [this, id](Observer& observer, const Op&) {
      adopt(observer, id);
      return 0;
    };
    return run(std::move(request), *node, change, then);
  }
  // A write through another descriptor can reach capture just after a database has ended.
  const bool is_captured =
      is_copied_over || (p_.store->find(path) != nullptr && storage::is_database_file(*p_.store, path));
  if (!is_captured || (fits && ObserverSwitch::Use(p_.observers)->tree().quorum() == nullptr))
    return then(std::move(request));
  const auto finish = [this, file = *node, handle, fits](Observer& observer, const Op& removal) {
    // Capture may know more: the page size of an encrypted file.
    const bool is_adopted = file.kind == FileKind::database && observer.adopt(file.names->path);
    if (!is_adopted && !fits) return end_database(observer, removal, file, [] { return 0; });
    Op copy = removal;  // capture would wait for the release, which comes only after close(2) has returned
    std::tie(copy.kind, copy.write_access, copy.handle) = std::tuple(OpKind::open, true, handle.value());
    observer.released(copy);
    return 0;
  };
  run(std::move(request), *node, finish, then);
}

void KindChanges::adopt_open_copies() {
  ObserverSwitch::Use observer(p_.observers);
  if (p_.store == nullptr || observer->tree().access() != TreeAccess::writable) return;
  for (const OpenFile& handle : p_.handles.list()) {
    const auto node = handle.write_access ? p_.nodes.find(handle.node) : std::nullopt;
    if (!node || !is_named_ordinary_file(*node) || !storage::is_complete_copy(*p_.store, node->names->path))
      continue;
    hold_point("open-copy");
    adopt(*observer, node->id);
  }
}

// The timer and a close can both decide to adopt a file. The later one must not examine it again: a client
// may be in the middle of a change, and the file would become an ordinary one beside its change log.
void KindChanges::adopt(Observer& observer, InodeId id) {
  const MutexLock lock(adoption_mutex_);
  const auto node = p_.nodes.find(id);
  if (!node || !is_named_ordinary_file(*node)) return;
  adopting_ = id;
  make_database(*node, {});
  if (!observer.adopt(node->names->path)) {
    make_ordinary(*node, true);  // a write has come in between
    open_nodes_.track_renamed(id);
  }
  adopting_ = InodeId();
}

void KindChanges::before_release(const NodeView& node, const OpenFile& file) {
  if (p_.store == nullptr || !node.linked || node.stale || node.opens != 1 || !is_observed(node.kind)) return;
  const std::string& path = node.names->path;
  const std::string database =
      node.kind == FileKind::super_journal ? storage::side_file_base(path) : node.names->database;
  const auto st = p_.store->is_logged(database) ? std::nullopt : p_.store->stat(path);
  if (!st || st->st_ino != node.backing_ino) return;
  const bool is_ordinary =
      node.kind == FileKind::database
          ? storage::is_ordinary_file(*p_.store, path) && names_.classify(path, *st) == FileKind::plain
          : (file.write_only || storage::is_ordinary_file(*p_.store, path)) &&
                !names_.fence().has_connections_to(database) && !storage::fits_in_pages(*p_.store, database);
  if (!is_ordinary) return;
  const storage::FileVersion known = p_.store->files().find(path).version;
  const bool is_replica = p_.is_replica();  // it has refused all writes
  {
    MutexLock no_opens(p_.nodes.open_mutex(node.id));  // the next connection may have begun already
    if (p_.nodes.find(node.id).value_or(node).opens != 1) return;
    if (is_replica) return p_.nodes.set_kind(node.id, FileKind::plain);
    make_ordinary(node, std::cmp_not_equal(known.size, st->st_size) ||
                            known.modified_ns != storage::modified_ns_of(*st));
  }
  publisher_.publish_later(
      std::make_shared<const BackingFile>(BackingFile{{}, false, open_nodes_.track_renamed(node.id)}));
  // The name of this file had made its neighbour a database.
  const auto base = path != database ? p_.nodes.node_at(database) : std::nullopt;
  if (base && base->opens == 0 && storage::is_ordinary_file(*p_.store, database))
    p_.nodes.set_kind(base->id, FileKind::plain);
}

// The request does not name its handle. If there is a write-only one, the others may be SQLite's.
void KindChanges::note_emptying(InodeId id, pid_t thread) {
  const std::vector<OpenFile> files = p_.handles.of_node(id);
  if (std::ranges::any_of(files, is_about_to_copy)) return;
  for (const OpenFile& file : files)
    if (file.thread_id == thread) p_.handles.set_flag(file.id, &OpenFile::has_emptied, true);
}

bool KindChanges::expects_copy(InodeId id) {
  bool is_expected = p_.store == nullptr;
  for (const OpenFile& file : p_.handles.of_node(id)) {
    if (!is_about_to_copy(file)) continue;
    p_.handles.set_flag(file.id, &OpenFile::is_guarded, false);  // an empty file needs no protection
    is_expected = true;
  }
  return is_expected;
}

void KindChanges::empty_database(Request request, const NodeView& node, const Then& then) {
  const auto empty = [this, node](Observer& observer, const Op& removal) {
    return end_database(observer, removal, node, [&] { return open_nodes_.truncate_node(node.id, 0); });
  };
  const auto publish = [this, path = node.names->path, then](Request emptied) {
    publisher_.publish(std::move(emptied), path, then);
  };
  run(std::move(request), node, empty, publish);
}

// For capture and for the quorum, a change of the kind is the removal of the file that has had this name.
void KindChanges::run(Request request, const NodeView& node, Change change, const Then& then) {
  const auto parked = std::make_shared<std::pair<ObserverSwitch::Use, Request>>(
      ObserverSwitch::Use(p_.observers), std::move(request));
  dispatcher_.post(
      [parked, names = node.names, perform = std::move(change), then] {
        const Op removal{.kind = OpKind::unlink,
                         .file = FileKind::database,
                         .path = names->path,
                         .database = names->path,
                         .data = {},
                         .new_path = {},
                         .parked = true};
        Observer& observer = *parked->first;
        const auto apply = [&] {
          return observer.tree().access() == TreeAccess::writable ? perform(observer, removal) : EIO;
        };
        TreeQuorum* const quorum = observer.tree().quorum();
        const int err = quorum != nullptr ? quorum->run(removal, false, apply) : apply();
        err != 0 ? parked->second.error(err) : then(std::move(parked->second));
      },
      &in_use_.pool());  // it may wait for a quorum
}

// Later writes do not pass through the file table, so it first saves the `rewritten` bytes of its versions.
void KindChanges::make_database(const NodeView& node, storage::ByteRange rewritten) {
  const auto become = [&] {
    names_.become_database(node);
    return 0;
  };
  const storage::FilePtr& tracked = node.file->tracked;
  const auto find_range = [rewritten] { return rewritten; };
  if (tracked == nullptr ||
      p_.store->files().write(tracked, storage::Edit::replacement, find_range, become) != 0)
    return names_.become_database(node);
  p_.store->files().apply(p_.store->files().view(tracked), storage::FileEvent::no_longer_ordinary);
  open_nodes_.note_publication(node.id, [] { return true; });
}

int KindChanges::end_database(Observer& observer, const Op& removal, const NodeView& node,
                              FunctionRef<int()> perform) {
  // The observer excludes renames, which may have given the name to another file since the request arrived.
  const auto end = [&] { return p_.tree.has_inode(node.names->path, node.backing_ino) ? perform() : ESTALE; };
  if (const int err = observer.run(removal, end)) return err;
  make_ordinary(node, true);
  if (open_nodes_.track_renamed(node.id) != nullptr && storage::is_ordinary_file(*p_.store, node.names->path))
    return 0;
  LOG_WARN("{}: it is no longer a database, but cannot be replicated as a file yet; write it again",
           node.names->path);
  return EIO;
}

// `has_changed`: writes have bypassed the file table, so it must not build on an earlier version. The open
// handles then need OpenNodes::track_renamed().
void KindChanges::make_ordinary(const NodeView& node, bool has_changed) {
  CHECK(node.linked && p_.store != nullptr);
  const storage::FilePtr tracked = p_.store->files().track(node.names->path, node.backing_ino, has_changed);
  if (tracked == nullptr) return;  // a rename has come in between
  if (has_changed) p_.store->files().apply(p_.store->files().view(tracked), storage::FileEvent::written);
  p_.nodes.set_kind(node.id, FileKind::plain);
}

}  // namespace sluice::fuse
