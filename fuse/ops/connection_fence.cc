#include "fuse/ops/connection_fence.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <thread>

#include "base/check.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/os.h"
#include "fuse/files/kind.h"
#include "fuse/ops/name_resolver.h"
#include "storage/backing_guard.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::fuse {
namespace {

constexpr auto kReplacementWait = std::chrono::seconds(1);
constexpr auto kLateJournalWindow = std::chrono::seconds(5);
/// Obsolete entries are dropped whenever a map's size is a multiple of this.
constexpr std::size_t kPruneStep = 64;

/// `wanted` is a set of R_OK, W_OK and X_OK.
bool mode_permits(const struct stat& st, uid_t uid, gid_t gid, mode_t wanted) {
  const unsigned shift = uid == st.st_uid ? 6 : gid == st.st_gid ? 3 : 0;
  return uid == 0 || (st.st_mode >> shift & wanted) == wanted;
}

bool has_journal_header(int journal) {
  char first = 0;
  return ::pread(journal, &first, 1, 0) == 1 && first != 0;
}

}  // namespace

bool are_in_one_process(pid_t thread, pid_t other) {
  return thread == other || ::access(fmt::format("/proc/{}/task/{}", thread, other).c_str(), F_OK) == 0;
}

ConnectionFence::ConnectionFence(const OperationParts& parts)
    : p_(parts), used_(parts.state != nullptr && parts.state->is_inherited()) {}

void ConnectionFence::set_directories(std::string mountpoint, std::string lost_found) {
  revoker_.set_mountpoint(std::move(mountpoint));
  side_files_.set_lost_found(std::move(lost_found));
}

// ---- hot restart ----

void ConnectionFence::find_interrupted() {
  open_at_restart_ = p_.nodes.stale_nodes();
  std::ranges::copy_if(open_at_restart_, std::back_inserter(interrupted_), &NodeView::linked);
  for (const NodeView& file : interrupted_) {
    for (const char* suffix : {"-wal", "-journal"})
      if (const auto side = p_.nodes.node_at(file.names->path + suffix); has_connections(side))
        open_at_restart_.push_back(*side);
  }
}

void ConnectionFence::resume() {
  std::call_once(resumed_, [this] {
    complete_interrupted();
    for (NodeView& node : p_.nodes.stale_nodes()) {
      if (node.kind != FileKind::shm || !node.hidden) continue;
      reopen(node);
      revoker_.poison(node);
    }
  });
}

// The previous process has died after it had made a database's node stale, but before it had fenced the WAL,
// so a connection can still commit. The kernel resends the rename or removal, but that does not complete the
// fence: has_connections() ignores stale nodes, and a primary that is stepping down does not run the request.
void ConnectionFence::complete_interrupted() {
  const ObserverSwitch::Use observer(p_.observers);
  const auto is_side = [](const NodeView& node) {
    return is_side_file(node.kind) || node.kind == FileKind::journal;
  };
  std::vector<NodeView> sides;
  std::ranges::copy_if(interrupted_, std::back_inserter(sides), is_side);
  for (NodeView& side : sides) fence_side_file(side);
  for (NodeView file : interrupted_) {
    if (is_side(file)) continue;
    Fenced fenced{file.names->path};
    LOG_INFO("{}: completing the interrupted fence of its connections, which must be reopened",
             fenced.database);
    check_journals_until_ = monotonic_now() + kLateJournalWindow;
    make_stale(file);
    fence_side_files(fenced, [&](const NodeView& side, FileKind) {
      return observer->changes_side_files() ? side.opens != 0 : has_connections(side);
    });
    // If this is still the primary, the resent request may remove or replace the database. The marks have no
    // effect unless other content takes its name.
    if (observer->tree().access() == TreeAccess::writable)
      side_files_.note(fenced.database, open_at_restart_, 0);
    fenced.nodes.push_back(std::move(file));
    observer->side_files().disconnected(fenced.database);
    finish(fenced);
  }
  finish({"", std::move(sides)});
}

// ---- finding connections ----

