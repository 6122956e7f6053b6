#pragma once

#include <set>
#include <string>

#include "base/clock.h"

namespace sluice {

/// Keeps clients from flooding the log: it admits each message once a minute, and at most 20 different ones.
/// Not thread-safe.
class LogLimiter {
 public:
  bool admits(const std::string& message) {
    if (const MonotonicTime now = monotonic_now(); now >= ends_) {
      ends_ = now + std::chrono::minutes(1);
      seen_.clear();
    }
    return seen_.size() < 20 && seen_.insert(message).second;
  }

 private:
  MonotonicTime ends_ = kLongAgo;
  std::set<std::string> seen_;
};

}  // namespace sluice
