#include "backup/term/write_access.h"

#include "backup/term/point_maker.h"
#include "backup/term/term_heartbeat.h"
#include "backup/term/verifier.h"

namespace sluice::backup {

// Work that was under way at the end of the term is cancelled, and has not failed.
Result<void> WriteAccess::check_lease() const {
  const Result<void> checked = check_lease_ ? check_lease_() : Result<void>();
  return checked.has_error() && p_.cancelled ? make_error(Errc::cancelled, "the term has ended") : checked;
}

/// Reports another owner, and returns that as the refusal of an upload.
Result<void> WriteAccess::note_ownership(Result<void> held) {
  if (held.has_value() || !is_owned_elsewhere(held.error())) return held;
  p_.context.on_superseded(Superseded::by_owner, held.error().message);
  return make_error(Errc::position, held.error().message + kHowToContinue);
}

// A successor may have read the backup already, and would then lack whatever this node adds.
Result<void> WriteAccess::check_may_write() {
  TRY(check_lease());
  return note_ownership(ownership_.hold());
}

Result<void> WriteAccess::prepare() {
  constexpr auto kPrepareRetry = std::chrono::milliseconds(500);
  TRY(check_lease());
  MutexLock lock(mutex_);
  if (prepared_.has_error() && monotonic_now() < prepare_again_.load()) return prepared_;
  if (prepared_.has_value()) return check_may_write();
  prepare_again_ = MonotonicTime::max();
  prepared_ = p_.remote.prepare_for_writing();
  if (prepared_.has_value()) prepared_ = check_may_write();
  const Result<bool> has_objects =
      prepared_.has_value() ? p_.heartbeat.writer().begin(p_.initial_databases) : prepared_.error();
  prepared_ = has_objects.has_value() ? p_.points.history().load(*has_objects) : has_objects.error();
  if (prepared_.has_value() && !*has_objects) p_.verifier.note_new_backup();
  if (prepared_.has_value()) p_.points.history_saved();
  MonotonicTime running = MonotonicTime::max();  // unless forget_failure() has come meanwhile
  prepare_again_.compare_exchange_strong(running, deadline_in(kPrepareRetry));
  return prepared_;
}

bool WriteAccess::takes_writes() {
  return prepare().has_value() &&
         p_.remote.put(kInternalDirectory + "probe", as_bytes("probe"), 0, IfExists::replace).has_value();
}

Result<void> WriteAccess::renew(FunctionRef<Result<void>()> beat) {
  const MonotonicTime began = p_.local.clock().now();
  TRY(prepare());
  TRY(note_ownership(ownership_.confirm()));
  const Result<void> beaten = beat();
  if (beaten.has_error() && beaten.error().code == Errc::busy) TRY(ownership_.renew());
  TRY(beaten);
  TRY(check_may_write());  // if the heartbeat has outlasted the period, a successor may have missed it
  ownership_.note_heartbeat(began);
  return {};
}

Result<void> WriteAccess::take_over(const Cancelled& cancelled) {
  TRY(await_decision([this] { return ownership_.take_over(); },
                     [&](const std::string&) { return !p_.cancelled && !cancelled(); }));
  forget_failure();
  return {};
}

void WriteAccess::forget_failure() {
  prepare_again_ = MonotonicTime();
}

}  // namespace sluice::backup
