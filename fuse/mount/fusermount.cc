#include "fuse/mount/fusermount.h"

#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <chrono>
#include <fstream>
#include <sstream>
#include <vector>

#include "base/descriptor_passing.h"
#include "base/subprocess.h"

namespace sluice::fuse {
namespace {

constexpr const char* kProgram = "fusermount3";
constexpr const char* kConfiguration = "/etc/fuse.conf";
constexpr auto kDeadline = std::chrono::seconds(20);
constexpr int kTheirSocket = 3;

/// fusermount3 sends the /dev/fuse descriptor to `socket` (-1: none). Its message is joined into one line.
Result<ProcessOutcome> run_fusermount(std::vector<std::string> arguments, int socket) {
  SpawnOptions options;
  options.argv = std::move(arguments);
  options.environment = environment_without({"LC_ALL=", "_FUSE_COMMFD="});
  options.environment.emplace_back("LC_ALL=C");
  options.environment.push_back("_FUSE_COMMFD=" + std::to_string(kTheirSocket));
  if (socket >= 0) options.descriptors[kTheirSocket] = socket;
  auto outcome = run_process(std::move(options), kDeadline);
  if (outcome.has_value() && outcome->timed_out)
    return make_error(Errc::deadline, "fusermount3 did not finish in time; check for a hung file system");
  if (outcome.has_value()) {
    std::replace(outcome->message.begin(), outcome->message.end(), '\n', ' ');
  } else if (outcome.error().sys_errno == ENOENT || outcome.error().sys_errno == EACCES) {
    return make_error(
        Errc::unsupported,
        "mounting needs CAP_SYS_ADMIN or fusermount3: run as root, or install the package fuse3");
  }
  return outcome;
}

}  // namespace

bool permits_allow_other(const std::string& fuse_conf) {
  std::istringstream lines(fuse_conf);
  std::string line;
  while (std::getline(lines, line)) {
    line.resize(std::min(line.find('#'), line.size()));
    const std::size_t begin = line.find_first_not_of(" \t\r");
    if (begin == std::string::npos) continue;
    if (line.substr(begin, line.find_last_not_of(" \t\r") - begin + 1) == "user_allow_other") return true;
  }
  return false;
}

Result<UniqueFd> fusermount(const std::string& path, bool allow_other) {
  if (allow_other && ::geteuid() != 0) {
    std::ifstream file(kConfiguration);
    std::ostringstream text;
    text << file.rdbuf();
    if (file && !permits_allow_other(text.str())) {
      return make_error(Errc::invalid_argument,
                        std::string("allow-other requires root or the line user_allow_other in ") +
                            kConfiguration + "; add that line, omit allow-other, or run as root");
    }
  }
  std::array<int, 2> ends{};
  if (::socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends.data()) != 0)
    return errno_error("socketpair", errno);
  const UniqueFd ours(ends[0]);
  UniqueFd theirs(ends[1]);
  const std::string options =
      std::string("fsname=sluice,subtype=sluice,nosuid,nodev,noatime,default_permissions") +
      (allow_other ? ",allow_other" : "");
  TRY_ASSIGN(const ProcessOutcome outcome,
             run_fusermount({kProgram, "-o", options, "--", path}, theirs.get()));
  theirs.reset();
  if (outcome.exit_code != 0) {
    return make_error(Errc::unsupported,
                      "cannot mount without CAP_SYS_ADMIN because fusermount3 failed: " +
                          (outcome.message.empty() ? "no error message" : outcome.message));
  }
  std::array<std::byte, 1> ignored{};
  UniqueFd device = receive_with_fd(ours.get(), MSG_DONTWAIT, ignored).fd;  // the sender has already exited
  if (!device) return make_error(Errc::internal, "fusermount3 sent no descriptor after mounting " + path);
  return device;
}

Result<void> fuserunmount(const std::string& path, bool detach) {
  std::vector<std::string> arguments = {kProgram, "-u"};
  if (detach) arguments.emplace_back("-z");
  arguments.insert(arguments.end(), {"--", path});
  TRY_ASSIGN(const ProcessOutcome outcome, run_fusermount(std::move(arguments), -1));
  if (outcome.exit_code == 0) return {};
  if (outcome.message.find("/etc/mtab") != std::string::npos && ::access("/etc/mtab", F_OK) != 0)
    return make_error(Errc::io, "fusermount3 needs /etc/mtab; run `ln -s /proc/mounts /etc/mtab` as root");
  if (outcome.message.find("busy") != std::string::npos)
    return Error{Errc::busy, "mount point " + path + " is in use", EBUSY};
  return make_error(Errc::io,
                    outcome.message.empty() ? "fusermount3 could not unmount " + path : outcome.message);
}

}  // namespace sluice::fuse
