// Controls the simulated mount (mount.cc), and the faults that it injects.
#pragma once

namespace sluice::sim {

/// Thrown through SQLite, which has no chance to clean up.
struct ClientKilled {};
/// Makes the calling thread's n-th next file operation as a client throw ClientKilled. 0 cancels it.
void kill_client_at(unsigned n);

/// Mutation test: a replica's mount lets a commit succeed although the primary has not confirmed it.
void hide_forwarding_errors(bool hide);

}  // namespace sluice::sim
