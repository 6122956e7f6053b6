// What every lease store must do (cluster/lease/lease.h): tests that run against each of them.
//
//   INSTANTIATE_TEST_SUITE_P(Etcd, LeaseConformance, ::testing::Values(LeaseStoreKind{"etcd", [] { return …;
//   }}));
#pragma once

#include <gtest/gtest.h>

#include <functional>
#include <memory>
#include <ostream>
#include <string>

#include "cluster/lease/lease.h"
#include "tests/support/fake_http_server.h"

namespace sluice::cluster {

/// A store of one test.
class LeaseStore {
 public:
  /// What every leaser of the tests takes off the end of its leases.
  static constexpr Duration kMargin = std::chrono::milliseconds(100);

  virtual ~LeaseStore() = default;
  /// Of one more node. Leases of `ttl`.
  virtual std::unique_ptr<Leaser> leaser(Duration ttl) = 0;
  /// The shortest TTL that store and leaser take, but not below 400 ms.
  virtual Duration shortest_ttl() const = 0;
  /// Every request of every leaser goes through it: it is slow, hangs and loses answers when a test says so.
  virtual testing::FakeHttpServer& door() = 0;
  /// Ends the store and starts it again, with everything that it had.
  virtual void restart() = 0;
  /// The same, but it has lost everything.
  virtual void forget() = 0;
};

struct LeaseStoreKind {
  std::string name;
  std::function<std::unique_ptr<LeaseStore>()> make;
  friend std::ostream& operator<<(std::ostream& out, const LeaseStoreKind& kind) { return out << kind.name; }
};

class LeaseConformance : public ::testing::TestWithParam<LeaseStoreKind> {
 protected:
  /// For what must not expire during a test on a busy machine.
  static constexpr Duration kLongTtl = std::chrono::seconds(60);
  /// For what must happen, however busy the machine.
  static constexpr Duration kPatience = std::chrono::seconds(40);

  static MonotonicTime now() { return std::chrono::steady_clock::now(); }
  static MonotonicTime in(Duration time) { return now() + time; }
  static PrimaryInfo node(const std::string& name) { return {name, "http://" + name + ":20202", Epoch(0)}; }

  /// Tries until it has the lease.
  static std::unique_ptr<Lease> acquire_at_last(Leaser& leaser, const PrimaryInfo& self,
                                                Epoch above = Epoch(0));
  /// Renews until the store says that it did, or that the lease is lost (false).
  static bool renew_at_last(Lease& lease);

  std::unique_ptr<LeaseStore> store_ = GetParam().make();
};

}  // namespace sluice::cluster
