// A fake Kubernetes API server for Lease objects. Validation, optimistic locking and watches follow
// kubernetes.io/docs/reference/using-api/api-concepts. Unlike the real server, it rejects unknown fields.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "tests/support/fake_http_server.h"

namespace sluice::testing {

/// Thread-safe. One namespace: "prod".
class FakeKubernetes {
 public:
  FakeKubernetes();
  ~FakeKubernetes();

  FakeHttpServer& server() { return *server_; }
  /// Requires this bearer token. An empty token disables authentication, as behind `kubectl proxy`.
  void set_token(std::string token);
  /// 403 for this verb (get, create, patch, watch).
  void forbid(std::string verb);
  /// Ends all watches with an ERROR event of code 410, as the real server does after compacting its history.
  void expire_watches();
  void remove_all();
  /// `kubectl create`; `object` is JSON.
  void create(const std::string& object);
  /// Returns the member at `path` (such as "spec.holderIdentity") as JSON, or "" if it is missing.
  std::string show(const std::string& name, const std::string& path);
  int watches() const;  ///< begun so far

 private:
  struct Object;
  struct Event {
    std::string name;
    std::string line;
  };
  FakeResponse answer(const FakeRequest& request);
  FakeResponse create_object(const std::string& body);
  FakeResponse patch_object(const std::string& name, const FakeRequest& request) REQUIRES(mutex_);
  FakeResponse watch(const FakeRequest& request);
  FakeResponse store(const std::string& name, std::unique_ptr<Object> object, bool is_new) REQUIRES(mutex_);
  void notify_watchers(const std::string& type, const std::string& name) REQUIRES(mutex_);

  mutable Mutex mutex_;
  std::string token_ GUARDED_BY(mutex_);
  std::set<std::string> forbidden_ GUARDED_BY(mutex_);
  std::uint64_t version_ GUARDED_BY(mutex_) = 1000;
  std::map<std::string, std::unique_ptr<Object>> objects_ GUARDED_BY(mutex_);
  std::vector<Event> events_ GUARDED_BY(mutex_);
  int expired_ GUARDED_BY(mutex_) = 0;
  int watches_ GUARDED_BY(mutex_) = 0;
  std::unique_ptr<FakeHttpServer> server_;  ///< declared last because its threads use the other members
};

}  // namespace sluice::testing
