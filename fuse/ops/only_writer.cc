#include "fuse/ops/only_writer.h"

#include <unistd.h>

#include <fstream>

#include "base/subprocess.h"

namespace sluice::fuse {
namespace {

/// The process of a thread, and the parent of that process. Zeros if /proc lacks the thread.
std::pair<pid_t, pid_t> process_and_parent(pid_t thread) {
  std::pair<pid_t, pid_t> found;
  std::ifstream status("/proc/" + std::to_string(thread) + "/status");
  for (std::string line; std::getline(status, line);) {
    const auto number = [&line] {
      return parse_integer<pid_t>(line.substr(line.find('\t') + 1)).value_or(0);
    };
    if (line.starts_with("Tgid:")) found.first = number();
    if (line.starts_with("PPid:")) found.second = number();
  }
  return found;
}

}  // namespace

void OnlyWriter::forget_exited() {
  if (process_ != 0 && wait_readable(pidfd_.get(), 0)) process_ = 0;
}

int OnlyWriter::set(const Request& request, bool is_only_writer) {
  if (request.uid() != 0 && request.uid() != ::geteuid()) return EPERM;
  const pid_t sender = process_and_parent(request.thread_id()).first;
  MutexLock lock(mutex_);
  forget_exited();
  if (process_ != 0 && process_ != sender) return EBUSY;
  pidfd_ = open_pidfd(sender);
  process_ = pidfd_ && is_only_writer ? sender : 0;
  return pidfd_ ? 0 : ESRCH;
}

int OnlyWriter::refusal(const Request& request, bool is_change) {
  const bool is_closed = keeps_clients_out();
  if (!is_closed && (process_ == 0 || !is_change)) return 0;
  const auto [sender, parent] = process_and_parent(request.thread_id());
  if (sender == ::getpid() || parent == ::getpid()) return 0;
  if (is_closed) return is_change ? EROFS : EBUSY;
  MutexLock lock(mutex_);
  forget_exited();
  return process_ != 0 && process_ != sender ? EROFS : 0;
}

}  // namespace sluice::fuse
