#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "api/progress.h"
#include "base/mutex.h"

namespace sluice::server {

/// The progress of the running imports, exports and verifications, by an id that the client has chosen.
/// Thread-safe.
class ProgressBoard {
 public:
  /// Publishes the progress of one request during its own lifetime.
  class Entry {
   public:
    Entry(ProgressBoard& board, std::string id) : board_(board), id_(std::move(id)) {}
    ~Entry() {
      MutexLock lock(board_.mutex_);
      board_.running_.erase(id_);
    }
    Entry(const Entry&) = delete;
    Entry& operator=(const Entry&) = delete;

    void set(Progress progress) const {
      MutexLock lock(board_.mutex_);
      board_.running_[id_] = std::move(progress);
    }

   private:
    ProgressBoard& board_;
    const std::string id_;
  };

  std::optional<Progress> find(const std::string& id) const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    const auto found = running_.find(id);
    return found != running_.end() ? std::optional(found->second) : std::nullopt;
  }

 private:
  mutable Mutex mutex_{"ProgressBoard"};
  std::map<std::string, Progress> running_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