// Any client handle that can read may be SQLite's.
bool ConnectionFence::has_connections(const std::optional<NodeView>& node, bool writers_only) const {
  if (!node || node->opens == 0 || node->stale) return false;
  const std::vector<OpenFile> files = p_.handles.of_node(node->id);
  const auto is_connection = [&](const OpenFile& file) {
    return !file.own && !file.write_only && (file.write_access || !writers_only);
  };
  return std::ranges::any_of(files, is_connection) || writes_for_replicas(node->names->database);
}

// A primary that commits for its replicas uses the WAL or the journal as a connection does.
bool ConnectionFence::writes_for_replicas(const std::string& database) const {
  if (database.empty() || ObserverSwitch::Use(p_.observers)->changes_side_files()) return false;
  return std::ranges::any_of(std::array{"-wal", "-journal"}, [&](const char* suffix) {
    const auto side = p_.nodes.node_at(database + suffix);
    return side && std::ranges::any_of(p_.handles.of_node(side->id),
                                       [](const OpenFile& file) { return file.own && file.write_access; });
  });
}

bool ConnectionFence::clients_have_rights(const std::string& name, const struct stat* former) const {
  const auto may_reach = [&](uid_t uid, gid_t gid) {
    struct stat directory{};
    for (std::size_t slash = name.find('/'); slash != std::string::npos; slash = name.find('/', slash + 1))
      if (p_.tree.stat(name.substr(0, slash), directory) != 0 || !mode_permits(directory, uid, gid, X_OK))
        return false;
    return true;
  };
  struct stat st{};
  if (p_.tree.stat(name, st) != 0 || (former != nullptr && !may_reach(former->st_uid, former->st_gid)))
    return false;
  const auto has_rights = [&](const OpenFile& file) {
    const mode_t wanted = file.write_access ? R_OK | W_OK : R_OK;
    return file.own || (mode_permits(st, file.uid, file.gid, wanted) && may_reach(file.uid, file.gid));
  };
  return std::ranges::all_of(std::array{"", "-wal", "-shm"}, [&](const char* suffix) {
    const auto id = p_.nodes.find_path(name + suffix);
    if (!id) return true;
    p_.invalidator.attributes(*id);  // later opens are checked against the new mode
    return std::ranges::all_of(p_.handles.of_node(*id), has_rights);
  });
}

// SQLite completes the journal's header before it writes to the database file.
bool ConnectionFence::has_unfinished_commit(const std::string& database) const {
  auto journal = p_.nodes.node_at(database + "-journal");
  if (!has_connections(journal, true)) return false;
  reopen(*journal);
  return journal->file && has_journal_header(journal->file->fd.get());
}

// ---- operations that end connections ----

int ConnectionFence::run(const ObserverSwitch::Use& observer, const Op& op, FunctionRef<int()> perform) {
  CHECK(op.kind == OpKind::unlink || op.kind == OpKind::rename);
  if (op.own || op.unlinked) return observer->run(op, perform);
  // Wait only if the operation may touch the files of an interrupted fence. The wait can block a FUSE worker,
  // and resume() needs one to revoke a WAL.
  const auto is_affected = [&op](const NodeView& node) {
    const std::string& database = node.names->database;
    return database.starts_with(op.path) || op.path.starts_with(database) ||
           op.new_path.starts_with(database);
  };
  if (std::ranges::any_of(interrupted_, is_affected)) resume();
  // A program that is refused a rename copies the file and removes it, which would lose commits. The rename
  // locks the directory, so the transaction cannot end meanwhile, and none can begin after the fence.
  const int rc = run_once(observer, op, perform);
  const std::string path(op.path);
  if (rc != EBUSY || op.kind != OpKind::rename || !has_unfinished_commit(path)) return rc;
  const int err = end_unfinished_commit(observer, path);
  return err != 0 ? err : run_once(observer, op, perform);
}

