// GET /v1/events: what happens to this node's databases and to its role, one JSON object a line
// (docs/FORMATS.md, "Events"). The change sets come from the change log, so a client that was away goes on
// where it was.
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "server/api/http_server.h"
#include "storage/store.h"

namespace sluice::server {

/// Who is the primary, as this node knows.
struct PrimaryEvent {
  bool is_primary = false;  ///< this node
  std::string hostname;     ///< of the primary; empty: none is known
  bool operator==(const PrimaryEvent&) const = default;
};

/// Thread-safe. Costs nothing while nobody listens.
class EventHub {
 public:
  /// `store` and what `primary` uses outlive the hub and its feeds' last read.
  EventHub(const storage::Store& store, std::function<PrimaryEvent()> primary)
      : store_(store), primary_(std::move(primary)) {}

  /// More of this database may leave the node (DatabaseObserver::on_durable). Takes no lock of the
  /// database's.
  void changed(const std::string& database) EXCLUDES(mutex_);
  /// Another primary, or none: see `primary`.
  void primary_changed() EXCLUDES(mutex_);
  /// Change sets that the cluster does not have were put away; `report` is a JSON object.
  void diverged(const std::string& database, const std::string& report) EXCLUDES(mutex_);

  /// A client's feed. `seen`: by database, the last TXID that it knows; of the others it is told what comes
  /// from now on.
  std::shared_ptr<HttpFeed> subscribe(const std::map<std::string, Txid>& seen) EXCLUDES(mutex_);

 private:
  class Feed;
  std::vector<std::shared_ptr<Feed>> feeds() EXCLUDES(mutex_);

  const storage::Store& store_;
  const std::function<PrimaryEvent()> primary_;
  std::atomic<std::size_t> listeners_{0};
  Mutex mutex_;
  std::vector<std::weak_ptr<Feed>> feeds_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
