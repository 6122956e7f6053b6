// Checks access, and dispatches each API request to the role that the node had when the request arrived.
#pragma once

#include <memory>
#include <utility>

#include "base/mutex.h"
#include "server/access/access_control.h"
#include "server/api/api.h"
#include "server/roles/serving_role.h"

namespace sluice::server {

/// Thread-safe.
class ApiSwitch final : public net::HttpHandler {
 public:
  /// `access` must outlive it.
  explicit ApiSwitch(const AccessControl& access) : access_(access) {}

  /// Keeps `role` alive because the callbacks of `api` refer to it.
  void set(std::shared_ptr<Api> api, std::shared_ptr<ServingRole> role) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    now_.first.swap(role);  // the old objects are destroyed after unlocking
    now_.second.swap(api);
  }

  net::Route route(const net::ServerRequest& request) override {
    AccessControl::Decision decision = access_.decide(request);
    const Grant* const grant = std::get_if<Grant>(&decision);
    auto* const refusal = std::get_if<net::ServerResponse>(&decision);
    net::Route route = refusal != nullptr ? net::Route{net::RouteKind::reply, std::move(*refusal)}
                                          : now().second->route(request, grant != nullptr ? *grant : Grant{});
    route.is_trusted = grant != nullptr && grant->includes(AccessRole::member);
    return route;
  }
  net::ServerResponse handle(const net::ServerRequest& request) override {
    const Serving serving = now();
    return serving.second->handle(request);
  }

 private:
  using Serving = std::pair<std::shared_ptr<ServingRole>, std::shared_ptr<Api>>;
  Serving now() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return now_;
  }
  const AccessControl& access_;
  mutable Mutex mutex_;
  Serving now_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
