#pragma once

#include "backup/term/term_parts.h"
#include "backup/upload/heartbeat_writer.h"

namespace sluice::backup {

/// Decides when a term writes its heartbeat, and what that lists. Thread-safe.
class TermHeartbeat {
 public:
  /// `status` is that of the whole destination.
  TermHeartbeat(const TermParts& parts, std::function<BackupStatus()> status)
      : p_(parts), status_(std::move(status)) {}

  HeartbeatWriter& writer() { return writer_; }
  const HeartbeatWriter& writer() const { return writer_; }
  void start();
  /// Chore::heartbeat.
  void beat();
  /// Errc::busy while the backup may be another node's. Blocks.
  Result<void> write(HeartbeatWriter::When when);
  /// Tells the followers that the store has all that `token` covers. Call it after a successful flush.
  /// Blocks.
  Result<void> record_barrier(const BarrierToken& token);
  /// Reports where the history of `name` ends, as in HeartbeatWriter::Ends. Does not block.
  void note_end(const std::string& name, std::optional<std::uint64_t> end);
  void note_head(const std::string& name, const DatabasePoint& head);

 private:
  BarrierToken start_of_term() const;
  HeartbeatWriter::Ends ends() const;

  const TermParts& p_;
  const std::function<BackupStatus()> status_;
  HeartbeatWriter writer_{p_.local, p_.remote, p_.policy, [this] { return ends(); }};
};

}  // namespace sluice::backup