// The journal must go, because the writer would take its removal for a successful commit.
int ConnectionFence::end_unfinished_commit(const ObserverSwitch::Use& observer, const std::string& database) {
  if (observer->changes_side_files()) return EBUSY;  // the primary has not seen this transaction
  const Fenced fenced = begin(database);
  observer->side_files().disconnected(database);
  finish(fenced);
  if (!observer->side_files().roll_back(database)) return EBUSY;
  const std::string journal = database + "-journal";
  const Op removal{.kind = OpKind::unlink,
                   .file = FileKind::journal,
                   .path = journal,
                   .database = database,
                   .data = {},
                   .new_path = {},
                   .parked = true};
  return observer->run(removal, [&] { return p_.tree.unlink(journal); });
}

int ConnectionFence::run_once(const ObserverSwitch::Use& observer, const Op& op, FunctionRef<int()> perform) {
  std::vector<Fenced> fenced;
  const auto change = [&] {
    for (const Fenced& one : fenced) store_complete(one);
    return perform();
  };
  const int rc = observer->run(op, [&] {
    if (op.kind == OpKind::unlink) return unlink(op, change, fenced);
    return op.file == FileKind::directory ? rename_directory(op, change, fenced)
                                          : rename(observer, op, change, fenced);
  });
  for (const Fenced& one : fenced) {
    observer->side_files().disconnected(one.database);
    finish(one);
  }
  return rc;
}

int ConnectionFence::unlink(const Op& op, FunctionRef<int()> perform, std::vector<Fenced>& fenced) {
  if (op.file != FileKind::database) return perform();
  fenced.push_back(begin(std::string(op.path)));
  side_files_.note(fenced.back().database, fenced.back().nodes, 0);
  return perform();
}

std::set<std::string> ConnectionFence::databases_in_use_below(std::string_view directory) const {
  const std::string prefix = std::string(directory) + "/";
  std::set<std::string> databases;
  for (const OpenFile& file : p_.handles.list()) {
    const auto node = p_.nodes.find(file.node);
    if (!node || !node->linked || !node->names->database.starts_with(prefix)) continue;
    // A download looks like a read-only connection. Without a WAL, neither can change a file.
    if ((file.write_access || node->kind == FileKind::wal) && has_connections_to(node->names->database))
      databases.insert(node->names->database);
  }
  return databases;
}

// The side files move with their database. Its next connection recovers them, as if its clients had died.
int ConnectionFence::rename_directory(const Op& op, FunctionRef<int()> perform, std::vector<Fenced>& fenced) {
  // A fence cannot be taken back, so the rename must not fail for a cause that is known already.
  std::vector<DirectoryEntry> entries;
  const auto is_child = [](const DirectoryEntry& entry) { return entry.name != "." && entry.name != ".."; };
  if (op.replaces && p_.tree.list(std::string(op.new_path), 0, entries) == 0 &&
      std::ranges::any_of(entries, is_child))
    return ENOTEMPTY;
  for (const std::string& database : databases_in_use_below(op.path)) fenced.push_back(begin(database));
  if (const int rc = perform(); rc != 0) return rc;
  for (Fenced& one : fenced) one.database.replace(0, op.path.size(), op.new_path);
  return 0;
}

int ConnectionFence::disconnect(const std::string& database) {
  const ObserverSwitch::Use observer(p_.observers);
  if (observer->changes_side_files()) return EROFS;  // the node has become a replica
  observer->side_files().take_over_wal(database);
  const Fenced fenced = begin(database);
  observer->side_files().disconnected(database);
  finish(fenced);
  return 0;
}

