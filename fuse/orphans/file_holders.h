// Finds other processes that have backing files open. Clients of a dead mount hold -wal and -shm files
// through passthrough; these opens appear in no descriptor table, but the kernel counts them.
#pragma once

#include <sys/types.h>

#include <map>
#include <string>
#include <vector>

#include "base/errors.h"

namespace sluice::fuse {

/// True if any process has the file open or mapped, which is tested with a write lease. False if the file is
/// missing or leases are unsupported. The caller must not have the file open.
bool is_held(const std::string& path);
/// True if a process has the backing file open for writing directly, not through a mount.
bool is_written_directly(const std::string& path);

struct Holder {
  pid_t pid = 0;
  std::string command;
};
/// Returns "process 1234 (sqlite3), 1240 (python3)", or "an unidentified process" if `holders` is empty.
std::string to_string(const std::vector<Holder>& holders);

/// The name that a file had in the mount, and its inode number in the backing tree.
struct FileIdentity {
  std::string base_name;
  ino_t ino = 0;
};
/// Scans /proc and returns, for each file, the processes that have it open, ordered by process id.
std::vector<std::vector<Holder>> find_holders(const std::vector<FileIdentity>& files);

/// SQLite's locks on a -shm file. The kernel maintains them even after the mount has died.
struct ShmLocks {
  bool connected = false;  ///< DMS lock: a process uses this wal-index
  bool writing = false;    ///< WRITE lock: a process is in a write transaction
};
/// Reads the locks on inode `ino` from /proc/locks, which omits processes in other PID namespaces.
ShmLocks shm_locks(ino_t ino);

}  // namespace sluice::fuse
