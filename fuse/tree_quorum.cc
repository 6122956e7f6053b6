#include "fuse/tree_quorum.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <map>
#include <thread>

#include "base/check.h"
#include "base/log.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::fuse {
namespace {

using storage::EntryType;

/// Capture has no event for the end of a copy.
constexpr auto kCapturePollInterval = std::chrono::milliseconds(5);

/// The database that would have `path` as its WAL or journal, or else `path`.
std::string without_side_suffix(const std::string& path) {
  for (const std::string_view suffix : {"-wal", "-journal"})
    if (path.ends_with(suffix)) return path.substr(0, path.size() - suffix.size());
  return path;
}

Result<void> sync_inode(const storage::Store& store, const std::string& path) {
  const std::string backing = path.empty() ? store.fs_dir() : store.backing_path(path);
  UniqueFd file;
  // The open fails if a directory above has moved, or if the new mode excludes a node without root.
  if (confined::open(store.fs().locate(backing), O_RDONLY | O_NONBLOCK, 0, file) != 0)
    return store.fs().sync_everything(store.data_dir());
  return ::fsync(file.get()) == 0 ? Result<void>() : errno_error("fsync " + backing, errno);
}

}  // namespace

Result<void> sync_tree_changes(storage::Store& store, const std::vector<std::string>& paths) {
  constexpr std::size_t kMostSingleSyncs = 64;
  std::set<std::string> inodes;
  for (const std::string& path : paths) {
    inodes.insert(storage::manifest_parent(path));
    const EntryType type = store.manifest().find(path).type;
    if (type == EntryType::directory || type == EntryType::database) inodes.insert(path);
  }
  if (inodes.size() > kMostSingleSyncs) {
    TRY(store.fs().sync_everything(store.data_dir()));
  } else {
    for (const std::string& path : inodes) TRY(sync_inode(store, path));
  }
  return store.manifest_file().sync();
}

// SQLite's unix-dotfile VFS locks a database with a directory. A read must not need the quorum, and a failed
// wait would leave the lock in place for ever.
bool TreeQuorum::needs_quorum(const std::string& path, bool replaces) const {
  constexpr std::string_view kLockSuffix = ".lock";
  if (!quorum_.needs_quorum(path)) return false;
  if (waits_ == Waits::at_sync && !replaces) return store_.manifest().find(path).type == EntryType::database;
  if (!path.ends_with(kLockSuffix)) return true;
  const auto locked = store_.stat(path.substr(0, path.size() - kLockSuffix.size()));
  return !locked || !S_ISREG(locked->st_mode);
}

bool TreeQuorum::is_replicated(const std::string& path) const {
  return store_.manifest().find(path).type != EntryType::absent;
}

bool TreeQuorum::waits_for(const std::string& path, const Permissions& wanted) const {
  const storage::ManifestEntry entry = store_.manifest().find(path);
  if (entry.type == EntryType::absent || !needs_quorum(path)) return false;
  const std::uint32_t mode = wanted.mode.value_or(entry.mode) & storage::replicated_mode_bits(entry.type);
  if (wanted.uid.value_or(entry.uid) != entry.uid || wanted.gid.value_or(entry.gid) != entry.gid ||
      mode != entry.mode)
    return true;
  MutexLock lock(mutex_);
  return unconfirmed_.contains(path);
}

int TreeQuorum::await_manifest(const std::vector<std::string>& paths) {
  return conclude(paths, replicate_manifest(paths, mode_of(paths)));
}

// I13: a database's entry takes effect at its position, so a successor without that would undo the change.
int TreeQuorum::await_permissions(const std::vector<std::string>& paths) {
  CHECK(paths.size() == 1);
  for (const auto& [name, entry] : store_.manifest().subtree(paths.front())) {
    if (entry.listed_at.txid == Txid(0)) continue;
    const storage::SyncMode mode = quorum_.needed(name);
    if (!mode.waits()) continue;
    if (const Result<void> held = quorum_.wait_for_database(name, entry.listed_at.txid, mode);
        held.has_error())
      return conclude(paths, held);
  }
  return await_manifest(paths);
}

int TreeQuorum::run(const Op& op, bool happened, FunctionRef<int()> perform) {
  CHECK(runs(op) && op.parked);
  std::vector<std::string> paths{std::string(op.path)};
  if (op.kind == OpKind::rename) paths.emplace_back(op.new_path);
  std::vector<Affected> affected = affected_by(op, happened);
  storage::SyncMode mode = mode_of(paths);
  for (const Affected& database : affected) mode = mode | database.mode;
  if (!mode.waits() || (waits_ == Waits::at_sync && affected.empty())) return perform();

  std::uint64_t old_sequence = 0;
  bool changes_manifest = true;
  if (!happened) {
    // The long part of the wait comes first, so that its failure changes nothing.
    if (const Result<void> sent = replicate_sources(affected); sent.has_error()) {
      LOG_WARN("{}: not renamed: {}", op.path, sent.error().message);
      return sent.error().code == Errc::busy ? EBUSY : EIO;
    }
    for (Affected& database : affected) database.before = txid_of(database.name);
    old_sequence = store_.manifest().version().sequence;
    changes_manifest = std::ranges::any_of(paths, [this](const auto& path) { return is_replicated(path); });
  }
  if (const int rc = perform(); rc != 0) return rc;

  Result<void> outcome = replicate_changes(affected, old_sequence);
  if (outcome.has_value() && (changes_manifest || is_replicated(paths.back())))
    outcome = replicate_manifest(paths, mode);
  return conclude(paths, outcome);
}

