#include "server/supervisor/crash_note.h"

#include <csignal>

#include "base/log.h"
#include "fuse/mount/mount.h"

namespace sluice::server {
namespace {

fuse::MountPulse* crash_pulse = nullptr;  // as long as the process lives

void crashed(int number) {
  crash_pulse->suspect();  // one store
  std::raise(number);      // with its default, which SA_RESETHAND has restored, as soon as this returns
}

}  // namespace

void note_crashes(int hot_restart_state) {
  auto opened = fuse::MountPulse::open(hot_restart_state);
  if (opened.has_error()) {
    LOG_WARN("{}", opened.error().message);
    return;
  }
  crash_pulse = new fuse::MountPulse(std::move(*opened));
  struct sigaction action {};
  action.sa_handler = crashed;
  action.sa_flags = SA_RESETHAND;
  for (const int number : {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGABRT}) ::sigaction(number, &action, nullptr);
}

}  // namespace sluice::server
