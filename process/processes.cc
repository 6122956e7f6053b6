#include "process/processes.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <boost/algorithm/string.hpp>
#include <filesystem>
#include <fstream>
#include <sstream>

#include "base/command_text.h"
#include "base/os.h"
#include "base/subprocess.h"

namespace sluice {

Result<std::string> run_tool(const std::vector<std::string>& argv, std::chrono::milliseconds timeout) {
  const UniqueFd output(::memfd_create("output", MFD_CLOEXEC));
  if (!output) return errno_error("memfd_create", errno);
  SpawnOptions options;
  options.argv = argv;
  options.descriptors[STDOUT_FILENO] = output.get();
  options.signals = ChildSignals::reset;
  TRY_ASSIGN(const ProcessOutcome outcome, run_process(std::move(options), timeout));
  if (outcome.exit_code != 0)
    return make_error(Errc::io, fmt::format("{} has failed: {}", cited_command("{}", argv),
                                            boost::replace_all_copy(outcome.message, "\n", " ")));
  TRY_ASSIGN(const std::uint64_t size, file_size(output.get(), "output"));
  Bytes text(size);
  TRY(read_full(output.get(), 0, text, "output"));
  return std::string(as_text(text));
}

bool has_own_proc() {
  std::error_code ignored;
  return std::filesystem::read_symlink("/proc/self", ignored) == std::to_string(::getpid());
}

std::vector<std::string> other_processes() {
  std::vector<std::string> processes;
  std::error_code ignored;
  for (const auto& entry : std::filesystem::directory_iterator("/proc", ignored))
    if (parse_integer<pid_t>(entry.path().filename().string()).value_or(::getpid()) != ::getpid())
      processes.push_back(entry.path().filename());
  return processes;
}

// A line is like "0::/system.slice/gitea.service". A container's own systemd can have a unit of the same name
// further down, so only the first name that is no slice counts.
std::string process_status(const std::string& process, const std::string& key) {
  std::ifstream status("/proc/" + process + "/status");
  for (std::string line; std::getline(status, line);)
    if (line.starts_with(key + ":\t")) return line.substr(key.size() + 2);
  return {};
}

bool is_in_unit(const std::string& process, const Units& units) {
  std::ifstream groups("/proc/" + process + "/cgroup");
  for (std::string line; std::getline(groups, line);) {
    std::istringstream path(line.substr(line.find('/') + 1));
    std::string name;
    while (std::getline(path, name, '/') && name.ends_with(".slice")) continue;
    if (std::ranges::count(units, name) != 0) return true;
  }
  return false;
}

bool is_in_container(const std::string& process) {
  const FileId root = identify_file("/proc/" + process + "/root");
  return root != FileId() && root != identify_file("/");
}

std::vector<MountEntry> container_mounts(const std::string& process, const std::string& directory) {
  if (!is_in_container(process)) return {};
  const FileId parent = identify_file(parent_directory(directory));
  std::vector<MountEntry> mounts = list_mounts(process);
  std::erase_if(mounts, [&](const MountEntry& mount) {
    return mount.is_read_only ||
           identify_file("/proc/" + process + "/root" + parent_directory(mount.path)) == parent;
  });
  return mounts;
}

FileId identify_file(const std::string& path, int flags) {
  struct statx st{};
  if (::statx(AT_FDCWD, path.c_str(), AT_STATX_DONT_SYNC | flags, STATX_INO, &st) != 0) return {};
  return {makedev(st.stx_dev_major, st.stx_dev_minor), st.stx_ino};
}

std::set<FileId> files_used_by(const std::string& process) {
  const std::string proc = "/proc/" + process;
  std::set<FileId> used{identify_file(proc + "/cwd")};
  for (const DirEntry& fd : value_or(real_file_system().list(proc + "/fd"), {}, "for root, it has ended"))
    used.insert(identify_file(proc + "/fd/" + fd.name));
  std::ifstream maps(proc + "/maps");
  for (std::string line; std::getline(maps, line);) {
    unsigned major_number = 0, minor_number = 0;
    ino_t inode = 0;
    if (std::sscanf(line.c_str(), "%*s %*s %*s %x:%x %lu", &major_number, &minor_number, &inode) == 3)
      used.emplace(makedev(major_number, minor_number), inode);
  }
  return used;
}

// The mode of a link in /proc/PID/fd shows how the file was opened.
bool writes_to(const std::string& process, dev_t device) {
  const std::string directory = "/proc/" + process + "/fd/";
  const auto descriptors =
      value_or(real_file_system().list(directory), {}, "it has ended, or is another user's");
  return std::ranges::any_of(descriptors, [&](const DirEntry& fd) {
    struct stat link{};
    return ::lstat((directory + fd.name).c_str(), &link) == 0 && (link.st_mode & S_IWUSR) != 0 &&
           identify_file(directory + fd.name).first == device;
  });
}

std::string describe_process(const std::string& process) {
  std::string command;
  std::getline(std::ifstream("/proc/" + process + "/comm"), command);
  return command + " (process " + process + ")";
}

}  // namespace sluice
