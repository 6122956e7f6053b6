#include "backup/term/term_heartbeat.h"

#include "backup/term/file_backup.h"
#include "backup/term/point_maker.h"
#include "backup/term/write_access.h"

namespace sluice::backup {
namespace {

std::optional<std::uint64_t> end_of_database(const DatabasePoint& head) {
  return head.is_deletion() ? std::nullopt : std::optional(head.txid.value());
}

}  // namespace

void TermHeartbeat::start() {
  writer_.set_barrier(start_of_term());
  p_.schedule(Chore::heartbeat, p_.short_delay());
}

// A failed heartbeat loses no data. The followers report it, and each upload then checks the owner.
void TermHeartbeat::beat() {
  const bool has_beaten =
      p_.access.renew([this] { return write(HeartbeatWriter::When::always); }).has_value();
  p_.schedule(Chore::heartbeat,
              std::chrono::milliseconds(p_.policy.heartbeat_interval_ms() / (has_beaten ? 1 : 10)));
}

Result<void> TermHeartbeat::write(HeartbeatWriter::When when) {
  const BackupStatus now = status_();
  if (now.uploaded_ms == 0 && !p_.uploads.owns_backup())
    return make_error(Errc::busy, "the backup may be another node's");
  TRY(p_.access.prepare());
  return writer_.write(now.lag_ms, when);
}

Result<void> TermHeartbeat::record_barrier(const BarrierToken& token) {
  if (!token.has_same_primary(start_of_term()))
    return make_error(Errc::unavailable, "this node has changed its role meanwhile; try again");
  writer_.set_barrier(token);
  // A node that has only recovered the backup leaves it alone, so its followers learn of no token.
  const Result<void> written = write(HeartbeatWriter::When::always);
  return written.has_error() && written.error().code == Errc::busy && !p_.points.has_own_uploads()
             ? Result<void>()
             : written;
}

BarrierToken TermHeartbeat::start_of_term() const {
  return {{p_.lineage.number().value(), 0}, p_.lineage.current()->id};
}

HeartbeatWriter::Ends TermHeartbeat::ends() const {
  HeartbeatWriter::Ends all;
  // A restore must not succeed without a database that the store keeps refusing.
  for (const std::string& name : p_.board.failing(StatusBoard::Work::upload))
    if (!name.empty() && !p_.uploads.head(name)) all[name] = kNotUploaded;
  for (const auto& [name, head] : p_.uploads.heads()) all[name] = end_of_database(head);
  if (p_.files.uploader().uploaded_identity() != 0) all[""] = p_.files.end_of_files();
  return all;
}

// The delay lets one heartbeat cover many new databases.
void TermHeartbeat::note_end(const std::string& name, std::optional<std::uint64_t> end) {
  if (writer_.needs_update(name, end)) p_.schedule(Chore::heartbeat, p_.short_delay());
}

void TermHeartbeat::note_head(const std::string& name, const DatabasePoint& head) {
  note_end(name, end_of_database(head));
}

}  // namespace sluice::backup
