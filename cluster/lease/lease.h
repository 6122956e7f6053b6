// The interface of a lease store (docs/internals/election.md). A store keeps three things for a cluster:
//   the lease     the primary, its epoch and its expiry
//   the epoch     the highest ever issued; persists while the lease is free
//   the record    the member list, a short text changed by compare-and-swap
//
// To add a lease store:
//  1. If it has expiring sessions, implement Leaser and Lease, as etcd.cc does. If it only has
//     compare-and-swap, implement DocumentStore and call make_document_leaser(), as s3.cc does.
//  2. Add its settings and construct it in make_leaser(). "Adding a lease store" in
//     docs/internals/architecture.md lists the files to change.
//  3. Instantiate the tests of tests/unit/cluster/lease_conformance.h for it.
#pragma once

#include <memory>
#include <optional>
#include <string>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/types/ids.h"

namespace sluice::cluster {

/// The primary's identity, as published in the lease store.
struct PrimaryInfo {
  std::string hostname;  ///< shown in .primary
  std::string url;       ///< http://host:port of its API and replication stream
  Epoch epoch;
  bool operator==(const PrimaryInfo&) const = default;
};

/// A held lease. The holder acts as primary only until expires() on its monotonic clock (I6). Thread-safe.
class Lease {
 public:
  virtual ~Lease() = default;
  /// Greater than every epoch that the store issued before.
  virtual Epoch epoch() const = 0;
  /// Start of the last successful renewal + TTL - margin; MonotonicTime::max() for a static or permanent
  /// lease.
  virtual MonotonicTime expires() const = 0;
  /// Until then, no other node can begin an epoch. Differs from expires() only for a permanent lease, which
  /// an operator can take away (decision 0052).
  virtual MonotonicTime confirmed_until() const { return expires(); }
  /// Zero if the lease needs no renewal.
  virtual Duration renew_interval() const = 0;
  /// Returns by `deadline`. Errc::stale_epoch: the lease is lost. Errc::unavailable, Errc::deadline: the
  /// outcome is unknown; retry. A lease that has expired can be renewed until the store issues a later epoch.
  virtual Result<void> renew(MonotonicTime deadline) = 0;
  /// Lets other nodes acquire the lease at once. Succeeds if the lease was already lost.
  virtual Result<void> release(MonotonicTime deadline) = 0;
  /// A constant token of at most 2000 bytes for Leaser::resume(); empty if the lease cannot be resumed.
  virtual std::string identity() const { return {}; }
};

/// `version` is an opaque compare-and-swap token, empty if no record exists. Equal texts may share a version.
struct ClusterRecord {
  std::string text;
  std::string version;
};

/// A lease store. Thread-safe; every call returns by its deadline, and soon after cancel().
class Leaser {
 public:
  virtual ~Leaser() = default;
  /// Tests whether the store can keep a lease, without changing the lease. Errc::unsupported: it cannot.
  virtual Result<void> check(MonotonicTime /*deadline*/) { return {}; }
  /// Acquires the lease with an epoch greater than `above`, even if the store has lost its data. The lease
  /// must be free, or held in the epoch `replaced`, whose holder then loses it at once (decision 0026).
  /// Errc::busy otherwise. If the response is lost, the unused lease expires within its TTL.
  virtual Result<std::unique_ptr<Lease>> take_over(const PrimaryInfo& self, Epoch above, Epoch replaced,
                                                   MonotonicTime deadline) = 0;
  /// Like take_over(), for a free lease only.
  Result<std::unique_ptr<Lease>> acquire(const PrimaryInfo& self, Epoch above, MonotonicTime deadline) {
    return take_over(self, above, Epoch(0), deadline);
  }
  /// Resumes a lease that the previous process held and no longer renews. `expires` is its last expiry, from
  /// the same boot. Does not contact the store: the next renewal detects a lost lease.
  virtual Result<std::unique_ptr<Lease>> resume(const std::string& /*identity*/, Epoch /*epoch*/,
                                                MonotonicTime /*expires*/) {
    return make_error(Errc::unsupported, "this lease cannot be resumed after a restart");
  }
  /// The current primary, if any.
  virtual Result<std::optional<PrimaryInfo>> primary(MonotonicTime deadline) = 0;
  /// Returns the current primary once it differs from `known`, or at the deadline. Watches or polls the
  /// store.
  virtual Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                          MonotonicTime deadline) = 0;
  /// Text and version are empty if no record exists.
  virtual Result<ClusterRecord> read_record(MonotonicTime deadline) = 0;
  /// Writes `record.text` (at most 64 KiB) if the stored version is `record.version`, and returns the new
  /// version. Errc::busy: the versions differ.
  virtual Result<std::string> write_record(const ClusterRecord& record, MonotonicTime deadline) = 0;
  /// Fails all current and future calls, including those of the leases, with Errc::cancelled. Only
  /// Lease::release() still works, because a stopping node releases its lease last.
  virtual void cancel() = 0;
};

}  // namespace sluice::cluster
