#include "fuse/mount/mount.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include <atomic>
#include <chrono>
#include <cstdlib>
#include <optional>
#include <thread>
#include <unordered_map>
#include <utility>

#include "base/log.h"
#include "base/mounts.h"
#include "base/mutex.h"
#include "fuse/files/backing_tree.h"
#include "fuse/files/hidden_files.h"
#include "fuse/mount/abandoned_indexes.h"
#include "fuse/mount/client_locks.h"
#include "fuse/mount/covered_directory.h"
#include "fuse/mount/csi_mount.h"
#include "fuse/mount/inode_mask.h"
#include "fuse/mount/mount_point.h"
#include "fuse/mount/session.h"
#include "fuse/ops/operations.h"
#include "fuse/ops/tree_change.h"
#include "fuse/restart/state.h"
#include "fuse/session/invalidator.h"
#include "fuse/session/lowlevel.h"
#include "fuse/session/passthrough.h"
#include "storage/wal/write_stop.h"

namespace sluice::fuse {
namespace {

constexpr int kInitDeadline_ms = 10'000;
constexpr int kBusyRetry_ms = 50;  // there is no notification when the last client leaves
constexpr int kBusyReport_ms = 2'000;
constexpr int kEndDeadline_ms = 2'000;  // for the workers to finish their requests

/// The resources that survive a hot restart.
struct HotRestart {
  std::unique_ptr<restart::State> state;
  std::optional<restart::HiddenFiles> hidden;
  UniqueFd device;  ///< the previous process's connection; empty for a new mount

  bool is_inherited() const { return state && state->is_inherited(); }
  static Result<HotRestart> prepare(const MountOptions& options);
};

Result<HotRestart> HotRestart::prepare(const MountOptions& options) {
  HotRestart result;
  if (options.descriptors == nullptr) return result;
  TRY_ASSIGN(result.hidden, restart::HiddenFiles::open(options.hidden_dir));
  if (Mount::is_hot_restart(options.descriptors)) {
    TRY_ASSIGN(result.state, restart::State::adopt(options.descriptors->take(kHotRestartStateName)));
    result.device = options.descriptors->take(kConnectionName);
    return result;
  }
  TRY_ASSIGN(result.state, restart::State::create());
  TRY_ASSIGN(const auto left, result.hidden->list());
  for (const InodeId node : left) result.hidden->remove(node);
  return result;
}

constexpr auto kOrphansForget =
    std::chrono::milliseconds(static_cast<int>(kDatabaseTimeout_s * 1000) + 10);  // plus one kernel tick

/// Chooses the path for MountOptions::lease_can_end, given that passthrough works.
IoPath path_under_lease(IoPath wanted, const std::string& backing_dir) {
  const Result<void> immutable = storage::can_be_immutable(backing_dir);
  if (immutable.has_value()) return IoPath::native;
  if (wanted == IoPath::native) {
    LOG_WARN(
        "--io native is unsafe here: {}. Clients may commit after the lease has ended, and an open "
        "transaction can make the node exit; use --io auto",
        immutable.error().message);
    return IoPath::native;
  }
  LOG_WARN(
      "using the plain I/O path, so that writers stop when the lease ends: {}. For faster WAL commits, grant "
      "CAP_LINUX_IMMUTABLE and keep the data directory on ext4",
      immutable.error().message);
  return IoPath::plain;
}

class MountImpl final : public Mount {
 public:
  MountImpl(BackingTree tree, ino_t root_ino, HotRestart hot_restart, Observer& observer,
            VirtualFiles& virtual_files, ThreadPool& pool, const MountOptions& options)
      : tree_(std::move(tree)),
        hot_restart_(std::move(hot_restart)),
        nodes_(root_ino, hot_restart_.state.get()),
        handles_(hot_restart_.state.get()),
        entries_(invalidator_),
        observers_(observer),
        operations_({tree_, nodes_, handles_, observers_, virtual_files, pool, own_threads_, invalidator_,
                     entries_, hot_restart_.state.get(),
                     hot_restart_.hidden ? &*hot_restart_.hidden : nullptr, options.direct_wal,
                     options.history, options.serves_locks, options.write_wait, options.store,
                     options.pending, options.keeps_clients_out}),
        access_(operations_.parts, operations_.fence, options.on_file_changed) {}
  ~MountImpl() override;

