// With `--files`, a node runs its real mount on a simulated Kernel. This connects the two, and passes the
// system calls on that mount to the kernel: those of the workload, of SQLite and of the node itself.
#pragma once

#include <string>
#include <vector>

#include "storage/store.h"
#include "tests/fault/sim/file_call.h"
#include "tests/fault/sim/kernel.h"

namespace sluice::sim {

struct KernelMount {
  /// Call once, before SQLite is used. Every later mount is then a real one.
  static void install();
  static bool is_installed();
  /// The mount of `machine`, or nullptr.
  static KernelMount* of(const Machine& machine);

  /// Makes an application's call. Returns 0 or an errno.
  int call(FileCall& call);
  /// An application's lstat(2).
  int stat(const std::string& path, struct stat& st);
  /// Describes a file that the node has yet to publish or has a problem with, or returns "".
  std::string unfinished() const;
  /// The files that `sluice status` reports.
  std::vector<std::string> reported_files() const;

  storage::Store& store;
  const std::string mountpoint;
  struct stat covered{};  ///< the directory at `mountpoint`, which stands for the mount's root
  int device_fd = -1;     ///< stands for /dev/fuse
  Kernel kernel{covered.st_dev};
};

/// Call when `machine` begins to mount.
void add_kernel_mount(const Machine& machine, storage::Store& store, const std::string& mountpoint);

}  // namespace sluice::sim