int ConnectionFence::rename(const ObserverSwitch::Use& observer, const Op& op, FunctionRef<int()> perform,
                            std::vector<Fenced>& fenced) {
  CHECK(op.kind == OpKind::rename && op.file != FileKind::directory);
  const std::string from(op.path);
  const std::string to(op.new_path);
  struct stat source{};
  if (p_.tree.stat(from, source) != 0) {  // it was renamed before a hot restart
    const int rc = perform();
    if (rc == 0 && p_.tree.stat(to, source) == 0) remove_leftovers(to, source.st_ino);
    return rc;
  }
  const bool leaves = op.file == FileKind::database && has_connections(p_.nodes.node_at(from));
  const bool replaces =
      op.replaces && (op.replaced_kind == FileKind::database || op.file == FileKind::database);
  if (leaves && has_unfinished_commit(from)) return EBUSY;
  const bool target_has_wal = replaces && observer->side_files().has_client_wal(to);
  // The source comes first, so that a WAL that was renamed ahead of it does not count as the target's.
  if (leaves) fenced.push_back(begin(from));
  if (replaces) fenced.push_back(begin(to));
  if (leaves) side_files_.note(fenced.front().database, fenced.front().nodes, source.st_ino);
  if (replaces) side_files_.note(fenced.back().database, fenced.back().nodes, 0);
  if (target_has_wal) side_files_.note_wal(to);
  if (!op.replaces)
    remove_leftovers(to, source.st_ino);  // now, so that a crash cannot pair them with the file
  if (const int rc = perform(); rc != 0) return rc;
  remove_leftovers(to, source.st_ino);
  if (op.file != FileKind::database) return 0;
  // replace_index() has made an empty -shm, which the new database's users must be able to write.
  const auto is_index = [&to](const NodeView& node) {
    return node.linked && node.names->path == to + "-shm";
  };
  if (replaces && std::ranges::any_of(fenced.back().nodes, is_index)) {
    p_.tree.chown(to + "-shm", source.st_uid, source.st_gid);
    p_.tree.chmod(to + "-shm", source.st_mode & 0666);
  }
  fence_empty_predecessors(to);
  if (!replaces) fenced.push_back({to});  // the observer must not take a leftover -shm for one in use
  return 0;
}

Result<void> ConnectionFence::supersede(const std::string& database, FunctionRef<Result<void>()> change) {
  await_resumption();
  const Fenced fenced = begin(database, Handles::all);
  store_complete(fenced);
  Result<void> changed = change();
  finish(fenced);
  // A client may have created the file just before `change` replaced it.
  struct stat st{};
  const auto late = p_.nodes.node_at(database);
  if (late && p_.tree.stat(database, st) == 0 && st.st_ino != late->backing_ino) p_.nodes.lost_name(late->id);
  fence_empty_predecessors(database);
  return changed;
}

void ConnectionFence::fence_empty_predecessors(std::string_view path) {
  for (NodeView& node : p_.nodes.formerly_at(path)) {
    if (node.stale || (node.linked && node.names->path == path)) continue;
    reopen(node);
    struct stat st{};
    if (!node.file || ::fstat(node.file->fd.get(), &st) != 0 || st.st_size != 0) continue;
    make_stale(node);
    p_.nodes.lost_name(node.id);
  }
}

// Prevents this race:
//
//   a connection                        mv
//   finds that its file has not moved   locks the directory
//   waits to create the journal         fences the connection and replaces the file
//   fills the journal with old pages, which the new database's clients would roll back
//
// A legitimate creator of the journal holds the new database's RESERVED lock, so the function tests that
// lock. The test is slow, and refuses clients that use no POSIX locks. It therefore applies to all processes
// only for five seconds after a fence, and later only to one that has the old database open, but not the new
// one.
bool ConnectionFence::is_late_journal(const Op& op, pid_t thread_id) {
  CHECK(op.kind == OpKind::open || op.kind == OpKind::create);
  constexpr std::string_view kSuffix = "-journal";
  if (!used_ || !op.write_access || op.write_only || op.own || !op.path.ends_with(kSuffix)) return false;
  const std::string database(op.path.substr(0, op.path.size() - kSuffix.size()));
  const auto current = p_.nodes.node_at(database);
  if (monotonic_now() > check_journals_until_.load() &&
      (!has_fenced_file(thread_id, database) || (current && is_open_in(thread_id, *current))))
    return false;
  if (current && current->stale) return true;
  const auto is_fenced = [](const NodeView& node) { return node.stale; };
  if (std::ranges::none_of(p_.nodes.formerly_at(database), is_fenced)) return false;
  return !has_connections(current, true) || !revoker_.has_writer(database);
}

