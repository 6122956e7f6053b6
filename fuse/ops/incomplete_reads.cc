#include "fuse/ops/incomplete_reads.h"

#include <algorithm>
#include <fstream>

namespace sluice::fuse {
namespace {

/// Returns `thread` if /proc does not show it.
pid_t process_of_reader(pid_t thread) {
  std::ifstream status("/proc/" + std::to_string(thread) + "/status");
  for (std::string word; status >> word;)
    if (pid_t process = 0; word == "Tgid:" && status >> process) return process;
  return thread;
}

}  // namespace

void IncompleteReads::add(pid_t thread, std::string_view database) {
  constexpr std::size_t kMaxReads = 16384;  // the mount does not learn of a process's end
  Read read{process_of_reader(thread), std::string(database)};
  MutexLock lock(mutex_);
  if (reads_.size() == kMaxReads) reads_.pop_front();
  reads_.push_back(std::move(read));
}

bool IncompleteReads::remove(pid_t thread, std::string_view database) {
  if (MutexLock lock(mutex_); std::ranges::find(reads_, database, &Read::database) == reads_.end())
    return false;
  const Read read{process_of_reader(thread), std::string(database)};
  MutexLock lock(mutex_);
  return std::erase(reads_, read) != 0;
}

}  // namespace sluice::fuse
