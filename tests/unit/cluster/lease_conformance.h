// Conformance tests that every lease store must pass (cluster/lease/lease.h). Instantiate them with:
//
//   INSTANTIATE_TEST_SUITE_P(Etcd, LeaseConformance, ::testing::Values(LeaseStoreKind{"etcd", make_store}));
#pragma once

#include <gtest/gtest.h>

#include <functional>
#include <memory>
#include <ostream>
#include <string>

#include "cluster/lease/lease.h"
#include "tests/support/fake_http_server.h"

namespace sluice::cluster {

/// A lease store that exists for one test.
class LeaseStore {
 public:
  /// The safety margin that every test leaser subtracts from its leases.
  static constexpr Duration kMargin = std::chrono::milliseconds(100);

  virtual ~LeaseStore() = default;
  /// Creates the leaser of another node, with leases of `ttl`.
  virtual std::unique_ptr<Leaser> leaser(Duration ttl) = 0;
  /// Returns the shortest TTL that the store and the leaser accept, but at least 400 ms.
  virtual Duration shortest_ttl() const = 0;
  /// Returns the server through which all requests pass. Tests use it to inject faults.
  virtual testing::FakeHttpServer& door() = 0;
  /// Restarts the store with its data.
  virtual void restart() = 0;
  /// Restarts the store without its data.
  virtual void forget() = 0;
  /// True if the holder can renew after forget(), provided that no other node has acquired the lease.
  virtual bool renewal_recreates_the_lease() const { return false; }
};

struct LeaseStoreKind {
  std::string name;
  std::function<std::unique_ptr<LeaseStore>()> make;
  friend std::ostream& operator<<(std::ostream& out, const LeaseStoreKind& kind) { return out << kind.name; }
};

class LeaseConformance : public ::testing::TestWithParam<LeaseStoreKind> {
 protected:
  /// TTL of leases that must not expire during a test, even on a busy machine.
  static constexpr Duration kLongTtl = std::chrono::seconds(60);
  /// Timeout of operations that must succeed, even on a busy machine.
  static constexpr Duration kPatience = std::chrono::seconds(40);

  static MonotonicTime now() { return std::chrono::steady_clock::now(); }
  static MonotonicTime in(Duration time) { return now() + time; }
  static PrimaryInfo node(const std::string& name) { return {name, "http://" + name + ":20202", Epoch(0)}; }

  /// Retries until the lease is acquired.
  static std::unique_ptr<Lease> acquire_at_last(Leaser& leaser, const PrimaryInfo& self,
                                                Epoch above = Epoch(0));
  /// Retries until the store confirms the renewal (true) or reports the lease as lost (false).
  static bool renew_at_last(Lease& lease);

  std::unique_ptr<LeaseStore> store_ = GetParam().make();
};

}  // namespace sluice::cluster
