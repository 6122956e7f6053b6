// `sluice mount`: loads the configuration, runs the node and the application, and handles signals.
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <memory>
#include <sstream>

#include "base/log.h"
#include "base/os.h"
#include "fuse/mount/mount.h"
#include "server/cli/commands.h"
#include "server/cli/mount_arguments.h"
#include "server/node.h"
#include "server/process/app_runner.h"
#include "server/process/init_process.h"
#include "server/supervisor/crash_note.h"
#include "server/supervisor/descriptor_link.h"
#include "server/supervisor/supervisor.h"
#include "server/supervisor/worker_process.h"

namespace sluice::server {
namespace {

constexpr int kSyncCheckMs = 20;  // the subscriber has no wakeup for "synced"

constexpr int kBeat_ms = 1000;
constexpr unsigned kMaxFailedHotRestarts = 10;

void log_wait_for_node(const Config& config, const Node& node) {
  if (config.exec.empty() || config.skip_sync) return;
  const NodeStatus status = node.summary();
  if (!status.ready())
    LOG_INFO("the application waits until this node is ready: {}", status.not_ready_reason());
}

// Runs the node as a worker, which the supervisor or systemd restarts with its stored descriptors.
class WorkerRun {
 public:
  WorkerRun(const Config& config, Signals& signals, Node& node, DescriptorLink& link)
      : config_(config), signals_(signals), node_(node), link_(link) {}

  // Returns the exit code when the node must stop.
  int run(bool is_hot_restart) {
    notify("READY=1");
    const Successor successor{link_.is_service_manager() ? Successor::service_manager : Successor::supervisor,
                              ::getppid()};
    if (link_.is_service_manager()) {
      record_crashes(node_.hot_restart_state());
      if (auto heartbeat = fuse::MountHeartbeat::open(node_.hot_restart_state()))
        heartbeat_ = std::move(*heartbeat);
    }
    bool synced = false;
    if (!is_hot_restart) log_wait_for_node(config_, node_);
    for (auto next_beat = monotonic_now();;) {
      const auto received = signals_.wait(synced ? kBeat_ms : kSyncCheckMs, node_.ended_fd());
      if (received.has_error()) {
        LOG_ERROR("{}", received.error().to_string());
        return kExitFailure;
      }
      std::uint64_t count = 0;
      if (::read(node_.ended_fd(), &count, sizeof count) == static_cast<ssize_t>(sizeof count)) {
        LOG_ERROR("the file system was unmounted or aborted externally; stopping");
        return kExitFailure;
      }
      if (*received && must_stop(**received)) return kExitOk;
      if (*received && (*received)->number == SIGHUP) (void)node_.reload_secrets();
      if (*received && (*received)->number == kDrainSignal && !link_.is_service_manager()) {
        node_.drain();
        notify("DRAINED=1");
      }
      if (*received && must_upgrade(**received)) upgrade();
      if (*received && (*received)->number == SIGUSR1) node_.note_refused_upgrade();  // from the supervisor
      if (!synced && node_.prepare_for_application()) {
        synced = true;
        if (!link_.is_service_manager()) notify("SYNCED=1");
      }
      const auto now = monotonic_now();
      if (now < next_beat) continue;
      node_.watch_connection(successor);
      next_beat = now + std::chrono::milliseconds(kBeat_ms);
      node_.beat();
      feed_watchdog();
    }
  }

 private:
  void notify(const std::string& text) {
    const auto sent = link_.notify(text);
    if (sent.has_error()) LOG_WARN("{}", sent.error().message);
  }

  // A signal to the process group, such as Ctrl-C, also reaches the supervisor. That process stops the
  // application first, and then this one.
  bool must_stop(const Signals::Received& signal) const {
    return is_stop(signal.number) && (config_.exec.empty() || signal.sender == ::getppid());
  }

  // The API sends the signal from this process. One to the process group is meant for the application.
  bool must_upgrade(const Signals::Received& signal) const {
    return signal.number == SIGUSR2 && (config_.exec.empty() || signal.sender == ::getpid());
  }

  // For WatchdogSec=.
  void feed_watchdog() {
    const std::uint64_t beats = heartbeat_ ? heartbeat_->beats() : beats_;
    if (std::exchange(beats_, beats) != beats) notify("WATCHDOG=1");
  }

