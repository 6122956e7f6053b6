#include "fuse/orphans/file_holders.h"

#include <dirent.h>
#include <fcntl.h>
#include <signal.h>
#include <sys/fsuid.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <climits>
#include <cstdio>
#include <fstream>
#include <sstream>

#include "base/bytes.h"
#include "base/confined.h"
#include "base/fd.h"
#include "fuse/files/shown_inode.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::fuse {
namespace {

// Without CAP_LEASE, which containers lack, only a file's owner may take a lease. Any user can create files
// in the mount, so temporarily assume the owner's identity.
int set_lease_as_owner(int fd, int type) {
  struct stat st{};
  if (::fstat(fd, &st) != 0) return -1;
  const auto self = static_cast<uid_t>(::setfsuid(st.st_uid));  // affects only this thread
  const int rc = ::fcntl(fd, F_SETLEASE, type);
  const int err = errno;
  ::setfsuid(self);
  errno = err;
  return rc;
}

bool lease_refused(const std::string& path, int type) {
  UniqueFd fd;
  if (confined::open_regular(confined::absolute(path), O_RDONLY, 0, fd) != 0) return false;
  // A concurrent open breaks the lease with a signal. The default, SIGIO, would kill this process.
  ::fcntl(fd.get(), F_SETSIG, SIGURG);
  int rc = ::fcntl(fd.get(), F_SETLEASE, type);
  if (rc != 0 && errno == EACCES) rc = set_lease_as_owner(fd.get(), type);
  if (rc == 0) {
    ::fcntl(fd.get(), F_SETLEASE, F_UNLCK);
    return false;
  }
  return errno == EAGAIN || errno == EBUSY;
}

std::string read_link(const std::string& path) {
  std::array<char, PATH_MAX> target{};
  const ssize_t n = ::readlink(path.c_str(), target.data(), target.size());
  return n > 0 ? std::string(target.data(), static_cast<std::size_t>(n)) : std::string();
}

// Mappings need no check, because SQLite keeps the descriptor open for as long as it is connected.
ino_t inode_of_descriptor(const std::string& fdinfo) {
  std::ifstream in(fdinfo);
  std::string key;
  ino_t ino = 0;
  while (in >> key) {
    if (key == "ino:") {
      in >> ino;
      break;
    }
  }
  return ino;
}

std::string_view base_name(std::string_view path) {
  constexpr std::string_view kDeleted = " (deleted)";
  if (path.ends_with(kDeleted)) path.remove_suffix(kDeleted.size());
  return path.substr(path.rfind('/') + 1);
}

}  // namespace

bool is_held(const std::string& path) {
  return lease_refused(path, F_WRLCK);
}

bool is_written_directly(const std::string& path) {
  return lease_refused(path, F_RDLCK);
}

std::string to_string(const std::vector<Holder>& holders) {
  std::string text;
  for (const Holder& h : holders) {
    text += (text.empty() ? "process " : ", ") + std::to_string(h.pid) + " (" + h.command + ")";
  }
  return text.empty() ? "an unidentified process" : text;
}

std::vector<std::vector<Holder>> find_holders(const std::vector<FileIdentity>& files) {
  std::vector<std::vector<Holder>> found(files.size());
  if (files.empty()) return found;
  std::multimap<std::string, std::size_t, std::less<>> by_name;
  for (std::size_t i = 0; i < files.size(); ++i) by_name.emplace(files[i].base_name, i);
  const DirPtr proc(::opendir("/proc"));
  while (const dirent* entry = proc ? ::readdir(proc.get()) : nullptr) {
    const std::string_view id = entry->d_name;
    const pid_t pid = parse_integer<pid_t>(id).value_or(0);
    if (pid == 0 || pid == ::getpid()) continue;
    const std::string process = "/proc/" + std::string(id);
    const DirPtr fds(::opendir((process + "/fd").c_str()));
    while (const dirent* fd = fds ? ::readdir(fds.get()) : nullptr) {
      if (fd->d_name[0] == '.') continue;
      const std::string target = read_link(process + "/fd/" + fd->d_name);
      const auto [first, last] = by_name.equal_range(base_name(target));
      if (first == last) continue;
      const ino_t ino = inode_of_descriptor(process + "/fdinfo/" + fd->d_name);
      for (auto it = first; it != last; ++it) {
        std::vector<Holder>& list = found[it->second];
        const bool known = !list.empty() && list.back().pid == pid;
        if (!shows_inode(ino, files[it->second].ino) || known) continue;
        Holder holder{pid, {}};
        std::ifstream comm(process + "/comm");
        std::getline(comm, holder.command);
        list.push_back(std::move(holder));
      }
    }
  }
  for (auto& list : found)
    std::sort(list.begin(), list.end(), [](const Holder& a, const Holder& b) { return a.pid < b.pid; });
  return found;
}

ShmLocks shm_locks(ino_t ino) {
  // "12: POSIX  ADVISORY  READ 4711 00:2a:131073 128 128"; blocked requests have "->" after the number.
  ShmLocks locks;
  std::ifstream in("/proc/locks");
  std::string line;
  while (std::getline(in, line)) {
    std::istringstream fields(line);
    std::string number, kind, advisory, type, pid, file, first, last;
    if (!(fields >> number >> kind >> advisory >> type >> pid >> file >> first >> last)) continue;
    if (kind != "POSIX" && kind != "OFDLCK") continue;
    unsigned major = 0;
    unsigned minor = 0;
    unsigned long inode = 0;
    if (std::sscanf(file.c_str(), "%x:%x:%lu", &major, &minor, &inode) != 3 || !shows_inode(inode, ino) ||
        major != 0)
      continue;
    const std::uint64_t begin = std::strtoull(first.c_str(), nullptr, 10);
    const std::uint64_t end = last == "EOF" ? UINT64_MAX : std::strtoull(last.c_str(), nullptr, 10);
    const auto covers = [&](sqlite::ShmLock lock) {
      const auto byte = static_cast<std::uint64_t>(lock);
      return begin <= byte && byte <= end;
    };
    locks.connected = locks.connected || covers(sqlite::ShmLock::dms);
    locks.writing = locks.writing || (type == "WRITE" && covers(sqlite::ShmLock::write));
  }
  return locks;
}

}  // namespace sluice::fuse
