#include "storage/recovery/role_change_locks.h"

#include <fcntl.h>

#include <array>
#include <cstdio>
#include <thread>

#include "base/confined.h"
#include "base/log.h"
#include "base/os.h"
#include "storage/recovery/containment.h"
#include "storage/recovery/file_set.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/wal_copy.h"
#include "storage/tree/placement.h"
#include "storage/wal/fresh_wal.h"
#include "storage/wal/live_files.h"

namespace sluice::storage {

using sqlite::ShmLock;

namespace {

constexpr auto kRetry = std::chrono::milliseconds(2);
/// Short, because new readers are blocked during the wait.
constexpr int kExclusiveWaitMs = 200;
/// How long a demotion waits for readers in rollback mode, in all databases together.
constexpr int kReadersWaitMs = 2000;
/// How long after a demotion a client's lock may keep a database from being converted.
constexpr auto kStuckLimit = std::chrono::seconds(5);

/// Reads the header through the mount, to see the same bytes as clients.
sqlite::HeaderState read_index(int mount_shm, sqlite::WalIndexHeader& header) {
  alignas(8) std::array<std::byte, sqlite::kWalIndexHeaderSize> bytes{};
  const auto read = read_full(mount_shm, 0, bytes, "a wal-index");
  return read.has_error() ? sqlite::HeaderState::invalid : sqlite::read_header(bytes.data(), header);
}

// A client's change of a name keeps its directory locked while it waits for the role change, so a lookup in
// that directory would wait until the change has timed out.
Result<std::unique_ptr<LiveFiles>> open_files(MountAccess& access, const std::string& name) {
  return LiveFiles::open(access, name, LiveFiles::Lookup::direct);
}

bool is_lock_timeout(const Error& error) {
  return error.code == Errc::busy || error.code == Errc::deadline;
}

}  // namespace

LockedFiles::LockedFiles() = default;
LockedFiles::LockedFiles(LockedFiles&&) noexcept = default;
LockedFiles& LockedFiles::operator=(LockedFiles&&) noexcept = default;
LockedFiles::~LockedFiles() = default;

Result<void> RoleChangeLocks::hold(const std::string& name, MonotonicTime deadline) {
  {
    MutexLock lock(mutex_);
    if (held_.contains(name)) return {};
  }
  auto held = try_hold(name, deadline);
  MutexLock lock(mutex_);
  if (held.has_error()) {
    if (held.error().code != Errc::not_found) {
      stuck_.insert(name);
      return std::move(held).error();
    }
    stuck_.erase(name);
    return {};
  }
  stuck_.erase(name);
  held_.insert_or_assign(name, std::move(*held));
  return {};
}

// A lock on a renamed or removed file would block clients of the new name, and the replica would adopt the
// wrong file.
void RoleChangeLocks::release_renamed_or_removed() {
  MutexLock lock(mutex_);
  std::erase_if(held_, [this](const auto& one) {
    const LiveFiles& files = *one.second.files;
    struct stat locked{};
    struct stat named{};
    const int err = confined::stat_regular(store_.locate(one.first), named);
    // is_fenced() misses a database without clients, so compare the inodes too.
    return files.is_fenced() || err == ENOENT ||
           (err == 0 && ::fstat(files.database(), &locked) == 0 && locked.st_ino != named.st_ino);
  });
}

// The journal mode, and with it the lock to take, can change until a lock is held. To let readers continue,
// EXCLUSIVE is used only for a WAL database without connections.
Result<LockedFiles> RoleChangeLocks::try_hold(const std::string& name, MonotonicTime deadline) {
  for (;;) {
    auto held = hold_live(name, deadline);
    if (held.has_error() && held.error().code == Errc::not_found) held = hold_file(name, deadline);
    if (held.has_value() || !is_lock_timeout(held.error()) || system_clock().now() >= deadline) return held;
    std::this_thread::sleep_for(kRetry);  // SQLite does not signal the end of a transaction
  }
}

Result<LockedFiles> RoleChangeLocks::hold_file(const std::string& name, MonotonicTime deadline) {
  LockedFiles held;
  TRY_ASSIGN(held.files, open_files(access_, name));
  const int wait_ms = ms_until(deadline, kExclusiveWaitMs);
  std::array<std::byte, sqlite::kHeadSize> head{};
  ignore_error(read_full(held.files->database(), 0, head, name),
               "a shorter file has no connection in WAL mode");
  const auto format = sqlite::describe_database(head, head.size(), sqlite::kHeadSize);
  // An existing WAL overrides the header (decision 0001), and a replica leaves one beside every database.
  TRY_ASSIGN(const bool has_wal, file_exists(store_.fs(), store_.backing_path(name) + "-wal"));
  // An encrypted header may say WAL too, and RESERVED would not stop its writers.
  const bool wal_mode = has_wal || (format.has_value() && format->journaling != sqlite::Journaling::rollback);
  held.lock = wal_mode ? LockedFiles::Lock::exclusive : LockedFiles::Lock::reserved;
  const Result<void> locked =
      wal_mode ? held.files->lock_exclusive(wait_ms) : held.files->lock_reserved(wait_ms);
  if (locked.has_error() && has_wal && access_.file_use(name + "-wal") == FileUse::open) {
    if (auto unindexed = hold_unindexed(name, std::move(held.files))) return unindexed;
  }
  TRY(locked);
  // No WAL can appear or disappear now. If forwarding created one meanwhile, this lock does not stop writers.
  TRY_ASSIGN(const bool has_wal_now, file_exists(store_.fs(), store_.backing_path(name) + "-wal"));
  if (has_wal_now != has_wal) return make_error(Errc::busy, name + ": its journal mode has just changed");
  // A process loses its long-term locks when it closes any descriptor of these files, as PocketBase's backup
  // does. Its connections still use the wal-index, and lock it for each transaction.
  if (has_wal && access_.serves_locks() && access_.file_use(name + "-wal") == FileUse::open &&
      access_.has_writers(name + "-shm")) {
    TRY(held.files->join_index(0));
    TRY(held.files->downgrade());
    return join_clients(name, std::move(held.files), deadline);
  }
  // I10: a client that takes no POSIX locks still keeps its journal or WAL open while it uses it.
  for (const char* suffix : {"-journal", "-wal"}) {
    if (access_.file_use(name + suffix) == FileUse::open)
      return make_error(Errc::busy, name + suffix + " is open in a process that holds no POSIX lock");
  }
  if (wal_mode && hooks_.freed) hooks_.freed(name);
  return held;
}

/// Errc::not_found if no client is connected through a wal-index.
Result<LockedFiles> RoleChangeLocks::hold_live(const std::string& name, MonotonicTime deadline) {
  {
    TRY_ASSIGN(const UniqueFd shm, access_.open_for_locks(name + "-shm", O_RDWR));
    TRY_ASSIGN(const bool connected, ofd_is_locked(shm.get(), static_cast<std::uint64_t>(ShmLock::dms), 1));
    if (!connected) return make_error(Errc::not_found, name + ": no client is connected");
  }
  TRY_ASSIGN(auto files, open_files(access_, name));
  TRY(files->lock_shared(ms_until(deadline, kExclusiveWaitMs)));
  return join_clients(name, std::move(files), deadline);
}

// `files` hold SHARED.
Result<LockedFiles> RoleChangeLocks::join_clients(const std::string& name, std::unique_ptr<LiveFiles> files,
                                                  MonotonicTime deadline) {
  constexpr int kMaxMs = 60'000;
  LockedFiles held;
  held.files = std::move(files);
  TRY(held.files->join_index(ms_until(deadline, kExclusiveWaitMs)));
  TRY(held.files->exclude_writers(ShmLock::write, ms_until(deadline, kMaxMs)));
  TRY(held.files->exclude_writers(ShmLock::checkpoint, ms_until(deadline, kMaxMs)));
  sqlite::WalIndexHeader header;
  // The next client will rebuild the wal-index, and needs these locks to do so.
  if (read_index(held.files->mount_shm(), header) == sqlite::HeaderState::invalid)
    return make_error(Errc::busy, name + ": its wal-index is being rebuilt");
  held.files->retain_locks(true);  // the locks survive a hot restart into either role
  if (hooks_.freed) hooks_.freed(name);
  TRY(held.files->join_wal());
  return held;
}

// A connection that cannot write -shm builds a private wal-index if it is the only one. It then holds SHARED
// but not DMS, and switches to the shared wal-index in its first transaction after a writer has taken DMS.
Result<LockedFiles> RoleChangeLocks::hold_unindexed(const std::string& name,
                                                    std::unique_ptr<LiveFiles> files) {
  LockedFiles held;
  held.files = std::move(files);
  held.lock = LockedFiles::Lock::unindexed;
  TRY(held.files->lock_shared(0));
  TRY(held.files->claim_index());
  if (hooks_.freed) hooks_.freed(name);
  TRY(held.files->join_wal());
  return held;
}

std::set<std::string> RoleChangeLocks::stuck() const {
  MutexLock lock(mutex_);
  return stuck_;
}

/// A replica keeps the write locks of every database that clients could write. An unlocked database with a
/// retained WAL or a journal was therefore stuck.
void RoleChangeLocks::find_stuck() {
  for (const auto& database : store_.list()) {
    const std::string& name = database->name();
    if (database->deleted() || LiveFiles::has_inherited_write_locks(access_, name)) continue;
    if (Placement{store_}.has_client_journal(name)) continue;
    const auto retained = retained_wal(store_, name);
    const auto journal = file_exists(store_.fs(), store_.backing_path(name) + "-journal");
    if ((retained.has_value() && !*retained) && (journal.has_value() && !*journal)) continue;
    MutexLock lock(mutex_);
    stuck_.insert(name);
  }
}

Result<void> RoleChangeLocks::become_replicas() {
  std::map<std::string, LockedFiles> held;
  {
    MutexLock lock(mutex_);
    held.swap(held_);
    demoted_at_ = system_clock().now();
  }
  Result<void> first;
  for (const std::string& name : stuck()) {
    Result<void> noted = note_stuck(name);
    if (noted.has_error()) noted = evict(name, noted.error());
    if (noted.has_error() && !first.has_error()) first = std::move(noted);
  }
  const MonotonicTime deadline = deadline_in(std::chrono::milliseconds(kReadersWaitMs));
  for (auto& [name, files] : held) {
    const Result<void> done = become_replica(name, files, ms_until(deadline, kReadersWaitMs));
    const bool busy = done.has_error() && is_lock_timeout(done.error());
    put(name, std::move(files));
    if (done.has_error() && !busy && !first.has_error()) first = evict(name, done.error());
    MutexLock lock(mutex_);
    if (busy) stuck_.insert(name);
  }
  return first;
}

/// A stuck database accepts no commits, but recovery must keep its WAL if this process dies.
Result<void> RoleChangeLocks::note_stuck(const std::string& name) {
  const auto shm = access_.open(name + "-shm", O_RDWR);
  if (shm.has_error())
    return shm.error().code == Errc::not_found ? Result<void>()
                                               : shm.error();  // a journal tells recovery enough
  sqlite::WalIndexHeader header;
  const bool valid = read_index(shm->get(), header) != sqlite::HeaderState::invalid;
  return note_retained_wal(store_, name, valid ? RetainedWal{header.salts, header.mx_frame} : RetainedWal{});
}

Result<void> RoleChangeLocks::become_replica(const std::string& name, LockedFiles& held, int wait_ms) {
  const auto database = store_.find(name);
  if (held.converted || database == nullptr || database->deleted()) return {};
  if (held.lock == LockedFiles::Lock::unindexed) return convert_unindexed(*database, held, wait_ms);
  if (held.lock != LockedFiles::Lock::live) TRY((Placement{store_, &access_}.clear_side_names(name)));
  if (held.lock == LockedFiles::Lock::reserved && Placement{store_, &access_}.stays_without_wal(name) &&
      !value_or(file_exists(store_.fs(), store_.backing_path(name) + "-journal"), true, "it may exist")) {
    held.converted = true;  // no file changes, so the readers can continue
    return {};
  }
  if (held.lock != LockedFiles::Lock::live) {
    if (held.lock == LockedFiles::Lock::reserved) TRY(held.files->lock_exclusive(wait_ms));
    held.lock = LockedFiles::Lock::exclusive;
    return convert_exclusive(*database, held);
  }
  sqlite::WalIndexHeader header;
  if (read_index(held.files->mount_shm(), header) == sqlite::HeaderState::invalid)
    return make_error(Errc::corrupt, name + ": its wal-index is not valid any more");
  TRY_ASSIGN(const std::uint64_t size, file_size(held.files->wal(), held.files->wal_name()));
  if (header.mx_frame != 0) TRY(note_retained_wal(store_, name, {header.salts, header.mx_frame}));
  if (header.mx_frame == 0 && size < sqlite::kWalHeaderSize)
    TRY(held.files->write_wal(0, make_fresh_wal_header(database->page_size(), 0).bytes));
  // journal_mode PERSIST or TRUNCATE has left this journal from before the WAL, so it is not hot. After a
  // power failure, a replica would discard its copy because of it.
  const std::string path = store_.backing_path(name);
  TRY_ASSIGN(const bool journal, file_exists(store_.fs(), path + "-journal"));
  if (journal) {
    TRY((Placement{store_, &access_}.drop_journal(name)));
    TRY(store_.fs().sync_directory(parent_directory(path)));
  }
  held.converted = true;
  return {};
}

Result<void> RoleChangeLocks::convert_exclusive(Database& database, LockedFiles& held) {
  const std::string& name = database.name();
  const std::string path = store_.backing_path(name);
  const Placement placement{store_, &access_};
  const bool had_wal = value_or(file_exists(store_.fs(), path + "-wal"), true, "it may exist");
  const auto wal = store_.fs().open(path + "-wal", {});
  std::uint64_t wal_size = 0;
  if (wal.has_value()) {
    TRY_ASSIGN(wal_size, (*wal)->size());
  }
  TRY_ASSIGN(const bool journal, file_exists(store_.fs(), path + "-journal"));
  if (wal_size > sqlite::kWalHeaderSize || journal) {
    TRY(merge_file_set(store_, path));
    TRY(placement.drop_journal(name));
    // The journal must not reappear beside a file that has changed since.
    TRY(store_.fs().sync_directory(parent_directory(path)));
    access_.invalidate(name, 0, 0);
  }
  if (had_wal || !placement.needs_no_wal(path)) {
    TRY(placement.reset_wal_only(name, database.page_size()));
    TRY(placement.empty_wal_index(name));
  }
  held.converted = true;
  return {};
}

// The clients keep the WAL open, so it restarts in place. They hold READ0 during a transaction.
Result<void> RoleChangeLocks::convert_unindexed(const Database& database, LockedFiles& held, int wait_ms) {
  const std::string& name = database.name();
  TRY_ASSIGN(const std::uint64_t size, file_size(held.files->wal(), held.files->wal_name()));
  if (size > sqlite::kWalHeaderSize) {
    TRY(note_retained_wal(store_, name, RetainedWal{}));
    TRY(held.files->exclude_writers(ShmLock::read0, wait_ms));
    TRY(backfill_wal(store_, store_.backing_path(name)));
    access_.invalidate(name, 0, 0);
    TRY(store_.markers().remove(Marker::retained_wal, name));
  }
  if (size != sqlite::kWalHeaderSize)
    TRY(held.files->write_wal(0, make_fresh_wal_header(database.page_size(), 0).bytes));
  held.files->unlock(ShmLock::read0, 1);
  held.converted = true;
  return {};
}

void RoleChangeLocks::put(const std::string& name, LockedFiles files) {
  MutexLock lock(mutex_);
  held_.insert_or_assign(name, std::move(files));
}

std::unique_ptr<LockedFiles> RoleChangeLocks::remove(const std::string& name) {
  MutexLock lock(mutex_);
  auto entry = held_.extract(name);
  return entry ? std::make_unique<LockedFiles>(std::move(entry.mapped())) : nullptr;
}

Result<std::unique_ptr<LockedFiles>> RoleChangeLocks::take(const std::string& name) {
  bool stuck = false;
  {
    MutexLock lock(mutex_);
    stuck = stuck_.contains(name);
  }
  if (!stuck) return remove(name);
  TRY(resolve_stuck(name));
  std::unique_ptr<LockedFiles> files = remove(name);
  MutexLock lock(mutex_);
  stuck_.erase(name);
  return files;
}

// A transaction usually ends soon, but any user who can read the database can keep a lock for ever. The node
// cannot catch up or join a quorum meanwhile, so it fences the connections after a while.
Result<void> RoleChangeLocks::resolve_stuck(const std::string& name) {
  Result<void> done = hold(name, system_clock().now());
  const std::unique_ptr<LockedFiles> files = remove(name);
  if (files) done = become_replica(name, *files, kExclusiveWaitMs);
  if (files) put(name, std::move(*files));
  if (!done.has_error()) return {};
  {
    MutexLock lock(mutex_);
    stuck_.insert(name);
    if (is_lock_timeout(done.error()) && system_clock().now() < demoted_at_ + kStuckLimit) return done;
  }
  const auto database = store_.find(name);
  if (is_lock_timeout(done.error()) && database != nullptr && (files || !may_have_writer(name))) {
    LOG_WARN("{}: fencing the connections, which delay replication: {}", name, done.error().message);
    return fence_and_convert(*database);
  }
  return hooks_.has_primary && hooks_.has_primary() ? evict(name, done.error()) : done;
}

bool RoleChangeLocks::may_have_writer(const std::string& name) {
  const auto file = access_.open_for_locks(name, O_RDONLY);
  return file.has_error() || ofd_lock(file->get(), F_RDLCK, 0, 0).has_error() ||
         access_.file_use(name + "-wal") == FileUse::open ||
         access_.file_use(name + "-journal") == FileUse::open;
}

// I11: the locks of fenced connections stay on the old inodes. New opens wait until the files are converted.
Result<void> RoleChangeLocks::fence_and_convert(Database& database) {
  const std::string& name = database.name();
  const Result<void> converted = access_.supersede(name, [&]() -> Result<void> {
    if (hooks_.freed) hooks_.freed(name);
    TRY(merge_file_set(store_, store_.backing_path(name)));
    TRY(store_.markers().remove(Marker::retained_wal, name));
    TRY(Placement{store_}.drop_journal(name));
    TRY(recover_database(Placement{store_}, database));
    return {};
  });
  remove(name).reset();
  Placement{store_, &access_}.forget_all(name);
  return converted;
}

Result<void> RoleChangeLocks::evict(const std::string& name, const Error& cause) {
  if (affects_whole_node(cause)) return cause;
  LOG_ERROR("{}: cannot become a replica, and its connections must be reopened: {}", name, cause.message);
  return quarantine(name);
}

void RoleChangeLocks::release() {
  std::map<std::string, LockedFiles> held;
  MutexLock lock(mutex_);
  held.swap(held_);
  stuck_.clear();
}

void RoleChangeLocks::release_unclaimed() {
  std::map<std::string, LockedFiles> held;
  MutexLock lock(mutex_);
  for (auto& [name, files] : held_)
    if (!stuck_.contains(name)) held[name] = std::move(files);
  std::erase_if(held_, [&held](const auto& one) { return held.contains(one.first); });
}

Result<void> RoleChangeLocks::quarantine(const std::string& name) {
  // Without its mount, the node can lock and capture no database, although nothing is wrong with their files.
  // They may be the only copy, so they stay for the next start, as after a crash.
  if (const auto file = access_.open_directly(name, O_RDONLY);
      file.has_error() && file.error().sys_errno == ENOTCONN)
    return file.error();
  remove(name).reset();
  TRY_ASSIGN(const std::string moved,
             Placement({store_, &access_}).quarantine(name, "primary", hooks_.freed));
  TRY(store_.markers().remove(Marker::retained_wal, name));
  {
    MutexLock lock(mutex_);
    stuck_.erase(name);
  }
  LOG_ERROR("{}: its copy was moved to {}, a snapshot is needed", name, moved);
  return {};
}

std::vector<std::string> find_held(const Store& store, MountAccess& access) {
  std::vector<std::string> names;
  for (const auto& database : store.list())
    if (LiveFiles::has_inherited_database(access, database->name())) names.push_back(database->name());
  return names;
}

void refresh_held(Store& store, MountAccess& access, const std::vector<std::string>& names) {
  for (const std::string& name : names) {
    Placement{store, &access}.forget_all(name);
    access.invalidate(name, 0, 0);
  }
}

// ---- WALs whose frames the database file lacks ----

namespace {

/// Drops the frames after the retained ones: they are in the log, and may be torn.
Result<void> merge_retained_frames(Store& store, const std::string& name, const RetainedWal& retained) {
  FileSystem& fs = store.fs();
  const std::string path = store.backing_path(name);
  const std::string cut = store.tmp_dir() + "/" + escape_name(name) + ".wal";
  {
    TRY_ASSIGN(const auto wal, fs.open(path + "-wal", {}));
    if (retained.frames == 0) return merge_file_set(store, path);
    TRY_ASSIGN(const sqlite::WalHeader header, sqlite::read_wal_header(*wal));
    if (header.salts != retained.salts) return make_error(Errc::corrupt, path + "-wal has started over");
    TRY_ASSIGN(const auto to, fs.open(cut, {.write = true, .create = true}));
    TRY(to->truncate(0));
    TRY(sqlite::copy_committed(*wal, header, retained.frames, *to));
    TRY(to->sync_data());
  }
  TRY(fs.rename(cut, path + "-wal"));
  TRY(unlink_if_exists(fs, path + "-shm"));
  return merge_file_set(store, path);
}

}  // namespace

Result<void> note_retained_wal(Store& store, const std::string& name, const RetainedWal& wal) {
  const std::string text = fmt::format("{} {} {}\n", wal.salts.raw0, wal.salts.raw1, wal.frames);
  return store.markers().write(Marker::retained_wal, name, as_bytes(text));
}

Result<std::optional<RetainedWal>> retained_wal(const Store& store, const std::string& name) {
  const std::string path = store.markers().path(Marker::retained_wal, name);
  const auto text = read_file(store.fs(), path, 100);
  if (text.has_error()) {
    if (text.error().code == Errc::not_found) return std::optional<RetainedWal>();
    return text.error();
  }
  RetainedWal wal;
  if (std::sscanf(std::string(as_text(*text)).c_str(), "%u %u %u", &wal.salts.raw0, &wal.salts.raw1,
                  &wal.frames) != 3)
    return make_error(Errc::corrupt, path + " is damaged");
  return std::optional(wal);
}

Result<void> sync_names(Store& store) {
  constexpr std::size_t kSyncEverything = 64;  // directories; then one sync of the file system costs less
  std::set<std::string> directories;
  for (const auto& database : store.list())
    directories.insert(parent_directory(store.backing_path(database->name())));
  if (directories.size() > kSyncEverything) {
    const Result<void> synced = store.fs().sync_everything(store.data_dir());
    if (!synced.has_error() || synced.error().code != Errc::unsupported) return synced;
  }
  for (const std::string& directory : directories) {
    const Result<void> synced = store.fs().sync_directory(directory);
    if (synced.has_error() && synced.error().code != Errc::not_found)
      return synced;  // a database that was deleted
  }
  return {};
}

Result<void> checkpoint_retained_wal(Store& store, const std::string& name) {
  const auto retained = retained_wal(store, name);
  if (retained.has_error() && affects_whole_node(retained.error())) return retained.error();
  if (retained.has_value() && !*retained) return {};
  const Result<void> done =
      retained.has_value() ? merge_retained_frames(store, name, **retained) : Result<void>(retained.error());
  if (done.has_error()) {
    TRY_ASSIGN(const std::string moved, Placement{store}.quarantine(name, "unfit"));
    LOG_ERROR("{}: {}; moved to {}, a snapshot is needed", name, done.error().message, moved);
  }
  return store.markers().remove(Marker::retained_wal, name);
}

Result<void> checkpoint_retained_wals(Store& store) {
  for (const auto& database : store.list()) TRY(checkpoint_retained_wal(store, database->name()));
  return {};
}

}  // namespace sluice::storage