  // systemd starts the installed program without a compatibility check, so check before exiting.
  void upgrade() {
    if (!link_.is_service_manager()) {
      notify("UPGRADE=1");
      return;
    }
    std::string path = std::filesystem::read_symlink("/proc/self/exe").string();
    constexpr std::string_view kReplaced = " (deleted)";
    if (path.ends_with(kReplaced)) path.resize(path.size() - kReplaced.size());
    const UniqueFd program(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
    if (!program || !accepts_state(program.get(), node_.hot_restart_state()) ||
        node_.reload_secrets().has_error()) {
      LOG_ERROR("no upgrade: {} cannot take over from this node", path);
      node_.note_refused_upgrade();
      return;
    }
    LOG_INFO("exiting so that systemd starts {}", path);
    ::kill(::getpid(), SIGKILL);
  }

  const Config& config_;
  Signals& signals_;
  Node& node_;
  DescriptorLink& link_;
  std::optional<fuse::MountHeartbeat> heartbeat_;  ///< systemd only
  std::uint64_t beats_ = 0;
};

class MountRun {
 public:
  MountRun(const Config& config, Signals& signals, Node& node)
      : config_(config), signals_(signals), node_(node) {}

  // Returns the exit code when the node must stop.
  int run() {
    if ((!config_.exec.empty() || config_.promote) && !config_.skip_sync && !wait_ready()) return stop_code_;
    const bool candidate = config_.is_candidate();
    std::vector<const ExecCommand*> commands;
    for (const ExecCommand& command : config_.exec)
      if (!command.if_candidate || candidate) commands.push_back(&command);
    if (commands.empty()) return wait_for_stop();
    for (std::size_t i = 0; i < commands.size(); ++i) {
      const int code = run_application(*commands[i]);
      // Every command but the last is a setup step and must succeed.
      if (code != 0 || i + 1 == commands.size() || interrupted_) return code;
    }
    return kExitOk;
  }

 private:
  bool wait_ready() {
    log_wait_for_node(config_, node_);
    for (;;) {
      if (node_.prepare_for_application()) return true;
      const auto received = signals_.wait(kSyncCheckMs, node_.ended_fd());
      if (received.has_error()) {
        LOG_ERROR("{}", received.error().to_string());
        stop_code_ = kExitFailure;
      }
      if (received.has_error() || node_ended()) return false;
      tell_node(*received);
      if (*received && is_stop((*received)->number)) return false;
    }
  }

  int wait_for_stop() {
    for (;;) {
      const auto received = signals_.wait(-1, node_.ended_fd());
      if (received.has_error()) {
        LOG_ERROR("{}", received.error().to_string());
        return kExitFailure;
      }
      if (node_ended()) return kExitFailure;
      tell_node(*received);
      if (*received && is_stop((*received)->number)) return kExitOk;
    }
  }

  int run_application(const ExecCommand& command) {
    auto child = Child::start(command.argv);
    if (child.has_error()) {
      LOG_ERROR("{}", child.error().message);
      return child.error().code == Errc::not_found ? kExitNotFound : kExitNotExecutable;
    }
    LOG_INFO("started {} as process {}", command.argv[0], child->pid());
    bool sent_sigterm = false;
    for (;;) {
      if (const auto code = child->try_wait()) {
        LOG_INFO("{} ended with status {}", command.argv[0], *code);
        return sent_sigterm && *code == 0 ? kExitFailure : *code;
      }
      const auto received = signals_.wait(-1, sent_sigterm ? -1 : node_.ended_fd());
      if (received.has_error()) {
        LOG_ERROR("{}", received.error().to_string());
        child->signal(SIGTERM);
        return kExitFailure;
      }
      if (!sent_sigterm && node_ended()) {
        sent_sigterm = true;
        child->signal(SIGTERM);
      }
      tell_node(*received);
      // SIGHUP would end most applications, and with them the node.
      if (!*received || (*received)->number == SIGCHLD || (*received)->number == SIGHUP) continue;
      if (is_stop((*received)->number) && !std::exchange(interrupted_, true)) node_.drain();
      if (!(*received)->from_terminal) child->signal((*received)->number);
    }
  }

  void tell_node(const std::optional<Signals::Received>& received) {
    if (received && received->number == SIGHUP) (void)node_.reload_secrets();
    // Restarts the connection watcher if that is the child that exited.
    if (received && received->number == SIGCHLD) node_.watch_connection({});
  }

  bool node_ended() {
    std::uint64_t count = 0;
    if (::read(node_.ended_fd(), &count, sizeof count) != static_cast<ssize_t>(sizeof count)) return false;
    LOG_ERROR("{} was unmounted or aborted externally; stopping", config_.mountpoint);
    stop_code_ = kExitFailure;
    return true;
  }

