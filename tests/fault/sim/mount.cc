// Without `--files`, a stand-in replaces fuse::Mount, and the applications are SQLite connections that call
// the node's observer directly (tests/fault/powerloss/app_mount.h).
#include "fuse/mount/mount.h"

#include <fcntl.h>

#include <cerrno>
#include <thread>

#include "fuse/observer_switch.h"
#include "server/maintenance/database_files.h"
#include "server/supervisor/connection_watch.h"
#include "tests/fault/powerloss/app_mount.h"
#include "tests/fault/sim/kernel_mount.h"
#include "tests/fault/sim/mount.h"
#include "tests/fault/sim/served_locks.h"
#include "tests/fault/sim/wrap.h"
#include "tests/unit/apply/support.h"

namespace sluice::fuse {
namespace {

using powerloss::AppMount;
constexpr auto kHoldBack = std::chrono::milliseconds(1);
bool hides_forwarding_errors = false;
thread_local unsigned operations_until_kill = 0;

Error not_simulated(const std::string& what) {
  return make_error(Errc::unsupported, what + " is not simulated");
}

/// The node's own access to the mount.
class OwnAccess final : public storage::MountAccess {
 public:
  explicit OwnAccess(const MountOptions& options)
      : mountpoint_(options.mountpoint),
        serves_locks_(options.serves_locks),
        directory_(options.backing_dir) {}

  Result<UniqueFd> open(const std::string& path, int flags, unsigned mode) override {
    TRY_ASSIGN(UniqueFd fd, directory_.open(path, flags, mode));
    AppMount::instance().adopt(mountpoint_, path, flags, fd.get());
    return fd;
  }
  Result<UniqueFd> open_root() override { return open("", O_RDONLY | O_DIRECTORY, 0); }
  bool serves_locks() const override { return serves_locks_; }
  Result<UniqueFd> open_backing(const std::string& path, int flags, unsigned mode) override {
    return directory_.open_backing(path, flags, mode);
  }
  Result<void> truncate(int mount_fd, std::uint64_t size) override {
    if (AppMount::instance().truncate(mount_fd, static_cast<off_t>(size)) == 0) return {};
    return errno_error("ftruncate through the mount", errno);
  }
  Result<void> supersede(const std::string& name, FunctionRef<Result<void>()> change) override {
    AppMount::instance().fence(mountpoint_, name);
    return change();
  }
  Result<void> advance_change_counter(const std::string& name, FunctionRef<Result<void>()> change) override {
    return AppMount::instance().advance_change_counter(mountpoint_, name, change);
  }
  bool has_clients(const std::string& path) const override {
    bool found = false;
    AppMount::instance().for_each_open(mountpoint_,
                                       [&](const Op& op) { found |= !op.own && op.path == path; });
    return found;
  }
  bool has_writers(const std::string& path) const override {
    bool found = false;
    AppMount::instance().for_each_open(
        mountpoint_, [&](const Op& op) { found |= !op.own && op.write_access && op.path == path; });
    return found;
  }
  void invalidate(const std::string&, std::uint64_t, std::uint64_t) override {}
  void invalidate_entry(const std::string&) override {}
  std::string backing_path(const std::string& path) const override { return directory_.backing_path(path); }
  bool passthrough() const override { return true; }

 private:
  const std::string mountpoint_;
  const bool serves_locks_;
  storage::apply_test::PlainDirAccess directory_;
};

/// Passes application operations to the observer of the node's current role.
class SimMount final : public Mount, private Observer, private SideFileObserver {
 public:
  SimMount(const MountOptions& options, Observer& observer)
      : mountpoint_(options.mountpoint),
        backing_(options.backing_dir),
        observers_(observer),
        access_(options) {
    AppMount::instance().serve(mountpoint_, backing_, this);
    AppMount::instance().serve_locks(mountpoint_, options.serves_locks ? &locks_ : nullptr);
    AppMount::instance().before_open(mountpoint_, [this](const Op& op) { return before_open(op); });
  }

  storage::MountAccess& access() override { return access_; }
  IoPath io_path() const override { return IoPath::native; }
  Result<void> stop(int) override {
    AppMount::instance().serve(mountpoint_, backing_, nullptr);
    AppMount::instance().serve_locks(mountpoint_, nullptr);
    releases_.stop();
    AppMount::instance().before_open(mountpoint_, [](const Op&) { return ENOTCONN; });
    return {};
  }
  Result<UniqueFd> open_abort_file() const override { return not_simulated("aborting"); }
  void beat() override {}
  void on_session_end(std::function<void()>) override {}

