// Runs other programs, and finds the processes that use a file or belong to a unit. The functions block.
#pragma once

#include <sys/types.h>

#include <chrono>
#include <set>
#include <string>
#include <vector>

#include "base/errors.h"
#include "base/mounts.h"

namespace sluice {

using Units = std::vector<std::string>;

/// Returns the program's standard output. Errc::io with its error output if it fails.
Result<std::string> run_tool(const std::vector<std::string>& argv,
                             std::chrono::milliseconds timeout = std::chrono::hours(24 * 365));

/// False if /proc is that of another PID namespace, and so has other numbers.
bool has_own_proc();
/// The processes that /proc lists, except this one.
std::vector<std::string> other_processes();
/// The value of a line "KEY:\tVALUE" of /proc/PROCESS/status, or "".
std::string process_status(const std::string& process, const std::string& key);
/// True if `process` is in the control group of one of the `units`.
bool is_in_unit(const std::string& process, const Units& units);
/// True if `process` has another root directory than this one.
bool is_in_container(const std::string& process);
/// The writable mounts of a process in a container. Leaves out the view of `directory` that a container gets
/// by mounting one of its parents, as monitoring agents and file managers do.
std::vector<MountEntry> container_mounts(const std::string& process, const std::string& directory);

/// A device and an inode number.
using FileId = std::pair<dev_t, ino_t>;
/// Zeros if `path` is missing. Sends no request to a network or FUSE file system, which could hang. `flags`
/// are those of statx(2).
FileId identify_file(const std::string& path, int flags = 0);
/// The working directory of `process`, and its open and mapped files.
std::set<FileId> files_used_by(const std::string& process);
/// True if `process` has a file of the file system `device` open for writing.
bool writes_to(const std::string& process, dev_t device);
/// Such as "sqlite3 (process 4711)".
std::string describe_process(const std::string& process);

}  // namespace sluice
