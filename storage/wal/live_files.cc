#include "storage/wal/live_files.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <chrono>

#include "base/check.h"
#include "base/log.h"
#include "base/os.h"
#include "storage/backing_guard.h"
#include "storage/types/ids.h"
#include "storage/wal/fresh_wal.h"
#include "storage/wal/write_stop.h"

namespace sluice::storage {

using sqlite::ShmLock;

namespace {

constexpr std::uint64_t kLastReadLock = static_cast<std::uint64_t>(ShmLock::read0) + 4;
constexpr const char* kDatabaseLabel = "db-";
constexpr const char* kShmLabel = "shm-";
constexpr const char* kLockedShmLabel = "shw-";  ///< WRITE and CKPT are held

// A lock that the node serves has no process id.
std::string describe_holders(const std::string& pids) {
  return pids.empty() ? "a client" : "process " + pids;
}

/// Labels must be short, so the name is hashed. take_inherited() verifies the inode.
std::string label_of(const char* kind, const std::string& name) {
  std::uint64_t hash = 0xcbf29ce484222325;  // FNV-1a
  for (const char c : name) hash = (hash ^ static_cast<unsigned char>(c)) * 0x100000001b3;
  return kind + to_hex(hash);
}

Result<void> resize_private_file(const UniqueFd& file, std::uint64_t size) {
  if (::ftruncate(file.get(), static_cast<off_t>(size)) != 0)
    return errno_error("resize a private WAL", errno);
  return {};
}

}  // namespace

bool LiveFiles::has_inherited_files(MountAccess& access, const std::string& name) {
  const DescriptorStore* const descriptors = access.descriptors();
  return descriptors != nullptr && descriptors->has(label_of(kDatabaseLabel, name)) &&
         (descriptors->has(label_of(kLockedShmLabel, name)) || descriptors->has(label_of(kShmLabel, name)));
}

bool LiveFiles::has_inherited_database(MountAccess& access, const std::string& name) {
  const DescriptorStore* const descriptors = access.descriptors();
  return descriptors != nullptr && descriptors->has(label_of(kDatabaseLabel, name));
}

bool LiveFiles::has_inherited_write_locks(MountAccess& access, const std::string& name) {
  const DescriptorStore* const descriptors = access.descriptors();
  return descriptors != nullptr && descriptors->has(label_of(kLockedShmLabel, name));
}

// Unlock explicitly, because closing does not release locks while the supervisor holds duplicate descriptors.
// It closes them later, or never if this process dies now.
LiveFiles::~LiveFiles() {
  DescriptorStore* const descriptors = access_.descriptors();
  if (descriptors == nullptr) return;
  close_wal();
  if (database_locks()) {
    ignore_error(ofd_lock(database_locks().get(), F_UNLCK, sqlite::kPendingByte, 2 + kUnguardedSharedSize),
                 "releasing a lock cannot conflict");
    descriptors->drop(label_of(kDatabaseLabel, name_));
  }
}

void LiveFiles::close_wal() {
  if (shm_locks()) unlock(ShmLock::write, 9);  // DMS, too
  end_with_process();
  for (UniqueFd* file : {&restart_lock_, &shm_, &wal_, &mount_wal_, &mount_shm_}) file->reset();
  has_private_wal_ = inherited_shm_ = false;
  lookup_ = Lookup::direct;  // a forwarded request may lock the directory while it waits for the next WAL
}

Result<void> LiveFiles::open_private_wal(const std::string& path, std::uint32_t page_size) {
  CHECK(access_.serves_locks() && !wal_);  // with the kernel's locks, nothing would stop clients' commits
  for (UniqueFd* file : {&wal_, &shm_}) {
    int err = confined::open_regular(confined::absolute(path), O_RDWR | O_CREAT | O_TRUNC, 0600, *file);
    if (err == 0) err = confined::unlink(confined::absolute(path));
    if (err != 0) return errno_error("create " + path, err);
  }
  has_private_wal_ = true;
  return write_wal(0, make_idle_wal_header(page_size).bytes);
}

UniqueFd LiveFiles::take_inherited(const std::string& label, int backing) const {
  DescriptorStore* const descriptors = access_.descriptors();
  if (descriptors == nullptr) return {};
  UniqueFd left = descriptors->take(label);
  struct stat there{};
  struct stat wanted{};
  const bool same = left && ::fstat(left.get(), &there) == 0 && ::fstat(backing, &wanted) == 0 &&
                    access_.is_same_file(there.st_ino, wanted.st_ino);
  if (left && !same) descriptors->drop(label);
  return same ? std::move(left) : UniqueFd();
}

UniqueFd LiveFiles::take_inherited_shm() {
  const auto backing = access_.open_backing(shm_name(), O_RDWR);
  if (backing.has_error()) return {};
  for (const char* const kind : {kLockedShmLabel, kShmLabel}) {
    UniqueFd left = take_inherited(label_of(kind, name_), backing->get());
    if (!left) continue;
    shm_kept_as_ = kind;
    return left;
  }
  return {};
}

void LiveFiles::discard_inherited_shm() {
  DescriptorStore* const descriptors = access_.descriptors();
  if (descriptors == nullptr) return;
  for (const char* const kind : {kLockedShmLabel, kShmLabel}) {
    const std::string label = label_of(kind, name_);
    if (descriptors->take(label)) descriptors->drop(label);
  }
}

Result<void> LiveFiles::fence_clients() {
  TRY(poison_wal_index(shm_.get(), shm_name()));
  return {};
}

void LiveFiles::retain_locks(bool write_locks_held) {
  const char* const kind = write_locks_held ? kLockedShmLabel : kShmLabel;
  if (access_.descriptors() == nullptr || shm_kept_as_ == kind || has_private_wal_) return;
  keep(label_of(kind, name_), shm_locks().get());
  if (shm_kept_as_ != nullptr) access_.descriptors()->drop(label_of(shm_kept_as_, name_));
  shm_kept_as_ = kind;
}

void LiveFiles::end_with_process() {
  if (shm_kept_as_ != nullptr) access_.descriptors()->drop(label_of(shm_kept_as_, name_));
  shm_kept_as_ = nullptr;
}

void LiveFiles::keep(const std::string& label, int fd) const {
  DescriptorStore* const descriptors = access_.descriptors();
  if (descriptors == nullptr) return;
  const Result<void> kept = descriptors->keep(label, fd);
  if (kept.has_error())
    LOG_WARN("{}: cannot keep the database locks across a hot restart: {}", name_, kept.error().message);
}

Result<UniqueFd> LiveFiles::open_existing(const std::string& path) {
  return lookup_ == Lookup::direct ? access_.open_directly(path, O_RDWR) : access_.open(path, O_RDWR);
}

Result<std::unique_ptr<LiveFiles>> LiveFiles::open(MountAccess& access, std::string name, Lookup lookup) {
  std::unique_ptr<LiveFiles> files(new LiveFiles(access, std::move(name)));
  files->lookup_ = lookup;
  files->wal_through_mount_ = !access.passthrough();
  TRY_ASSIGN(files->database_, access.open_backing(files->name_, O_RDWR));
  const std::string label = label_of(kDatabaseLabel, files->name_);
  UniqueFd inherited = files->take_inherited(label, files->database_.get());
  files->inherited_database_ = static_cast<bool>(inherited);
  if (inherited) files->database_locks() = std::move(inherited);
  if (!files->mount_database_) {
    auto opened = files->open_existing(files->name_);
    if (opened.has_error() && opened.error().code == Errc::not_found) {
      // After a hot restart, the kernel may still cache a negative entry for a file that recovery has
      // created.
      access.invalidate_entry(files->name_);
      opened = files->open_existing(files->name_);
    }
    TRY_ASSIGN(files->mount_database_, std::move(opened));
  }
  if (!files->inherited_database_) files->keep(label, files->database_locks().get());
  access.mark_database(files->name_);
  return files;
}

Result<void> LiveFiles::lock_shared(int wait_ms) {
  const int fd = database_locks().get();
  TRY(ofd_lock_wait(fd, F_RDLCK, sqlite::kPendingByte, 1, wait_ms));
  const Result<void> shared = ofd_lock_wait(fd, F_RDLCK, sqlite::kSharedFirst, kUnguardedSharedSize, wait_ms);
  TRY(ofd_lock(fd, F_UNLCK, sqlite::kPendingByte, 1));
  return shared;
}

Result<void> LiveFiles::lock_reserved(int wait_ms) {
  TRY(lock_shared(wait_ms));
  return ofd_lock_wait(database_locks().get(), F_WRLCK, sqlite::kReservedByte, 1, wait_ms);
}

Result<void> LiveFiles::lock_exclusive(int wait_ms) {
  // PENDING first, so that new readers wait; RESERVED and the shared bytes follow it in the file.
  const int fd = database_locks().get();
  Result<void> locked = ofd_lock_wait(fd, F_WRLCK, sqlite::kPendingByte, 1, wait_ms);
  if (!locked.has_error()) {
    locked = ofd_lock_wait(fd, F_WRLCK, sqlite::kReservedByte, 1 + kUnguardedSharedSize, wait_ms);
    if (locked.has_error()) TRY(ofd_lock(fd, F_UNLCK, sqlite::kPendingByte, 1));
  }
  if (locked.has_error() && locked.error().code == Errc::busy) {
    return make_error(Errc::busy,
                      name_ + " is in use by " +
                          describe_holders(lock_holders(fd, sqlite::kPendingByte, 2 + kUnguardedSharedSize)));
  }
  return locked;
}

Result<void> LiveFiles::downgrade() {
  const int fd = database_locks().get();
  if (has_private_wal_) return ofd_lock(fd, F_UNLCK, sqlite::kPendingByte, 2 + kUnguardedSharedSize);
  TRY(ofd_lock(fd, F_RDLCK, sqlite::kSharedFirst, kUnguardedSharedSize));
  return ofd_lock(fd, F_UNLCK, sqlite::kPendingByte, 2);
}

Result<void> LiveFiles::downgrade_to_reserved() {
  const int fd = database_locks().get();
  TRY(ofd_lock(fd, F_RDLCK, sqlite::kSharedFirst, kUnguardedSharedSize));
  return ofd_lock(fd, F_UNLCK, sqlite::kPendingByte, 1);
}

Result<void> LiveFiles::check_name() const {
  struct stat opened{};
  struct stat named{};
  const bool is_same = ::fstat(database_.get(), &opened) == 0 &&
                       confined::stat_regular(confined::absolute(access_.backing_path(name_)), named) == 0 &&
                       opened.st_ino == named.st_ino;
  return is_same ? Result<void>() : make_error(Errc::position, name_ + " was renamed or replaced");
}

// Prefers the file that has the name now, because its clients will open the side file.
void LiveFiles::copy_owner_to(int side_file) const {
  struct stat st{};
  if (confined::stat_regular(confined::absolute(access_.backing_path(name_)), st) != 0 &&
      ::fstat(database_.get(), &st) != 0)
    return;
  if (::fchmod(side_file, st.st_mode & 0666) != 0 ||
      (::geteuid() == 0 && ::fchown(side_file, st.st_uid, st.st_gid) != 0))
    LOG_DEBUG("{}: cannot copy its owner and mode: errno {}", name_, errno);
}

Result<UniqueFd> LiveFiles::open_beside(const std::string& path, UniqueFd* through_mount) {
  auto existing = open_existing(path);
  const bool created = existing.has_error() && existing.error().code == Errc::not_found;
  if (created) existing = access_.open(path, O_RDWR | O_CREAT, 0644);
  TRY_ASSIGN(UniqueFd mounted, std::move(existing));
  TRY_ASSIGN(UniqueFd backing, access_.open_backing(path, O_RDWR));
  if (created) copy_owner_to(backing.get());
  if (writes_as_client_) TRY(check_name());
  if (through_mount != nullptr) *through_mount = std::move(mounted);
  return backing;
}

bool LiveFiles::inherited_write_locks() const {
  return inherited_shm_ && shm_kept_as_ == kLockedShmLabel;
}

Result<void> LiveFiles::open_wal(std::uint32_t page_size, int wait_ms) {
  TRY_ASSIGN(wal_, open_beside(wal_name(), wal_through_mount_ ? &mount_wal_ : nullptr));
  TRY_ASSIGN(const std::uint64_t wal_size, file_size(wal_.get(), wal_name()));
  if (wal_size == 0) {
    const FreshWalHeader fresh = make_idle_wal_header(page_size);
    TRY(write_wal(0, fresh.bytes));
  }
  return open_index(wait_ms);
}

Result<void> LiveFiles::join_wal() {
  TRY_ASSIGN(wal_, open_beside(wal_name(), wal_through_mount_ ? &mount_wal_ : nullptr));
  return {};
}

Result<void> LiveFiles::write_as_client() {
  wal_through_mount_ = writes_as_client_ = true;
  return wal_ && !mount_wal_ ? join_wal() : check_name();
}

Result<void> LiveFiles::open_wal_as_writer(std::uint32_t page_size, int wait_ms) {
  if (!mount_shm_) TRY(open_shm());
  TRY(exclude_writers(ShmLock::write, wait_ms));
  return open_wal(page_size, wait_ms);
}

Result<void> LiveFiles::claim_index() {
  constexpr auto kDms = static_cast<std::uint64_t>(ShmLock::dms);
  if (!mount_shm_) TRY(open_shm());
  TRY(lock(ShmLock::write, 2, 0));
  TRY(ofd_lock_wait(shm_locks().get(), F_WRLCK, kDms, 1, 0));
  TRY(resize_shm(0));
  return ofd_lock(shm_locks().get(), F_RDLCK, kDms, 1);
}

Result<void> LiveFiles::open_shm() {
  UniqueFd inherited = take_inherited_shm();
  inherited_shm_ = static_cast<bool>(inherited);
  if (inherited && !access_.serves_locks()) {
    TRY_ASSIGN(shm_, access_.open_backing(shm_name(), O_RDWR));
  } else {
    TRY_ASSIGN(shm_, open_beside(shm_name(), &mount_shm_));
  }
  if (inherited) shm_locks() = std::move(inherited);
  return {};
}

Result<void> LiveFiles::open_index(int wait_ms) {
  if (!mount_shm_) TRY(open_shm());
  // The first client truncates and recovers -shm under a write lock on this byte. Sluice never needs to
  // truncate it, because it validates and repairs the index under the WRITE lock.
  return ofd_lock_wait(shm_locks().get(), F_RDLCK, static_cast<std::uint64_t>(ShmLock::dms), 1, wait_ms);
}

Result<void> LiveFiles::write_wal(std::uint64_t offset, ByteView data) {
  return write_full(mount_wal_ ? mount_wal_.get() : wal_.get(), offset, data, wal_name());
}

Result<void> LiveFiles::write_database(std::uint64_t offset, ByteView data) {
  if (writes_as_client_) return write_full(mount_database_.get(), offset, data, name_);
  const BackingGuard::OwnWrite own(access_.guard(), database_.get());
  return write_full(database_.get(), offset, data, name_);
}

Result<void> LiveFiles::sync_database() {
  return sync_data(writes_as_client_ ? mount_database_.get() : database_.get(), name_);
}

Result<void> LiveFiles::sync_wal() {
  return sync_data(mount_wal_ ? mount_wal_.get() : wal_.get(), wal_name());
}

bool LiveFiles::is_fenced() const {
  const auto is_gone = [](const UniqueFd& file) {
    struct stat st{};
    return file && (::fstat(file.get(), &st) != 0 || st.st_nlink == 0);
  };
  return is_gone(mount_database_) || is_gone(mount_shm_) || is_gone(mount_wal_);
}

// SQLite restarts a WAL only if it can lock every read mark. The lock needs its own open file, because a
// backfill locks and unlocks the marks through the usual one.
Result<void> LiveFiles::forbid_wal_restart(int wait_ms) {
  if (!restart_lock_) {
    TRY_ASSIGN(restart_lock_, access_.open_for_locks(shm_name(), O_RDONLY));
  }
  return ofd_lock_wait(restart_lock_.get(), F_RDLCK, kLastReadLock, 1, wait_ms);
}

void LiveFiles::allow_wal_restart() {
  if (restart_lock_)
    ignore_error(ofd_lock(restart_lock_.get(), F_UNLCK, kLastReadLock, 1),
                 "releasing a lock cannot conflict");
}

Result<void> LiveFiles::lock_shm(short type, ShmLock first, unsigned count, int wait_ms) {
  const auto start = static_cast<std::uint64_t>(first);
  const bool is_lent = keeps_last_mark_ && first == ShmLock::write && wait_ms != 0;
  Result<void> locked =
      (is_lent ? ofd_lock_at_release : ofd_lock_wait)(shm_locks().get(), type, start, count, wait_ms);
  if (locked.has_value() || locked.error().code != Errc::busy || wait_ms == 0) return locked;
  return make_error(Errc::busy, shm_name() + " is locked by " +
                                    describe_holders(lock_holders(shm_locks().get(), start, count)));
}

Result<void> LiveFiles::lock(ShmLock first, unsigned count, int wait_ms) {
  return lock_shm(F_WRLCK, first, count, wait_ms);
}

// Any user who can read -shm can hold a shared lock on any of its bytes. If the node waited for that user, it
// would stop acknowledging, and quorum commits would fail on the primary. SQLite writes only under an
// exclusive lock, so a shared one keeps it out as well. The exclusive lock is still preferred: see
// WalWriter::defer_release().
Result<void> LiveFiles::exclude_writers(ShmLock byte, int wait_ms) {
  if (try_lock(byte, 1)) return {};
  TRY(lock_shm(F_RDLCK, byte, 1, wait_ms));
  try_lock(byte, 1);
  return {};
}

bool LiveFiles::try_lock(ShmLock first, unsigned count) {
  return !ofd_lock(shm_locks().get(), F_WRLCK, static_cast<std::uint64_t>(first), count).has_error();
}

void LiveFiles::lend_write_lock() {
  constexpr int kMarkWaitMs = 100;  // a reader locks a mark exclusively only while it sets it
  if (!keeps_last_mark_ &&
      ofd_lock_wait(shm_locks().get(), F_RDLCK, kLastReadLock, 1, kMarkWaitMs).has_error())
    return;
  keeps_last_mark_ = true;
  unlock(ShmLock::write, 1);
}

void LiveFiles::unlock(ShmLock first, unsigned count) {
  if (keeps_last_mark_ && static_cast<std::uint64_t>(first) + count == kLastReadLock + 1) {
    ignore_error(ofd_lock(shm_locks().get(), F_RDLCK, kLastReadLock, 1), "weakening a lock cannot conflict");
    if (--count == 0) return;
  }
  ignore_error(ofd_lock(shm_locks().get(), F_UNLCK, static_cast<std::uint64_t>(first), count),
               "releasing a lock cannot conflict");
}

Result<void> LiveFiles::lock_each(ShmLock first, unsigned count, int wait_ms) {
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::milliseconds(wait_ms);
  for (unsigned i = 0; i < count; ++i) {
    const auto byte = static_cast<ShmLock>(static_cast<std::uint32_t>(first) + i);
    const auto left =
        std::chrono::duration_cast<std::chrono::milliseconds>(deadline - std::chrono::steady_clock::now());
    const int left_ms = left.count() > 0 ? static_cast<int>(left.count()) : 0;
    const Result<void> locked = lock(byte, 1, left_ms);
    if (!locked.has_error()) continue;
    if (i > 0) unlock(first, i);
    if (locked.error().code != Errc::busy && locked.error().code != Errc::deadline) return locked;
    return make_error(Errc::busy, name_ + ": still being read after " + std::to_string(wait_ms) + " ms by " +
                                      describe_holders(readers()));
  }
  return {};
}

std::string LiveFiles::readers() const {
  return lock_holders(shm_locks().get(), static_cast<std::uint64_t>(ShmLock::read0), 5);
}

Result<void> LiveFiles::resize_database(std::uint64_t size) {
  return access_.truncate(mount_database_.get(), size);
}

// A truncation through the mount needs the kernel's inode lock. A forwarded rename holds that lock until this
// replica has performed the rename, which waits for the backfill. The kernel therefore learns the size from a
// read. It ignores the answer if another invalidation overtakes it, and the read then comes back empty.
Result<void> LiveFiles::resize_for_backfill(std::uint64_t size) {
  constexpr int kMaxReads = 100;
  if (!access_.serves_locks() || writes_as_client_ || size == 0) return resize_database(size);
  if (const BackingGuard::OwnWrite own(access_.guard(), database_.get());
      ::ftruncate(database_.get(), static_cast<off_t>(size)) != 0)
    return errno_error("resize " + name_, errno);
  if (access_.shows_pending_file(name_)) return {};  // the kernel learns the size when that file is discarded
  for (int reads = 0; reads < kMaxReads; ++reads) {
    access_.invalidate(name_, size, 0);
    char last = 0;
    const ssize_t n = ::pread(mount_database_.get(), &last, 1, static_cast<off_t>(size - 1));
    if (n < 0) return errno_error("read " + name_ + " through the mount", errno);
    if (n == 1) return {};
  }
  return make_error(Errc::busy, name_ + ": the kernel has not taken the file's new size");
}

Result<void> LiveFiles::resize_shm(std::uint64_t size) {
  return has_private_wal_ ? resize_private_file(shm_, size) : access_.truncate(mount_shm_.get(), size);
}

Result<void> LiveFiles::resize_wal(std::uint64_t size) {
  if (has_private_wal_) return resize_private_file(wal_, size);
  TRY_ASSIGN(const UniqueFd mounted, access_.open_directly(wal_name(), O_RDWR));
  return access_.truncate(mounted.get(), size);
}

}  // namespace sluice::storage
