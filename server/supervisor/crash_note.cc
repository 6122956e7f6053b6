#include "server/supervisor/crash_note.h"

#include <csignal>

#include "base/log.h"
#include "fuse/mount/mount.h"

namespace sluice::server {
namespace {

fuse::MountHeartbeat* crash_heartbeat = nullptr;  // never freed

void crashed(int number) {
  crash_heartbeat->mark_crashed();  // a single store, so async-signal-safe
  std::raise(number);               // delivered on return; SA_RESETHAND has restored the default action
}

}  // namespace

void record_crashes(int hot_restart_state) {
  auto opened = fuse::MountHeartbeat::open(hot_restart_state);
  if (opened.has_error()) {
    LOG_WARN("{}", opened.error().message);
    return;
  }
  crash_heartbeat = new fuse::MountHeartbeat(std::move(*opened));
  struct sigaction action {};
  action.sa_handler = crashed;
  action.sa_flags = SA_RESETHAND;
  for (const int number : {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGABRT}) ::sigaction(number, &action, nullptr);
}

}  // namespace sluice::server
