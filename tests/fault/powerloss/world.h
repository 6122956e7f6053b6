// What is recorded and what must hold afterwards. A world runs some seconds of a node's life under the
// recorder, from a seed; then it is asked for as many images of as many points as wanted, whether a node that
// starts on them keeps what was promised.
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
  /// Lives for `steps`; the trace is then complete.
  virtual void record(int steps) = 0;
  const std::vector<Op>& ops() const { return ops_; }
  /// Operations before this one only make what the last loss of power left.
  std::size_t first() const { return first_; }
  /// A node starts on what is in `image` (its data directory), the first `point` operations of the trace
  /// having happened. Empty: all is well; else what is not.
  virtual std::string check(const std::string& image, std::size_t point) = 0;

 protected:
  /// Power is lost now, and the machine starts again: the trace is over, another one begins on what `data`
  /// may have then. Nobody has a file open.
  void lose_power(const std::string& data, std::mt19937_64& random);

  std::vector<Op> ops_;
  std::size_t first_ = 0;
};

/// `scratch`: an empty directory of its own.
std::unique_ptr<World> make_primary_world(std::uint64_t seed, const std::string& scratch);
/// The same beside cp, mv, and journal modes that protect nothing.
std::unique_ptr<World> make_foreign_world(std::uint64_t seed, const std::string& scratch);
std::unique_ptr<World> make_replica_world(std::uint64_t seed, const std::string& scratch);

/// A disk pool whose thread works only while drain() waits for it: what runs when is up to the seed.
class SteppedPool {
 public:
  SteppedPool();
  ~SteppedPool();
  ThreadPool& pool() { return pool_; }
  /// Runs what has been posted before the call.
  void drain();
  /// From now on it works as any other.
  void release();

 private:
  void close_gate();

  ThreadPool pool_{"disk", 1};
  std::mutex mutex_;
  std::condition_variable changed_;
  int gates_ = 0;    ///< posted
  int reached_ = 0;  ///< the thread waits, or has waited, at so many
  int open_ = 0;     ///< so many it may pass
  bool released_ = false;
};

/// Goes on whenever somebody looks at it: what retention removes depends on nothing else.
Clock& stepped_clock();
void remove_tree(const std::string& path);
void copy_tree(const std::string& from, const std::string& to);
Bytes load(const std::string& path);
/// Errors that a world may meet are said in one sentence.
std::string describe(const std::string& what, const std::string& why);

}  // namespace sluice::powerloss
