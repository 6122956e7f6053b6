// Decides when the operator is told what (decision 0056). Does no I/O, and is not thread-safe.
#pragma once

#include <optional>
#include <set>

#include "api/cluster_status.h"
#include "base/clock.h"

namespace sluice {

/// Sets of problems are compared by their nodes and kinds, because their messages have changing numbers.
using ProblemKeys = std::set<std::string>;

class AlertRules {
 public:
  enum class Signal { none, success, failure };

  /// `reported` is what an earlier process has last reported.
  AlertRules(Duration interval, ProblemKeys reported) : interval_(interval), reported_(std::move(reported)) {}

  /// How long a change must last until it is reported, so that a deploy or a handoff raises no alarm.
  Duration patience() const { return std::min<Duration>(interval_, std::chrono::minutes(2)); }
  /// Takes in the problems at `now`, and returns what the heartbeat has to send.
  Signal decide(const std::vector<Problem>& problems, MonotonicTime now);
  /// Repeats the last signal sooner than after the interval.
  void note_undelivered(MonotonicTime now) { signal_at_ = now + patience() / 4; }
  /// The last set of problems that has lasted.
  const ProblemKeys& reported() const { return reported_; }

 private:
  const Duration interval_;
  ProblemKeys reported_;
  /// Since when the problems have differed from `reported_`.
  std::optional<MonotonicTime> differs_since_;
  Signal last_signal_ = Signal::none;
  MonotonicTime signal_at_{};  ///< when to repeat it
};

}  // namespace sluice
