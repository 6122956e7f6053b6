#include "backup/destination.h"

#include <algorithm>

#include "backup/archive/discarded_points.h"
#include "backup/recovery.h"
#include "base/check.h"
#include "base/log.h"
#include "base/parallel.h"
#include "base/timestamp.h"

namespace sluice::backup {
namespace {

using std::chrono::milliseconds;

constexpr std::size_t kMaintenanceThreads = 2;
constexpr std::size_t kChoreThreads = 12;  ///< one for each chore, so that none delays another
constexpr auto kPrepareRetry = milliseconds(500);
constexpr auto kChoreRetry = std::chrono::seconds(5);
/// Leaves time for the new snapshot before maintenance meets the same damage again.
constexpr auto kRepairPause = std::chrono::minutes(1);
constexpr unsigned kQuickRetries = 4;
constexpr std::int64_t kLongLagMs = 45'000;
/// From the beginning of a new backup until its first verification.
constexpr std::int64_t kEarlyVerifyMs = 5 * Policy::kMinute;
/// Until then, the record of the last verification has this text, followed by the time of that beginning.
constexpr std::string_view kNotVerifiedSince = "not since ";

/// The longest time for which the status reports a kept restore point.
constexpr std::int64_t kKeptReportMs = 7 * Policy::kDay;

std::string verified_key() {
  return kInternalDirectory + "verified";
}

std::optional<std::uint64_t> end_of_database(const DatabasePoint& head) {
  return head.is_deletion() ? std::nullopt : std::optional(head.txid.value());
}

/// Appends a restore point without pages, which repeats the content of `previous`.
Result<DatabasePoint> repeat_point(const Archive& archive, DatabasePoint previous, PointKind kind,
                                   std::int64_t time_ms) {
  previous.txid = previous.txid.next();
  previous.timestamp_ms = time_ms;
  previous.origin->kind = kind;
  TRY(archive.write(0, previous.txid, previous, [](ltx::Encoder&) { return Result<void>(); }));
  return previous;
}

}  // namespace

Destination::Destination(storage::Store& local, std::unique_ptr<ObjectStore> remote, const Options& options)
    : local_(local),
      remote_(std::move(remote)),
      policy_(options.policy),
      file_check_(options.file_check),
      waiters_(options.waiters),
      // Work that was under way at the end of the term is cancelled, and has not failed.
      check_lease_([this, check = options.check_lease] {
        const Result<void> checked = check ? check() : Result<void>();
        return checked.has_error() && cancelled_ ? make_error(Errc::cancelled, "the term has ended")
                                                 : checked;
      }),
      on_superseded_([notify = options.on_superseded](const std::string& cause) {
        if (notify) notify(cause);
      }),
      capture_(options.capture),
      context_{policy_,
               *lineage_,
               renames_,
               local.clock(),
               {local.tmp_dir(), [this] { return cancelled_.load(); }, options.has_quorum_commits},
               [this](const std::string& name, const DatabasePoint& point) {
                 return report_discarded(name, point);
               },
               [this](const std::string& name, Checksum checksum) { return was_recovered(name, checksum); },
               [this](const std::string& name, Txid txid) { return await_files_of(name, txid); },
               waiters_.get(),
               [this](const std::string& name) {
                 return std::max(heartbeats_.stored_end(name), history_.highest_version(name));
               },
               options.is_fenced_by_lease,
               on_superseded_},
      board_(remote_->url(), local.clock()),
      ownership_(*remote_, local, options.claimant, Ownership::Standing::leading),
      uploads_(local, *remote_, context_, recorder_, board_,
               {[this] { return prepare(); }, [this](const std::string& name) { uploaded(name); },
                [this](const std::string& name) { changed(name); },
                [this](const std::string& name) {
                  if (!heartbeats_.lists(name)) schedule(Chore::heartbeat, short_delay());
                },
                [this](const std::string& name) { return history_.next_mark(name); },
                [this] { return takes_writes(); }}),
      maintenance_("backup-merge", kMaintenanceThreads, [this](const std::string& name) { maintain(name); }),
      chores_("backup-chores", kChoreThreads,
              [this](const std::string& key) { run_chore(static_cast<Chore>(key.front())); }) {
  for (const auto& [name, error] : local_.damaged()) recorder_.note_unknown(name);
  for (const DeferredDatabase& database :
       value_or(read_deferred(local_), {}, "the node has refused to start then"))
    recorder_.note_unknown(database.name);
}

// The jobs of each scheduler call the other schedulers.
Destination::~Destination() {
  cancel();
  chores_.join();
  maintenance_.join();
  uploads_.scheduler().join();
}

void Destination::start() {
  CHECK(lineage_->current() != nullptr);
  for (const auto& database : local_.list()) changed(database->name());
  for (const std::string& name : initial_databases_) uploads_.request(name, {});
  heartbeats_.set_barrier(start_of_term());
  for (const Chore chore : {Chore::save_tree, Chore::find_absent, Chore::verify, Chore::survey})
    schedule(chore, Duration::zero());
  schedule(Chore::heartbeat, milliseconds(std::min<std::int64_t>(policy_.upload_interval_ms, 1000)));
}

void Destination::cancel() {
  cancelled_ = true;
  chores_.stop();
  maintenance_.stop();
  uploads_.scheduler().stop();
  remote_->cancel();
}

// An excluded database counts as uploaded at every TXID, because a rename of it waits for its source too.
void Destination::changed(const std::string& name) {
  if (policy_.excluded.matches(name)) {
    if (waiters_ != nullptr) waiters_->uploaded(name, Txid(UINT64_MAX));
    return;
  }
  uploads_.changed(name);
  recorder_.changed(name);
  schedule_cut(Duration::zero());
}

Duration Destination::short_delay() const {
  return milliseconds(std::min(policy_.upload_interval_ms, Policy().upload_interval_ms));
}

void Destination::hurry(const std::string& name) {
  if (waiters_ != nullptr && !policy_.excluded.matches(name)) uploads_.hurry_until_deleted(name);
}

void Destination::manifest_changed() {
  tree_.changed();
  recorder_.manifest_changed();
  if (waiters_ != nullptr) schedule(Chore::save_tree, Duration::zero());
  schedule_cut(milliseconds(policy_.upload_interval_ms));  // the steps of one save share an upload
}

Duration Destination::tree_delay() const {
  constexpr std::int64_t kAwaitedRetryMs = 100;
  return milliseconds(waiters_ != nullptr ? kAwaitedRetryMs : policy_.upload_interval_ms);
}

bool Destination::has_uploaded_backlog() const {
  return (tree_.has_uploaded() || local_.manifest().file_count() == 0) &&
         uploads_.has_uploaded(initial_databases_);
}

// The lag counts only from the start of this term, so it says nothing until the earlier changes are uploaded.
std::string Destination::doubt() const {
  if (!has_uploaded_backlog())
    return "the node is still uploading what the backup lacked when it became the primary";
  return has_surveyed_ ? heartbeats_.write_doubt()
                       : "the node is still checking that the backup has all its objects";
}

void Destination::await_first_evidence() const {
  constexpr auto kUsualTime = std::chrono::seconds(3);
  while (monotonic_now() < started_at_ + kUsualTime && !doubt().empty())
    std::this_thread::sleep_for(milliseconds(20));
}

BackupStatus Destination::status() const {
  BackupStatus status = board_.status();
  status.lag_ms = std::chrono::duration_cast<milliseconds>(uploads_.lag()).count();
  if (const std::int64_t since_ms = tree_.waiting_since_ms();
      since_ms != 0 && local_.manifest().file_count() != 0)
    status.lag_ms = std::max(status.lag_ms, local_.clock().wall_ms() - since_ms);
  // An upload counts once its point is stored.
  for (const auto since : {recorder_.incomplete_since(), history_.unstored_since()})
    if (since && waiters_ == nullptr && has_own_uploads())
      status.lag_ms = std::max(status.lag_ms, 1 + (local_.clock().now() - *since) / milliseconds(1));
  status.is_behind = status.lag_ms > kLongLagMs + 2 * policy_.upload_interval_ms;
  status.doubt = doubt();
  status.is_verification_overdue = policy_.verify_interval_ms != 0 &&
                                   local_.clock().wall_ms() - std::max(status.verified_ms, started_ms_) >
                                       2 * std::max(policy_.verify_interval_ms, 60 * Policy::kMinute);
  status.requests = remote_->requests();
  if (const auto progress = tree_.progress()) {
    // The store's client holds the last parts of a pack in memory while it sends them.
    constexpr std::uint64_t kUnsentBytes = 32u << 20;
    status.bytes_left = std::min(progress->bytes, progress->bytes_left + kUnsentBytes);
    const auto elapsed_ms =
        std::chrono::duration_cast<milliseconds>(monotonic_now() - progress->began).count();
    if (const std::uint64_t sent = progress->bytes - status.bytes_left; sent != 0)
      status.time_left_ms =
          static_cast<std::int64_t>(static_cast<double>(elapsed_ms) * static_cast<double>(status.bytes_left) /
                                    static_cast<double>(sent));
  }
  {
    MutexLock lock(offer_mutex_);
    status.restorable_from_ms = offer_.restorable_from_ms;
    status.named_points.insert(status.named_points.end(), offer_.named_points.begin(),
                               offer_.named_points.end());
    status.kept_points = offer_.kept_points;
    status.updates = offer_.updates;
    status.stored_bytes = offer_.stored_bytes;
    status.lost_points = offer_.lost_points;
    status.points_beyond_settings = offer_.points_beyond_settings;
  }
  const std::int64_t oldest_ms = oldest_report_ms();
  std::erase_if(status.kept, [oldest_ms](const DiscardedPoint& point) { return point.found_ms < oldest_ms; });
  return status;
}

Result<void> Destination::read_copied_points() {
  TRY_ASSIGN(auto points, list_named_points(*remote_));
  board_.set_named_points(std::move(points));
  return {};
}

std::int64_t Destination::oldest_report_ms() const {
  return local_.clock().wall_ms() -
         (policy_.retention_ms() == 0 ? kKeptReportMs : std::min(policy_.retention_ms(), kKeptReportMs));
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

/// Reports another owner, and returns that as the refusal of an upload.
Result<void> Destination::note_ownership(Result<void> held) {
  if (held.has_value() || !is_owned_elsewhere(held.error())) return held;
  on_superseded_(held.error().message);
  return make_error(
      Errc::position,
      held.error().message +
          "; use another URL, or stop that server and run `sluice repair backup` to continue it "
          "with this node's data");
}

// A successor may have read the backup already, and would then lack whatever this node adds.
Result<void> Destination::check_may_write() {
  TRY(check_lease_());
  return note_ownership(ownership_.hold());
}

std::vector<std::string> Destination::names_of(const std::string& name) const {
  if (!name.empty()) return {name};
  std::vector<std::string> names;
  for (const auto& database : local_.list())
    if (!policy_.excluded.matches(database->name())) names.push_back(database->name());
  return names;
}

/// While the store fails, the uploads of many databases share one attempt.
Result<void> Destination::prepare() {
  TRY(check_lease_());
  MutexLock lock(prepare_mutex_);
  if (prepared_.has_error() && monotonic_now() < prepare_again_) return prepared_;
  if (prepared_.has_value()) return check_may_write();
  prepared_ = remote_->prepare_for_writing();
  if (prepared_.has_value()) prepared_ = check_may_write();
  const Result<bool> has_objects =
      prepared_.has_value() ? heartbeats_.begin(initial_databases_) : prepared_.error();
  prepared_ = has_objects.has_value() ? history_.load(*has_objects) : has_objects.error();
  if (prepared_.has_value() && !*has_objects) has_surveyed_ = true;
  if (prepared_.has_value()) history_saved();
  prepare_again_ = deadline_in(kPrepareRetry);
  return prepared_;
}

bool Destination::takes_writes() {
  return prepare().has_value() &&
         remote_->put(kInternalDirectory + "probe", as_bytes("probe"), 0, IfExists::replace).has_value();
}

Destination::Outcomes Destination::sync(const std::string& name, const UploadRequest& request,
                                        const Cancelled& cancelled) {
  if (policy_.excluded.matches(name))
    return {{name, make_error(Errc::invalid_argument, "--backup-exclude keeps it out of the backup")}};
  Outcomes outcomes = upload_now(name, request, cancelled);
  const auto shows_outage = [](const auto& outcome) {
    return outcome.second.has_error() && is_outage(outcome.second.error());
  };
  if (name.empty() &&
      std::ranges::all_of(outcomes, [](const auto& outcome) { return outcome.second.has_value(); })) {
    const Result<std::int64_t> time_ms = store_point(request, cancelled);
    for (auto& [one, outcome] : outcomes)
      if (time_ms.has_value() && !outcome->is_deletion()) outcome->timestamp_ms = *time_ms;
    if (time_ms.has_error()) outcomes.insert_or_assign("", time_ms.error());
  }
  // From now on, a restore notices it if these uploads vanish. They are in the store even if this fails.
  if (std::ranges::none_of(outcomes, shows_outage) && !cancelled())
    ignore_error(write_heartbeat(HeartbeatWriter::When::if_inventory_changed),
                 "the next heartbeat lists them");
  for (const auto& [one, reason] : find_unreplicated())
    if ((name.empty() || name == one) && !policy_.excluded.matches(one))
      outcomes.insert_or_assign(one, make_error(Errc::unsupported, reason));
  return outcomes;
}

/// The databases whose content is not in their change log, each with the reason. The empty name stands for
/// the ordinary files.
std::map<std::string, std::string> Destination::find_unreplicated() const {
  std::map<std::string, std::string> reasons;
  for (const auto& [name, error] : local_.damaged())
    reasons.emplace(name, "the primary does not serve it: " + error.message);
  for (const auto& database : local_.list())
    if (const std::string fault = database->fault(); !fault.empty())
      reasons.emplace(database->name(), "it has stopped: " + fault);
  for (const auto& [name, reason] : local_.unreplicated().list())
    if (local_.unreplicated().differs_from_log(name))
      reasons.emplace(name, "the backup lacks its current content: " + reason);
  for (const auto& [path, problem] : local_.files().problems())
    reasons.emplace("", path + ": " + problem.message);
  return reasons;
}

/// True if `point` is the one that this primary has `uploaded`, or a later one of its own.
bool Destination::is_or_continues(const DatabasePoint& point, const DatabasePoint& uploaded) const {
  const auto& origin = point.origin;
  if (point.txid == uploaded.txid)
    return !origin || !uploaded.origin || origin->checksum == uploaded.origin->checksum;
  const bool is_own = origin && origin->cluster == lineage_->cluster &&
                      origin->lineage().current()->is_same(*lineage_->current());
  return is_own && point.txid > uploaded.txid;
}

/// The databases whose backup is restorable in `listed`, and ends where their uploader expects. Those
/// uploaders need not list it themselves, which would delay their uploads. `heads` are from before the
/// listing.
std::set<std::string> Destination::find_intact(ObjectStore& listed, const Heads& heads,
                                               const std::vector<std::string>& names,
                                               const Cancelled& cancelled) {
  Mutex mutex{"Destination.intact"};
  std::set<std::string> intact;
  const Result<void> done = for_each_in_parallel(names.size(), [&](std::size_t i) -> Result<void> {
    const auto uploaded = heads.find(names[i]);
    if (uploaded == heads.end() || !uploads_.has_succeeded(names[i]) || cancelled()) return {};
    const Archive archive(listed, names[i]);
    TRY_ASSIGN(const Catalog catalog, archive.list());
    if (catalog.empty() || (!uploaded->second.is_deletion() && catalog.plan(catalog.head()).empty()))
      return {};
    if (catalog.head() != uploaded->second.txid) {
      TRY_ASSIGN(const DatabasePoint last, archive.read_point(*catalog.objects().rbegin()));
      if (!is_or_continues(last, uploaded->second)) return {};
    }
    MutexLock lock(mutex);
    intact.insert(names[i]);
    return {};
  });
  ignore_error(done, "the uploaders check the remaining names, and report the cause");
  return intact;
}

Destination::Outcomes Destination::upload_now(const std::string& name, const UploadRequest& request,
                                              const Cancelled& cancelled) {
  if (request.take_over) {  // it can remove the cause of a failed verification
    const Result<void> taken =
        await_decision([this] { return ownership_.take_over(); },
                       [&](const std::string&) { return !cancelled_ && !cancelled(); });
    if (taken.has_error()) return {{name, taken.error()}};
    MutexLock lock(prepare_mutex_);
    prepare_again_ = {};
    verify_retries_ = 0;
    schedule(Chore::verify_again, std::chrono::seconds(1));
  }
  // The uploads of the databases wait for the files.
  if (name.empty() && request.take_over && prepare().has_value())
    ignore_error(save_tree(request, nullptr), "the uploads below report it");
  Outcomes outcomes;
  std::optional<Error> outage;
  std::set<std::string> requested;
  const Heads heads = uploads_.heads();
  Result<std::unique_ptr<ListedStore>> listing = nullptr;
  if (name.empty() && request.check) listing = ListedStore::of(*remote_);
  ObjectStore& listed = listing.has_value() && *listing != nullptr ? **listing : *remote_;
  const std::set<std::string> intact = request.check && !request.take_over
                                           ? find_intact(listed, heads, names_of(name), cancelled)
                                           : std::set<std::string>();
  // The restore point of everything is pinned instead, which costs no request for an idle database.
  const UploadRequest unchecked{.pin = request.pin && !name.empty()};
  const UploadRequest checked{unchecked.pin, request.check, request.snapshot, request.take_over};
  const auto upload_new_databases = [&] {
    std::map<std::string, std::uint64_t> tickets;
    for (const std::string& one : names_of(name))
      if (requested.insert(one).second)
        tickets[one] = uploads_.request(one, intact.contains(one) ? unchecked : checked);
    for (const auto& [one, ticket] : tickets) {
      const auto head = uploads_.await(one, ticket, [&] { return outage || cancelled_ || cancelled(); });
      if (head.has_value() && *head) outcomes.emplace(one, **head);
      if (head.has_value()) continue;
      if (!outage && is_outage(head.error())) outage = head.error();
      outcomes.emplace(one, head.error().code == Errc::cancelled ? *outage : head.error());
    }
    return !tickets.empty();
  };
  upload_new_databases();
  if (!name.empty() || outage) return outcomes;
  Result<void> saved = prepare();
  // This wait can be cancelled, unlike an upload on this thread.
  if (saved.has_value()) saved = await_files(local_.manifest().end(), Patience::until_done, cancelled);
  if (saved.has_value() || !is_outage(saved.error())) saved = prepare();
  if (saved.has_value()) saved = save_tree(request, &outcomes);
  // The first upload of the tree waits for every database, and a recovery or a client may just have added
  // one.
  while (saved.has_error() && saved.error().code == Errc::busy && upload_new_databases() && !outage)
    saved = save_tree(request, &outcomes);
  board_.report(StatusBoard::Work::upload, "", saved);
  if (saved.has_error()) outcomes.insert_or_assign("", saved.error());
  if (!request.check || cancelled()) return outcomes;
  // An upload of the previous primary can arrive after the search at the start of the term.
  const auto stored = find_archives(listed);
  auto absent = stored.has_value() ? delete_lost(*stored, request.take_over) : stored.error();
  if (absent.has_value()) outcomes.merge(*absent);
  if (absent.has_error() && absent.error().code != Errc::not_found) outcomes.emplace("", absent.error());
  return outcomes;
}

// ---- Maintenance ----

Destination::Maintained& Destination::maintained(const std::string& name) {
  MutexLock lock(maintained_mutex_);
  const auto find_needs = [this, name](const DatabasePoint& head) {
    return needs_of(name, head.is_deletion() ? head.txid.value() : 0);
  };
  return maintained_.try_emplace(name, Archive(*remote_, name), policy_, local_.clock(), find_needs)
      .first->second;
}

void Destination::schedule_maintenance(const std::string& name, std::int64_t wall_ms) {
  constexpr std::int64_t kLongestWaitMs = 365 * Policy::kDay;
  if (wall_ms != kNever)
    maintenance_.schedule(
        name, deadline_in(milliseconds(std::min(wall_ms - local_.clock().wall_ms() + 1, kLongestWaitMs))));
}

// Only uploads within one interval of level 1 can be merged soon.
void Destination::uploaded(const std::string& name) {
  if (const auto head = uploads_.head(name)) note_end(name, end_of_database(*head));
  const std::int64_t now_ms = local_.clock().wall_ms();
  const std::int64_t interval_ms = policy_.compaction_intervals_ms[0];
  const std::int64_t previous_ms = maintained(name).uploaded_ms.exchange(now_ms);
  // The earlier primaries may have left work that is due, and this process may not live for long either.
  if (previous_ms == 0) maintenance_.schedule(name, deadline_in(short_delay()));
  const bool is_lone =
      previous_ms != 0 && now_ms - previous_ms >= interval_ms && uploads_.has_succeeded(name);
  schedule_maintenance(
      name, is_lone ? now_ms + policy_.maintenance_delay_ms() : policy_.compaction_due_ms(1, now_ms));
}

void Destination::maintain(const std::string& name) {
  // The backup may be another node's now. The next successful upload schedules the maintenance again.
  if (local_.find(name) != nullptr && !uploads_.allows_maintenance(name)) return;
  if (check_may_write().has_error()) return maintenance_.schedule(name, deadline_in(kChoreRetry));
  Maintained& entry = maintained(name);
  MutexLock lock(entry.mutex);
  const Result<std::int64_t> due_ms = entry.maintainer.run();
  const bool is_damaged = due_ms.has_error() && due_ms.error().code == Errc::corrupt;
  board_.report(StatusBoard::Work::maintenance, name,
                due_ms.has_value() || is_damaged ? Result<void>() : due_ms.error());
  entry.failures = due_ms.has_value() ? 0 : entry.failures + 1;
  if (due_ms.has_value() && entry.maintainer.known_objects() == 0) history_.forget(name);
  if (due_ms.has_value()) return schedule_maintenance(name, *due_ms);
  if (is_damaged) repair(name, due_ms.error());
  // Back off after repeated errors, such as a missing right to delete, because each attempt lists the backup.
  const bool lasts = is_damaged || (entry.failures > kQuickRetries && !is_outage(due_ms.error()) &&
                                    due_ms.error().code != Errc::no_space);
  maintenance_.schedule(name, deadline_in(lasts ? kRepairPause * std::min(entry.failures, 60u)
                                                : retry_delay(due_ms.error(), entry.failures)));
}

void Destination::repair(const std::string& name, const Error& damage) {
  board_.report_damage(name, damage);
  uploads_.request(name, {.snapshot = true});
  // The cause, such as an emptied bucket, may also have hit the idle databases.
  for (const std::string& other : names_of("")) uploads_.request(other, {.check = true});
  ignore_error(save_tree({.check = true}, nullptr), "the next upload tries again");
}

// `uploaded` is the point at which sync() has found the backup to have this node's content. Adds what it
// reads to Reading::done.
Result<DatabasePoint> Destination::verify_one(const std::string& name, const DatabasePoint& uploaded,
                                              Reading& reading) {
  if (reading.cancelled()) return make_error(Errc::cancelled, "the verification was cancelled");
  if (name.empty()) {
    // A pack with a CRC can be checked without the other parts of its files.
    const auto reads = [&reading](const PackId& pack) {
      return reading.stored_since_ms == 0 || (!pack.has_crc() && reading.includes(pack.key(), 0));
    };
    const auto read = tree_.verify(reads, reading.cancelled);
    if (read.has_error() && is_object_damage(read.error())) {
      board_.report_damage("", read.error());
      schedule(Chore::save_tree, Duration::zero());
    }
    TRY(read);
    for (const PackId& pack : *read) reading.done.insert(pack.key());
    return uploaded;
  }
  Maintained& entry = maintained(name);
  MutexLock lock(entry.mutex);
  const Archive archive(*remote_, name);
  const auto plan = entry.maintainer.plan_latest();
  const bool is_due = plan.has_error() || plan->empty() ||
                      reading.includes(archive.key(plan->front()), plan->front().stored_ms);
  if (!is_due) return uploaded;
  const auto restored =
      plan.has_value() ? entry.maintainer.verify(reading.cancelled, file_check_) : plan.error();
  if (restored.has_error() && is_object_damage(restored.error())) repair(name, restored.error());
  TRY(restored);
  for (const Object& object : *plan) reading.done.insert(archive.key(object));
  if (is_or_continues(*restored, uploaded)) return restored;
  return make_error(Errc::position, "another node has changed the backup during the verification");
}

/// Records which restore points are lost, and adds an error to `outcomes` if some have not been lost before.
void Destination::verify_points(const std::string& name, const Reading& reading, Outcomes& outcomes) {
  const auto fail = [&outcomes](const std::string& one, const Error& error) {
    if (const auto own = outcomes.find(one); own == outcomes.end() || own->second.has_value())
      outcomes.insert_or_assign(one, error);
  };
  const std::int64_t began_ms = local_.clock().wall_ms();
  const std::optional<std::string> only = name.empty() ? std::nullopt : std::optional(name);
  const auto current = [this] {
    History copy;
    history_.inspect([&copy](const History& history) { copy = history; });
    return Result<History>(std::move(copy));
  };
  const Result<Findings> findings = check_history(*remote_, current, only, reading);
  if (findings.has_error()) return fail(name, findings.error());
  std::vector<RestorePoint> lost;
  Versions latest;
  const Result<void> saved = edit_history([&](History& history) {
    lost = mark_lost_points(history, *findings, only);
    if (!history.points.empty()) latest = history.versions_at(history.points.back());
    if (only) return Result<void>();
    ++history.verifications;
    history.verification_began_ms = began_ms;
    history.stored_bytes = findings->stored_bytes;
    return Result<void>();
  });
  if (saved.has_error()) return fail(name, saved.error());
  for (const auto& [one, finding] : findings->lost) {
    if (!lost.empty()) fail(one, with_context(describe_lost_points(lost), finding.second));
    const bool has_failed_before = outcomes.contains(one) && outcomes.at(one).has_error() && lost.empty();
    if (latest[one].state != Version::State::lost || has_failed_before) continue;
    if (one.empty())
      ignore_error(tree_.check_store(findings->damaged_objects), "the next verification tries again");
    one.empty() ? schedule(Chore::save_tree, Duration::zero())
                : void(uploads_.request(one, {.snapshot = true}));
  }
  if (only) return;
  std::vector<NamedPoint> copies = board_.status().named_points;
  for (NamedPoint& copy : copies) {
    const Result<void> checked = check_copied_point(*remote_, copy, reading);
    if (checked.has_error() && !copy.is_lost)
      fail("", with_context("the named point " + copy.name, checked.error()));
    copy.is_lost = copy.is_lost || (checked.has_error() && is_object_damage(checked.error()));
  }
  board_.set_named_points(std::move(copies));
}

Destination::Outcomes Destination::verify(const std::string& name, const Cancelled& cancelled, Depth depth) {
  Outcomes outcomes = sync(name, {.check = true}, cancelled);
  if (policy_.excluded.matches(name)) return outcomes;
  if (!name.empty() && is_absent(name)) {
    auto absent = delete_lost({name}, false);
    if (absent.has_value()) outcomes.merge(*absent);
    if (absent.has_error()) outcomes.insert_or_assign(name, absent.error());
  }
  // After a failed upload, the backup may be another node's.
  const bool is_own = std::ranges::none_of(outcomes, [](const auto& outcome) {
    return outcome.second.has_error() &&
           (is_outage(outcome.second.error()) || outcome.second.error().code == Errc::position);
  });
  Reading reading{.cancelled = cancelled};
  history_.inspect([&](const History& history) {
    reading.turn = history.verifications;
    if (depth == Depth::daily && history.verifications != 0)
      reading.stored_since_ms =
          std::min(history.verification_began_ms, local_.clock().wall_ms()) - Policy::kMinute;
  });
  for (auto& [one, outcome] : outcomes)
    if (outcome.has_value() && !outcome->is_deletion()) outcome = verify_one(one, *outcome, reading);
  if (is_own) verify_points(name, reading, outcomes);
  bool has_failed = false;
  for (const auto& [one, outcome] : outcomes) {
    board_.report(StatusBoard::Work::verification, one,
                  outcome.has_value() ? Result<void>() : outcome.error());
    has_failed = has_failed || (outcome.has_error() && outcome.error().code != Errc::cancelled);
  }
  for (const std::string& former : board_.failing(StatusBoard::Work::verification))
    if ((name.empty() || name == former) && !outcomes.contains(former) && !cancelled())
      board_.report(StatusBoard::Work::verification, former, {});
  // The pauses grow from a second to three days, because each attempt may download a whole database.
  if (has_failed)
    schedule(Chore::verify_again, std::chrono::seconds(1 << (2 * std::min(verify_retries_.load(), 9u))));
  if (!name.empty() ||
      !std::ranges::all_of(outcomes, [](const auto& outcome) { return outcome.second.has_value(); }))
    return outcomes;
  const std::int64_t now_ms = local_.clock().wall_ms();
  board_.set_verified(now_ms);
  ignore_error(remote_->put(verified_key(), as_bytes(format_utc(now_ms)), now_ms, IfExists::replace),
               "the next primary only verifies earlier");
  return outcomes;
}

// ---- Work on the store as a whole ----

void Destination::schedule(Chore chore, Duration delay) {
  chores_.schedule(std::string(1, static_cast<char>(chore)), deadline_in(delay));
}

// A failed heartbeat loses no data. The followers report it, and each upload then checks the owner.
void Destination::beat() {
  const MonotonicTime began = local_.clock().now();
  const bool has_beaten = prepare().has_value() && note_ownership(ownership_.confirm()).has_value() &&
                          write_heartbeat(HeartbeatWriter::When::always).has_value();
  if (has_beaten) ownership_.note_heartbeat(began);
  schedule(Chore::heartbeat, milliseconds(policy_.heartbeat_interval_ms() / (has_beaten ? 1 : 10)));
}

// On average it makes one request for each heartbeat. A verification repairs what it finds.
Result<void> Destination::survey() {
  constexpr std::size_t kObjectsPerRequest = 1000;
  constexpr std::size_t kMostIntervals = 60;
  const auto interval = milliseconds(policy_.heartbeat_interval_ms());
  if (has_surveyed_ && monotonic_now() < started_at_ + interval / 2) {  // the backup is new
    schedule(Chore::survey, interval);
    return {};
  }
  if (!has_uploaded_backlog()) {
    schedule(Chore::survey, std::clamp<Duration>((monotonic_now() - started_at_) / 10, milliseconds(20),
                                                 std::chrono::seconds(1)));
    return {};
  }
  Survey::Expected expected{uploads_.heads(), end_of_files().value_or(0), tree_.take_new_packs()};
  std::erase_if(expected.databases, [this](const auto& head) { return !uploads_.has_succeeded(head.first); });
  history_.inspect([&expected](const History& history) { expected.has_history = history.cluster != 0; });
  const Result<std::size_t> objects = survey_.run(expected);
  if (objects.has_error() && objects.error().code != Errc::corrupt) return objects.error();
  if (objects.has_error()) {
    board_.report(StatusBoard::Work::verification, "",
                  make_error(Errc::corrupt, objects.error().message + "; checking and repairing it"));
    schedule(Chore::verify_again, Duration::zero());
  }
  has_surveyed_ = true;
  const std::size_t intervals = objects.has_value() ? *objects / kObjectsPerRequest + 1 : kMostIntervals / 6;
  schedule(Chore::survey, interval * std::min(intervals, kMostIntervals));
  return {};
}

Result<void> Destination::write_heartbeat(HeartbeatWriter::When when) {
  const BackupStatus now = status();
  if (now.uploaded_ms == 0 && !uploads_.owns_backup())
    return make_error(Errc::busy, "the backup may be another node's");
  TRY(prepare());
  return heartbeats_.write(now.lag_ms, when);
}

HeartbeatWriter::Ends Destination::ends() const {
  HeartbeatWriter::Ends all;
  // A restore must not succeed without a database that the store keeps refusing.
  for (const std::string& name : board_.failing(StatusBoard::Work::upload))
    if (!name.empty() && !uploads_.head(name)) all[name] = kNotUploaded;
  for (const auto& [name, head] : uploads_.heads()) all[name] = end_of_database(head);
  if (tree_.uploaded_identity() != 0) all[""] = end_of_files();
  return all;
}

// A recovery goes on without a damaged tree that has only directories and links, so such a tree is not
// listed.
std::optional<std::uint64_t> Destination::end_of_files() const {
  const std::uint64_t identity = tree_.uploaded_identity();
  return identity != 0 && local_.manifest().file_count() != 0 ? std::optional(identity) : std::nullopt;
}

// The delay lets one heartbeat cover many new databases.
void Destination::note_end(const std::string& name, std::optional<std::uint64_t> end) {
  if (heartbeats_.needs_update(name, end)) schedule(Chore::heartbeat, short_delay());
}

void Destination::run_chore(Chore chore) {
  if (chore == Chore::heartbeat) return beat();
  if (chore == Chore::make_cut) return make_cut();
  if (chore == Chore::save_points)
    return history_.has_unsaved_points() ? schedule(Chore::save_history, Duration::zero()) : void();
  if (chore == Chore::capture) {
    ++captures_begun_;
    capture_();
    ++captures_ended_;
    return;
  }
  // Expiry skips prepare(), whose probe fails on a full store.
  Result<void> done = chore == Chore::expire_tree ? Result<void>() : prepare();
  if (done.has_error() && chore == Chore::save_tree) note_tree_outcome(done);
  if (done.has_value())
    done = chore == Chore::save_tree      ? save_tree({}, nullptr)
           : chore == Chore::save_history ? save_history()
           : chore == Chore::compact_tree ? compact_tree()
           : chore == Chore::expire_tree  ? expire_tree()
           : chore == Chore::find_absent  ? find_absent()
           : chore == Chore::verify_again ? verify_again()
           : chore == Chore::survey       ? survey()
                                          : verify_if_due();
  board_.report(chore == Chore::save_tree ? StatusBoard::Work::upload : StatusBoard::Work::maintenance,
                chore == Chore::compact_tree   ? kTreeDirectory
                : chore == Chore::survey       ? kInternalDirectory
                : chore == Chore::save_history ? kInternalDirectory + "history/"
                                               : "",
                done);

  if (done.has_error() && chore == Chore::save_tree && waiters_ != nullptr && is_outage(done.error()))
    return schedule(chore, retry_delay(done.error(), 0));
  if (done.has_error())
    schedule(chore, chore == Chore::save_tree && done.error().code == Errc::io ? kRepairPause : kChoreRetry);
}

void Destination::note_entry(const std::string& path, storage::EntryType type) {
  const bool is_database = type == storage::EntryType::database;
  if (is_database) changed(path);
  if (waiters_ == nullptr || policy_.excluded.matches(path)) return;
  if (is_database && waiters_->awaits(path)) attribute_tickets_[path] = uploads_.request(path, {});
  if (type == storage::EntryType::absent && local_.find(path) != nullptr) hurry(path);  // it may be renamed
}

// The owner and the mode of a database are in its restore points, and not in the tree. A database that has a
// lasting error of its own fails its commits, and does not hold back the files. A store's refusal does.
Result<void> Destination::await_attributes() {
  std::map<std::string, std::uint64_t> tickets;
  {
    MutexLock lock(tree_upload_mutex_);
    tickets = attribute_tickets_;
  }
  for (const auto& [name, ticket] : tickets) {
    const auto done = uploads_.await(name, ticket, [this] { return cancelled_.load(); });
    constexpr std::array kLasting{Errc::corrupt, Errc::exists, Errc::too_large, Errc::unsupported};
    if (done.has_error() && !std::ranges::contains(kLasting, done.error().code)) return done.error();
    MutexLock lock(tree_upload_mutex_);
    if (const auto found = attribute_tickets_.find(name);
        found != attribute_tickets_.end() && found->second == ticket)
      attribute_tickets_.erase(found);
  }
  return {};
}

/// Schedules the databases whose owner or mode has changed. Returns the end of the manifest that it has read.
storage::Manifest::Cursor Destination::note_entries() {
  MutexLock lock(tree_upload_mutex_);
  if (manifest_cursor_ == 0) {  // this saves a copy of every entry
    manifest_cursor_ = local_.manifest().end();
    for (const std::string& name : names_of("")) note_entry(name, local_.manifest().find(name).type);
  }
  if (const auto update = local_.manifest().read(manifest_cursor_))
    for (const auto& [path, entry] : update->entries) note_entry(path, entry.type);
  return manifest_cursor_;
}

/// Adds the latest point to `outcomes`, if set.
Result<void> Destination::save_tree(const UploadRequest& request, Outcomes* outcomes) {
  const storage::Manifest::Cursor end = note_entries();
  // With waiters, most uploads of files come between two cuts.
  const bool makes_cut = outcomes != nullptr || waiters_ == nullptr || monotonic_now() >= next_cut_.load();
  const auto read_in_cut = [this](FunctionRef<storage::Manifest::Cursor()> read) { cut(read); };
  if (makes_cut) capture_recent_commits();
  // A node whose databases are refused must not replace the tree of the node that owns them.
  const bool may_adopt = may_adopt_tree_ || uploads_.owns_backup();
  is_tree_idle_ = false;
  const auto head =
      tree_.upload(request, may_adopt ? TreeUploader::Adoption::allowed : TreeUploader::Adoption::deferred,
                   makes_cut ? TreeUploader::AroundRead(read_in_cut) : nullptr);
  is_tree_idle_ = head.has_value();
  note_tree_outcome(head.has_value() ? Result<void>() : head.error());
  const bool has_files = local_.manifest().file_count() != 0;
  if (head.has_error() && head.error().code == Errc::busy) {
    schedule(Chore::save_tree, tree_delay());
    return outcomes != nullptr && has_files ? head.error() : Result<void>();
  }
  if (head.has_error() && head.error().code == Errc::no_space) schedule_tree_expiry();
  TRY(head);
  files_uploaded();
  if (waiters_ != nullptr) {
    TRY(await_attributes());
    TRY(history_.announce_what_counts());
    waiters_->uploaded_manifest(std::min(end, tree_.uploaded_end()));
  }
  if (outcomes != nullptr && has_files)
    outcomes->emplace("", DatabasePoint{Txid(head->sequence), head->time_ms, 0, 0, std::nullopt});
  if (has_files) board_.set_uploaded();
  return tree_.skipped();
}

/// Wakes await_files().
void Destination::note_tree_outcome(const Result<void>& outcome) {
  MutexLock lock(tree_outcome_mutex_);
  tree_outcome_ = outcome;
  if (outcome.has_error()) ++tree_failures_;
  tree_saved_.notify_all();
}

/// See UploadContext::await_files. A commit that waits for the backup always waits for its files too.
Result<void> Destination::await_files_of(const std::string& name, Txid txid) {
  TRY(history_.announce_what_counts());
  const storage::Manifest::Cursor end =
      std::min(local_.manifest().files_end(), recorder_.manifest_end_at(name, txid));
  if (tree_.uploaded_end() >= end) return {};
  if (context_.is_awaited(name)) {
    TRY(tree_.upload({}, TreeUploader::Adoption::allowed));
    files_uploaded();
    return {};
  }
  may_adopt_tree_ = true;
  for (;;) {
    const Result<void> done = await_files(end, Patience::for_small_upload, [] { return false; });
    if (done.has_value() || done.error().code != Errc::busy) return done;
  }
}

/// Waits until the backup has the manifest up to `end`, or until a large upload has outlasted the `patience`.
Result<void> Destination::await_files(storage::Manifest::Cursor end, Patience patience,
                                      const Cancelled& cancelled) {
  constexpr auto kSmallUpload = std::chrono::seconds(2);
  constexpr auto kPoll = milliseconds(100);
  const auto is_overdue = [&] {
    const auto progress = patience == Patience::for_small_upload ? tree_.progress() : std::nullopt;
    return progress && monotonic_now() - progress->began > kSmallUpload;
  };
  MutexLock lock(tree_outcome_mutex_);
  const std::uint64_t failures = tree_failures_;
  while (tree_.uploaded_end() < end && !is_overdue()) {
    if (cancelled_ || cancelled()) return make_error(Errc::cancelled, "the upload has not finished");
    if (tree_failures_ != failures && tree_outcome_.has_error()) return tree_outcome_;
    if (read_end_ < end || tree_outcome_.has_error()) schedule(Chore::save_tree, Duration::zero());
    tree_saved_.wait_until(tree_outcome_mutex_, deadline_in(kPoll));
  }
  return {};
}

void Destination::files_uploaded() {
  note_end("", end_of_files());
  schedule_tree_expiry();
  if (tree_.uploaded_identity() >= compacted_identity_ + TreeMaintainer::kPointsPerMerge)
    schedule(Chore::compact_tree, Duration::zero());
}

Result<void> Destination::compact_tree() {
  const std::uint64_t identity = compacted_identity_ = tree_.uploaded_identity();
  const Result<void> compacted = identity != 0 ? tree_maintainer_.compact(identity >> 32) : Result<void>();
  if (compacted.has_value() || compacted.error().code != Errc::corrupt) return compacted;
  board_.report_damage("", compacted.error());
  return save_tree({.check = true}, nullptr);
}

void Destination::schedule_tree_expiry() {
  if (!has_expired_tree_) return schedule(Chore::expire_tree, short_delay());  // as for the databases
  schedule(Chore::expire_tree,
           milliseconds(std::min(policy_.snapshot_interval_ms / 4 + 1, progress_interval_ms())));
}

Result<void> Destination::expire_tree() {
  TRY(check_may_write());
  TRY_ASSIGN(const bool has_more, tree_maintainer_.expire());
  if (has_more) schedule(Chore::compact_tree, Duration::zero());  // a snapshot can be due because of its age
  if (!tree_.has_foreign_head()) has_expired_tree_ = true;
  if (has_more) schedule_tree_expiry();
  return {};
}

/// Records the deletion of lost databases, and schedules the expiry of deleted ones.
Result<void> Destination::find_absent() {
  TRY_ASSIGN(const auto kept, read_discarded_points(*remote_, oldest_report_ms()));
  for (const DiscardedPoint& point : kept) board_.report_discarded(point);
  TRY(read_copied_points());
  TRY_ASSIGN(const auto names,
             find_archives(*remote_, [this](const std::string& name) { return !is_absent(name); }));
  TRY_ASSIGN(const Outcomes outcomes, delete_lost(names, false));
  for (const auto& [name, outcome] : outcomes) {
    if (outcome.has_value() || outcome.error().code == Errc::position) continue;
    if (outcome.error().code == Errc::corrupt) {
      board_.report(StatusBoard::Work::verification, name, outcome.error());
      schedule(Chore::verify_again, kChoreRetry);
      continue;
    }
    if (outcome.error().code != Errc::busy) return with_context(name, outcome.error());
    schedule(Chore::find_absent, kChoreRetry * std::min(++absent_retries_, 60u));
  }
  return {};
}

/// True if the name belongs in the backup, but no uploader is responsible for it.
bool Destination::is_absent(const std::string& name) const {
  const auto database = local_.find(name);
  return (database == nullptr || database->pos().txid == Txid(0)) && !policy_.excluded.matches(name);
}

/// True for the placeholder of a recovery, and for a file whose first capture has not finished. Ask
/// is_absent() afterwards, because that capture can finish at any time.
bool Destination::is_being_restored(const std::string& name) const {
  const auto st = local_.stat(name);
  return st && (local_.find(name) == nullptr || st->st_size != 0 || S_ISSOCK(st->st_mode));
}

bool Destination::has_uploaded_initial_databases() const {
  return local_.damaged().empty() && std::ranges::all_of(initial_databases_, [this](const std::string& name) {
           return uploads_.has_succeeded(name);
         });
}

/// Returns the outcomes of the absent databases among `names` that needed work, or the error of an outage.
Result<Destination::Outcomes> Destination::delete_lost(const std::vector<std::string>& names,
                                                       bool take_over) {
  MutexLock lock(absent_mutex_);
  Outcomes outcomes;
  for (const std::string& name : names) {
    if (!is_absent(name)) continue;
    const auto deletion = delete_if_lost(name, take_over);
    if (deletion.has_error() && is_outage(deletion.error())) return deletion.error();
    if (deletion.has_error() && is_absent(name)) outcomes.emplace(name, deletion.error());
    if (deletion.has_value() && *deletion) outcomes.emplace(name, **deletion);
  }
  return outcomes;
}

/// If the cluster has lost the database, keeps its last state as a restore point, and appends and returns a
/// deletion, which never expires. Schedules the expiry of a deleted database. Leaves the backups of other
/// writers alone.
///   Errc::position  no election has discarded the database, so the operator must decide
///   Errc::corrupt   likewise, for a database that the recovery could not restore
///   Errc::busy      the deletion must wait for other uploads
Result<std::optional<DatabasePoint>> Destination::delete_if_lost(const std::string& name, bool take_over) {
  const std::optional<DatabasePoint> nothing;
  const Archive archive(*remote_, name);
  TRY_ASSIGN(const Catalog catalog, archive.list());
  if (catalog.empty()) return nothing;
  auto object = catalog.objects().rbegin();
  TRY_ASSIGN(std::optional<DatabasePoint> read, if_intact(archive.read_point(*object)));
  // If the name appears after this check, its uploader competes for the same TXIDs (I15).
  if (!is_absent(name) || local_.is_damaged(name)) return nothing;
  const std::int64_t now_ms = local_.clock().wall_ms();
  TRY_ASSIGN(const bool was_unrestorable, was_recovered(name, kUnrestorable));
  if (was_unrestorable && (!read || !read->is_deletion())) {
    if (!take_over)
      return make_error(Errc::corrupt,
                        "the recovery could not restore it; restore an earlier point with --in-place, "
                        "or run `sluice repair backup` to record its deletion");
    while (!read && ++object != catalog.objects().rend()) {
      TRY_ASSIGN(read, if_intact(archive.read_point(*object)));
    }
    // A deletion needs no real size.
    DatabasePoint last =
        read.value_or(DatabasePoint{.txid = {}, .page_size = 4096, .pages = 1, .origin = {}});
    last.txid = catalog.head();
    last.origin = last.origin.value_or(Origin{});
    last.origin->log_txid = Txid(1);  // see DatabasePoint::is_loss()
    TRY_ASSIGN(last, repeat_point(archive, last, PointKind::deletion, now_ms));
    return std::optional(last);
  }
  if (!read) return nothing;
  DatabasePoint head = *read;
  if (head.is_deletion()) {
    schedule_maintenance(name, now_ms);
    return nothing;
  }

  if (!head.origin || is_being_restored(name) || !is_absent(name)) return nothing;
  const Origin origin = *head.origin;
  // A static primary that starts on an old disk repeats epoch numbers. An elected one has been deposed if it
  // finds a later epoch.
  const bool is_other_term =
      lineage_->is_static() ? origin.epoch != lineage_->number() || origin.epoch_id != lineage_->current()->id
                            : origin.epoch < lineage_->number();
  const bool is_earlier = origin.cluster == lineage_->cluster && is_other_term;
  TRY_ASSIGN(const bool is_recovered, was_recovered(name, origin.checksum));
  if (!is_earlier && !is_recovered) return nothing;
  const bool is_discarded =
      is_recovered || (!lineage_->is_static() && origin.epoch >= lineage_->epochs.front().number);
  if (!is_discarded && !take_over) {
    if (head.timestamp_ms >= oldest_report_ms())
      board_.report_discarded({name, head.timestamp_ms, head.timestamp_ms});
    return make_error(Errc::position,
                      fmt::format("the backup at {} has a database that this node lacks; restore it with "
                                  "--in-place, or run `sluice repair backup` to record its deletion",
                                  archive.url()));
  }

  if (head.kind() == PointKind::change) {
    TRY_ASSIGN(head, repeat_point(archive, head, PointKind::pinned, head.timestamp_ms + 1));
  }
  TRY(report_discarded(name, head));
  // I17: if the failover has undone a rename, the backup must first have the database under its old name.
  if (!has_uploaded_initial_databases())
    return make_error(Errc::busy,
                      "this node lacks the database, and records its deletion once all other databases are "
                      "uploaded; see `sluice status`");
  // See DatabasePoint::is_loss(). This TXID also keeps a candidate from applying the deletion to its own
  // copy.
  head.origin->log_txid = Txid(1);
  const std::int64_t time_ms = std::max(local_.clock().wall_ms(), head.timestamp_ms + 1);
  TRY_ASSIGN(head, repeat_point(archive, head, PointKind::deletion, time_ms));
  CHECK(head.is_loss());
  return std::optional(head);
}

/// A failed verification shows in the status until it is repeated with success, for example after a repair.
Result<void> Destination::verify_again() {
  ++verify_retries_;
  std::vector<std::string> names = board_.failing(StatusBoard::Work::verification);
  if (!names.empty() && names.front().empty()) names.resize(1);  // which verifies everything
  for (const std::string& name : names)
    verify(name, [this] { return cancelled_.load(); }, name.empty() ? Depth::daily : Depth::complete);
  if (board_.failing(StatusBoard::Work::verification).empty()) verify_retries_ = 0;
  return {};
}

Result<void> Destination::verify_if_due() {
  if (policy_.verify_interval_ms == 0) return {};
  // A verification would leave out the databases that the recovery is still downloading.
  TRY_ASSIGN(const auto deferred, read_deferred(local_));
  if (!deferred.empty()) {
    schedule(Chore::verify, kChoreRetry);
    return {};
  }
  const auto record = remote_->get(verified_key());
  if (record.has_error() && !is_object_damage(record.error())) return record.error();
  const std::int64_t now_ms = local_.clock().wall_ms();
  std::string_view text = record.has_value() ? as_text(*record) : "";
  const bool is_new_backup = text.starts_with(kNotVerifiedSince);
  if (is_new_backup) text.remove_prefix(kNotVerifiedSince.size());
  const std::optional<std::int64_t> parsed_ms = parse_timestamp_ms(text);
  // Records when the backup began.
  if (!parsed_ms)
    ignore_error(remote_->put(verified_key(), as_bytes(std::string(kNotVerifiedSince) + format_utc(now_ms)),
                              now_ms, IfExists::replace),
                 "the first verification is only delayed");
  const std::int64_t recorded_ms = std::min(parsed_ms.value_or(now_ms), now_ms);
  if (parsed_ms && !is_new_backup) board_.set_verified(std::max(board_.status().verified_ms, recorded_ms));
  const std::int64_t verified_ms = board_.status().verified_ms;
  const std::int64_t due_ms = verified_ms != 0
                                  ? verified_ms + policy_.verify_interval_ms
                                  : recorded_ms + std::min(policy_.verify_interval_ms, kEarlyVerifyMs);
  if (due_ms <= now_ms) {
    for (const auto& [name, outcome] : verify("", [this] { return cancelled_.load(); }, Depth::daily))
      if (outcome.has_error() && outcome.error().code != Errc::cancelled)
        LOG_WARN("{}: its backup is not verified: {}", name, outcome.error().message);
  }
  schedule(Chore::verify, milliseconds(due_ms <= now_ms ? policy_.verify_interval_ms : due_ms - now_ms));
  return {};
}

}  // namespace sluice::backup
