// Who is the primary: a lease with a fencing epoch, behind an interface that every lease store implements
// (DESIGN §6).
//
// A store keeps three things for a cluster:
//   the lease     who is primary, until when, in which epoch
//   the epoch     the highest one ever given out; kept when nobody holds the lease
//   the record    a small text of the cluster's own (who belongs to it, who is up to date), changed by
//   compare-and-swap
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/ids.h"

namespace sluice::cluster {

/// What nodes tell each other about the primary through the lease store.
struct PrimaryInfo {
  std::string hostname;  ///< shown in .primary
  std::string url;       ///< http://host:port where its API and stream are
  Epoch epoch;
  bool operator==(const PrimaryInfo&) const = default;
};

/// A held lease. I6: the holder acts as primary only while now < expires() on its own monotonic clock.
/// Thread-safe.
class Lease {
 public:
  virtual ~Lease() = default;
  /// Greater than that of every lease that the store gave out before.
  virtual Epoch epoch() const = 0;
  /// End of validity: start of the last successful renewal + TTL - margin. MonotonicTime::max() for a static
  /// lease.
  virtual MonotonicTime expires() const = 0;
  /// How often to renew; zero: never.
  virtual Duration renew_interval() const = 0;
  /// Errc::stale_epoch: lost. Errc::unavailable, Errc::deadline: unknown, try again before expires(). Blocks
  /// at most until `deadline`.
  virtual Result<void> renew(MonotonicTime deadline) = 0;
  /// Gives the lease up so that others can take it at once. Losing it before is no error.
  virtual Result<void> release(MonotonicTime deadline) = 0;
  /// What the store knows it by, for Leaser::resume(); the same as long as it is held. At most 2000 bytes;
  /// empty: it ends with this process.
  virtual std::string identity() const { return {}; }
};

/// The cluster's record. `version` is the store's own word for "as I read it"; empty: there is no record. The
/// same text can have the same version again.
struct ClusterRecord {
  std::string text;
  std::string version;
};

/// A lease store. Thread-safe; every call returns by its deadline, and soon after cancel().
class Leaser {
 public:
  virtual ~Leaser() = default;
  virtual std::string type() const = 0;  ///< "static", "etcd", …
  /// Takes the lease if it is free. `above`: the newest epoch that this node has seen; the lease's is
  /// greater, even when the store lost its memory. Errc::busy: somebody else holds it. An answer that was
  /// lost leaves no lease behind that nobody renews for longer than its TTL.
  virtual Result<std::unique_ptr<Lease>> acquire(const PrimaryInfo& self, Epoch above,
                                                 MonotonicTime deadline) = 0;
  /// A lease that an earlier process of this node held and did not give up, and that nobody renews but the
  /// caller. `expires`: what it said last, on the clock of the same boot. Asks nobody: the next renewal finds
  /// out whether the lease is still there.
  virtual Result<std::unique_ptr<Lease>> resume(const std::string& /*identity*/, Epoch /*epoch*/,
                                                MonotonicTime /*expires*/) {
    return make_error(Errc::unsupported, "a " + type() + " lease ends with its process");
  }
  /// The present primary, if any is known.
  virtual Result<std::optional<PrimaryInfo>> primary(MonotonicTime deadline) = 0;
  /// Returns the present primary as soon as it is not `known` any more (another one, or none), or at the
  /// deadline. Waits in the store where that can (a watch), else looks now and then.
  virtual Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                          MonotonicTime deadline) = 0;
  /// The record, empty with an empty version if there is none.
  virtual Result<ClusterRecord> read_record(MonotonicTime deadline) = 0;
  /// Writes `record.text` if the record is still as `record.version` says, and returns the new version.
  /// Errc::busy: it is not. At most 64 KiB.
  virtual Result<std::string> write_record(const ClusterRecord& record, MonotonicTime deadline) = 0;
  /// Ends every call under way and every later one with Errc::cancelled, also of its leases. For stopping.
  /// Only Lease::release() goes on: a node that stops gives its lease up last.
  virtual void cancel() = 0;
};

/// This node is the primary for ever (epoch 1), or `primary` is. Has no record.
struct StaticLeaseOptions {
  bool is_primary = false;
  PrimaryInfo primary;  ///< where the primary is (replicas), or how this node announces itself
};
std::unique_ptr<Leaser> make_static_leaser(StaticLeaseOptions options);

}  // namespace sluice::cluster
