// A node's durable numbers of decision 0009: *promised* (it takes nothing from epochs before this one) and
// *adopted* (the last epoch whose starting content it had completely). One file, replaced atomically; layout
// in docs/FORMATS.md.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "base/mutex.h"
#include "base/os.h"
#include "storage/ids.h"

namespace sluice::storage {

struct EpochNumbers {
  Epoch promised;
  Epoch adopted;
  /// Who was the primary of `adopted`; the node itself, if it led. A static lease gives every primary the
  /// same epoch.
  NodeId adopted_from;
  bool operator==(const EpochNumbers&) const = default;
};

inline constexpr std::size_t kEpochFileSize = 48;
Bytes encode_epochs(const EpochNumbers& numbers);
/// Errc::corrupt, Errc::unsupported.
Result<EpochNumbers> parse_epochs(ByteView file);

/// Thread-safe.
class EpochStore {
 public:
  /// A file that is missing: nothing was promised or adopted yet.
  static Result<std::unique_ptr<EpochStore>> open(FileSystem& fs, std::string path);

  Epoch promised() const EXCLUDES(mutex_);
  Epoch adopted() const EXCLUDES(mutex_);
  EpochNumbers numbers() const EXCLUDES(mutex_);

  /// I4: from the return on nothing of an older epoch becomes content here, also not of what is under way;
  /// and that is durable. Waits for those who are at the point of no return (a matter of a disk's sync).
  /// Errc::stale_epoch: a later one was promised. After any other error the promise holds until the process
  /// ends.
  Result<void> promise(Epoch epoch) EXCLUDES(change_mutex_, mutex_);
  /// The starting content of `epoch` is here, durably; promises it, too. `primary`: whose epoch it is.
  /// Errc::stale_epoch: a later one was promised.
  Result<void> adopt(Epoch epoch, NodeId primary) EXCLUDES(change_mutex_, mutex_);

  /// While it lives, what came from the primary of `epoch` may be made content. Short; one at a time for a
  /// thread.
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
  /// Errc::stale_epoch: a later epoch was promised. The first of a later epoch promises that.
  Result<Pass> enter(Epoch epoch) EXCLUDES(change_mutex_, mutex_);
  /// The same, without taking anything.
  Result<void> check(Epoch epoch) const EXCLUDES(mutex_);

 private:
  EpochStore(FileSystem& fs, std::string path, EpochNumbers numbers)
      : fs_(fs), path_(std::move(path)), numbers_(numbers), saved_(numbers) {}
  void leave(Epoch epoch) EXCLUDES(mutex_);
  Result<void> raise(Epoch epoch) EXCLUDES(mutex_);
  Result<void> save(const EpochNumbers& numbers) REQUIRES(change_mutex_) EXCLUDES(mutex_);

  FileSystem& fs_;
  const std::string path_;
  Mutex change_mutex_ ACQUIRED_BEFORE(mutex_);  ///< one writer of the file; held over file I/O
  mutable Mutex mutex_;                         ///< leaf
  CondVar left_;
  EpochNumbers numbers_ GUARDED_BY(mutex_);  ///< what holds
  EpochNumbers saved_ GUARDED_BY(mutex_);    ///< what is on disk
  std::map<Epoch, int> inside_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