  Result<void> serve(const MountOptions& options, std::string mountpoint);

  storage::MountAccess& access() override { return access_; }
  Result<void> stop(int wait_ms) override EXCLUDES(stop_mutex_);
  Result<UniqueFd> open_abort_file() const override;
  void on_session_end(std::function<void()> callback) override;
  IoPath io_path() const override { return io_; }
  void beat() override;
  void exchange_observer(Observer& next) override;
  void hold_back_writers(bool hold, MonotonicTime deadline) override {
    operations_.files.hold_back_writers(hold);
    if (hold) observers_.drain(deadline);
  }
  void drain_transactions(FunctionRef<bool()> is_late) override;
  bool finish_writes(MonotonicTime deadline) override;
  std::uint64_t ended_writes() const override { return operations_.locks.ended_writes(); }
  std::uint64_t refused_writes() const override { return Request::refused_writes(); }
  std::set<std::string> databases_in_use() const override { return operations_.files.databases_in_use(); }
  void allow_wal_passthrough(bool allow) override { operations_.open_nodes.allow_wal_passthrough(allow); }
  std::set<std::string> passthrough_wals() const override {
    return operations_.parts.nodes.passthrough_wals();
  }
  void invalidate_virtual(const std::string& path) override;
  void adopt_open_copies() override { operations_.files.adopt_open_copies(); }
  void await_invalidations() override {
    entries_.await_earlier();
    invalidator_.await_earlier();
  }
  std::map<std::string, std::uint64_t> request_counts() const override { return session_->request_counts(); }
  LatencyCounts request_latency() const override { return session_->request_latency(); }

 private:
  Result<void> probe_passthrough(int device_fd);
  Result<IoPath> choose_path(const MountOptions& options, int device_fd);
  Result<UniqueFd> open_device(const MountOptions& options);
  Result<UniqueFd> mount_anew(const MountOptions& options);
  bool abort_connection() const;
  std::vector<std::string> indexes_in_use() const;
  Result<void> end_mount(bool detach);
  Result<void> restore(int device_fd);
  Result<void> resume_serving(const MountOptions& options);
  Result<void> keep(const MountOptions& options, int device_fd);
  Result<void> unmount_patiently(int wait_ms) REQUIRES(stop_mutex_);
  bool end_session() REQUIRES(stop_mutex_);

