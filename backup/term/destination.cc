#include "backup/term/destination.h"

#include <algorithm>
#include <thread>

#include "backup/archive/discarded_points.h"
#include "backup/store/store_errors.h"
#include "base/check.h"
#include "base/log.h"

namespace sluice::backup {
namespace {

using std::chrono::milliseconds;

constexpr std::size_t kChoreThreads = std::to_underlying(Chore::heartbeat) + 1;
constexpr std::int64_t kLongLagMs = 45'000;

}  // namespace

Destination::Destination(storage::Store& local, std::unique_ptr<ObjectStore> remote, const Options& options)
    : local_(local),
      remote_(std::move(remote)),
      policy_(options.policy),
      waiters_(options.waiters),
      context_{policy_,
               *lineage_,
               renames_,
               local.clock(),
               {local.tmp_dir(), [this] { return cancelled_.load(); }, options.has_quorum_commits},
               [this](const std::string& name, const DatabasePoint& point) {
                 return report_discarded(name, point);
               },
               [this](const std::string& name, Checksum checksum) { return was_recovered(name, checksum); },
               [this](const std::string& name, Txid txid) { return files_.await_files_of(name, txid); },
               waiters_.get(),
               [this](const std::string& name) {
                 return std::max(heartbeat_.writer().stored_end(name),
                                 points_.history().highest_version(name));
               },
               options.is_fenced_by_lease,
               [notify = options.on_superseded](Superseded how, const std::string& cause) {
                 if (notify) notify(how, cause);
               },
               [this](const std::string& name, const Object& object) { upkeep_.appended(name, object); }},
      access_(parts_, options.claimant, options.rank, options.check_lease),
      points_(parts_, options.capture, options.whole_state),
      verifier_(parts_, options.file_check),
      uploads_(
          local, *remote_, context_, points_.recorder(), board_,
          {[this] { return access_.prepare(); }, [this](const std::string& name) { upkeep_.uploaded(name); },
           [this](const std::string& name) { changed(name); },
           [this](const std::string& name) {
             if (!heartbeat_.writer().lists(name)) parts_.schedule(Chore::heartbeat, parts_.short_delay());
           },
           [this](const std::string& name) { return points_.history().next_mark(name); },
           [this] { return access_.takes_writes(); }}),
      chores_("backup-chores", kChoreThreads,
              [this](const std::string& key) { run_chore(static_cast<Chore>(key.front())); }) {}

// The jobs of each scheduler call the other schedulers.
Destination::~Destination() {
  cancel();
  chores_.join();
  upkeep_.scheduler().join();
  uploads_.scheduler().join();
}

void Destination::start() {
  CHECK(lineage_->current() != nullptr);
  for (const auto& database : local_.list()) changed(database->name());
  for (const std::string& name : parts_.initial_databases) uploads_.request(name, {});
  for (const Chore chore : {Chore::save_tree, Chore::find_absent, Chore::verify, Chore::survey})
    parts_.schedule(chore, Duration::zero());
  heartbeat_.start();
  parts_.schedule(Chore::expire_versions, milliseconds(policy_.heartbeat_interval_ms()));
}

void Destination::cancel() {
  cancelled_ = true;
  chores_.stop();
  upkeep_.scheduler().stop();
  uploads_.scheduler().stop();
  remote_->cancel();
}

void Destination::hurry(const std::string& name) {
  if (waiters_ != nullptr && !policy_.excluded.matches(name)) uploads_.hurry_until_deleted(name);
}

Result<void> Destination::store_settings(const std::string& key, ByteView content) {
  TRY(access_.prepare());
  return remote_->put(key, content, 0, IfExists::replace);
}

// The lag counts only from the start of this term, so it says nothing until the earlier changes are uploaded.
std::string Destination::doubt() const {
  if (!parts_.has_uploaded_backlog())
    return "the node is still uploading what the backup lacked when it became the primary";
  return verifier_.has_surveyed() ? heartbeat_.writer().write_doubt()
                                  : "the node is still checking that the backup has all its objects";
}

void Destination::await_first_evidence() const {
  constexpr auto kUsualTime = std::chrono::seconds(3);
  while (monotonic_now() < parts_.started_at + kUsualTime && !doubt().empty())
    std::this_thread::sleep_for(milliseconds(20));
}

Result<void> Destination::report_discarded(const std::string& name, const DatabasePoint& point) {
  const DiscardedPoint kept{name, point.timestamp_ms, local_.clock().wall_ms()};
  board_.report_discarded(kept);
  return add_discarded_point(*remote_, kept);
}

Result<bool> Destination::was_recovered(const std::string& name, Checksum checksum) {
  MutexLock lock(recovered_mutex_);
  if (!recovered_) {
    TRY_ASSIGN(recovered_, read_recovered_states(*remote_, *lineage_));
  }
  return recovered_->contains({storage::log_key(name), checksum});
}

BackupStatus Destination::status() const {
  BackupStatus status = board_.status();
  status.lag_ms = std::chrono::duration_cast<milliseconds>(uploads_.lag()).count();
  files_.add_to(status);
  points_.add_to(status);
  status.is_behind = status.lag_ms > kLongLagMs + 2 * policy_.upload_interval_ms;
  status.doubt = doubt();
  status.is_verification_overdue = policy_.verify_interval_ms != 0 &&
                                   local_.clock().wall_ms() - std::max(status.verified_ms, started_ms_) >
                                       2 * std::max(policy_.verify_interval_ms, 60 * Policy::kMinute);
  status.requests = remote_->requests();
  const std::int64_t oldest_ms = parts_.oldest_report_ms();
  std::erase_if(status.kept, [oldest_ms](const DiscardedPoint& point) { return point.found_ms < oldest_ms; });
  return status;
}

// Former versions outlast a mistaken deletion for the continuous period. A refusal is no failure, because a
// key that cannot remove them protects the backup from a hacked server.
void Destination::expire_versions() {
  constexpr std::int64_t kRunsPerPeriod = 7;
  if (access_.prepare().has_error()) return parts_.schedule(Chore::expire_versions, kRepairPause);
  std::int64_t period_ms = 0;
  points_.history().inspect([&period_ms](const History& history) {
    if (history.damage.empty()) period_ms = history.retention[Keep::within];
  });
  const Result<void> done = period_ms != 0 ? remote_->remove_former_versions(period_ms) : Result<void>();
  if (done.has_error() && !cancelled_ && !is_outage(done.error()))
    LOG_WARN("cannot remove former versions from {}: {}", remote_->url(), done.error().message);
  parts_.schedule(Chore::expire_versions,
                  milliseconds(period_ms != 0 ? period_ms / kRunsPerPeriod + 1 : Policy::kDay));
}

void Destination::run_chore(Chore chore) {
  // Reports the outcome under `subject`, and repeats a chore that has failed.
  const auto finish = [&](const std::string& subject, const Result<void>& done) {
    board_.report(StatusBoard::Work::maintenance, subject, done);
    if (done.has_error()) parts_.schedule(chore, kChoreRetry);
  };
  const auto prepared = [this](FunctionRef<Result<void>()> work) -> Result<void> {
    TRY(access_.prepare());
    return work();
  };
  switch (chore) {
    case Chore::heartbeat:
      return heartbeat_.beat();
    case Chore::capture:
      return points_.capture();
    case Chore::make_cut:
      return points_.make_cut();
    case Chore::save_points:
      return points_.save_points();
    case Chore::save_tree:
      return files_.save_changes();
    case Chore::expire_tree:
      return finish("", files_.expire_tree());
    case Chore::compact_tree:
      return finish(kTreeDirectory, prepared([this] { return files_.compact_tree(); }));
    case Chore::save_history:
      return finish(kInternalDirectory + "history/", prepared([this] { return points_.save_history(); }));
    case Chore::find_absent:
      return finish("", prepared([this] { return absent_.find_absent(); }));
    case Chore::verify:
      return finish("", prepared([this] { return verifier_.verify_if_due(); }));
    case Chore::verify_again:
      return finish("", prepared([this] { return verifier_.verify_again(); }));
    case Chore::survey:
      return finish(kInternalDirectory, prepared([this] { return verifier_.survey(); }));
    case Chore::expire_versions:
      return expire_versions();
  }
}

}  // namespace sluice::backup
