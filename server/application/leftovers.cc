#include "server/application/leftovers.h"

#include <sys/file.h>
#include <sys/resource.h>
#include <sys/stat.h>

#include <climits>
#include <csignal>
#include <fstream>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/subprocess.h"
#include "process/processes.h"
#include "storage/ltx/checksum.h"

namespace sluice::server {
namespace {

// prlimit(2) would need a capability that containers lack.
bool has_mark(const std::string& process, std::uint64_t mark) {
  std::ifstream limits("/proc/" + process + "/limits");
  for (std::string line; std::getline(limits, line);)
    if (line.starts_with("Max file locks")) return line.contains(fmt::format(" {} ", mark));
  return false;
}

}  // namespace

std::uint64_t application_mark(int data_dir) {
  constexpr std::uint64_t kAboveRealLimits = std::uint64_t{1} << 62;
  struct stat st{};
  if (::fstat(data_dir, &st) != 0) return RLIM_INFINITY;  // which is never shown as a number
  return kAboveRealLimits | ltx::crc64(as_bytes(fmt::format("{} {}", st.st_dev, st.st_ino))) >> 2;
}

void set_application_mark(std::uint64_t mark) {
  const rlimit limit{mark, RLIM_INFINITY};
  (void)::setrlimit(RLIMIT_LOCKS, &limit);  // fails only if somebody has lowered the hard limit
}

// A process may start another one just before its death, so this repeats until it finds none.
void kill_leftovers(int data_dir) {
  if (::flock(data_dir, LOCK_EX | LOCK_NB) != 0 || !has_own_proc()) return;
  const std::uint64_t mark = application_mark(data_dir);
  if (has_mark("self", mark)) return;  // it was started from one of them, such as a shell
  const MonotonicTime deadline = deadline_in(std::chrono::seconds(5));
  for (bool has_found = true; has_found && monotonic_now() < deadline;) {
    std::vector<UniqueFd> killed;
    for (const std::string& process : other_processes()) {
      if (!has_mark(process, mark)) continue;
      const pid_t pid = parse_integer<pid_t>(process).value_or(0);
      UniqueFd exit = open_pidfd(pid);
      if (!exit || wait_readable(exit.get(), 0)) continue;
      LOG_WARN("killing {}, which an earlier run of this node has left", describe_process(process));
      if (::kill(pid, SIGKILL) == 0) killed.push_back(std::move(exit));
    }
    for (const UniqueFd& exit : killed) wait_readable(exit.get(), ms_until(deadline, INT_MAX));
    has_found = !killed.empty();
  }
}

}  // namespace sluice::server
