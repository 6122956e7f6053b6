#include "fuse/ops/file_lock_ops.h"

#include <sys/mman.h>

#include <sstream>

#include "base/confined.h"
#include "base/log.h"
#include "storage/sqlite/wal_index.h"
#include "storage/store.h"
#include "storage/tree/content/file_table.h"

namespace sluice::fuse {
namespace {

using storage::LockPurpose;

constexpr const char* kSavedLocks = "file-locks";
constexpr auto kLockPollPause = std::chrono::milliseconds(5);
constexpr auto kSessionPollPause = std::chrono::milliseconds(100);
/// close(2) returns before the RELEASE that ends its flock has arrived, so a conflict must last this long.
constexpr auto kReleaseDelay = std::chrono::milliseconds(25);

storage::ByteRange range_of(const struct flock& lock) {
  const auto begin = static_cast<std::uint64_t>(lock.l_start);
  return {begin, lock.l_len == 0 ? storage::kEndOfFile : begin + static_cast<std::uint64_t>(lock.l_len)};
}

/// SQLite locks a new database while it is still an empty ordinary file, so these bytes always go to LockOps.
bool is_in_sqlite_lock_page(const struct flock& lock) {
  constexpr std::uint64_t kLockBytes = 512;
  return range_of(lock).begin >= sqlite::kPendingByte &&
         range_of(lock).end <= sqlite::kPendingByte + kLockBytes;
}

/// 0 if there is no primary, or if this one has stopped its writes.
std::uint64_t session_of(const ObserverSwitch::Use& observer) {
  LockArbiter* const arbiter = observer->lock_arbiter();
  return arbiter != nullptr && observer->tree_access() != Observer::TreeAccess::ending
             ? arbiter->lock_session()
             : 0;
}

}  // namespace

// ---- Requests ----

bool FileLockOps::try_handle(Request& request, const LockRequest& wanted, Call call) {
  const bool is_flock = call == Call::flock;
  if (!is_flock && is_in_sqlite_lock_page(wanted.lock)) return false;
  const InodeId id = wanted.owner.node;
  const auto node = open_nodes_.find_node(id);
  const std::shared_ptr<const BackingFile> backing = node ? node->file : nullptr;
  if (!is_flock && (backing == nullptr || backing->tracked == nullptr)) return false;
  bool is_replicated = backing != nullptr && backing->tracked != nullptr && node->kind == FileKind::plain;
  std::uint64_t file = is_replicated ? p_.store->files().view(backing->tracked).version.id : id.value();
  const storage::FileLock* own = nullptr;
  bool may_have_written = false;
  {
    // The file may have become a database, or have got another id, since it was first locked.
    MutexLock lock(mutex_);
    for (const auto& [key, locked] : files_) {
      for (const Held& held : locked.held) {
        if (held.node != id || held.lock.ranges.empty()) continue;
        std::tie(file, is_replicated) = std::pair(key, held.is_replicated);
        if (held.lock.owner == wanted.owner.id && held.lock.is_flock == is_flock) own = &held.lock;
      }
    }
    may_have_written = own != nullptr && own->has_exclusive_range() && call != Call::fcntl_test;
    const bool is_ours = wanted.lock.l_type == F_UNLCK ? own != nullptr : is_replicated;
    if (!is_flock && !is_ours) return false;
  }
  const auto queue = [=, this](Request r) { enqueue(file, {std::move(r), wanted, call, is_replicated}); };
  if (may_have_written && is_replicated)
    publisher_.publish(std::move(request), id, backing, Publication::closed, queue);
  else
    queue(std::move(request));
  return true;
}

void FileLockOps::handle_released(InodeId node, HandleId handle) {
  struct flock all{};
  all.l_type = F_UNLCK;
  MutexLock lock(mutex_);
  for (auto& [key, file] : files_) {
    for (const Held& held : file.held) {
      if (held.node != node || held.handle != handle) continue;
      const Call call = held.lock.is_flock ? Call::flock : Call::fcntl;
      file.pending.push_back({std::nullopt, {{node, held.lock.owner}, handle, all}, call});
      threads_.schedule(std::to_string(key), kLongAgo);
    }
  }
}

void FileLockOps::enqueue(std::uint64_t file, Pending pending) {
  MutexLock lock(mutex_);
  if (is_stopped_) return pending.request->error(ENOLCK);
  files_[file].pending.push_back(std::move(pending));
  threads_.schedule(std::to_string(file), kLongAgo);
}

void FileLockOps::stop() {
  threads_.join();
  MutexLock lock(mutex_);
  is_stopped_ = true;
  for (auto& [key, file] : std::exchange(files_, {}))
    for (Pending& pending : file.pending)
      if (pending.request) pending.request->error(ENOLCK);
}

// ---- The thread of one file ----

// Answers the first request that can be answered, and then begins again, so that an unlock serves the oldest
// waiter.
void FileLockOps::serve(std::uint64_t file) {
  sync_with_primary(file);
  std::list<Pending> queue;
  if (MutexLock lock(mutex_); files_.contains(file)) queue.swap(files_[file].pending);
  bool has_answered = false;
  for (auto it = queue.begin(); it != queue.end(); ++it) {
    const int err =
        it->request && it->wanted.blocks && it->request->is_interrupted() ? EINTR : apply_request(file, *it);
    if (should_retry(*it, err)) continue;
    if (err == ESTALE) {
      if (!try_handle(*it->request, it->wanted, it->call)) it->request->error(ENOLCK);
    } else if (it->call == Call::fcntl_test && (err == 0 || err == EAGAIN)) {
      it->wanted.lock.l_type = err == 0 ? F_UNLCK : F_WRLCK;
      it->wanted.lock.l_pid = 0;  // the holder may be on another node
      it->request->lock(it->wanted.lock);
    } else if (it->request) {
      it->request->error(err == ENOTCONN ? ENOLCK : err);
    }
    queue.erase(it);
    has_answered = true;
    break;
  }
  MutexLock lock(mutex_);
  File& state = files_[file];
  state.pending.splice(state.pending.begin(), queue);
  if (!state.pending.empty())
    threads_.schedule(std::to_string(file), has_answered ? kLongAgo : deadline_in(kLockPollPause));
  else if (std::ranges::any_of(state.held, &Held::is_replicated))
    threads_.schedule(std::to_string(file), deadline_in(kSessionPollPause));
  else if (state.held.empty())
    files_.erase(file);
}

bool FileLockOps::should_retry(const Pending& pending, int err) const {
  const Duration waited = monotonic_now() - pending.began;
  if (err == EBUSY) return true;
  if (err == ENOTCONN) return pending.wanted.blocks || waited < p_.write_wait;
  return err == EAGAIN && (pending.wanted.blocks || (pending.call == Call::flock && waited < kReleaseDelay));
}

// Returns 0, an errno of LockArbiter::lock_file(), or ESTALE if the request belongs to another file id by
// now.
int FileLockOps::apply_request(std::uint64_t file, const Pending& pending) {
  const LockRequest& request = pending.wanted;
  Held before{{file, request.owner.id, pending.call == Call::flock},
              request.owner.node,
              request.handle,
              pending.is_replicated};
  const std::vector<Held> holders = held_on(file);
  for (const Held& held : holders)
    if (held.lock.has_same_owner(before.lock)) before = held;
  // The kernel can give a closed file's owner to the next open, whose lock may overtake the RELEASE.
  if (!pending.request && before.handle != request.handle) return 0;
  const storage::ByteRange bytes = range_of(request.lock);
  if (request.lock.l_type == F_UNLCK) return release(before, bytes);
  Held wanted = before;
  wanted.handle = request.handle;
  wanted.lock.lock({bytes, request.lock.l_type == F_WRLCK});
  if (wanted.lock.ranges.size() > storage::FileLock::kMaxRanges) return ENOLCK;
  const LockPurpose purpose = pending.call == Call::fcntl_test ? LockPurpose::test
                              : request.blocks                 ? LockPurpose::wait
                                                               : LockPurpose::attempt;
  if (request.lock.l_type == F_RDLCK && purpose != LockPurpose::test) publish_writes(before);
  const auto is_in_the_way = [&wanted](const Held& other) { return other.lock.conflicts_with(wanted.lock); };
  const int err = std::ranges::any_of(holders, is_in_the_way) ? EAGAIN : acquire(wanted, before, purpose);
  // As in the kernel. Two holders that both converted a shared flock would otherwise wait for each other.
  if (err == EAGAIN && before.lock.is_flock) release(before, bytes);
  return err;
}

int FileLockOps::acquire(Held wanted, Held before, LockPurpose purpose) {
  int err = 0;
  if (wanted.is_replicated) {
    const ObserverSwitch::Use observer(p_.observers);
    LockArbiter* const arbiter = observer->lock_arbiter();
    wanted.session = session_of(observer);
    // A new request must not bring back a lock that may be lost.
    if (before.lock.has_exclusive_range() && wanted.session != 0 && wanted.session != before.session)
      return EBUSY;
    err = wanted.session != 0 ? arbiter->lock_file(wanted.lock, purpose) : ENOTCONN;
  }
  // This node alone grants a shared lock while it has no primary, and any lock if it may not change files.
  wanted.is_outdated = err == ENOTCONN;
  if ((err == ENOTCONN && !wanted.lock.has_exclusive_range()) || err == EROFS) err = 0;
  if (purpose == LockPurpose::test) return err;
  if (err == 0 && wanted.is_replicated) {
    p_.entries.await_earlier();  // the kernel may still have the names of replaced files
    if (!bring_open_files_up_to_date()) err = ENOLCK;
    if (has_other_id(wanted)) err = ESTALE;
  }
  if (err == 0) remember(wanted);
  before.is_outdated = true;
  if (err == ENOTCONN || err == ENOLCK || err == ESTALE)
    remember(before);  // the primary may have granted `wanted`
  return err;
}

// An empty file that this node has created without a primary takes the id of the primary's file when that
// arrives.
bool FileLockOps::has_other_id(const Held& held) {
  const auto node = open_nodes_.find_node(held.node);
  return node && node->file && node->file->tracked &&
         p_.store->files().view(node->file->tracked).version.id != held.lock.file &&
         std::ranges::all_of(held_on(held.lock.file),
                             [](const Held& other) { return other.lock.ranges.empty(); });
}

int FileLockOps::release(Held held, storage::ByteRange bytes) {
  if (held.lock.ranges.empty()) return 0;
  publish_writes(held);
  held.lock.unlock(bytes);
  if (held.lock.ranges.size() > storage::FileLock::kMaxRanges) return ENOLCK;
  held.is_outdated = true;
  held.is_replicated || !held.lock.ranges.empty() ? remember(held) : forget(held);
  sync_with_primary(held.lock.file);
  return 0;
}

// Call before `held` stops being exclusive. If the file's close has failed for lack of a primary, its changes
// must not be sent later, when another node may have the lock.
void FileLockOps::publish_writes(const Held& held) {
  if (!held.is_replicated || !held.lock.has_exclusive_range()) return;
  publisher_.publish_replaced_files();
  const ObserverSwitch::Use observer(p_.observers);
  LockArbiter* const arbiter = observer->lock_arbiter();
  if (arbiter == nullptr) return;
  arbiter->publish_files();
  if (session_of(observer) != held.session && p_.store->files().find(held.lock.file).has_changed())
    discard(*arbiter, held);
}

// Other nodes' versions may have replaced the inodes that clients have open. A lock can protect any of them.
bool FileLockOps::bring_open_files_up_to_date() {
  bool has_succeeded = true;
  for (const OpenFile& handle : p_.handles.list()) {
    const auto node = open_nodes_.find_node(handle.node);
    if (!node || !node->file || !node->file->tracked) continue;
    const Result<bool> has_changed = p_.store->files().catch_up(node->file->tracked, node->file->fd.get());
    if (has_changed.has_error())
      LOG_WARN("{}: cannot bring it up to date for a lock: {}", node->names->path,
               has_changed.error().message);
    if (value_or(has_changed, true)) p_.invalidator.inode(node->id, 0, 0);
    has_succeeded = has_succeeded && has_changed.has_value();
  }
  return has_succeeded;
}

// Sends the locks that the primary does not know in their present state.
void FileLockOps::sync_with_primary(std::uint64_t file) {
  const ObserverSwitch::Use observer(p_.observers);
  LockArbiter* const arbiter = observer->lock_arbiter();
  const std::uint64_t session = session_of(observer);
  for (Held held : held_on(file)) {
    // Without a session, an unlock needs no message, because the primary lets the former lock expire.
    if (session == 0 && held.lock.ranges.empty()) forget(held);
    if (session == 0 || !held.is_replicated || (held.session == session && !held.is_outdated)) continue;
    const int err = arbiter->lock_file(held.lock, LockPurpose::confirm);
    if (err == ENOTCONN || err == EBUSY) continue;
    // A shared lock that the primary has refused still excludes this node's writers.
    const bool is_lost = err == ENOLCK && held.lock.has_exclusive_range();
    if (is_lost) discard(*arbiter, held);
    held.session = session;
    held.is_outdated = false;
    is_lost || held.lock.ranges.empty() ? forget(held) : remember(held);
  }
}

void FileLockOps::discard(LockArbiter& arbiter, const Held& held) {
  const auto node = open_nodes_.find_node(held.node);
  const storage::FilePtr file =
      node && node->file ? node->file->tracked : p_.store->files().find(held.lock.file).file;
  if (file != nullptr) arbiter.discard_file(file);
}

// ---- The table ----

std::vector<FileLockOps::Held> FileLockOps::held_on(std::uint64_t file) {
  MutexLock lock(mutex_);
  const auto it = files_.find(file);
  return it != files_.end() ? it->second.held : std::vector<Held>();
}

void FileLockOps::remember(const Held& held) {
  MutexLock lock(mutex_);
  std::vector<Held>& holders = files_[held.lock.file].held;
  std::erase_if(holders, [&held](const Held& other) { return other.lock.has_same_owner(held.lock); });
  holders.push_back(held);
  table_changed(held);
}

void FileLockOps::forget(const Held& held) {
  MutexLock lock(mutex_);
  std::erase_if(files_[held.lock.file].held,
                [&held](const Held& other) { return other.lock.has_same_owner(held.lock); });
  table_changed(held);
}

// Tells the file table, and the next process.
void FileLockOps::table_changed(const Held& held) {
  std::optional<std::uint64_t> session;  // of all exclusive locks on the file, or 0 if they differ
  for (const Held& one : files_[held.lock.file].held)
    if (one.lock.has_exclusive_range()) session = !session || session == one.session ? one.session : 0;
  if (held.is_replicated) p_.store->files().note_lock(held.lock.file, session);
  if (!saved_) return;
  std::string text;
  for (const auto& [key, file] : files_) {
    for (const Held& one : file.held) {
      text += fmt::format("{} {} {:d} {} {} {:d} {} ", key, one.lock.owner, one.lock.is_flock,
                          one.node.value(), one.handle.value(), one.is_replicated, one.lock.ranges.size());
      for (const auto& [bytes, is_exclusive] : one.lock.ranges)
        text += fmt::format("{} {} {:d} ", bytes.begin, bytes.end, is_exclusive);
    }
  }
  // Parsing stops at "end", so the rest of an earlier, longer table is ignored.
  if (const auto written = write_full(saved_.get(), 0, as_bytes(text + "end"), kSavedLocks);
      written.has_error())
    LOG_ERROR("an upgrade would drop the locks on files: {}", written.error().message);
}

void FileLockOps::persist_in(DescriptorStore& descriptors) {
  if (!p_.serves_locks) return;
  MutexLock lock(mutex_);
  saved_ = descriptors.take(kSavedLocks);
  if (!saved_) {
    saved_ = UniqueFd(::memfd_create("sluice-file-locks", MFD_CLOEXEC));
    if (const auto kept = descriptors.keep(kSavedLocks, saved_.get()); kept.has_error())
      LOG_ERROR("an upgrade would drop the locks on files: {}", kept.error().message);
  }
  Bytes bytes(value_or(file_size(saved_.get(), kSavedLocks), 0));
  ignore_error(read_full(saved_.get(), 0, bytes, kSavedLocks), "unread locks are dropped");
  std::istringstream text{std::string(as_text(bytes))};
  std::uint64_t node = 0;
  std::uint64_t handle = 0;
  std::size_t count = 0;
  for (Held held; text >> held.lock.file >> held.lock.owner >> held.lock.is_flock >> node >> handle >>
                  held.is_replicated >> count;) {
    held.lock.ranges.resize(std::min(count, storage::FileLock::kMaxRanges));
    for (auto& range : held.lock.ranges) text >> range.bytes.begin >> range.bytes.end >> range.is_exclusive;
    std::tie(held.node, held.handle) = std::pair(InodeId(node), HandleId(handle));
    if (!p_.handles.find(held.handle)) held.lock.ranges.clear();  // it was closed before the unlock
    files_[held.lock.file].held.push_back(held);
    if (held.is_replicated && held.lock.has_exclusive_range()) p_.store->files().note_lock(held.lock.file, 0);
    threads_.schedule(std::to_string(held.lock.file), kLongAgo);
  }
}

}  // namespace sluice::fuse
