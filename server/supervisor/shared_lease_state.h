// An elected primary's lease, in shared memory that survives a hot restart. The next process resumes the
// lease from it. Clients write WALs without FUSE requests, so if no process stops them before the lease
// expires, the supervisor does (I6). See docs/internals/hot-restart.md.
#pragma once

#include <memory>
#include <optional>
#include <set>
#include <string>

#include "base/descriptor_store.h"
#include "cluster/lease/lease.h"

namespace sluice::server {

/// Safe for concurrent use by threads and processes, but calls to note() must not overlap.
class SharedLeaseState {
 public:
  /// The state's name in the DescriptorStore.
  static constexpr const char* kName = "lease-state";
  /// Maps the previous process's state, or creates a new one and stores it in `descriptors`.
  static Result<std::unique_ptr<SharedLeaseState>> open(DescriptorStore& descriptors);
  static Result<std::unique_ptr<SharedLeaseState>> map(int file);

  /// See cluster::LeaseKeeperOptions::note.
  void note(const cluster::Lease* held);
  struct HeldLease {
    std::string identity;  ///< for cluster::Leaser::resume()
    Epoch epoch;
    MonotonicTime expires;
  };
  /// Returns the recorded lease, even if it has expired, or nullopt if there is none to resume.
  std::optional<HeldLease> lease() const;
  /// Returns the expiry of the last lease, even a lost or released one. Writers must be stopped by then.
  MonotonicTime ends() const;

  /// Whether clients can write. Clear it only once they are blocked by a means that outlives this process.
  void set_writable(bool writable);
  bool writable() const;
  /// Whether any WAL may still be immutable.
  void set_frozen(bool frozen);
  bool frozen() const;
  /// Makes the WALs in `tree` immutable. Logs failures.
  void stop_writers(const std::string& tree);
  /// Undoes that, except for the databases in `but`.
  Result<void> thaw(const std::string& tree, const std::set<std::string>& but = {});

 private:
  struct Layout;
  explicit SharedLeaseState(Mapping memory) : memory_(std::move(memory)) {}
  Layout& layout() const;

  Mapping memory_;
};

}  // namespace sluice::server
