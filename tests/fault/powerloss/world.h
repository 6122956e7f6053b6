// A World is a seeded scenario. It first runs a node under the recorder. It then checks, for disk images
// sampled from the trace, that a node started on the image keeps its guarantees.
#pragma once

#include <condition_variable>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/thread_pool.h"
#include "tests/fault/powerloss/disk.h"

namespace sluice::powerloss {

class World {
 public:
  virtual ~World() = default;
  /// Runs the scenario for `steps` steps and completes the trace.
  virtual void record(int steps) = 0;
  const std::vector<Op>& ops() const { return ops_; }
  /// Operations before this index only recreate the state after the previous power loss.
  std::size_t first() const { return first_; }
  /// Starts a node on the data directory `image`, sampled after the first `point` operations. Returns a
  /// description of the violation, or "".
  virtual std::string check(const std::string& image, std::size_t point) = 0;

 protected:
  /// Simulates a power loss and a reboot. Starts a new trace on a sampled image of `data`. No file may be
  /// open.
  void lose_power(const std::string& data, std::mt19937_64& random);

  std::vector<Op> ops_;
  std::size_t first_ = 0;
};

/// `scratch` must be an empty directory that only this world uses.
std::unique_ptr<World> make_primary_world(std::uint64_t seed, const std::string& scratch);
/// Like make_primary_world(), with cp, mv and unsafe journal modes added.
std::unique_ptr<World> make_foreign_world(std::uint64_t seed, const std::string& scratch);
std::unique_ptr<World> make_replica_world(std::uint64_t seed, const std::string& scratch);

/// A disk pool whose thread runs only during drain(), so that the seed determines the schedule.
class SteppedPool {
 public:
  SteppedPool();
  ~SteppedPool();
  ThreadPool& pool() { return pool_; }
  /// Runs the tasks posted before the call.
  void drain();
  /// Lets the pool run freely from now on.
  void release();

 private:
  void close_gate();

  ThreadPool pool_{"disk", 1};
  std::mutex mutex_;
  std::condition_variable changed_;
  int gates_ = 0;    ///< gates posted
  int reached_ = 0;  ///< gates that the thread has reached
  int open_ = 0;     ///< gates that the thread may pass
  bool released_ = false;
};

/// Returns a clock that advances on each read, which makes retention deterministic.
Clock& stepped_clock();
void remove_tree(const std::string& path);
void copy_tree(const std::string& from, const std::string& to);
Bytes load(const std::string& path);
/// Formats a failed action and its cause as one message.
std::string describe(const std::string& what, const std::string& why);

}  // namespace sluice::powerloss