// Prevents this race:
//
//   a connection                                  mv, or a replica
//   opens the -wal
//   calls fstat, which would fail after a fence
//                                                 fences the connection and replaces the files
//   opens the new -shm, and reads the old files through it
//
// A process that has the old -wal open gets the -shm only if it has opened the new -wal, as a new connection
// does first. The late connection's process cannot have connected again, because SQLite holds its global
// mutex from the fstat to the open (unixOpenSharedMemory() in os_unix.c).
bool ConnectionFence::is_late_index(const Op& op, pid_t thread_id) const {
  CHECK(op.kind == OpKind::open || op.kind == OpKind::create);
  constexpr std::string_view kSuffix = "-shm";
  if (!used_ || op.write_only || !op.path.ends_with(kSuffix) || OwnThreads::is_in_this_process(thread_id))
    return false;
  const std::string database(op.path.substr(0, op.path.size() - kSuffix.size()));
  if (const auto file = p_.nodes.node_at(database); file && file->stale)
    return true;  // the fence is in progress
  const std::string wal = database + "-wal";
  if (const auto current = p_.nodes.node_at(wal); current && is_open_in(thread_id, *current))
    return current->stale;
  return has_fenced_file(thread_id, wal);
}

// Prevents this race, which loses the commits in a WAL, or ends the transaction of a journal:
//
//   an old connection                   mv, and a new connection
//   decides to remove its side file
//                                       fences the old connection, and replaces the database
//                                       creates a side file with the same name
//   unlinks that name
bool ConnectionFence::may_be_late_unlink(FileKind kind, const std::string& path, pid_t thread_id) const {
  if (!used_ || !(is_side_file(kind) || kind == FileKind::journal) ||
      OwnThreads::is_in_this_process(thread_id) || ObserverSwitch::Use(p_.observers)->changes_side_files())
    return false;
  const std::string database(database_of(kind, path));
  const auto current = p_.nodes.node_at(database);
  const bool is_being_fenced = current && current->stale && is_open_in(thread_id, *current);
  if (!is_being_fenced && !has_fenced_file(thread_id, database)) return false;
  return has_connections(current) && has_connections(p_.nodes.node_at(path), true);
}

// SQLite holds the EXCLUSIVE lock when it unlinks a -wal or an -shm. Only its writer unlinks a journal.
bool ConnectionFence::is_late_unlink(FileKind kind, const std::string& path, pid_t thread_id) {
  if (!may_be_late_unlink(kind, path, thread_id)) return false;
  if (kind != FileKind::journal) return lacks_exclusive_lock(std::string(database_of(kind, path)));
  const auto journal = p_.nodes.node_at(path);
  const auto database = p_.nodes.node_at(database_of(kind, path));
  if (!has_connections(database)) return true;
  // The order matters: the RELEASE of the caller's own journal can arrive between the checks.
  return journal && !is_open_in(thread_id, *database) && !is_open_in(thread_id, *journal) &&
         has_connections(journal, true);
}

bool ConnectionFence::is_open_in(pid_t thread_id, const NodeView& node) const {
  return std::ranges::any_of(p_.handles.of_node(node.id), [&](const OpenFile& file) {
    return !file.own && are_in_one_process(thread_id, file.thread_id);
  });
}

bool ConnectionFence::has_fenced_file(pid_t thread_id, const std::string& path) const {
  return std::ranges::any_of(p_.nodes.formerly_at(path),
                             [&](const NodeView& node) { return node.stale && is_open_in(thread_id, node); });
}

bool ConnectionFence::lacks_exclusive_lock(const std::string& database) {
  return revoker_.find_lock(database, F_RDLCK, sqlite::kSharedFirst, storage::kUnguardedSharedSize) ==
         F_UNLCK;
}

// Every process that has mapped the wal-index holds a shared lock on the DMS byte. SQLite shrinks the file
// only under an exclusive one.
std::optional<bool> ConnectionFence::is_index_mapped(const std::string& path) {
  const auto lock = revoker_.find_lock(path, F_WRLCK, static_cast<off_t>(sqlite::ShmLock::dms), 1);
  return lock ? std::optional(*lock == F_RDLCK) : std::nullopt;
}

// ---- the fence ----

