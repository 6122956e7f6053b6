// GET /v1/events: database and role events, one JSON object per line (docs/reference/api.md). Transaction
// events are read from the change log, so a client can resume after a disconnect.
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "net/http_server.h"
#include "storage/store.h"

namespace sluice::server {

/// This node's view of the current primary.
struct PrimaryEvent {
  bool is_primary = false;  ///< this node is the primary
  std::string hostname;     ///< the primary's host name; empty if unknown
};

/// Thread-safe. Does no work while there are no subscribers.
class EventHub {
 public:
  /// `store` and the objects that `primary` uses must outlive the hub and the last read of any feed.
  EventHub(const storage::Store& store, std::function<PrimaryEvent()> primary)
      : store_(store), primary_(std::move(primary)) {}

  /// Announces new durable change sets (DatabaseObserver::on_durable). Takes no database lock.
  void changed(const std::string& database) EXCLUDES(mutex_);
  /// Announces that the primary has changed or is no longer known.
  void primary_changed() EXCLUDES(mutex_);

  /// Creates a feed. `seen` maps a database to the last TXID that the client received; other databases start
  /// at their current position.
  std::shared_ptr<net::HttpFeed> subscribe(const std::map<std::string, Txid>& seen) EXCLUDES(mutex_);

 private:
  class Feed;
  std::vector<std::shared_ptr<Feed>> feeds() EXCLUDES(mutex_);

  const storage::Store& store_;
  const std::function<PrimaryEvent()> primary_;
  std::atomic<std::size_t> listeners_{0};
  Mutex mutex_{"EventHub"};
  std::vector<std::weak_ptr<Feed>> feeds_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
