#include "api/alert_rules.h"

#include "base/utf8.h"

namespace sluice {
namespace {

/// The status shows these for a week, whatever the operator does. A heartbeat that failed for so long would
/// hide the next problem.
bool is_past_event(ProblemKind kind) {
  return kind == ProblemKind::restore_points_lost || kind == ProblemKind::restore_points_diverged;
}

}  // namespace

AlertRules::Signal AlertRules::decide(const std::vector<Problem>& problems, MonotonicTime now) {
  ProblemKeys keys;
  bool is_well = true;
  for (const Problem& problem : problems) {
    if (problem.kind == ProblemKind::alerts) continue;  // it would keep itself going
    keys.insert(printable(problem.node) + ":" + to_string(problem.kind));
    is_well = is_well && is_past_event(problem.kind);
  }
  differs_since_ = keys == reported_ ? std::nullopt : std::optional(differs_since_.value_or(now));
  const bool has_changed = differs_since_ && now >= *differs_since_ + patience();
  if (has_changed) {
    reported_ = keys;
    differs_since_.reset();
  }
  // A problem that has not lasted yet only holds the heartbeat back.
  const bool has_new_problems = has_changed && !keys.empty();
  const Signal signal = has_new_problems    ? Signal::failure
                        : is_well           ? Signal::success
                        : keys == reported_ ? Signal::failure
                                            : Signal::none;
  if (signal == Signal::none || (signal == last_signal_ && now < signal_at_ && !has_new_problems))
    return Signal::none;
  last_signal_ = signal;
  signal_at_ = now + interval_;
  return signal;
}

}  // namespace sluice
