// A node's durable numbers of decision 0009: *promised* (it takes nothing from reigns before this one) and *adopted* (the last reign
// whose starting content it had completely). One file, replaced atomically; layout in docs/FORMATS.md.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "base/mutex.h"
#include "base/os.h"
#include "storage/ids.h"

namespace sluice::storage {

struct ReignNumbers {
  Epoch promised;
  Epoch adopted;
  /// Who was the primary of `adopted`; the node itself, if it led. A static lease gives every primary the same epoch.
  NodeId adopted_from;
  bool operator==(const ReignNumbers&) const = default;
};

inline constexpr std::size_t kReignFileSize = 48;
Bytes encode_reigns(const ReignNumbers& numbers);
/// Errc::corrupt, Errc::unsupported.
Result<ReignNumbers> parse_reigns(ByteView file);

/// Thread-safe.
class Reigns {
 public:
  /// A file that is missing: nothing was promised or adopted yet.
  static Result<std::unique_ptr<Reigns>> open(FileSystem& fs, std::string path);

  Epoch promised() const EXCLUDES(mutex_);
  Epoch adopted() const EXCLUDES(mutex_);
  ReignNumbers numbers() const EXCLUDES(mutex_);

  /// I4: from the return on nothing of an older reign becomes content here, also not of what is under way; and that is durable.
  /// Waits for those who are at the point of no return (a matter of a disk's sync). Errc::stale_epoch: a later one was promised.
  /// After any other error the promise holds until the process ends.
  Result<void> promise(Epoch epoch) EXCLUDES(change_mutex_, mutex_);
  /// The starting content of `epoch` is here, durably; promises it, too. `primary`: whose reign it is. Errc::stale_epoch: a later one
  /// was promised.
  Result<void> adopt(Epoch epoch, NodeId primary) EXCLUDES(change_mutex_, mutex_);

  /// While it lives, what came from the primary of `reign` may be made content. Short; one at a time for a thread.
  class Pass {
   public:
    Pass(Pass&& other) noexcept : reigns_(std::exchange(other.reigns_, nullptr)), reign_(other.reign_) {}
    Pass& operator=(Pass&&) = delete;
    ~Pass() {
      if (reigns_ != nullptr) reigns_->leave(reign_);
    }

   private:
    friend class Reigns;
    Pass(Reigns* reigns, Epoch reign) : reigns_(reigns), reign_(reign) {}
    Reigns* reigns_;
    Epoch reign_;
  };
  /// Errc::stale_epoch: a later reign was promised. The first of a later reign promises that.
  Result<Pass> enter(Epoch reign) EXCLUDES(change_mutex_, mutex_);
  /// The same, without taking anything.
  Result<void> check(Epoch reign) const EXCLUDES(mutex_);

 private:
  Reigns(FileSystem& fs, std::string path, ReignNumbers numbers) : fs_(fs), path_(std::move(path)), numbers_(numbers), saved_(numbers) {}
  void leave(Epoch reign) EXCLUDES(mutex_);
  Result<void> raise(Epoch epoch) EXCLUDES(mutex_);
  Result<void> save(const ReignNumbers& numbers) REQUIRES(change_mutex_) EXCLUDES(mutex_);

  FileSystem& fs_;
  const std::string path_;
  Mutex change_mutex_ ACQUIRED_BEFORE(mutex_);  ///< one writer of the file; held over file I/O
  mutable Mutex mutex_;                         ///< leaf
  CondVar left_;
  ReignNumbers numbers_ GUARDED_BY(mutex_);  ///< what holds
  ReignNumbers saved_ GUARDED_BY(mutex_);    ///< what is on disk
  std::map<Epoch, int> inside_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
