#pragma once

#include <map>
#include <string>

#include "base/thread_pool.h"
#include "fuse/capture/capture.h"
#include "replication/output_gate.h"
#include "replication/sender/quorum.h"
#include "storage/capture/marked_databases.h"

namespace sluice::server {

/// Opens a primary's output gate, with --sync-wait response (decision 0036). One thread captures the commits
/// that the waiting output may show, and another waits until they have their quorum. The next round is
/// therefore on its way before the previous one is acknowledged. Thread-safe.
class CommitConfirmer {
 public:
  /// The references outlive it. The changes of the tree need `tree_mode`.
  CommitConfirmer(storage::Store& store, fuse::Capture& capture, replication::Quorum& quorum,
                  storage::SyncMode tree_mode, replication::OutputGate& gate)
      : store_(store), capture_(capture), quorum_(quorum), tree_mode_(tree_mode), gate_(gate) {}
  ~CommitConfirmer() { finish(false); }

  /// Takes the gate over. Call once capture has started, and appended() is being called.
  void start();
  /// Call after each append to a log. Does not block.
  void appended(const std::string& database) { changed_.mark(database); }
  /// True if a wait at the gate would succeed without waiting for anything. May be false needlessly. Blocks
  /// like fuse::Capture::has_captured_all().
  bool has_confirmed_all(std::optional<replication::OutputGate::Generation> since);
  /// Call before a response waits at the gate. Other waits, such as those of heartbeats, publish no file.
  void confirm_files_too() { is_response_waiting_ = true; }
  /// Gives the gate up, after a short wait for the last commits. `is_captured`: clients can no longer commit,
  /// and the logs have all that they have committed. Idempotent, but not concurrently with itself or start().
  void finish(bool is_captured);
  /// The rounds that have failed.
  std::uint64_t failures() const { return failures_; }
  /// The cause if the last round has failed, or an empty string.
  std::string error() const EXCLUDES(mutex_);

 private:
  /// What has to be durable before the output up to `sequence` may leave.
  struct Round {
    replication::OutputGate::Sequence sequence = 0;
    std::map<std::string, Txid> databases{};
    storage::Manifest::Cursor manifest = 0;  ///< 0 if it has not changed
    bool is_empty() const { return databases.empty() && manifest == 0; }
  };

  void conclude(replication::OutputGate::Sequence sequence, const Result<void>& outcome) EXCLUDES(mutex_);
  void capture_round();
  Result<void> capture_commits();
  Result<Round> take_changes(replication::OutputGate::Sequence sequence);
  void add_unconfirmed(const Round& round);
  void await_round(const Round& round);
  Result<void> await_unconfirmed();

  storage::Store& store_;
  fuse::Capture& capture_;
  replication::Quorum& quorum_;
  const storage::SyncMode tree_mode_;
  replication::OutputGate& gate_;
  storage::MarkedDatabases changed_;
  enum class State { created, running, finishing };
  std::atomic<State> state_{State::created};
  std::atomic<bool> is_capture_queued_{false};
  std::atomic<bool> is_response_waiting_{false};
  std::atomic<std::size_t> open_rounds_{0};   ///< that the waiting thread has not finished
  std::atomic<bool> has_unconfirmed_{false};  ///< `unconfirmed_` is not empty; valid without open rounds
  std::atomic<std::uint64_t> failures_{0};
  std::atomic<storage::Manifest::Cursor> manifest_cursor_{0};  ///< changed by the capturing thread
  Round unconfirmed_;                                          ///< of the waiting thread
  replication::OutputGate::Sequence failed_sequence_ = 0;      ///< likewise
  mutable Mutex mutex_{"CommitConfirmer"};
  std::string error_ GUARDED_BY(mutex_);
  replication::OutputGate::Sequence reported_sequence_ GUARDED_BY(mutex_) = 0;  ///< of error_
  ThreadPool waiting_{"confirm", 1};
  ThreadPool capturing_{"confirm-capture", 1};
};

}  // namespace sluice::server
