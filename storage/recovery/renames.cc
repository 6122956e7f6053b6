#include "storage/recovery/renames.h"

#include <algorithm>
#include <set>

#include "base/check.h"
#include "base/log.h"
#include "storage/recovery/file_set.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/sqlite/committed_view.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/manifest_applier.h"
#include "storage/tree/manifest_recorder.h"
#include "storage/tree/ordinary_files.h"
#include "storage/wal/write_stop.h"

namespace sluice::storage {
namespace {

/// In the rename marker, it precedes an inode number. No path starts with it.
constexpr char kInodePrefix = '/';

Result<bool> exists_only_at(const Store& store, const std::string& present, const std::string& absent) {
  TRY_ASSIGN(const bool has_other, file_exists(store.fs(), store.backing_path(absent)));
  return has_other ? Result<bool>(false) : file_exists(store.fs(), store.backing_path(present));
}

Result<void> sync_parents(const Store& store, const std::string& from, const std::string& to) {
  TRY(store.fs().sync_directory(parent_directory(store.backing_path(to))));
  return store.fs().sync_directory(parent_directory(store.backing_path(from)));
}

Result<void> log_and_sync_source(const Store& store, Database& source, const Rename& rename) {
  {
    MutexLock lock(source.commit_mutex());
    TRY(log_source(source, rename, store.node_id()));
  }
  return source.log().flush();
}

/// The renames of the databases at or below `from` whose files have moved, and that the manifest lacks.
Result<Renames> find_unlisted(Store& store, const std::string& from, const std::string& to) {
  std::set<std::pair<std::string, Txid>> listed;
  for (const auto renames = store.manifest().renames(); const Rename& rename : *renames)
    listed.emplace(rename.from, rename.last);
  Renames found;
  for (const auto& source : store.list()) {
    const std::string& name = source->name();
    if (name != from && !name.starts_with(from + "/")) continue;
    if (source->deleted() || listed.contains({name, source->pos().txid})) continue;
    const std::string new_name = to + name.substr(from.size());
    TRY_ASSIGN(const bool moved, exists_only_at(store, new_name, name));
    if (!moved || store.is_damaged(new_name)) continue;
    TRY_ASSIGN(const auto target, store.open_database(new_name));
    found.push_back(describe_rename(*source, *target, store.epochs().adopted(), store.clock().wall_ms()));
  }
  return found;
}

// If the lease has expired during a hot restart, every WAL is immutable until the node has locked its
// database (I6). The WAL of a renamed or replaced database needs no lock, because the mount fenced its
// connections before it renamed the file (I11).
void make_fenced_wal_mutable(const Store& store, const std::string& name) {
  ignore_error(set_immutable(store.backing_path(name) + "-wal", false),
               "the caller's open or rename reports it");
}

Result<void> merge_wal_into(const Store& store, const std::string& wal_path, const std::string& to) {
  TRY_ASSIGN(const std::shared_ptr<File> wal, store.fs().open(wal_path, {.write = true}));
  TRY_ASSIGN(const std::shared_ptr<File> file, store.fs().open(store.backing_path(to), {.write = true}));
  TRY_ASSIGN(const auto view, sqlite::CommittedView::through_wal(file, wal));
  if (view == nullptr) return {};
  TRY(wal->sync_data());
  TRY(view->write_to(*file));
  TRY(wal->truncate(0));
  return wal->sync_data();
}

// The previous process may have died before it had copied the WAL's commits into the renamed file.
Result<void> carry_wal(const Store& store, const std::string& from, const std::string& to) {
  const std::string wal_path = store.backing_path(from) + "-wal";
  TRY_ASSIGN(const bool has_wal, file_exists(store.fs(), wal_path));
  if (!has_wal || is_wal_copied_in(store, from)) return {};
  make_fenced_wal_mutable(store, from);
  const Result<void> merged = merge_wal_into(store, wal_path, to);
  if (merged.has_value()) return {};
  LOG_WARN("{}: {}; renaming its WAL instead of merging it", to, merged.error().message);
  TRY(store.fs().rename(wal_path, store.backing_path(to) + "-wal"));
  return sync_parents(store, from, to);
}

// The previous process may have died before it had removed the WAL or journal of the replaced database.
// SQLite would apply them to the renamed file.
Result<void> set_side_files_aside(Store& store, const std::string& name) {
  make_fenced_wal_mutable(store, name);
  for (const std::string& side : {name + "-wal", name + "-journal"}) {
    TRY_ASSIGN(const bool exists, file_exists(store.fs(), store.backing_path(side)));
    if (!exists) continue;
    const std::string kept =
        fmt::format("{}/{}-replaced-{}", store.lost_found_dir(), escape_name(side), store.clock().wall_ms());
    TRY(store.fs().rename(store.backing_path(side), kept));
    LOG_WARN("{} belongs to a database that was replaced: moved to {}", side, kept);
  }
  TRY(store.fs().sync_directory(store.lost_found_dir()));
  return store.fs().sync_directory(parent_directory(store.backing_path(name)));
}

// Returns the number as text, or an empty string if the file is missing.
Result<std::string> inode_of(const Store& store, const std::string& name) {
  struct stat st{};
  const int err = confined::stat(store.locate(name), st);
  if (err != 0 && err != ENOENT && err != ENOTDIR) return errno_error("stat " + name, err);
  return err == 0 ? std::to_string(st.st_ino) : std::string();
}

Result<void> write_marker(const Store& store, const std::string& content) {
  TRY_ASSIGN(const bool is_unfinished, store.markers().exists(Marker::rename, ""));
  if (is_unfinished)
    return make_error(Errc::io, "an earlier rename could not be logged; fix the cause and restart the node");
  Result<void> written = store.markers().write(Marker::rename, "", as_bytes(content));
  if (written.has_error()) end_rename(store);  // the marker may exist, and would refuse the next rename
  return written;
}

// A missing source would not prove that the rename has happened, because a power loss can undo its creation.
Result<void> recover_replacement(Store& store, const std::string& to, const std::string& source_inode) {
  TRY_ASSIGN(const std::string inode, inode_of(store, to));
  if (inode == source_inode && !is_wal_copied_in(store, to)) TRY(set_side_files_aside(store, to));
  return store.markers().remove(Marker::rename, "");
}

// The files may have commits that the source's log lacks, so the target is compared with them afterwards.
Result<void> recover_on_primary(Store& store) {
  const auto marker =
      read_file(store.fs(), store.markers().path(Marker::rename, ""), 2 * kMaxManifestPath + 2);
  if (marker.has_error()) return marker.error().code == Errc::not_found ? Result<void>() : marker.error();
  std::string_view paths = as_text(*marker);
  const bool has_stale_side_files = paths.ends_with('\0');  // see docs/internals/formats.md
  if (has_stale_side_files) paths.remove_suffix(1);
  const std::string from(paths.substr(0, paths.find('\0')));
  const std::string to(paths.substr(std::min(from.size() + 1, paths.size())));
  if (from.starts_with(kInodePrefix)) return recover_replacement(store, to, from.substr(1));
  TRY_ASSIGN(Renames unlisted, find_unlisted(store, from, to));
  if (!unlisted.empty()) TRY(sync_parents(store, from, to));
  if (!unlisted.empty() && unlisted.front().from == from) {
    if (has_stale_side_files) {
      TRY(set_side_files_aside(store, to));
      // Clears the flag: carry_wal() may move the source's WAL to `to`, and a repeated recovery must keep it.
      TRY(store.markers().write(Marker::rename, "", as_bytes(paths)));
    }
    TRY(carry_wal(store, from, to));
  }
  ManifestRecorder(store, store.epochs().adopted()).record_renames(std::move(unlisted));
  TRY(store.manifest_file().sync());

  for (const auto renames = store.manifest().renames(); const Rename& rename : *renames) {
    const auto source = store.find(rename.from);
    if (source == nullptr || rename.sequence != renames->back().sequence || store.is_damaged(rename.to))
      continue;
    TRY_ASSIGN(const bool moved, exists_only_at(store, rename.to, rename.from));
    if (!moved) continue;
    const bool is_at_source = source->pos() == rename.source();
    TRY_ASSIGN(const auto target, store.open_database(rename.to));
    if (!rename.is_included_in(target->state())) {
      LOG_INFO("{}: logging its interrupted rename to {}", rename.from, rename.to);
      TRY(store.markers().create(Marker::rescan, rename.to));
      const PageSums sums = is_at_source ? page_sums_of(*source) : PageSums();
      MutexLock lock(target->commit_mutex());
      TRY(log_target(*target, rename, sums));
    }
    if (source->pos().txid <= rename.last) TRY(log_and_sync_source(store, *source, rename));
  }
  return store.markers().remove(Marker::rename, "");
}

// A replica logs the target, then the deletion, and then moves the file. The recovery of the two databases
// does the rest.
Result<void> recover_on_replica(Store& store, const Rename& rename) {
  const auto source = store.find(rename.from);
  const auto target = store.find(rename.to);
  if (source == nullptr || target == nullptr || !rename.is_included_in(target->state())) return {};
  const bool is_at_source = source->pos() == rename.source();
  if (!is_at_source && source->pos() != rename.deletion().pos) return {};
  bool is_complete = false;
  {
    MutexLock lock(source->commit_mutex());
    is_complete = source->checksums().state().checkpoint == rename.source();
  }
  TRY_ASSIGN(const bool is_unmoved, exists_only_at(store, rename.from, rename.to));
  if (is_complete && is_unmoved && target->pos() == rename.first.pos) {
    if (is_at_source) {  // log_target() may have ended between the log and the page checksums
      const PageSums sums = page_sums_of(*source);
      MutexLock lock(target->commit_mutex());
      if (target->checksums().state().checkpoint != rename.first.pos) TRY(log_target(*target, rename, sums));
    }
    TRY(store.fs().make_directories(parent_directory(store.backing_path(rename.to))));
    TRY(store.fs().rename(store.backing_path(rename.from), store.backing_path(rename.to)));
    TRY(sync_parents(store, rename.from, rename.to));
  }
  return is_at_source ? log_and_sync_source(store, *source, rename) : Result<void>();
}

class OfflineCompleter final : public RenameCompleter {
 public:
  explicit OfflineCompleter(Store& store) : store_(store) {}

