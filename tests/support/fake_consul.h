// A fake Consul with the documented features that leases need: sessions, locked keys, transactions and
// blocking queries. Any other request fails.
#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "base/mutex.h"
#include "tests/support/fake_http_server.h"

namespace sluice::testing {

class FakeConsul {
 public:
  struct Options {
    std::chrono::milliseconds shortest_ttl = std::chrono::seconds(10);  ///< session_ttl_min
    std::string token;                                                  ///< empty disables access control
  };
  explicit FakeConsul(Options options) : options_(std::move(options)) {}

  /// The server that clients connect to.
  FakeHttpServer& server() { return server_; }
  /// Simulates a leader change, which restarts session TTLs and clears lock delays.
  void restart();
  void forget();
  /// Gives sessions this TTL on renewal, as Consul does under load. Zero restores the requested TTL.
  void raise_ttl(std::chrono::milliseconds ttl);
  /// Operator actions.
  void destroy_sessions();
  void remove(const std::string& key);

 private:
  using Time = std::chrono::steady_clock::time_point;
  struct Session {
    std::chrono::milliseconds ttl;
    std::chrono::milliseconds lock_delay;
    Time expires;
  };
  struct Entry {
    std::string value;  ///< in base64
    std::string session;
    std::uint64_t created = 0;
    std::uint64_t modified = 0;
    std::uint64_t locked = 0;
  };

  FakeResponse answer(const FakeRequest& request);
  FakeResponse answer_session(const FakeRequest& request, const std::string& what) REQUIRES(mutex_);
  FakeResponse create_session(const std::string& body) REQUIRES(mutex_);
  FakeResponse read_key(const FakeRequest& request, const std::string& key) EXCLUDES(mutex_);
  FakeResponse release_key(const FakeRequest& request, const std::string& key) REQUIRES(mutex_);
  FakeResponse transact(const std::string& body) REQUIRES(mutex_);
  /// Returns an error message, or "" on success.
  std::string lock(const std::string& key, const std::string& value, const std::string& session)
      REQUIRES(mutex_);
  std::string compare_and_set(const std::string& key, const std::string& value, std::uint64_t modified)
      REQUIRES(mutex_);
  void expire() REQUIRES(mutex_);
  void end_session(const std::string& id) REQUIRES(mutex_);
  /// TTL is a lower bound: every second session lives for twice as long.
  Time end_of(std::chrono::milliseconds ttl) REQUIRES(mutex_);

  const Options options_;
  Mutex mutex_;
  std::uint64_t index_ GUARDED_BY(mutex_) = 1;
  std::uint64_t sessions_made_ GUARDED_BY(mutex_) = 0;
  std::chrono::milliseconds raised_ttl_ GUARDED_BY(mutex_){0};
  std::map<std::string, Entry> entries_ GUARDED_BY(mutex_);
  std::map<std::string, Session> sessions_ GUARDED_BY(mutex_);
  std::map<std::string, Time> lock_delays_ GUARDED_BY(mutex_);
  std::set<std::string> nodes_ GUARDED_BY(mutex_);
  FakeHttpServer server_{[this](const FakeRequest& request) { return answer(request); }};
};

}  // namespace sluice::testing
