#pragma once

#include <memory>

#include "api/node_contents.h"
#include "backup/archive/database_point.h"
#include "host/node_client.h"

namespace sluice::host {

struct NodeDescription {
  std::string hostname;
  std::string mountpoint;
  std::string data_dir;
  bool is_accessible = false;  ///< this process can use both directories
  /// A restore has stopped the application, and has not finished.
  bool is_half_restored = false;
  bool takes_part_in_elections = false;
  std::vector<std::string> backup_urls{};
  bool has_unfinished_undo = false;  ///< which the node finishes by itself
};

struct Import {
  std::string name;
  std::string path;                                ///< of the new content
  std::optional<backup::Attributes> attributes{};  ///< for a database that does not exist
  bool force = false;                              ///< also replace one that the node withholds
};

/// All that the operations on a machine ask of a running node. The functions block. Not thread-safe.
class NodeApi {
 public:
  /// The longest wait, or nullopt to wait for as long as the node makes progress.
  using Limit = std::optional<std::chrono::milliseconds>;

  virtual ~NodeApi() = default;
  virtual Result<NodeDescription> describe() = 0;
  virtual Result<ClusterStatus> cluster() = 0;
  /// With `verifies`, the node reads all data, and does not vouch for what its disk has damaged.
  virtual Result<NodeContents> contents(bool verifies) = 0;

  /// Which of the node's stores must take an upload.
  enum class Stores { all, any };
  /// Uploads the present state of `database`, or of everything if that is empty, and keeps it for the
  /// continuous period. Returns its time in RFC 3339, or an empty string if there is nothing to keep.
  virtual Result<std::string> save(const std::string& database, Limit limit, Stores stores) = 0;
  /// Uploads and verifies the backup. Returns false if it is empty, or if the node has none.
  virtual Result<bool> verify_backup() = 0;
  /// Makes the node's coming stop wait only a moment for the backup.
  virtual Result<void> limit_last_upload() = 0;

  /// Stops the application on all nodes, if they run one. It stays stopped until end_restore(), even across a
  /// restart or a failover.
  virtual Result<void> begin_restore() = 0;
  /// Starts it, unless an operator has stopped it too, and waits for it.
  virtual Result<void> end_restore() = 0;
  /// See host::await_application().
  virtual Result<void> await_application() = 0;
  /// Keeps all other programs from beginning a change in the mount, until this is called with false or the
  /// process exits. Errc::in_use names the programs that keep a file open for writing.
  virtual Result<void> set_only_writer(bool is_only_writer) = 0;
  /// Makes the changes of the offered plan (api/in_place/stored_plan.h).
  virtual Result<void> switch_data() = 0;
  /// Replaces a database in one transaction.
  virtual Result<void> import(const Import& import) = 0;
};

std::unique_ptr<NodeApi> connect_node(ApiClient client);

}  // namespace sluice::host
