// Chooses how a node recovers its data directory when it starts or changes its role.
#pragma once

#include <optional>
#include <vector>

#include "storage/store.h"

namespace sluice::storage {

enum class RecoveryTrigger {
  cold_start,   ///< a new mount: orphans have been fenced off (I9) and no client has a file open
  hot_restart,  ///< the mount and its clients have outlived the previous process
  role_change,  ///< promotion or demotion of a running node, which holds the write locks
};

struct RecoveryFacts {
  RecoveryTrigger trigger;
  std::optional<Role> last_role;  ///< nullopt for a new data directory
  std::optional<Role> role;       ///< nullopt if an election will decide
  bool machine_restarted;         ///< see Store::machine_restarted()
};

/// server/roles/role_change.cc runs these. Each can be repeated after a crash.
enum class RecoveryStep {
  save_unlogged_commits,      ///< copy them to lost+found before any file changes (I8)
  checkpoint_retained_wals,   ///< left by an interrupted role change
  drop_retained_wal_markers,  ///< not needed on a primary, which retains every WAL
  roll_back_journals,         ///< of transactions that were open during a demotion
  convert_former_primary,     ///< capture its last commits and checkpoint its WALs
  replay_logs,           ///< bring each database file to the position of its log, and record the replica role
  replay_logs_if_space,  ///< the same, but on a full disk keep serving from the WAL
  checkpoint_replica_wals,  ///< fails if a database never arrived in full
  remove_life_file,         ///< its timestamp is meaningless once a replica has written the files
  sync_directories,         ///< see sync_names()
  require_free_space,
  record_role,
};

struct RecoveryPlan {
  Role role = Role::replica;
  /// If set, capture or the replica must resume the live WALs and wal-indexes instead of rebuilding them.
  bool clients_connected = false;
  std::vector<RecoveryStep> steps;  ///< to run, in order, before the role starts
};

/// A pure function. Errc::invalid_argument if a hot restart would change the role.
Result<RecoveryPlan> plan_recovery(const RecoveryFacts& facts);

}  // namespace sluice::storage