// Stops all writes. The database's node keeps its name until finish(), which holds back new connections.
ConnectionFence::Fenced ConnectionFence::begin(const std::string& database, Handles handles) {
  Fenced fenced{database};
  auto file = p_.nodes.node_at(database);
  if (file && (file->stale || file->shared || file->kind == FileKind::directory)) return fenced;
  if (file && file->kind == FileKind::plain && p_.tree.has_bytes(database))
    return fenced;  // an ordinary file
  const bool connected = has_connections(file);
  if (connected)
    LOG_INFO(
        "{}: its files are being deleted, renamed or replaced; open connections fail until they are reopened",
        database);
  // A writer closes its journal just before it unlinks it.
  const bool committing =
      connected && p_.nodes.node_at(database + "-journal") && revoker_.has_writer(database);
  if (connected) check_journals_until_ = monotonic_now() + kLateJournalWindow;
  if (file) make_stale(*file);
  fence_side_files(fenced, [&](const NodeView& side, FileKind kind) {
    if (committing && kind == FileKind::journal) return true;
    return handles == Handles::all ? side.opens != 0 : connected && has_connections(side);
  });
  if (file) fenced.nodes.push_back(std::move(*file));
  return fenced;
}

// Call it before the database's file changes. The next process could otherwise fence the side files of a new
// database with that name.
void ConnectionFence::store_complete(const Fenced& fenced) {
  for (const NodeView& node : fenced.nodes) p_.nodes.store_fence_complete(node.id);
}

// Adds the nodes to `fenced`. That includes those that have lost their names while they were open.
void ConnectionFence::fence_side_files(Fenced& fenced,
                                       FunctionRef<bool(const NodeView&, FileKind)> is_in_use) {
  for (const auto& [suffix, kind] : {std::pair("-shm", FileKind::shm), std::pair("-wal", FileKind::wal),
                                     std::pair("-journal", FileKind::journal)}) {
    std::vector<NodeView> sides = p_.nodes.formerly_at(fenced.database + suffix);
    const auto named = p_.nodes.node_at(fenced.database + suffix);
    if (named) sides.push_back(*named);
    for (const NodeView& found : sides) {
      auto side = p_.nodes.find(found.id);
      if (!side || side->stale || !is_in_use(*side, kind)) continue;
      side->kind = kind;  // a rename may have changed it
      p_.nodes.set_kind(side->id, kind);
      fence_side_file(*side);
      fenced.nodes.push_back(std::move(*side));
    }
  }
}

// The next process can repeat this after a crash at any step.
void ConnectionFence::fence_side_file(NodeView& side) {
  CHECK(is_side_file(side.kind) || side.kind == FileKind::journal);
  make_stale(side);
  if (side.kind == FileKind::shm && side.linked) replace_index(side);
  // SQLite reports a read from a revoked WAL as corruption, so new transactions have to fail earlier.
  if (side.kind == FileKind::shm && side.backing_id != 0) revoker_.poison(side);
  p_.nodes.store_fence_complete(side.id);
}

// On the plain path, the poison contains an outdated header, so capture must have stopped reading it.
void ConnectionFence::finish(const Fenced& fenced) {
  for (const NodeView& node : fenced.nodes) {
    p_.nodes.lost_name(node.id);
    if (node.kind == FileKind::shm) revoker_.poison(node);
  }
}

void ConnectionFence::make_stale(NodeView& node) {
  const bool may_have_writers =
      node.stale || has_connections(node, true);  // stale: its fence was interrupted
  const bool bypasses = node.kind == FileKind::wal && node.backing_id != 0 && may_have_writers;
  reopen(node);
  struct stat st{};
  if (node.file && ::fstat(node.file->fd.get(), &st) == 0) {
    MutexLock lock(mutex_);
    if (stamps_.size() % kPruneStep == 0)
      std::erase_if(stamps_, [this](const auto& entry) { return !p_.nodes.find(entry.first); });
    stamps_[node.id] = FileStamp::of(st);
  }
  used_ = true;
  p_.nodes.set_stale(node.id);
  if (on_stale_) on_stale_(node.id);
  p_.invalidator.attributes(node.id);
  if (bypasses && node.linked) revoker_.revoke(node.id, node.names->path);
}

