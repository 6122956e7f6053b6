#include "backup/term/absent_databases.h"

#include <algorithm>

#include "backup/archive/discarded_points.h"
#include "backup/archive/recovered_states.h"
#include "backup/term/database_upkeep.h"
#include "backup/term/point_maker.h"
#include "base/check.h"

namespace sluice::backup {
namespace {

/// Appends a restore point without pages, which repeats the content of `previous`.
Result<DatabasePoint> repeat_point(const Archive& archive, DatabasePoint previous, PointKind kind,
                                   std::int64_t time_ms) {
  previous.txid = previous.txid.next();
  previous.timestamp_ms = time_ms;
  if (previous.origin) previous.origin->kind = kind;
  TRY(archive.write(0, previous.txid, previous, [](ltx::Encoder&) { return Result<void>(); }));
  return previous;
}

}  // namespace

Result<void> AbsentDatabases::find_absent() {
  TRY_ASSIGN(const auto kept, read_discarded_points(p_.remote, p_.oldest_report_ms()));
  for (const DiscardedPoint& point : kept) p_.board.report_discarded(point);
  TRY(p_.points.read_copied_points());
  TRY_ASSIGN(const auto names,
             find_archives(p_.remote, [this](const std::string& name) { return !is_absent(name); }));
  TRY_ASSIGN(const Outcomes outcomes, delete_lost(names, false));
  for (const auto& [name, outcome] : outcomes) {
    if (outcome.has_value() || outcome.error().code == Errc::position) continue;
    if (outcome.error().code == Errc::corrupt) {
      p_.board.report(StatusBoard::Work::verification, name, outcome.error());
      p_.schedule(Chore::verify_again, kChoreRetry);
      continue;
    }
    if (outcome.error().code != Errc::busy) return with_context(name, outcome.error());
    p_.schedule(Chore::find_absent, kChoreRetry * std::min(++retries_, 60u));
  }
  return {};
}

bool AbsentDatabases::is_absent(const std::string& name) const {
  const auto database = p_.local.find(name);
  return (database == nullptr || database->pos().txid == Txid(0)) && !p_.policy.excluded.matches(name);
}

/// True for the placeholder of a recovery, and for a file whose first capture has not finished. Ask
/// is_absent() afterwards, because that capture can finish at any time.
bool AbsentDatabases::is_being_restored(const std::string& name) const {
  const auto st = p_.local.stat(name);
  return st && (p_.local.find(name) == nullptr || st->st_size != 0 || S_ISSOCK(st->st_mode));
}

bool AbsentDatabases::has_uploaded_initial_databases() const {
  return p_.local.damaged().empty() &&
         std::ranges::all_of(p_.initial_databases,
                             [this](const std::string& name) { return p_.uploads.has_succeeded(name); });
}

Result<Outcomes> AbsentDatabases::delete_lost(const std::vector<std::string>& names, bool take_over) {
  MutexLock lock(mutex_);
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
Result<std::optional<DatabasePoint>> AbsentDatabases::delete_if_lost(const std::string& name,
                                                                     bool take_over) {
  const std::optional<DatabasePoint> nothing;
  const Archive archive(p_.remote, name);
  TRY_ASSIGN(const Catalog catalog, archive.list());
  if (catalog.empty()) return nothing;
  auto object = catalog.objects().rbegin();
  TRY_ASSIGN(std::optional<DatabasePoint> read, if_intact(archive.read_point(*object)));
  // If the name appears after this check, its uploader competes for the same TXIDs (I15).
  if (!is_absent(name) || p_.local.is_damaged(name)) return nothing;
  const std::int64_t now_ms = p_.local.clock().wall_ms();
  TRY_ASSIGN(const bool was_unrestorable, p_.context.was_recovered(name, kUnrestorable));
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
    p_.upkeep.schedule(name, Duration::zero());
    return nothing;
  }

  if (!head.origin || is_being_restored(name) || !is_absent(name)) return nothing;
  const Origin origin = *head.origin;
  // A static primary that starts on an old disk repeats epoch numbers. An elected one has been deposed if it
  // finds a later epoch.
  const bool is_other_term = p_.lineage.is_static() ? origin.epoch != p_.lineage.number() ||
                                                          origin.epoch_id != p_.lineage.current()->id
                                                    : origin.epoch < p_.lineage.number();
  const bool is_earlier = origin.cluster == p_.lineage.cluster && is_other_term;
  TRY_ASSIGN(const bool is_recovered, p_.context.was_recovered(name, origin.checksum));
  if (!is_earlier && !is_recovered) return nothing;
  const bool is_discarded =
      is_recovered || (!p_.lineage.is_static() && origin.epoch >= p_.lineage.epochs.front().number);
  if (!is_discarded && !take_over) {
    if (head.timestamp_ms >= p_.oldest_report_ms())
      p_.board.report_discarded({name, head.timestamp_ms, head.timestamp_ms});
    return make_error(Errc::position,
                      fmt::format("the backup at {} has a database that this node lacks; restore it with "
                                  "--in-place, or run `sluice repair backup` to record its deletion",
                                  archive.url()));
  }

  if (head.kind() == PointKind::change) {
    TRY_ASSIGN(head, repeat_point(archive, head, PointKind::pinned, head.timestamp_ms + 1));
  }
  TRY(p_.context.report_discarded(name, head));
  // I17: if the failover has undone a rename, the backup must first have the database under its old name.
  if (!has_uploaded_initial_databases())
    return make_error(Errc::busy,
                      "this node lacks the database, and records its deletion once all other databases are "
                      "uploaded; see `sluice status`");
  // See DatabasePoint::is_loss(). This TXID also keeps a candidate from applying the deletion to its own
  // copy.
  head.origin.emplace(origin).log_txid = Txid(1);
  const std::int64_t time_ms = std::max(p_.local.clock().wall_ms(), head.timestamp_ms + 1);
  TRY_ASSIGN(head, repeat_point(archive, head, PointKind::deletion, time_ms));
  CHECK(head.is_loss());
  return std::optional(head);
}

}  // namespace sluice::backup
