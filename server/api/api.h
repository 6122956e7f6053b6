// Routing and handlers of the node's HTTP API (docs/reference/api.md).
#pragma once

#include <functional>
#include <string>

#include "base/mutex.h"
#include "cluster/election/node_role.h"
#include "net/http_server.h"
#include "net/stream.h"
#include "server/access/grant.h"
#include "server/api/event_hub.h"
#include "server/api/progress_board.h"
#include "server/forwarding/halt_api.h"
#include "server/maintenance/verify.h"
#include "server/status/status.h"

namespace sluice::server {

class NodeBackup;
class StatusSampler;

struct ApiContext {
  storage::Store* store = nullptr;
  storage::Role role = storage::Role::primary;
  std::string primary_url;  ///< where to redirect writers and replicas; empty if unknown
  std::string primary_hostname;
  std::string mountpoint;
  std::function<NodeStatus()> status;
  /// Like `status`, without per-database data. If empty, `status` is used.
  std::function<NodeStatus()> summary;
  /// Captures a database's pending commits before it is read. Empty on a replica.
  std::function<Result<void>(const std::string&)> capture_now;
  /// Fetches the given pages (if none, all that differ) from the primary. Blocks. Empty on the primary.
  std::function<Result<void>(const std::string&, const std::vector<Pgno>&, const std::function<bool()>&)>
      repair;
  /// Promises an epoch to a candidate (server/api/election_rpc.h). Empty if the node does not vote.
  std::function<Result<cluster::Promise>(Epoch)> promise;
  /// Makes a node the primary (server/roles/elector.h). Empty with a static lease. `passed_on` is true if
  /// another node forwarded the request.
  std::function<Result<void>(const std::string& node, bool force, bool passed_on)> promote;
  std::function<Result<void>(const std::string& node, bool passed_on)> forget;
  /// See replication::Subscriber::force_follow. Empty on the primary.
  std::function<Result<void>()> force_follow;
  /// Serves replicas. nullptr on a partial replica.
  std::shared_ptr<replication::Publisher> publisher;
  /// See net::Proxy::accept_tunnel. Empty without a proxy.
  std::function<void(net::Transport, bool is_member)> accept_tunnel;
  /// Requests a hot restart into the currently installed executable. Empty without hot restart.
  std::function<Result<void>()> upgrade;
  /// For the requests of /v1/cluster to other nodes.
  net::CredentialSource credentials = [] { return net::Credentials{}; };
  StatusSampler* sampler = nullptr;  ///< nullptr while the node is starting
  EventHub* events = nullptr;
  HaltApi* halts = nullptr;
  const NodeBackup* backup = nullptr;
  /// True until the node has a role. It then answers only the probes, the status and the metrics.
  bool is_starting = false;
};

/// Thread-safe.
class Api {
 public:
  explicit Api(ApiContext context) : context_(std::move(context)) {}

  /// See net::HttpHandler. AccessControl has admitted the request, with `grant`.
  net::Route route(const net::ServerRequest& request, const Grant& grant);
  net::ServerResponse handle(const net::ServerRequest& request);

 private:
  net::Route database_route(const net::ServerRequest& request) const;
  net::Route stream_route(const net::ServerRequest& request, const Grant& grant) const;
  net::Route tunnel_route(const net::ServerRequest& request, const Grant& grant) const;
  net::ServerResponse not_primary() const;

  net::ServerResponse ready() const;
  net::ServerResponse cluster(const net::ServerRequest& request) const;
  net::ServerResponse progress(const std::string& id) const;
  net::ServerResponse upgrade() const;
  net::ServerResponse events(const net::ServerRequest& request) const;
  net::ServerResponse primary() const;
  Result<net::ServerResponse> promote(const net::ServerRequest& request) const;
  Result<net::ServerResponse> follow(const net::ServerRequest& request) const;
  Result<net::ServerResponse> forget(const net::ServerRequest& request) const;
  Result<net::ServerResponse> promise(const net::ServerRequest& request) const;
  Result<void> capture_for_backup(const std::string& name) const;
  net::ServerResponse database_request(const net::ServerRequest& request);
  Result<net::ServerResponse> export_copy(const net::ServerRequest& request, storage::Database& database,
                                          const ProgressBoard::Entry& progress) const;
  Result<net::ServerResponse> import_upload(const net::ServerRequest& request, const std::string& name,
                                            const ProgressBoard::Entry& progress);
  Result<VerifyReport> verify_and_repair(const net::ServerRequest& request, storage::Database& database,
                                         const ProgressBoard::Entry& progress) const;
  Result<net::ServerResponse> verify(const net::ServerRequest& request, storage::Database& database,
                                     const ProgressBoard::Entry& progress) const;
  Result<net::ServerResponse> log_list(const net::ServerRequest& request, storage::Database& database) const;
  Result<net::ServerResponse> log_image(const net::ServerRequest& request, storage::Database& database) const;
  Result<std::shared_ptr<storage::Database>> find(const std::string& name) const;

  const ApiContext context_;
  ProgressBoard progress_;
  Mutex import_mutex_;  ///< one import at a time
};

/// Returns Errc::invalid_argument if `name` is invalid, or reserved for a SQLite side file or a virtual file.
Result<void> check_import_name(const std::string& name);

}  // namespace sluice::server