  BackingTree tree_;
  HotRestart hot_restart_;
  InodeTable nodes_;
  OpenFiles handles_;
  OwnThreads own_threads_;
  Invalidator invalidator_;
  EntryInvalidator entries_;
  ObserverSwitch observers_;
  Operations operations_;
  ClientLocks access_;
  std::uint64_t inode_mask_ = 0;
  AbandonedIndexes abandoned_;
  std::unique_ptr<Session> session_;
  DescriptorStore* descriptors_ = nullptr;  ///< the store that holds the connection
  std::uint64_t taken_ = 0;                 ///< request count at the last beat()
  std::string mountpoint_;
  dev_t device_ = 0;
  UniqueFd abort_file_;  ///< from the CSI plugin or the previous process; otherwise opened on demand
  IoPath io_ = IoPath::native;
  std::atomic<bool> stopping_{false};
  Mutex stop_mutex_{"Mount.stop"};
  CondVar never_;  // never notified; used for timed waits
  bool mounted_ GUARDED_BY(stop_mutex_) = false;
};

Result<void> MountImpl::probe_passthrough(int device_fd) {
  if (!session_->passthrough_offered())
    return make_error(Errc::unsupported,
                      "this kernel provides no FUSE passthrough (Linux 6.9 or later with "
                      "CONFIG_FUSE_PASSTHROUGH); use --io "
                      "plain or auto");
  UniqueFd file;
  if (const int err = tree_.open_file("", O_TMPFILE | O_RDWR, 0600, file))
    return errno_error("create a temporary file in " + tree_.directory(), err);
  TRY_ASSIGN(const int id, open_backing_id(device_fd, file.get()));
  close_backing_id(device_fd, id);
  return boost::system::in_place_value;
}

Result<IoPath> MountImpl::choose_path(const MountOptions& options, int device_fd) {
  const IoPath wanted = options.io;
  if (wanted == IoPath::plain) return IoPath::plain;
  auto probed = probe_passthrough(device_fd);
  if (probed) return options.lease_can_end ? path_under_lease(wanted, tree_.directory()) : IoPath::native;
  if (wanted == IoPath::native || probed.error().code != Errc::unsupported) return std::move(probed).error();
  LOG_INFO("-wal and -shm are served on the plain path, which is slower: {}", probed.error().message);
  return IoPath::plain;
}

Result<void> MountImpl::serve(const MountOptions& options, std::string mountpoint) {
  mountpoint_ = std::move(mountpoint);
  operations_.fence.set_directories(mountpoint_, options.lost_found_dir);
  operations_.files.hold_back_writers(options.hold_back_writers);
  TRY_ASSIGN(UniqueFd device, open_device(options));
  const int device_fd = device.get();
  if (hot_restart_.is_inherited()) TRY(restore(device_fd));
  inode_mask_ = choose_inode_mask(options.store, mountpoint_, device_, hot_restart_.is_inherited());
  auto session = Session::create(std::move(device), operations_, std::max(options.threads, 2u),
                                 options.io == IoPath::plain ? 0 : required_stack_depth(tree_.fd()),
                                 inode_mask_, hot_restart_.state.get());
  if (!session) return std::move(session).error();
  session_ = std::move(*session);
  if (hot_restart_.is_inherited()) return resume_serving(options);
  invalidator_.start(session_->handle());  // the first request may need it
  TRY(session_->start(kInitDeadline_ms));
  auto path = choose_path(options, device_fd);
  io_ = path ? *path : IoPath::plain;
  operations_.open_nodes.set_io_path(io_);  // even on error, to unblock requests that wait for the path
  if (!path) return std::move(path).error();
  access_.set_mount(mountpoint_, device_, inode_mask_, io_);
  operations_.publisher.start([this] { adopt_open_copies(); });
  return hot_restart_.state ? keep(options, device_fd) : boost::system::in_place_value;
}

/// Resumes serving after a hot restart, on the previous process's I/O path.
Result<void> MountImpl::resume_serving(const MountOptions& options) {
  io_ = hot_restart_.state->header().plain != 0 ? IoPath::plain : IoPath::native;
  operations_.open_nodes.set_io_path(io_);
  access_.set_mount(mountpoint_, device_, inode_mask_, io_);
  descriptors_ = options.descriptors;
  access_.set_descriptors(descriptors_);
  operations_.locks.persist_in(*descriptors_);
  for (const OpenFile& file : handles_.list()) invalidator_.assume_invalidated(file.node);
  if (options.before_serving) TRY(options.before_serving(access_));
  operations_.publisher.resume();
  invalidator_.start(session_->handle());
  std::function<void()> invalidations = unfinished_invalidations(operations_.parts);
  TRY(session_->start(kInitDeadline_ms));
  operations_.dispatcher.post(std::move(invalidations));
  operations_.fence.resume();
  operations_.publisher.start([this] { adopt_open_copies(); });
  invalidator_.post(kRootNode);  // the listing may have changed during the restart
  MutexLock lock(stop_mutex_);
  mounted_ = true;  // an earlier failure leaves the mount to the next process
  return boost::system::in_place_value;
}

Result<UniqueFd> MountImpl::open_device(const MountOptions& options) {
  if (hot_restart_.is_inherited()) {
    device_ = hot_restart_.state->header().device;
    TRY_ASSIGN(const dev_t there, device_of(mountpoint_));
    if (there != device_)
      return make_error(Errc::unavailable, "mount point " + mountpoint_ + " was unmounted");
    abort_file_ = options.descriptors->take(kAbortName);
    return std::move(hot_restart_.device);
  }
  // I9: wait until the kernel's cached data about the databases of an earlier mount has expired.
  std::this_thread::sleep_until(options.alone_since + kOrphansForget);
  TRY_ASSIGN(UniqueFd device, mount_anew(options));
  {
    MutexLock lock(stop_mutex_);
    mounted_ = true;
  }
  TRY_ASSIGN(device_, device_of(mountpoint_));
  return device;
}

Result<UniqueFd> MountImpl::mount_anew(const MountOptions& options) {
  if (is_in_csi_volume(mountpoint_)) {
    TRY_ASSIGN(CsiMount mount, mount_through_csi(mountpoint_, options.allow_other));
    abort_file_ = std::move(mount.abort_file);
    return std::move(mount.device);
  }
  TRY_ASSIGN(const CoveredDirectory covered, CoveredDirectory::open(mountpoint_));
  TRY_ASSIGN(UniqueFd device, covered.mount(options.allow_other, options.source));
  if (const Result<void> done = covered.protect(options.immutable_mount_point); done.has_error())
    LOG_WARN("applications may create files in the mount point while Sluice is down: {}",
             done.error().message);
  return device;
}

Result<UniqueFd> MountImpl::open_abort_file() const {
  if (!abort_file_) return open_fuse_abort_file(device_);
  UniqueFd copy(::fcntl(abort_file_.get(), F_DUPFD_CLOEXEC, 0));
  if (!copy) return errno_error("duplicate the connection's abort file", errno);
  return copy;
}

/// Fails pending requests and the workers' reads. Returns false if that is impossible.
bool MountImpl::abort_connection() const {
  const auto file = open_abort_file();
  return file.has_value() && ::write(file->get(), "1", 1) == 1;
}

/// The -shm files whose clients depend on this mount for their locks.
std::vector<std::string> MountImpl::indexes_in_use() const {
  std::vector<std::string> paths;
  if (!access_.serves_locks()) return paths;
  for (const InodeId id : nodes_.side_files()) {
    const auto node = nodes_.find(id);
    if (node && node->kind == FileKind::shm && node->linked && access_.has_clients(node->names->path))
      paths.push_back(node->names->path);
  }
  return paths;
}

/// Like unmount(). In a CSI volume it only ends the connection, so that a node can stop while the plugin is
/// down. The plugin removes the mount when the container exits.
Result<void> MountImpl::end_mount(bool detach) {
  const bool is_csi = is_in_csi_volume(mountpoint_);
  // umount(2) overlooks the clients in other mount namespaces, and their indexes would then be out of reach.
  if (!detach && (is_csi ? !handles_.list().empty() : !indexes_in_use().empty()))
    return make_error(Errc::busy, "mount point " + mountpoint_ + " is in use");
  if (!is_csi) return unmount(mountpoint_, device_, detach);
  if (!abort_connection()) return make_error(Errc::io, "the FUSE connection could not be aborted");
  return {};
}

/// Restores the previous process's nodes and open files.
Result<void> MountImpl::restore(int device_fd) {
  std::unordered_map<std::uint64_t, unsigned> opens;
  for (const OpenFile& file : handles_.list()) ++opens[file.node.value()];
  for (const int id : nodes_.restore(opens)) close_backing_id(device_fd, id);
  TRY_ASSIGN(const auto hidden, hot_restart_.hidden->list());
  for (const InodeId id : hidden) {
    const auto node = nodes_.find(id);
    if (node && node->opens > 0)
      nodes_.set_hidden(id);
    else
      hot_restart_.hidden->remove(id);
  }
  operations_.open_nodes.set_device(device_fd);
  operations_.fence.find_interrupted();
  operations_.files.announce_opens();
  return boost::system::in_place_value;
}

/// Stores the connection so that it outlives this process.
Result<void> MountImpl::keep(const MountOptions& options, int device_fd) {
  hot_restart_.state->header().device = device_;
  hot_restart_.state->header().plain = io_ == IoPath::plain ? 1 : 0;
  if (const auto file = open_abort_file()) TRY(options.descriptors->keep(kAbortName, file->get()));
  if (!session_->can_resend()) {
    LOG_WARN(
        "no hot restart: this kernel cannot resend FUSE requests (Linux 6.9 or later is required), so a "
        "crash of the node ends the mount");
    return boost::system::in_place_value;
  }
  TRY(options.descriptors->keep(kHotRestartStateName, hot_restart_.state->fd()));
  descriptors_ = options.descriptors;
  access_.set_descriptors(descriptors_);
  operations_.locks.persist_in(*descriptors_);
  return options.descriptors->keep(kConnectionName, device_fd);
}

MountImpl::~MountImpl() {
  if (auto stopped = stop(0); !stopped) LOG_ERROR("{}", stopped.error().to_string());
  invalidator_.stop();  // it uses the session, even after a failed hot restart
  abandoned_.poison();  // not in stop(), after which a primary captures its last commits
}

Result<void> MountImpl::unmount_patiently(int wait_ms) {
  const auto start = monotonic_now();
  const auto deadline = start + std::chrono::milliseconds(wait_ms);
  auto next_report =
      start + std::chrono::milliseconds(2 * kBusyRetry_ms);  // RELEASE can arrive after close() returns
  for (;;) {
    auto done = end_mount(false);
    if (done || done.error().code != Errc::busy) return done;
    const auto now = monotonic_now();
    if (now >= next_report || now >= deadline) {
      const std::string users = mount_users(mountpoint_, device_);
      LOG_WARN("mount point {} is in use by {}", mountpoint_,
               users.empty() ? "the kernel or another container" : users);
      next_report = now + std::chrono::milliseconds(kBusyReport_ms);
    }
    if (now >= deadline) return done;
    never_.wait_until(stop_mutex_, std::min(deadline, now + std::chrono::milliseconds(kBusyRetry_ms)));
  }
}

/// Returns true if the session has ended by itself.
bool MountImpl::end_session() {
  if (!session_) return false;
  const bool has_ended = session_->wait_ended(kEndDeadline_ms);
  if (!has_ended) {
    // The mount was detached with files open, or still exists in another mount namespace.
    if (!abort_connection())
      LOG_WARN("the FUSE connection could not be aborted; waiting until its last file is closed");
    while (!session_->wait_ended(kBusyReport_ms)) LOG_WARN("waiting for the mount's worker threads to end");
  }
  invalidator_.stop();
  operations_.locks.stop();
  operations_.dispatcher.drain();
  return has_ended;
}

Result<void> MountImpl::stop(int wait_ms) {
  stopping_.store(true);
  MutexLock lock(stop_mutex_);
  operations_.waiting_writes.stop();  // their clients keep the mount busy
  operations_.publisher.stop();
  if (!std::exchange(mounted_, false)) return boost::system::in_place_value;
  // From here on, killing the process ends the mount instead of causing a hot restart.
  if (descriptors_ != nullptr)
    for (const char* name : {kConnectionName, kHotRestartStateName}) descriptors_->drop(name);
  const bool is_aborted = session_ && session_->wait_ended(0);  // its handles are never released
  auto unmounted = unmount_patiently(is_aborted ? 0 : wait_ms);
  const bool was_unused = unmounted && !is_aborted;
  if (!unmounted && unmounted.error().code == Errc::busy) {
    LOG_WARN("detaching {} from the processes that still use it", mountpoint_);
    for (const std::string& path : indexes_in_use()) abandoned_.add(access_, path);
    unmounted = end_mount(true);
    if (session_ && !session_->wait_ended(0) && !abort_connection()) {
      LOG_WARN("the FUSE connection could not be aborted");
      abandoned_ = {};  // the connection now lasts until its last file is closed
    }
  }
  if (!unmounted && session_ && !session_->wait_ended(0) && !abort_connection()) {
    // Only the end of the process can stop the workers now. The next start recovers as after a crash.
    LOG_ERROR("cannot unmount {}: {}; ending the process", mountpoint_, unmounted.error().message);
    std::_Exit(EXIT_FAILURE);
  }
  if (end_session() && was_unused) note_mount_without_clients(operations_.parts.store, inode_mask_);
  return unmounted;
}

void MountImpl::drain_transactions(FunctionRef<bool()> is_late) {
  WaitingWrites& waiting = operations_.waiting_writes;
  waiting.pause(WaitingWrites::transaction);
  while ((waiting.has_tickets(WaitingWrites::transaction) || operations_.locks.has_write_transactions()) &&
         !is_late())
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  operations_.files.hold_back_writers(true);
  waiting.resume(WaitingWrites::transaction);
}

// A request keeps its ticket until the lock table has its transaction, so the tickets are tested first.
// Polling is acceptable once, at the end of the process.
// Changes of the tree pause only after the transactions have finished. A transaction may write a file, and a
// paused change locks its directory, which blocks the creation and removal of journals.
bool MountImpl::finish_writes(MonotonicTime deadline) {
  constexpr auto kMinimumWait = std::chrono::seconds(1);  // so that a long transaction fails no other write
  const auto finish = [&](WaitingWrites::Kind kind, FunctionRef<bool()> is_running) {
    operations_.waiting_writes.pause(kind);
    const MonotonicTime until = std::max(deadline, deadline_in(kMinimumWait));
    while (operations_.waiting_writes.has_tickets(kind) || is_running()) {
      if (monotonic_now() >= until) return false;
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
    return true;
  };
  const bool have_transactions_ended =
      finish(WaitingWrites::transaction, [this] { return operations_.locks.has_write_transactions(); });
  return finish(WaitingWrites::tree_change, [] { return false; }) && have_transactions_ended;
}

void MountImpl::beat() {
  if (!hot_restart_.state) return;
  std::uint64_t taken = 0;
  for (const auto& [name, count] : session_->request_counts()) taken += count;
  pollfd device{fuse_session_fd(session_->handle()), POLLIN, 0};
  const bool waiting = ::poll(&device, 1, 0) > 0 && (device.revents & POLLIN) != 0;
  if (!waiting || taken != taken_) hot_restart_.state->header().beats.fetch_add(1, std::memory_order_relaxed);
  taken_ = taken;
}

void MountImpl::on_session_end(std::function<void()> callback) {
  session_->on_end([this, callback = std::move(callback)] {
    if (!stopping_.load()) callback();
  });
}

void MountImpl::exchange_observer(Observer& next) {
  observers_.exchange(next);
  operations_.files.announce_opens();
  // Cached sizes may become stale under the new observer (Observer::changes_side_files).
  for (const InodeId node : nodes_.side_files()) invalidator_.attributes(node);
}

void MountImpl::invalidate_virtual(const std::string& path) {
  if (const auto node = nodes_.find_path(path)) invalidator_.post(*node);
}

}  // namespace

Result<MountHeartbeat> MountHeartbeat::open(int state_fd) {
  constexpr std::size_t kSize = sizeof(restart::StateHeader);
  void* memory = ::mmap(nullptr, kSize, PROT_READ | PROT_WRITE, MAP_SHARED, state_fd, 0);
  if (memory == MAP_FAILED) return errno_error("map the hot restart state", errno);
  return MountHeartbeat(Mapping(memory, kSize));
}

std::uint64_t MountHeartbeat::beats() const {
  return reinterpret_cast<restart::StateHeader*>(memory_.data())->beats.load(std::memory_order_relaxed);
}

void MountHeartbeat::mark_crashed() {
  reinterpret_cast<restart::StateHeader*>(memory_.data())->crashed.store(1);
}

bool Mount::is_hot_restart(const DescriptorStore* descriptors) {
  return descriptors != nullptr && descriptors->has(kConnectionName) &&
         descriptors->has(kHotRestartStateName);
}

Result<void> Mount::check_hot_restart(int state_fd) {
  return restart::State::check(state_fd);
}

Result<void> Mount::clear_mount_point(const std::string& mountpoint) {
  return detach_if_dead(mountpoint);
}

Result<std::unique_ptr<Mount>> Mount::start(const MountOptions& options, Observer& observer,
                                            VirtualFiles& virtual_files, ThreadPool& pool) {
  TRY_ASSIGN(BackingTree tree, BackingTree::open(options.backing_dir));
  TRY_ASSIGN(HotRestart hot_restart, HotRestart::prepare(options));
  // After a hot restart the existing mount is this node's own.
  auto mountpoint = hot_restart.is_inherited() ? resolve_mount_point(options.mountpoint)
                                               : check_mount_point(options.mountpoint, tree.directory());
  if (!mountpoint) return std::move(mountpoint).error();
  struct stat root{};
  if (const int err = tree.stat("", root); err != 0) return errno_error("stat " + tree.directory(), err);
  auto mount = std::make_unique<MountImpl>(std::move(tree), root.st_ino, std::move(hot_restart), observer,
                                           virtual_files, pool, options);
  if (const Result<void> served = mount->serve(options, std::move(*mountpoint)); served.has_error()) {
    if (::geteuid() != 0) LOG_WARN("{}", served.error().message);  // stop() may have to end the process
    return served.error();
  }
  return std::unique_ptr<Mount>(std::move(mount));
}

}  // namespace sluice::fuse