  Result<void> rename(const Rename& rename) override {
    const auto source = store_.find(rename.from);
    TRY_ASSIGN(const bool is_usable, is_recorded(store_, *source));
    if (!is_usable || store_.is_damaged(rename.to)) return {};
    TRY_ASSIGN(const auto target, store_.open_database(rename.to));
    if (!target->deleted()) TRY(placement_.remove(rename.to));
    TRY(placement_.prepare_move(rename.from, rename.to, rename.first.page_size));
    const PageSums sums = page_sums_of(*source);
    {
      MutexLock lock(target->commit_mutex());
      TRY(log_target(*target, rename, sums));
    }
    TRY(recover_on_replica(store_, rename));
    TRY(recover_database(placement_, *source));
    return {};
  }

  Result<void> delete_source(const Rename& rename) override {
    const auto source = store_.find(rename.from);
    if (!source->deleted()) TRY(placement_.remove(rename.from));
    TRY(log_and_sync_source(store_, *source, rename));
    TRY(recover_database(placement_, *source));
    return {};
  }

 private:
  Store& store_;
  const Placement placement_{store_, nullptr};
};

DatabaseState state_of(const Store& store, const std::string& name) {
  const auto database = store.find(name);
  return database != nullptr ? database->state() : DatabaseState{};
}

}  // namespace

PageSums page_sums_of(Database& database) {
  MutexLock lock(database.commit_mutex());
  PageSums sums(database.page_count());
  for (std::uint32_t i = 0; i < sums.size(); ++i) sums[i] = database.checksums().get(Pgno(i + 1));
  return sums;
}

Rename describe_rename(const Database& source, const Database& target, Epoch epoch, std::int64_t now_ms) {
  DatabaseState first = source.state();
  CHECK(first.commit != 0 && &source != &target);
  const Txid last = first.pos.txid;
  first.pos.txid = std::max(last, target.pos().txid.next());  // I3: the TXIDs of a name never fall
  first.epoch = epoch;
  first.timestamp_ms = now_ms;
  return {0, source.name(), last, target.name(), first};
}

Result<void> log_target(Database& target, const Rename& rename, const PageSums& sums) {
  return target.rebase(base_record(rename.first), [&sums](Pgno pgno) {
    return pgno.value() <= sums.size() ? sums[pgno.value() - 1] : Checksum{};
  });
}

Result<void> log_source(Database& source, const Rename& rename, NodeId node) {
  CHECK(source.pos().txid <= rename.last);
  if (source.pos() != rename.source())
    return source.rebase(base_record(rename.deletion()), [](Pgno) { return Checksum{}; });
  const auto none = [](Pgno) -> Result<ByteView> {
    return make_error(Errc::internal, "a deletion has no pages");
  };
  TRY(source.commit({source.page_size(), 0, {}, none, none, {}}, rename.first.epoch, node));
  CHECK(source.pos() == rename.deletion().pos);
  return {};
}

Result<void> begin_rename(const Store& store, const std::string& from, const std::string& to,
                          bool has_stale_side_files) {
  std::string paths = from + '\0' + to;
  if (has_stale_side_files) paths += '\0';
  return write_marker(store, paths);
}

Result<bool> begin_replacement(const Store& store, const std::string& from, const std::string& to) {
  TRY_ASSIGN(const std::string inode, inode_of(store, from));
  if (inode.empty()) return false;
  TRY(write_marker(store, kInodePrefix + inode + '\0' + to + '\0'));
  return true;
}

Result<void> end_replacement(const Store& store, const std::string& to) {
  TRY(store.fs().sync_directory(parent_directory(store.backing_path(to))));
  return store.markers().remove(Marker::rename, "");
}

// Needs no sync. Capture syncs a rescan marker in the same directory before a database file is removed or
// renamed again, which makes this removal durable.
void end_rename(const Store& store) {
  const Result<void> removed = store.markers().remove_unsynced(Marker::rename, "");
  if (removed.has_error()) LOG_WARN("{}", removed.error().message);
}

Result<void> delete_replaced_databases(Store& store) {
  if (store.last_role() != Role::primary) return {};
  for (const auto& database : store.list()) {
    const std::string& name = database->name();
    TRY_ASSIGN(const bool was_changing, store.markers().exists(Marker::rescan, name));
    if (!was_changing || database->deleted() || fits_in_pages(store, name)) continue;
    bool is_replaced = false;
    store.manifest().for_each(
        [&, id = read_file_id(store.locate(name))](const std::string& path, const ManifestEntry& entry) {
          is_replaced |= entry.is_file() && entry.file.id == id && path != name;
        });
    // The deletion is logged like that of a renamed database.
    const Rename end{.from = name, .last = database->pos().txid, .first = database->state()};
    if (is_replaced) TRY(log_and_sync_source(store, *database, end));
  }
  return {};
}

Result<void> recover_renames(Store& store) {
  if (store.last_role() == Role::primary) {
    TRY(recover_on_primary(store));
    return drop_incomplete_renames(store);  // the operator may have removed a damaged log
  }
  for (const auto renames = store.manifest().renames(); const Rename& rename : *renames)
    TRY(recover_on_replica(store, rename));
  return store.markers().remove_unsynced(Marker::rename, "");
}

Result<void> complete_renames(const Store& store, RenameCompleter& completer) {
  std::set<std::string> kept;  // databases that stay under their old names, and must not be overwritten
  for (const auto renames = store.manifest().renames(); const Rename& rename : *renames) {
    const DatabaseState source = state_of(store, rename.from);
    if (source.pos.txid > rename.last || source.pos.txid == Txid(0) || kept.contains(rename.from)) continue;
    if (rename.is_included_in(state_of(store, rename.to))) {
      TRY(completer.delete_source(rename));
    } else if (source.pos == rename.source() && !kept.contains(rename.to) &&
               !is_path_reused(store.manifest(), rename.to)) {
      TRY(completer.rename(rename));
    }
    if (state_of(store, rename.from).commit == 0) continue;
    LOG_WARN("{} keeps its name, because this node lacks changes that its rename to {} depends on",
             rename.from, rename.to);
    kept.insert(rename.from);
  }
  return {};
}

Result<void> complete_renames(Store& store) {
  OfflineCompleter completer(store);
  TRY(complete_renames(store, completer));
  const Placement placement{store, nullptr};
  for (const auto renames = store.manifest().renames(); const Rename& rename : *renames)
    ManifestApplier(placement).database_arrived(rename.to);
  ManifestApplier(placement).restore_former_attributes();
  return {};
}

Result<void> drop_all_renames(Store& store) {
  Manifest& manifest = store.manifest();
  {
    MutexLock lock(manifest.tree_mutex());
    if (manifest.renames()->empty()) return {};
    manifest.apply({manifest.version(), true, manifest.subtree("")});
  }
  return store.manifest_file().sync();
}

Result<void> drop_incomplete_renames(Store& store) {
  Manifest& manifest = store.manifest();
  {
    MutexLock lock(manifest.tree_mutex());
    Renames renames = *manifest.renames();
    const auto is_incomplete = [&store](const Rename& rename) {
      return !rename.is_included_in(state_of(store, rename.to)) ||
             state_of(store, rename.from).pos.txid <= rename.last;
    };
    if (std::erase_if(renames, is_incomplete) == 0) return {};
    manifest.apply({manifest.version(), true, manifest.subtree(""), std::move(renames)});
  }
  return store.manifest_file().sync();
}

}  // namespace sluice::storage
