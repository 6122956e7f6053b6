// Decides what `sluice protect` and `sluice unprotect` do (docs/internals/operations.md). Nothing here does
// I/O.
#pragma once

#include <optional>

#include "host/directory_survey.h"

namespace sluice::host {

/// How far a directory is protected. Two drop-ins of systemd show it, so that either command can continue
/// after an interruption.
enum class Stage {
  plain,      ///< neither exists. The files are in the directory, and the service can start
  moving,     ///< only the service's exists. The files are in either place, and nothing can start
  installed,  ///< the node's exists. The files are in the data directory, and the node starts the service
};

/// Another member of the cluster that a running server is about to join.
struct Member {
  std::string url;
  Result<std::string> service_user;  ///< "UID:GID", or an error if it does not answer
};

/// What the commands have observed.
struct ProtectFacts {
  std::string name;
  std::string directory;
  std::string backup_url{};  ///< empty if there is no backup
  Stage stage = Stage::plain;
  bool is_configured = false;  ///< the instance's sluice.yml exists, and needs no change
  bool is_alone = true;        ///< the configuration is that of a single server
  bool is_member = false;      ///< of elections; an edge replica is neither
  bool has_services = true;
  bool service_runs = false;
  bool service_is_disabled = false;
  bool service_exists = true;
  bool lacks_service_user = false;  ///< the unit names a user that this machine does not have
  bool node_runs = false;
  bool node_is_starting = false;
  std::uint64_t free_bytes = UINT64_MAX;  ///< on the directory's disk
  bool has_files = false;
  bool has_node_data = false;
  bool has_backup = false;         ///< known only in Stage::plain
  bool was_given_key = false;      ///< with --backup-key-file
  bool was_given_url = false;      ///< with --backup
  bool is_setting_aside = false;   ///< an interrupted command has decided to set the directory's files aside
  bool restores_settings = false;  ///< the backup has some that this machine is to get
  bool enforces_selinux = false;
  DirectorySurvey survey{};
  std::string service_user{};
  std::vector<Member> new_members{};
};

enum class Step {
  write_configuration,
  upload,
  disable_services,
  stop_node,
  stop_services,
  set_files_aside,
  move_files,
  restore_settings,
  start_node,
  await_application,
  verify_backup,
  return_files_from_aside,
  return_files,
  release_services,
  start_services,
  forget_instance,
};
/// Such as "stop the node".
const char* to_string(Step step);

struct ProtectPlan {
  std::vector<Step> steps{};
  /// If one of the first `reversible` steps fails, the steps of `rollback` restore the former state.
  std::size_t reversible = 0;
  std::vector<Step> rollback{};
  std::vector<std::string> warnings{};
};

/// Errc::invalid_argument has the reason for a refusal, and its remedy.
Result<ProtectPlan> plan_protect(const ProtectFacts& facts);
ProtectPlan plan_unprotect(const ProtectFacts& facts);

}  // namespace sluice::host
