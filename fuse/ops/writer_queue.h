// Gives a node's writers of one WAL database their turns in order of arrival (decision 0046).
//
// SQLite takes its snapshot before it asks for the write lock, so a client that waited for that lock would
// only find the snapshot outdated, and sleep. The writer therefore waits one step earlier:
//
//   the client                            the queue
//   asks for the write lock               refuses it, and notes the client's place
//   sleeps for 1 ms, and begins again
//   asks for a read mark                  holds the request until the client's turn
//   takes a new snapshot at once
//   asks for the write lock               has reserved it
//
// The queue decides only the order. SQLite's locks and the write token exclude the writers.
#pragma once

#include <functional>
#include <list>
#include <map>
#include <optional>

#include "base/function_ref.h"
#include "base/scheduler.h"

namespace sluice::fuse {

/// Thread-safe. No function blocks. `owner` is the kernel's lock owner, normally a process.
class WriterQueue {
 public:
  /// The most by which the queue delays one SQLITE_BUSY.
  static constexpr Duration kLongestWait = std::chrono::milliseconds(500);
  /// Nobody waits here for a transaction that has lasted longer.
  static constexpr Duration kLongestTurn = std::chrono::milliseconds(100);
  /// How long a turn stays reserved for a client that has not asked for the write lock yet.
  static constexpr Duration kReservation = std::chrono::milliseconds(20);

  /// Lets the held request go on. With `has_turn`, it must call reserve() first.
  using Resume = std::function<void(bool has_turn)>;

  /// For a request for the write lock. Returns false, and notes the client, if it is another one's turn.
  bool begin_turn(const std::string& database, std::uint64_t owner, pid_t thread) EXCLUDES(mutex_);
  /// The client has released the write lock, or has not got it. `refused` is its thread, if it will ask
  /// again.
  void end_turn(const std::string& database, std::uint64_t owner, std::optional<pid_t> refused = {})
      EXCLUDES(mutex_);
  /// For a request for a read mark. Returns false if it may go on. Otherwise it calls `hold`, whose result
  /// runs later on any thread.
  bool try_hold(const std::string& database, std::uint64_t owner, pid_t thread, FunctionRef<Resume()> hold)
      EXCLUDES(mutex_);
  /// Starts kReservation, once the node is ready for the client's transaction.
  void reserve(const std::string& database, std::uint64_t owner) EXCLUDES(mutex_);
  /// Resumes the held requests, and holds no more.
  void stop() EXCLUDES(mutex_);

 private:
  struct Waiter {
    std::uint64_t owner = 0;
    pid_t thread = 0;
    MonotonicTime since{};  ///< of its last request
    Duration patience = kLongestWait;
    Resume resume{};  ///< empty unless its request is held
  };
  enum class Turn {
    free,
    reserved,  ///< for a client that has not asked for the write lock yet
    writing,
    too_long,  ///< the writer has exceeded kLongestTurn
  };
  struct Queue {
    Turn turn = Turn::free;
    std::uint64_t turn_owner = 0;
    MonotonicTime turn_ends{};
    std::list<Waiter> waiters;

    void give_turn(Turn next, std::uint64_t owner);
    void expire_turn();
    bool has_turn() const { return turn == Turn::reserved || turn == Turn::writing; }
    void drop_place(std::uint64_t owner);
  };

  void note_refusal(Queue& queue, std::uint64_t owner, pid_t thread) REQUIRES(mutex_);
  void advance(const std::string& database) EXCLUDES(mutex_);

  Mutex mutex_{"WriterQueue"};
  bool is_stopped_ GUARDED_BY(mutex_) = false;
  std::map<std::string, Queue> queues_ GUARDED_BY(mutex_);
  Scheduler timer_{"writer-queue", 1, [this](const std::string& database) { advance(database); }};
};

}  // namespace sluice::fuse
