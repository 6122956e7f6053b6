// Replaces the implementation of fuse::Mount, so that server::Node runs without the kernel. The applications
// are SQLite connections in this process (tests/fault/powerloss/app_mount.h).
#include "fuse/mount/mount.h"

#include <fcntl.h>

#include <cerrno>
#include <thread>

#include "fuse/files/kind.h"
#include "fuse/observer_switch.h"
#include "server/maintenance/database_files.h"
#include "server/process/connection_watch.h"
#include "tests/fault/powerloss/app_mount.h"
#include "tests/unit/apply/support.h"

namespace sluice::fuse {
namespace {

using powerloss::AppMount;
constexpr auto kHoldBack = std::chrono::milliseconds(1);

Error not_simulated(const std::string& what) {
  return make_error(Errc::unsupported, what + " is not simulated");
}

/// The node's own access to the mount. Reports each open to the observer.
class OwnAccess final : public storage::MountAccess {
 public:
  OwnAccess(const MountOptions& options, ObserverSwitch& observers)
      : mountpoint_(options.mountpoint), directory_(options.backing_dir), observers_(observers) {}

  Result<UniqueFd> open(const std::string& path, int flags, unsigned mode) override {
    TRY_ASSIGN(UniqueFd fd, directory_.open(path, flags, mode));
    const auto side = side_file(path);
    Op op;
    op.kind = OpKind::open;
    op.file = side ? side->kind : FileKind::database;
    op.path = path;
    op.database = side ? side->base : std::string_view(path);
    op.write_access = (flags & O_ACCMODE) != O_RDONLY;
    op.own = true;
    ObserverSwitch::Use(observers_)->opened(op);
    return fd;
  }
  Result<UniqueFd> open_backing(const std::string& path, int flags, unsigned mode) override {
    return directory_.open_backing(path, flags, mode);
  }
  Result<void> truncate(int mount_fd, std::uint64_t size) override {
    return directory_.truncate(mount_fd, size);
  }
  Result<void> supersede(const std::string& name, FunctionRef<Result<void>()> change) override {
    AppMount::instance().fence(mountpoint_, name);
    return change();
  }
  void invalidate(const std::string&, std::uint64_t, std::uint64_t) override {}
  void invalidate_entry(const std::string&) override {}
  std::string backing_path(const std::string& path) const override { return directory_.backing_path(path); }
  bool passthrough() const override { return true; }

 private:
  const std::string mountpoint_;
  storage::apply_test::PlainDirAccess directory_;
  ObserverSwitch& observers_;
};

/// Passes application operations to the observer of the node's current role.
class SimMount final : public Mount, private Observer {
 public:
  SimMount(const MountOptions& options, Observer& observer)
      : mountpoint_(options.mountpoint),
        backing_(options.backing_dir),
        observers_(observer),
        access_(options, observers_) {
    AppMount::instance().serve(mountpoint_, backing_, this);
    AppMount::instance().before_open(mountpoint_, [this](const Op& op) { return before_open(op); });
  }

  storage::MountAccess& access() override { return access_; }
  IoPath io_path() const override { return IoPath::native; }
  int hot_restart_state() const override { return -1; }
  Result<void> stop(int) override {
    AppMount::instance().serve(mountpoint_, backing_, nullptr);
    AppMount::instance().before_open(mountpoint_, [](const Op&) { return ENOTCONN; });
    return {};
  }
  Result<UniqueFd> open_abort_file() const override { return not_simulated("aborting"); }
  Result<UniqueFd> duplicate_connection() const override { return not_simulated("/dev/fuse"); }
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
  std::set<std::string> databases_in_use() const override {
    std::set<std::string> names;
    AppMount::instance().for_each_open(mountpoint_, [&](const Op& op) { names.emplace(op.database); });
    return names;
  }
  Result<void> see_wal_writes(const std::string&) override {
    return {};
  }  // the only client is disconnected while it requests a halt
  void invalidate_virtual(const std::string&) override {}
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
    return ObserverSwitch::Use(observers_)->run(op, perform);
  }
  void opened(const Op& op) override { ObserverSwitch::Use(observers_)->opened(op); }
  void released(const Op& op) override { ObserverSwitch::Use(observers_)->released(op); }
  bool writable() const override { return true; }
  bool needs_wal_writes(std::string_view database) override {
    return ObserverSwitch::Use(observers_)->needs_wal_writes(database);
  }

  const std::string mountpoint_;
  const std::string backing_;
  ObserverSwitch observers_;
  OwnAccess access_;
  bool hold_back_ = false;
};

}  // namespace

Result<std::unique_ptr<Mount>> Mount::start(const MountOptions& options, Observer& observer, VirtualFiles&,
                                            ThreadPool&) {
  std::unique_ptr<Mount> mount = std::make_unique<SimMount>(options, observer);
  if (options.before_serving) TRY(options.before_serving(mount->access()));
  return mount;
}
bool Mount::is_hot_restart(const DescriptorStore*) {
  return false;
}
Result<void> Mount::clear_mount_point(const std::string&) {
  return {};
}

}  // namespace sluice::fuse

namespace sluice::server {

/// There is no process that could outlive this one.
void ConnectionWatch::keep_up(fuse::Mount&, DescriptorStore*, const Successor&, const std::string&) {}

Result<std::string> integrity_check_in_child(const std::string&, const std::function<bool()>&) {
  return make_error(Errc::unsupported, "helper processes are not simulated");
}
Result<void> restore_in_child(const std::string&, const std::string&, const std::string&, bool,
                              const std::function<bool()>&) {
  return make_error(Errc::unsupported, "importing is not simulated");
}

}  // namespace sluice::server
