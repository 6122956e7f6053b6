// Dispatches each API request to the role that the node had when the request arrived.
#pragma once

#include <memory>
#include <utility>

#include "base/mutex.h"
#include "net/stream.h"
#include "server/api/api.h"
#include "server/roles/serving_role.h"

namespace sluice::server {

/// Thread-safe.
class ApiSwitch final : public net::HttpHandler {
 public:
  /// Keeps `role` alive because the callbacks of `api` refer to it.
  void set(std::shared_ptr<Api> api, std::shared_ptr<ServingRole> role) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    now_.first.swap(role);  // the old objects are destroyed after unlocking
    now_.second.swap(api);
  }

  net::Route route(const net::ServerRequest& request) override { return now().second->route(request); }
  net::ServerResponse handle(const net::ServerRequest& request) override {
    const Serving serving = now();
    return serving.second->handle(request);
  }
  void upgraded(std::unique_ptr<net::Stream> stream, std::string peer) override {
    const Serving serving = now();
    serving.second->upgraded(std::move(stream), std::move(peer));
  }

 private:
  using Serving = std::pair<std::shared_ptr<ServingRole>, std::shared_ptr<Api>>;
  Serving now() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return now_;
  }
  mutable Mutex mutex_;
  Serving now_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
