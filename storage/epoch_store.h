// A node's lineage and its promised and adopted epochs (decision 0009), stored in DATA/epochs. The file is
// replaced atomically; its layout is in docs/internals/formats.md.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/os.h"
#include "storage/lineage.h"

namespace sluice::storage {

/// The minimum time between two values of a node's counter. Each costs writes to its disk and the lease
/// store.
inline constexpr auto kCounterInterval = std::chrono::seconds(2);

struct EpochNumbers {
  Epoch promised;  ///< the node rejects changes from older epochs
  Epoch adopted;   ///< the last epoch whose starting content the node had in full
  /// The primary of `adopted`, possibly this node. 0 if the node has since taken a lineage without that
  /// epoch.
  NodeId adopted_from;
  /// Orders the node's states within `adopted`. An elected primary raises it after the node has stored
  /// changes (decision 0018).
  std::uint64_t counter = 0;
  bool operator==(const EpochNumbers&) const = default;
};

struct EpochFile {
  EpochNumbers numbers;
  Lineage lineage;
};
Bytes encode_epochs(const EpochNumbers& numbers, const Lineage& lineage);
/// Errc::corrupt, Errc::unsupported.
Result<EpochFile> parse_epochs(ByteView file);

/// Thread-safe.
class EpochStore {
 public:
  /// A missing file means that no epoch has been promised or adopted.
  static Result<std::unique_ptr<EpochStore>> open(FileSystem& fs, std::string path);

  Epoch promised() const EXCLUDES(mutex_);
  Epoch adopted() const EXCLUDES(mutex_);
  EpochNumbers numbers() const EXCLUDES(mutex_);
  /// Never nullptr. Later changes replace the lineage and leave the result as it is.
  std::shared_ptr<const Lineage> lineage() const EXCLUDES(mutex_);

  /// Durably fences off older epochs (I4) and waits until their Passes are released, which takes about one
  /// disk sync. Errc::stale_epoch if a later epoch was promised. After any other error the promise holds
  /// until the process ends.
  Result<void> promise(Epoch epoch) EXCLUDES(change_mutex_, mutex_);
  /// Records that the node durably has the starting content of `epoch`, led by `primary`. Implies promise().
  Result<void> adopt(Epoch epoch, NodeId primary) EXCLUDES(change_mutex_, mutex_);

  /// Durably raises the counter. Does nothing unless `epoch` is the adopted one and `counter` is higher.
  Result<void> raise_counter(Epoch epoch, std::uint64_t counter) EXCLUDES(change_mutex_, mutex_);

  /// Makes this node the primary of `next`, whose id it chooses: ends the current epoch at `ends`, appends
  /// `next` and adopts it. Names a new cluster if the node has none. Errc::stale_epoch if a later epoch was
  /// promised or the lineage has reached that number.
  Result<void> begin(LineageEpoch next, const LogEnds& ends) EXCLUDES(change_mutex_, mutex_);

  enum class Follower {
    /// Keeps what it has promised in an election, and never returns to an earlier elected epoch.
    member,
    /// Has a fixed upstream node, which has passed the history check. Its promise moves to the current epoch
    /// of the new lineage, even backwards, because static primaries do not agree on their numbers.
    static_replica,
  };
  /// Durably replaces the lineage, before the node takes any data that belongs to the new one.
  Result<void> follow(Lineage lineage, Follower follower) EXCLUDES(change_mutex_, mutex_);

  /// Permission to log changes from the primary of one epoch. A thread holds at most one, and only briefly.
  class Pass {
   public:
    Pass(Pass&& other) noexcept : epochs_(std::exchange(other.epochs_, nullptr)), epoch_(other.epoch_) {}
    Pass& operator=(Pass&&) = delete;
    ~Pass() {
      if (epochs_ != nullptr) epochs_->leave(epoch_);
    }

   private:
    friend class EpochStore;
    Pass(EpochStore* epochs, Epoch epoch) : epochs_(epochs), epoch_(epoch) {}
    EpochStore* epochs_;
    Epoch epoch_;
  };
  /// Promises `epoch` if it is new. Errc::stale_epoch if a later epoch was promised.
  Result<Pass> enter(Epoch epoch) EXCLUDES(change_mutex_, mutex_);
  /// Like enter(), but makes no promise and takes no Pass.
  Result<void> check(Epoch epoch) const EXCLUDES(mutex_);

 private:
  EpochStore(FileSystem& fs, std::string path, EpochFile file)
      : fs_(fs),
        path_(std::move(path)),
        numbers_(file.numbers),
        saved_(file.numbers),
        lineage_(std::make_shared<const Lineage>(std::move(file.lineage))) {}
  void leave(Epoch epoch) EXCLUDES(mutex_);
  Result<void> raise(Epoch epoch) EXCLUDES(mutex_);
  Result<void> save(const EpochNumbers& numbers, std::shared_ptr<const Lineage> lineage)
      REQUIRES(change_mutex_) EXCLUDES(mutex_);

  FileSystem& fs_;
  const std::string path_;
  Mutex change_mutex_{"EpochStore.change"};  ///< one writer of the file; held over file I/O
  mutable Mutex mutex_{"EpochStore"};
  CondVar pass_released_;
  EpochNumbers numbers_ GUARDED_BY(mutex_);  ///< in force
  EpochNumbers saved_ GUARDED_BY(mutex_);    ///< on disk
  std::shared_ptr<const Lineage> lineage_ GUARDED_BY(mutex_);
  std::map<Epoch, int> passes_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