  void exchange_observer(Observer& next) override {
    observers_.exchange(next);
    const ObserverSwitch::Use observer(observers_);
    AppMount::instance().for_each_open(mountpoint_, [&](const Op& op) { observer->opened(op); });
  }
  void hold_back_writers(bool hold, MonotonicTime deadline) override {
    hold_back_ = hold;
    if (hold) observers_.drain(deadline);
  }
  void drain_transactions(FunctionRef<bool()>) override {}     // each client uses one database at a time
  bool finish_writes(MonotonicTime) override { return true; }  // the simulator upgrades no node
  std::uint64_t ended_writes() const override { return 0; }    // the simulator has no proxy
  std::uint64_t refused_writes() const override { return 0; }
  std::set<std::string> databases_in_use() const override {
    std::set<std::string> names;
    AppMount::instance().for_each_open(mountpoint_, [&](const Op& op) {
      if (!op.own) names.emplace(op.database);
    });
    return names;
  }
  void allow_wal_passthrough(bool) override {}
  std::set<std::string> passthrough_wals() const override { return {}; }
  void invalidate_virtual(const std::string&) override {}
  void adopt_open_copies() override {}
  void await_invalidations() override {}
  std::map<std::string, std::uint64_t> request_counts() const override { return {}; }
  LatencyCounts request_latency() const override { return {}; }

 private:
  int before_open(const Op& op) {
    while (op.write_access && hold_back_) std::this_thread::sleep_for(kHoldBack);
    return run(op, [] { return 0; });
  }

  // Observer
  bool can_run_inline(const Op&) override { return true; }
  int run(const Op& op, FunctionRef<int()> perform) override {
    if (!op.own && operations_until_kill != 0 && --operations_until_kill == 0) throw sim::ClientKilled();
    const ObserverSwitch::Use observer(observers_);
    const int err = observer->run(op, perform);
    const bool forwarding_failed = err == EIO && op.file == FileKind::wal && observer->changes_side_files();
    return forwarding_failed && hides_forwarding_errors ? perform() : err;
  }
  void opened(const Op& op) override { ObserverSwitch::Use(observers_)->opened(op); }
  void released(const Op& op) override {
    if (!op.own) return ObserverSwitch::Use(observers_)->released(op);
    // The kernel sends RELEASE after close(2) has returned, so the node may close a file with a mutex held.
    releases_.post(
        [this, late = op, path = std::string(op.path), database = std::string(op.database)]() mutable {
          late.path = path;
          late.database = database;
          ObserverSwitch::Use(observers_)->released(late);
        });
  }
  std::shared_ptr<const storage::PendingFile> pending_file(std::string_view database) override {
    return ObserverSwitch::Use(observers_)->pending_file(database);
  }
  SideFileObserver& side_files() override { return *this; }
  bool needs_wal_writes(std::string_view database) override {
    return access_.serves_locks() || ObserverSwitch::Use(observers_)->side_files().needs_wal_writes(database);
  }

  const std::string mountpoint_;
  const std::string backing_;
  ObserverSwitch observers_;
  bool hold_back_ = false;
  OwnAccess access_;
  sim::ServedLocks locks_{observers_};
  ThreadPool releases_{"release", 1};
};

}  // namespace

WRAP(Result<std::unique_ptr<Mount>>, start, (const MountOptions&, Observer&, VirtualFiles&, ThreadPool&),
     "_ZN6sluice4fuse5Mount5startERKNS0_12MountOptionsERNS0_8ObserverERNS0_12VirtualFilesERNS_10ThreadPoolE");
Result<std::unique_ptr<Mount>> wrapped_start(const MountOptions& options, Observer& observer,
                                             VirtualFiles& virtual_files, ThreadPool& pool) {
  if (sim::KernelMount::is_installed()) {
    sim::add_kernel_mount(sim::Scheduler::instance().machine(), *options.store, options.mountpoint);
    return real_start(options, observer, virtual_files, pool);
  }
  std::unique_ptr<Mount> mount = std::make_unique<SimMount>(options, observer);
  if (options.before_serving) TRY(options.before_serving(mount->access()));
  return mount;
}

}  // namespace sluice::fuse

void sluice::sim::kill_client_at(unsigned n) {
  fuse::operations_until_kill = n;
}

void sluice::sim::hide_forwarding_errors(bool hide) {
  fuse::hides_forwarding_errors = hide;
}

namespace sluice::server {

/// There is no process that could outlive this one.
void ConnectionWatch::keep_up(fuse::Mount&, DescriptorStore*, const std::string&) {}

Result<std::string> integrity_check_in_child(const std::string&, const std::function<bool()>&) {
  return make_error(Errc::unsupported, "helper processes are not simulated");
}
Result<std::string> quick_check_in_child(const std::string&, const std::function<bool()>&) {
  return make_error(Errc::unsupported, "helper processes are not simulated");
}
Result<void> finish_undo_in_child(const std::string&, const std::function<bool()>&) {
  return make_error(Errc::unsupported, "the simulator starts no processes");
}

Result<void> restore_in_child(const std::string&, const std::string&, const std::string&, bool,
                              const std::function<bool()>&) {
  return make_error(Errc::unsupported, "importing is not simulated");
}

}  // namespace sluice::server
