#include "server/supervisor/connection_watch.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <string>

#include "base/log.h"
#include "base/os.h"
#include "base/subprocess.h"
#include "server/supervisor/worker_process.h"
#include "storage/store.h"

namespace sluice::server {
namespace {

// Time for the node to exit unaided. A large process needs a moment to release its memory.
constexpr int kGrace_ms = 250;
constexpr int kAttempts = 100;

Result<void> overwrite_life_file(const std::string& path, std::string_view state) {
  UniqueFd file;
  const int err = confined::open_regular(confined::absolute(path), O_WRONLY, 0, file);
  if (err == ENOENT) return {};
  if (err != 0) return errno_error("open " + path, err);
  return write_full(file.get(), 0, as_bytes(state), path);
}

}  // namespace

Result<pid_t> ConnectionWatch::start(fuse::Mount& mount, DescriptorStore* descriptors,
                                     const std::string& life) {
  TRY_ASSIGN(abort_file_, mount.open_abort_file());
  SpawnOptions options;
  options.argv = {"internal-watch", std::to_string(::getpid())};
  options.subcommand = true;
  options.signals = ChildSignals::blocked;  // it must outlive the node, and takes SIGUSR1 by sigtimedwait
  options.descriptors[kWatchedConnection] = abort_file_.get();
  if (descriptors != nullptr) options.argv.push_back(std::to_string(::getppid()));
  if (!life.empty()) {
    TRY(overwrite_life_file(life, storage::kAlive));  // clear an earlier mark
    options.argv.insert(options.argv.end(), {"--life", life});
  }
  return spawn_process(std::move(options));
}

void ConnectionWatch::keep_up(fuse::Mount& mount, DescriptorStore* descriptors, const std::string& life) {
  if (process_ < 0) return;
  if (process_ > 0) {
    int status = 0;
    if (::waitpid(process_, &status, WNOHANG) != process_) return;
    if (!WIFSIGNALED(status)) {
      process_ = -1;  // the watcher failed and has printed the reason
      return;
    }
    LOG_WARN("the connection watcher was killed; starting another");
  }
  const auto started = start(mount, descriptors, life);
  if (started.has_error())
    LOG_WARN("cannot start the connection watcher, so killing this node may hang its mount: {}",
             started.error().to_string());
  process_ = started.has_error() ? -1 : *started;
}

Result<void> record_exit(const std::string& life) {
  return overwrite_life_file(life, storage::kEnded);
}

Result<void> watch_connection(pid_t parent, pid_t supervisor) {
  const UniqueFd process = open_pidfd(parent);
  if (!process) return errno == ESRCH ? Result<void>() : errno_error("pidfd_open", errno);
  sigset_t death_signal;
  sigemptyset(&death_signal);
  sigaddset(&death_signal, SIGUSR1);
  // The signal arrives when the node's main thread exits, before the whole process has exited.
  if (::prctl(PR_SET_PDEATHSIG, SIGUSR1) != 0) return errno_error("prctl(PR_SET_PDEATHSIG)", errno);
  // No signal arrives if the main thread itself is blocked on the mount, as it can be during startup, so poll
  // as well.
  constexpr timespec kPollInterval{0, 250'000'000};
  while (::getppid() == parent && !is_dying(parent) &&
         ::sigtimedwait(&death_signal, nullptr, &kPollInterval) < 0) {
    if (errno != EINTR && errno != EAGAIN) return errno_error("sigtimedwait", errno);
  }
  const auto is_supervised = [supervisor] { return supervisor > 0 && !is_dying(supervisor); };
  // The kernel notifies the supervisor only after all threads have exited. Wake it now.
  if (is_supervised()) ::kill(supervisor, SIGCHLD);
  for (int attempt = 0; attempt < kAttempts; ++attempt) {
    if (wait_readable(process.get(), kGrace_ms)) return {};
    if (is_supervised() || exit_blocker(parent) == ExitBlocker::dump) {
      attempt = 0;
      continue;
    }
    LOG_WARN("sluice (process {}) was killed but is blocked on its own mount: aborting the connection",
             parent);
    if (::write(kWatchedConnection, "1", 1) < 0 && errno != ENOENT)
      return errno_error("abort the connection", errno);
  }
  return make_error(Errc::deadline, "process " + std::to_string(parent) + " did not exit after the abort");
}

}  // namespace sluice::server
