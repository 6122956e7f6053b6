#include "csi/volume.h"

#include <csignal>
#include <thread>

#include "base/descriptor_passing.h"
#include "base/log.h"
#include "base/log_limiter.h"
#include "base/subprocess.h"
#include "csi/container.h"

namespace sluice::csi {
namespace {

/// A connection can wait in the queue until another pod's process has its PID. Always false before Linux 6.5.
bool has_peer_exited(int connection) {
  constexpr int kPeerPidfd = 77;  // SO_PEERPIDFD
  int process = -1;
  socklen_t size = sizeof process;
  if (::getsockopt(connection, SOL_SOCKET, kPeerPidfd, &process, &size) != 0) return errno != ENOPROTOOPT;
  return wait_readable(UniqueFd(process).get(), 0);
}

}  // namespace

std::shared_ptr<Volume> Volume::start(std::string path, UniqueFd listener) noexcept {
  (void)::signal(SIGURG, [](int) {});  // only a signal with a handler ends a lingering close
  // A failed allocation ends the plugin, and so does a thread that cannot start.
  // NOLINTNEXTLINE(bugprone-unhandled-exception-at-new)
  std::shared_ptr<Volume> volume(new Volume(std::move(path), listener.get()));
  std::thread server([volume, owned = std::move(listener)]() mutable {
    ::pthread_setname_np(::pthread_self(), "csi-volume");
    volume->serve_requests();
    owned.reset();
    volume->is_listener_closed_ = true;
  });
  std::thread([volume, server = std::move(server)]() mutable {
    volume->watch_container();
    for (; !volume->is_listener_closed_; std::this_thread::sleep_for(std::chrono::milliseconds(100)))
      ::pthread_kill(server.native_handle(), SIGURG);
    server.join();
  }).detach();
  return volume;
}

void Volume::stop() {
  MutexLock lock(mutex_);
  if (!std::exchange(stopped_, true)) ::shutdown(listener_, SHUT_RDWR);  // ends accept4()
  stopping_.notify_all();
}

bool Volume::pause() {
  MutexLock lock(mutex_);
  if (!stopped_) stopping_.wait_until(mutex_, deadline_in(std::chrono::milliseconds(250)));
  return !stopped_;
}

// The pause limits the work that a flood of connections causes.
void Volume::serve_requests() {
  LogLimiter limiter;
  do {
    const UniqueFd connection(::accept4(listener_, nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK));
    if (!connection) continue;
    if (const Result<void> answered = answer(connection.get()); answered.has_error()) {
      const std::string& reason = answered.error().message;
      if (limiter.admits(reason)) LOG_WARN("no mount in {}: {}", path_, reason);
      ignore_error(send_with_fd(connection.get(), -1, as_bytes(reason)), "the peer may have left");
    }
  } while (pause());
}

Result<void> Volume::answer(int connection) {
  ucred peer{};
  socklen_t size = sizeof peer;
  if (::getsockopt(connection, SOL_SOCKET, SO_PEERCRED, &peer, &size) != 0)
    return errno_error("identify the process", errno);
  if (has_peer_exited(connection)) return make_error(Errc::not_found, "the process has exited");
  TRY_ASSIGN(const FuseConnection fuse, mount_for(peer));
  TRY(send_with_fd(connection, fuse.device.get(), as_bytes(std::string_view("device"))));
  return send_with_fd(connection, fuse.abort_file.get(), as_bytes(std::string_view("abort")));
}

Result<FuseConnection> Volume::mount_for(const ucred& peer) {
  if (peer.uid == 0)  // see mount_fuse()
    return make_error(Errc::invalid_argument, "root may not serve a volume; set runAsUser to another user");
  if (peer.pid == 0)
    return make_error(Errc::unsupported, "the plugin cannot see the process; set hostPID in its DaemonSet");
  TRY_ASSIGN(std::string container, container_of(peer.pid));
  TRY(unmount_if_ended());
  MutexLock lock(mutex_);
  if (stopped_) return make_error(Errc::cancelled, "the volume has been removed");
  if (!container_.empty())
    return make_error(Errc::in_use,
                      "a running container has mounted the volume already; restart that container");
  TRY_ASSIGN(FuseConnection fuse, mount_fuse(path_, peer, container));
  container_ = std::move(container);
  LOG_INFO("mounted in {} for process {} of user {}", path_, peer.pid, peer.uid);
  return fuse;
}

// A killed server that waits for its own mount cannot exit before its connection is aborted, and the kubelet
// would wait for that container for ever. A pidfd reports only a complete exit, so this function polls.
void Volume::watch_container() {
  LogLimiter limiter;
  do {
    if (const Result<void> done = unmount_if_ended();
        done.has_error() && limiter.admits(done.error().message))
      LOG_ERROR("{}", done.error().message);
  } while (pause());
}

Result<void> Volume::unmount_if_ended() {
  std::string container;
  {
    MutexLock lock(mutex_);
    container = container_;
  }
  if (container.empty() || !has_ended(container)) return {};
  MutexLock lock(mutex_);
  if (stopped_ || container_ != container) return {};
  TRY(unmount_fuse(path_));
  container_.clear();
  LOG_INFO("unmounted in {}, because the container has ended", path_);
  return {};
}

}  // namespace sluice::csi
