#pragma once

#include <string>

#include "api/progress.h"
#include "base/clock.h"
#include "base/mutex.h"

namespace sluice::host {

/// Draws a line of progress on standard error, if that is a terminal. Thread-safe.
class ProgressBar {
 public:
  explicit ProgressBar(std::string label);
  /// Erases the line.
  ~ProgressBar();

  bool is_visible() const { return is_visible_; }
  /// Redraws at most ten times a second. A step without a total shows the elapsed time instead of a bar.
  void show(const Progress& progress) EXCLUDES(mutex_);

 private:
  const std::string label_;
  const bool is_visible_;
  const MonotonicTime started_ = monotonic_now();
  Mutex mutex_{"ProgressBar"};
  std::string step_ GUARDED_BY(mutex_);
  MonotonicTime next_draw_ GUARDED_BY(mutex_){};
};

}  // namespace sluice::host