  const Config& config_;
  Signals& signals_;
  Node& node_;
  bool interrupted_ = false;
  int stop_code_ = kExitOk;
};

/// Asks the service manager or the supervisor for more time to start.
constexpr const char* kExtendTimeout = "EXTEND_TIMEOUT_USEC=30000000";

bool was_told_to_stop(Signals& signals) {
  const auto received = signals.wait(0);
  return received.has_value() && *received && is_stop((*received)->number);
}

int report_failed_start(const Error& error) {
  if (error.code == Errc::cancelled) {
    LOG_INFO("{}", error.message);
    return kExitOk;
  }
  LOG_ERROR("cannot start: {}", error.message);
  return error.code == Errc::invalid_argument ? kExitUsage : kExitFailure;
}

// Open databases take a handful of descriptors each, and the usual soft limit is for programs that use
// select(2).
void raise_file_limit() {
  rlimit limit{};
  if (::getrlimit(RLIMIT_NOFILE, &limit) != 0 || limit.rlim_cur == limit.rlim_max) return;
  limit.rlim_cur = limit.rlim_max;
  ::setrlimit(RLIMIT_NOFILE, &limit);
}

// Returns `code`, or kExitFailure if `code` is kExitOk and stopping fails.
int stop_node(Node& node, int code) {
  const auto stopped = node.stop();
  if (stopped.has_error()) {
    LOG_ERROR("stopping: {}", stopped.error().message);
    return code == kExitOk ? kExitFailure : code;
  }
  LOG_INFO("stopped");
  return code;
}

// Raises this thread's priority during a hot restart, while applications are blocked on the mount. New
// threads and processes do not inherit the priority. Has no effect without the privilege.
class PriorityBoost {
 public:
  explicit PriorityBoost(bool wanted) {
    const sched_param ordinary{};
    errno = 0;
    if (!wanted || ::getpriority(PRIO_PROCESS, 0) != 0 || errno != 0) return;
    if (::sched_setscheduler(0, SCHED_OTHER | SCHED_RESET_ON_FORK, &ordinary) != 0) return;
    boosted_ = ::setpriority(PRIO_PROCESS, 0, kHighestPriority) == 0;
  }
  ~PriorityBoost() {
    if (boosted_) ::setpriority(PRIO_PROCESS, 0, 0);
  }
  PriorityBoost(const PriorityBoost&) = delete;
  PriorityBoost& operator=(const PriorityBoost&) = delete;

