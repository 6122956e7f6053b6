// What of an elected primary's epoch outlives its process, in memory that its supervisor keeps: the lease,
// for the next process to go on with, and until when clients may write (I6). They write their WALs without
// asking anybody, so if no process stops them in time the supervisor does. docs/ARCHITECTURE.md, "Hot
// restart".
#pragma once

#include <memory>
#include <optional>
#include <set>
#include <string>

#include "base/descriptor_store.h"
#include "cluster/lease/lease.h"

namespace sluice::server {

/// Thread-safe, also between the processes that share it; note() by one thread at a time.
class SharedLeaseState {
 public:
  /// Where a DescriptorStore has it.
  static constexpr const char* kName = "lease-state";
  /// What the process before left; if nothing, a new one that is kept for the next.
  static Result<std::unique_ptr<SharedLeaseState>> open(DescriptorStore& descriptors);
  static Result<std::unique_ptr<SharedLeaseState>> map(int file);

  /// See cluster::LeaseKeeperOptions::note.
  void note(const cluster::Lease* held);
  struct HeldLease {
    std::string identity;  ///< for cluster::Leaser::resume()
    Epoch epoch;
    MonotonicTime expires;
  };
  /// Also one that has run out; nothing: there is none that another process could go on with.
  std::optional<HeldLease> lease() const;
  /// Of the last lease, also one that was lost or given back: who may write has to be stopped by then.
  MonotonicTime ends() const;

  /// Clients can write. False only once they are locked out by what outlives the process.
  void set_writable(bool writable);
  bool writable() const;
  /// Somebody has made WALs immutable, and not all of them are as before yet.
  void set_frozen(bool frozen);
  bool frozen() const;
  /// By making the WALs in `tree` immutable. Where that is not possible the log says so.
  void stop_writers(const std::string& tree);

 private:
  struct Layout;
  explicit SharedLeaseState(Mapping memory) : memory_(std::move(memory)) {}
  Layout& layout() const;

  Mapping memory_;
};

/// I6 by force: nobody adds to a WAL in `tree` any more, also who has it open; or takes that back, but for
/// those of the databases `but`. Goes on after an error with one of them, and returns the first.
Result<void> set_wals_immutable(const std::string& tree, bool immutable,
                                const std::set<std::string>& but = {});

}  // namespace sluice::server
