// Polls the wal-index of busy databases, watches idle ones with inotify, and requests captures.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <string>
#include <thread>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "base/fd.h"
#include "base/mutex.h"
#include "fuse/capture/captured_database.h"

namespace sluice::fuse {

/// Deferred work on a database.
enum class Timer { unjournaled, abandoned_journal, unpublished };

/// Thread-safe. One thread.
class Tailer {
 public:
  using Callback = std::function<void(const std::shared_ptr<CapturedDatabase>&)>;
  using TimerCallback = std::function<void(const std::shared_ptr<CapturedDatabase>&, Timer)>;
  /// `capture` and `due` post work; they must not block.
  Tailer(const CaptureOptions& options, Callback capture, TimerCallback due);
  ~Tailer();

  Result<void> start();
  void stop();
  /// Polls `database` until it becomes idle, then watches its backing WAL at `wal_path`.
  void wake(const std::shared_ptr<CapturedDatabase>& database, std::string wal_path) EXCLUDES(mutex_);
  /// Calls `due` after `delay`. Another call for the same database and timer does not postpone it.
  void schedule(const std::shared_ptr<CapturedDatabase>& database, Timer timer, Duration delay)
      EXCLUDES(mutex_);
  void forget(const std::string& name) EXCLUDES(mutex_);
  /// The databases that it is polling or has timers for. Any other one has had no write to its WAL since the
  /// last poll. Waits for the thread's present round.
  std::vector<std::string> active() EXCLUDES(round_mutex_, mutex_);

 private:
  struct Entry {
    std::shared_ptr<CapturedDatabase> database;
    std::string wal_path;
    MonotonicTime last_change{};
    bool busy = false;
    int watch = -1;
  };

  void run();
  void take_requests() EXCLUDES(mutex_);
  void read_events();
  void poll_busy(MonotonicTime now);
  Duration idle_after() const { return std::chrono::milliseconds(options_.idle_after_ms); }
  bool go_idle(Entry& entry);
  void make_busy(Entry& entry, MonotonicTime now);
  void fire_timers(MonotonicTime now) EXCLUDES(mutex_);
  int timeout_us(MonotonicTime now) EXCLUDES(mutex_);

  const CaptureOptions options_;
  const Callback capture_;
  const TimerCallback due_;
  const UniqueFd wakeup_;  ///< an eventfd; wake() can be called before start()
  UniqueFd inotify_;
  std::thread thread_;

  Mutex mutex_{"Tailer"};
  bool stopping_ GUARDED_BY(mutex_) = false;
  bool idle_ GUARDED_BY(mutex_) = true;  ///< the thread must be woken to see requests_
  std::map<std::string, std::pair<std::shared_ptr<CapturedDatabase>, std::string>> requests_
      GUARDED_BY(mutex_);
  std::vector<std::string> forgotten_ GUARDED_BY(mutex_);
  std::map<std::pair<std::string, Timer>, std::pair<MonotonicTime, std::shared_ptr<CapturedDatabase>>> timers_
      GUARDED_BY(mutex_);

  /// Guards the rest, except before start() and after stop().
  Mutex round_mutex_{"Tailer.round"};
  using Entries = std::map<std::string, Entry>;
  Entries entries_;
  std::unordered_map<int, std::string> by_watch_;
  bool found_ = false;        ///< the last poll found work
  std::vector<Entry*> busy_;  ///< points into entries_
};

}  // namespace sluice::fuse
