// Finds a node, and sends it the requests that several commands need. The functions block.
#pragma once

#include <boost/json/object.hpp>

#include "api/api_client.h"
#include "api/cluster_status.h"
#include "config/secrets.h"

namespace sluice::host {

/// For backup::open_store(); about six seconds of backoff.
inline constexpr int kCommandAttempts = 7;

struct NodeArguments {
  std::string url;       ///< empty: the node on this machine
  std::string instance;  ///< chooses among several on this machine, by a name or a path
  SecretFiles secrets;
};

/// Takes a missing URL and missing credentials from the node on this machine (host/local_node.h).
Result<ApiClient> make_client(NodeArguments arguments);

/// Requests /v1/status.
Result<boost::json::object> get_status(const ApiClient& client);

/// Requests /v1/cluster.
Result<ClusterStatus> get_cluster_status(const ApiClient& client);

/// The words of `sluice undo`, with the user's --instance.
inline std::vector<std::string> undo_command(const NodeArguments& a) {
  if (a.instance.empty()) return {"sluice", "undo"};
  return {"sluice", "undo", "--instance", a.instance};
}

/// A client of the primary of the cluster that the node in `arguments` belongs to.
Result<ApiClient> primary_client(const NodeArguments& arguments);

struct BackupOutcome {
  std::string url;
  std::string name;
  std::string timestamp;  ///< of the latest restore point
  bool is_deleted = false;
  bool is_excluded = false;  ///< by --backup-exclude; only the name is set then
  std::string error;         ///< empty on success
};
/// Errc::io with the first failure among `outcomes`.
Result<void> check_outcomes(const std::vector<BackupOutcome>& outcomes);
/// Sends POST /v1/backup/`action`. `name` is empty for all databases. `point` is the name of a named point.
Result<std::vector<BackupOutcome>> post_backup_action(const ApiClient& client, const std::string& action,
                                                      const std::string& name, bool pin = false,
                                                      const std::string& point = "");

}  // namespace sluice::host
