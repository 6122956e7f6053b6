// The control protocol of a worker. It reads pause, resume and quit from stdin (end of file means quit) and
// writes reports to stdout.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <mutex>
#include <string>
#include <thread>

namespace sluice::torture {

/// Nanoseconds of CLOCK_MONOTONIC, the clock Python's time.monotonic_ns() reads too.
std::uint64_t now_ns();

/// Thread-safe. Writes the lines "ready", "paused", "stat k=v ...", "bye" and:
///   "sql <ns> <text>"        an unexpected SQL error, which the orchestrator tolerates during an outage
///   "violation <ns> <text>"  a violated guarantee, which always fails the test
class Control {
 public:
  Control();
  ~Control();
  Control(const Control&) = delete;
  Control& operator=(const Control&) = delete;

  /// Call between transactions. During a pause, reports "paused" and blocks. Returns false on quit.
  bool proceed();
  bool pause_wanted() const { return pause_.load(); }
  bool quit() const { return quit_.load(); }
  /// Waits for `ms` milliseconds or until a pause or quit. Returns false on quit.
  bool wait_ms(int ms);
  void say(const std::string& line);
  /// Reports an error with the current time. `text` must state where it occurred.
  void sql_error(const std::string& text);
  void violation(const std::string& text);

  std::atomic<std::uint64_t> done{0};  ///< transactions, reads or checkpoints that succeeded
  std::atomic<std::uint64_t> busy{0};
  std::atomic<std::uint64_t> odd{0};  ///< legal but rare results, such as a refused stale checkpoint

 private:
  void listen();
  void handle(const std::string& word);

  std::mutex mutex_;
  std::condition_variable changed_;
  std::atomic<bool> pause_{false};
  std::atomic<bool> quit_{false};
  bool waiting_ = false;  ///< proceed() is blocked; guarded by mutex_
  std::mutex output_mutex_;
  int wake_[2] = {-1, -1};
  std::thread listener_;
};

}  // namespace sluice::torture
