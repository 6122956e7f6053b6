// Finds the processes of a node's application after all processes of Sluice have been killed at once, as by
// `pkill -9 sluice`. They would keep the application's ports, with a dead mount.
//
// Their mark is the limit RLIMIT_LOCKS, which Linux ignores. Every descendant inherits it, whereas programs
// replace their environment, close descriptors and begin new sessions.
#pragma once

#include <cstdint>

namespace sluice::server {

/// `data_dir` is open. No other running node has the same mark.
std::uint64_t application_mark(int data_dir);
/// Marks this process and its future descendants.
void set_application_mark(std::uint64_t mark);
/// Kills the processes with the mark of `data_dir`, and waits for a few seconds until they have ended. Does
/// nothing unless the caller has the lock of that directory.
void kill_leftovers(int data_dir);

}  // namespace sluice::server