// After a hot restart, an open node has no descriptor until its first request.
void ConnectionFence::reopen(NodeView& node) const {
  if (node.file || node.opens == 0 || p_.hidden == nullptr) return;
  UniqueFd fd;
  const int err = node.hidden ? p_.hidden->open_file(node.id, O_RDWR, fd)
                              : p_.tree.open_file(node.names->path, O_RDWR, 0, fd);
  struct stat st{};
  if (err != 0 || ::fstat(fd.get(), &st) != 0 || st.st_ino != node.backing_ino) return;
  node.file = std::make_shared<const BackingFile>(BackingFile{std::move(fd), true});
  p_.nodes.restore_file(node.id, node.file);
}

// New connections must not share the poisoned file. An empty one takes its place, because `rm` or `mv` may
// already have listed the name.
void ConnectionFence::replace_index(const NodeView& index) {
  CHECK(index.kind == FileKind::shm && index.linked);
  const std::string& path = index.names->path;
  struct stat st{};
  // The previous process may have died before it had created the new file, or set its permissions.
  const bool was_hidden = index.stale && index.hidden;
  if (was_hidden) {
    if (!index.file || ::fstat(index.file->fd.get(), &st) != 0) return;
  } else {
    if (p_.tree.stat(path, st) != 0 || st.st_ino != index.backing_ino) return;
    const bool hidden = p_.hidden != nullptr && p_.hidden->hide(p_.tree, path, index.id) == 0;
    if (hidden) p_.nodes.set_hidden(index.id);
    if (const int err = hidden ? 0 : p_.tree.unlink(path); err != 0)
      LOG_ERROR("{}", errno_error("remove " + path, err).to_string());
  }
  UniqueFd fd;
  const int flags = O_RDWR | O_CREAT | (was_hidden ? 0 : O_EXCL);
  {
    // A cold start does not repeat these steps, so the file must have its owner from the beginning.
    const CreatingAs owner({.parent = {}, .name = {}, .uid = st.st_uid, .gid = st.st_gid});
    if (p_.tree.open_file(path, flags, 0600, fd) != 0) return;  // SQLite creates it
  }
  p_.tree.chown(path, st.st_uid, st.st_gid);
  p_.tree.chmod(path, st.st_mode & 0777);
}

// ---- WALs and journals of fenced connections ----

void ConnectionFence::file_created(const std::string& path) {
  if (used_ || !side_file(path)) remove_leftovers(path, 0);  // every rollback commit creates a side file
}

void ConnectionFence::remove_leftovers(const std::string& database, ino_t arrived) {
  side_files_.remove(database, arrived, [this](const std::string& path) {
    auto node = p_.nodes.node_at(path);
    if (!node) return;
    if (!node->stale) make_stale(*node);
    p_.nodes.lost_name(node->id);  // the kernel must look the name up again
  });
}

// ---- requests for stale nodes ----

bool ConnectionFence::is_stale(InodeId id) const {
  const auto node = used_ ? p_.nodes.find(id) : std::nullopt;
  return node && node->stale;
}

bool ConnectionFence::is_intact(const NodeView& node) {
  CHECK(node.file != nullptr);
  if (node.kind == FileKind::shm || node.hidden) return true;
  struct stat st{};
  if (::fstat(node.file->fd.get(), &st) != 0) return false;
  MutexLock lock(mutex_);
  const auto stamp = stamps_.find(node.id);
  return st.st_nlink == 0 || (stamp != stamps_.end() && stamp->second == FileStamp::of(st));
}

bool ConnectionFence::is_being_replaced(InodeId parent, std::string_view name) const {
  const auto node = used_ ? p_.nodes.child(parent, name) : std::nullopt;
  return node && node->stale && node->kind == FileKind::database &&
         p_.tree.has_inode(node->names->path, node->backing_ino);
}

// Polls, because a replica changes the backing tree without telling the mount first.
void ConnectionFence::await_replacement(InodeId parent, std::string_view name) const {
  const auto deadline = monotonic_now() + kReplacementWait;
  while (is_being_replaced(parent, name) && monotonic_now() < deadline)
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
}

}  // namespace sluice::fuse