 private:
  static constexpr int kHighestPriority = -20;
  bool boosted_ = false;
};

Result<std::unique_ptr<Node>> start_worker_node(const Config& config, Signals& signals,
                                                DescriptorLink& link) {
  const PriorityBoost priority(fuse::Mount::is_hot_restart(&link));
  return Node::start(config, &link, [&] {
    (void)link.notify(kExtendTimeout);
    return !was_told_to_stop(signals);
  });
}

// SIGKILL to `sluice mount` must end the node, with or without hot restart.
void die_with_supervisor(const DescriptorLink& link) {
  if (link.is_service_manager()) return;
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  pollfd supervisor{link.supervisor_fd(), 0, 0};
  if (::poll(&supervisor, 1, 0) > 0) ::raise(SIGKILL);  // it died before prctl()
}

int run_worker(const Config& config, Signals& signals, DescriptorLink& link) {
  die_with_supervisor(link);
  const bool is_hot_restart = fuse::Mount::is_hot_restart(&link);
  auto node = start_worker_node(config, signals, link);
  if (node.has_error()) return report_failed_start(node.error());
  die_with_supervisor(link);  // the search for orphans has changed the fsuid, which clears the setting
  // Unclaimed descriptors belong to databases that were removed as the previous worker died. The abort file
  // must stay in the store.
  const UniqueFd abort_file = link.take(kAbortName);
  link.drop_unclaimed();
  const int code = WorkerRun(config, signals, **node, link).run(is_hot_restart);
  const auto sent = link.notify("STOPPING=1");
  if (sent.has_error()) LOG_WARN("{}", sent.error().message);
  return stop_node(**node, code);
}

// If this process cannot resume from the descriptors in systemd's store, aborts the old connection so that
// the node starts cold. Otherwise systemd would retry forever while applications wait.
void discard_unusable_state(DescriptorLink& link) {
  if (fuse::Mount::is_hot_restart(&link)) {
    const int state = link.peek(fuse::kHotRestartStateName);
    auto possible = fuse::Mount::check_hot_restart(state);
    if (possible && fuse::Mount::failed_hot_restarts(state) >= kMaxFailedHotRestarts)
      possible = make_error(Errc::unavailable,
                            fmt::format("{} processes in a row failed to start", kMaxFailedHotRestarts));
    if (possible) return;
    LOG_ERROR("the mount cannot be taken over; clients must reopen their databases: {}",
              possible.error().message);
    if (::write(link.peek(kAbortName), "1", 1) != 1)
      LOG_WARN("the FUSE connection could not be aborted (errno {})", errno);
  }
  link.drop_unclaimed();
}

// The node reports any problem with the path. Only mkdir(2) is safe here: a stat(2) of a mount that awaits a
// hot restart would block.
void create_mount_point(const std::filesystem::path& path) {
  if (::mkdir(path.c_str(), 0755) == 0 || errno != ENOENT) return;
  create_mount_point(path.parent_path());
  ::mkdir(path.c_str(), 0755);
}

// A worker uses the configuration file as its supervisor read it. An edited file could make every hot restart
// fail, or contradict the options of the existing mount.
Result<Config> load_config(MountArguments& arguments, DescriptorLink* link) {
  if (const UniqueFd saved = link != nullptr ? link->take(kConfigName) : UniqueFd()) {
    TRY_ASSIGN(const std::uint64_t size, file_size(saved.get(), kConfigName));
    Bytes text(size);
    TRY(read_full(saved.get(), 0, text, kConfigName));
    arguments.config_text = as_text(text);
  }
  TRY(read_config_file(arguments));
  return make_config(arguments);
}

int run_mount(MountArguments arguments) {
  if (const std::optional<int> code = run_as_init()) return *code;
  raise_file_limit();
  std::unique_ptr<DescriptorLink> link = DescriptorLink::from_environment();
  auto config = load_config(arguments, link.get());
  if (config.has_error()) {
    std::istringstream errors(config.error().message);
    for (std::string line; std::getline(errors, line);) print_error(line);
    return kExitUsage;
  }
  if (!link) {
    for (const std::string& warning : config->warnings) print_error("warning: " + warning);
    create_mount_point(config->mountpoint);
  }
  if (config->hot_restart == HotRestartMode::process && !link) {
    init_logging({.json = config->log_json, .debug = config->debug});
    return run_supervisor(*config, arguments.config_text.value_or(""));
  }
  if (config->hot_restart == HotRestartMode::systemd) {
    auto store = DescriptorLink::to_service_manager();
    if (store.has_error()) {
      print_error(store.error().message);
      return kExitUsage;
    }
    link = std::move(*store);
  }
  const ServiceManager service_manager;
  auto signals = Signals::create();
  if (signals.has_error()) {
    print_error(signals.error().message);
    return kExitFailure;
  }
  init_logging({.json = config->log_json, .debug = config->debug});
  if (link && link->is_service_manager()) {
    if (const auto exited = ConnectionWatch::await_end(*link); exited.has_error()) {
      LOG_ERROR("cannot start: {}", exited.error().message);
      return kExitFailure;
    }
    discard_unusable_state(*link);
  }
  if (link) return run_worker(*config, *signals, *link);
  auto node = Node::start(*config, nullptr, [&] {
    service_manager.notify(kExtendTimeout);
    return !was_told_to_stop(*signals);
  });
  if (node.has_error()) {
    const int code = report_failed_start(node.error());
    if (code != kExitOk && !config->exit_on_error) wait_after_failed_start(*signals);
    return code;
  }
  service_manager.notify("READY=1");
  const int code = MountRun(*config, *signals, **node).run();
  service_manager.notify("STOPPING=1");
  return stop_node(**node, code);
}

}  // namespace

void add_mount_command(CLI::App& app, std::vector<std::string> application, Command& selected) {
  auto* mount = app.add_subcommand("mount", "Run a node: mount, replicate, serve the API");
  auto arguments = std::make_shared<MountArguments>();
  arguments->application = std::move(application);
  add_mount_options(mount, *arguments);
  mount->footer(
      "To run an application once the node is ready: sluice mount ... -- APP ARG...\n"
      "Sluice forwards signals to the application, except SIGHUP, and exits with its status.\n"
      "SIGHUP reloads the certificates and tokens.");
  mount->callback([arguments, &selected] { selected = [arguments] { return run_mount(*arguments); }; });
}

}  // namespace sluice::server