// Omits the databases that need no quorum.
std::vector<TreeQuorum::Affected> TreeQuorum::affected_by(const Op& op, bool happened) const {
  const std::string from(op.path);
  const std::string to(op.new_path);
  std::vector<Affected> affected;
  const auto add = [&](const std::string& name, const std::string& new_name) {
    const storage::SyncMode mode = new_name.empty() ? quorum_.needed(name) : mode_of({name, new_name});
    if (!mode.waits()) return;
    affected.push_back({name, mode, new_name});
    if (!new_name.empty()) affected.push_back({new_name, mode});
  };
  if (op.file == FileKind::directory) {
    // Not from the manifest, which lacks the copies that have not been captured yet.
    std::set<std::string> suffixes;
    for (const auto& database : store_.list()) {
      const std::string& name = database->name();
      const std::string& directory = happened && name.starts_with(to + '/') ? to : from;
      if (!name.starts_with(directory + '/')) continue;
      const std::string suffix = name.substr(directory.size());
      const auto exists = store_.fs().exists(store_.backing_path((happened ? to : from) + suffix));
      if (exists.has_error() || *exists) suffixes.insert(suffix);
    }
    for (const std::string& suffix : suffixes) add(from + suffix, to + suffix);
    return affected;
  }
  if (op.file == FileKind::database) {
    add(from, to);
    return affected;
  }
  // Another file can replace a database, or take away or supply its WAL or journal.
  if (!op.database.empty()) add(std::string(op.database), {});
  const bool replaces_database = op.replaces && op.replaced_kind == FileKind::database;
  const std::string target = replaces_database ? to : without_side_suffix(to);
  if (store_.find(target) != nullptr) add(target, {});
  return affected;
}

Txid TreeQuorum::txid_of(const std::string& database) const {
  const auto found = store_.find(database);
  return found != nullptr ? found->pos().txid : Txid(0);
}

// The kernel reports a close asynchronously, so a copy can appear unfinished just after its end.
Result<void> TreeQuorum::capture(const std::string& database, Moment moment) const {
  const MonotonicTime deadline = deadline_in(quorum_.timeout());
  for (;;) {
    Result<void> captured = capture_(database, moment);
    const bool is_busy = captured.has_error() && captured.error().code == Errc::busy;
    if (!is_busy || monotonic_now() >= deadline || quorum_.are_tree_changes_cancelled()) return captured;
    std::this_thread::sleep_for(kCapturePollInterval);
  }
}

// The quorum may lack a source: its name can be asynchronous, and a copy does not wait.
Result<void> TreeQuorum::replicate_sources(const std::vector<Affected>& affected) const {
  for (const Affected& source : affected)
    if (!source.new_name.empty()) TRY(capture(source.name, Moment::before_change));
  for (const Affected& source : affected) {
    const auto database = source.new_name.empty() ? nullptr : store_.find(source.name);
    if (database == nullptr || database->deleted()) continue;
    TRY(quorum_.wait_for_database(source.name, database->log().sendable(), source.mode));
  }
  return {};
}

// A new primary completes a listed rename from its source (decision 0024), so the target need not arrive.
Result<void> TreeQuorum::replicate_changes(const std::vector<Affected>& affected,
                                           std::uint64_t old_sequence) const {
  const auto renames = store_.manifest().renames();
  std::map<std::string, const storage::Rename*> listed;  // by source
  for (const storage::Rename& rename : *renames)
    if (rename.sequence > old_sequence) listed[rename.from] = &rename;

  std::set<std::string> targets;  // each follows its source in `affected`
  for (const Affected& database : affected) {
    if (targets.contains(database.name)) continue;
    TRY(capture(database.name, Moment::after_change));
    const Txid txid = txid_of(database.name);
    const auto found = listed.find(database.name);
    const storage::Rename* const rename = found != listed.end() ? found->second : nullptr;
    // A source that was written after its last capture lacks some of the target's content.
    if (rename != nullptr && rename->to == database.new_name && rename->last.next() == txid &&
        store_.find(database.name)->log().position_at(rename->last) == rename->source()) {
      TRY(capture(rename->to, Moment::after_change));
      TRY(quorum_.wait_for_database(database.name, rename->last, database.mode));
      targets.insert(rename->to);
    } else if (txid != database.before) {
      // The deletion of a source follows its target (I17), and only the target's wait sees that progress.
      if (rename != nullptr)
        TRY(quorum_.wait_for_database(rename->to, rename->first.pos.txid, database.mode));
      TRY(quorum_.wait_for_database(database.name, txid, database.mode));
    }
  }
  return {};
}

Result<void> TreeQuorum::replicate_manifest(const std::vector<std::string>& paths,
                                            storage::SyncMode mode) const {
  const storage::Manifest::Cursor end = store_.manifest().end();
  TRY(sync_tree_changes(store_, paths));
  return quorum_.wait_for_manifest(end, mode);
}

storage::SyncMode TreeQuorum::mode_of(const std::vector<std::string>& paths) const {
  storage::SyncMode mode;
  for (const std::string& path : paths) mode = mode | quorum_.needed(path);
  return mode;
}

int TreeQuorum::conclude(const std::vector<std::string>& paths, const Result<void>& outcome) {
  if (outcome.has_error())
    LOG_WARN("'{}': the change is made on this node, but a failover can undo it: {}",
             fmt::join(paths, "' to '"), outcome.error().message);
  MutexLock lock(mutex_);
  for (const std::string& path : paths) {
    if (outcome.has_error() && is_replicated(path))
      unconfirmed_.insert(path);
    else
      unconfirmed_.erase(path);
  }
  return outcome.has_error() ? EIO : 0;
}

}  // namespace sluice::fuse
