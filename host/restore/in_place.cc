#include "host/restore/in_place.h"

#include <unistd.h>

#include "base/os.h"
#include "base/parallel.h"
#include "host/instance.h"
#include "host/restore/staging.h"
#include "process/exit_code.h"

namespace sluice::host {
namespace {

/// How often the restore downloads what the application has changed meanwhile.
constexpr int kMaxRounds = 5;
/// How long the stopped application waits for the upload of its last changes.
constexpr auto kLastUploadLimit = std::chrono::seconds(2);

class InPlaceRestore {
 public:
  InPlaceRestore(NodeApi& node, NodeDescription description, WantedState wanted, Downloads& downloads,
                 const InPlaceOptions& options)
      : node_(node),
        description_(std::move(description)),
        stored_{std::move(wanted), {}, options.force},
        downloads_(downloads),
        options_(options) {}

  Result<void> run() {
    if (options_.force) TRY(find_damaged_paths());
    TRY(observe());
    if (options_.only_counts) {
      print_line(fmt::format("{} database(s), file(s) and directories in {} have changed since then",
                             plan_.changes.size(), description_.mountpoint));
      return {};
    }
    if (plan_.skipped != 0)
      print_line(fmt::format(
          "skipping {} path(s) that are now local or excluded from the backup; restore them with -o",
          plan_.skipped));
    if (options_.is_dry_run)
      for (const Change& change : plan_.changes) print_line("would " + to_string(change));
    if (plan_.changes.empty())
      print_line(options_.force ? "nothing differs from that state"
                                : "nothing has been changed since then; if the disk may have damaged the "
                                  "data, add --force, which reads all of it");
    if (options_.is_dry_run ||
        (plan_.changes.empty() && !description_.is_half_restored && !options_.around_stop))
      return {};

    if (description_.has_unfinished_undo && !is_undo())
      return make_error(Errc::busy, "the node has not finished an undo yet; see `sluice status`");
    // After a failover, only the stop shows that a restore is unfinished, and a part must not end it.
    const bool ends_stop = is_undo() || !description_.is_half_restored || !description_.is_accessible ||
                           path_exists(description_.data_dir + kAcceptedPlan);
    const bool may_patch = is_undo() && !options_.force && !description_.is_half_restored;
    TRY_ASSIGN(staging_, Staging::open(description_, wanted_,
                                       may_patch ? Staging::Unit::page : Staging::Unit::database));
    if (options_.writers == Writers::kept_out_by_node) {  // another command may have had the lock first
      TRY_ASSIGN(const NodeDescription now, node_.describe());
      if (!now.has_unfinished_undo || !now.is_accessible)
        return make_error(Errc::position, "this machine has no unfinished undo");
    }
    if (const Result<void> prepared = prepare(); prepared.has_error()) return give_up(prepared.error());
    const auto stop = [this] { return stop_with_all_staged(); };
    Result<void> ready = options_.around_stop ? options_.around_stop(stop) : stop();
    if (ready.has_value()) {
      save_last_changes();
      ready = staging_->fetch_last_pages(plan_, present_, downloads_);
    }
    if (ready.has_value() && description_.is_accessible) ready = staging_->offer(stored_);
    if (ready.has_error()) return give_up(ready.error());
    if (!way_back_.empty()) print_line(way_back_);
    if (const Result<void> switched = description_.is_accessible ? node_.switch_data() : import_databases();
        switched.has_error())
      return description_.is_accessible && staging_->withdraw() ? give_up(switched.error())
                                                                : leave_unfinished(switched.error());
    report_changes();
    if (!ends_stop)
      print_line(
          "the application stays stopped, because an earlier undo has not finished; see `sluice status`");
    const Result<void> resumed = resume_writers(!ends_stop);
    if (const auto saved = save(kLastUploadLimit); saved.has_error() && saved.error().code != Errc::deadline)
      print_error("warning: the data is restored, but " + saved.error().message);
    return resumed;
  }

 private:
  bool is_undo() const { return wanted_.extent == WantedState::Extent::everything; }

  Result<void> find_damaged_paths() {
    print_line("reading all data, to find what the disk has damaged");
    TRY_ASSIGN(NodeContents verified, node_.contents(true));
    for (const auto& [path, entry] : verified.entries) {
      const bool is_database = entry.type == storage::EntryType::database;
      if (is_database ? verified.databases[path].pos == Pos()
                      : entry.file.size != 0 && entry.file.digest == storage::Digest{})
        stored_.damaged.insert(path);
    }
    return {};
  }

  /// Sets present_ and plan_.
  Result<void> observe() {
    TRY_ASSIGN(NodeContents contents, node_.contents(false));
    TRY_ASSIGN(present_, describe_present(std::move(contents), stored_,
                                          description_.is_accessible ? description_.mountpoint : ""));
    TRY(accept_recovered_databases());
    TRY_ASSIGN(plan_, plan_in_place(wanted_, present_));
    if (description_.is_accessible) return {};
    // An import creates the directories of its database.
    std::erase_if(plan_.changes, [](const Change& change) {
      return change.kind == Change::Kind::make_directory ||
             (change.kind == Change::Kind::set_attributes && !change.entry.is_file());
    });
    const auto is_import = [](const Change& change) { return change.kind == Change::Kind::import_database; };
    if (!is_undo() && !wanted_.databases.empty() && std::ranges::all_of(plan_.changes, is_import)) return {};
    return make_error(Errc::invalid_argument,
                      fmt::format("ordinary files are restored through the primary's mount; run this command "
                                  "on {}, as root or as the node's user",
                                  description_.hostname));
  }

  // A node that recovers the backup logs the latest state of each database as TXID 1.
  Result<void> accept_recovered_databases() {
    std::vector<std::pair<const std::string, DatabaseContent>*> recovered;
    for (auto& wanted : wanted_.databases) {
      const auto now = present_.databases.find(wanted.first);
      const Pos pos = wanted.second.pos;
      if (now != present_.databases.end() && pos.txid > Txid(1) &&
          now->second.pos == Pos{Txid(1), pos.checksum})
        recovered.push_back(&wanted);
    }
    return for_each_in_parallel(recovered.size(), [&](std::size_t i) -> Result<void> {
      TRY_ASSIGN(const bool is_latest, downloads_.is_latest(recovered[i]->first));
      if (is_latest) recovered[i]->second.pos.txid = Txid(1);
      return {};
    });
  }

  /// While the application runs: saves the present state, and stages all that the plan needs.
  Result<void> prepare() {
    TRY(save_present());  // first, because the backup then shows which pages have changed
    for (int round = 1; round <= kMaxRounds && !staging_->missing(plan_).empty(); ++round) {
      TRY(staging_->fetch(plan_, present_, downloads_));
      TRY(save_present());
      TRY(staging_->refresh_pages(plan_, downloads_));
    }
    return staging_->check_room(plan_, present_);
  }

  Result<void> save_present() {
    if (description_.has_unfinished_undo) {
      TRY_ASSIGN(const NodeDescription now, node_.describe());
      if (now.has_unfinished_undo) return observe();  // the last point has the state before that undo
    }
    if (!std::exchange(has_announced_upload_, true)) print_line("uploading the present state");
    const Result<std::string> saved = save(options_.force ? NodeApi::Limit(kLastUploadLimit) : std::nullopt);
    if (downloads_.is_interrupted()) return make_error(Errc::cancelled, "interrupted");
    if (saved.has_error() && !options_.force)
      return with_context(
          "the present state is not in the backup, and would be lost; add --force to go on anyway",
          saved.error());
    if (saved.has_value()) saved_time_ = *saved;
    return observe();
  }

  Result<std::string> save(NodeApi::Limit limit) {
    return node_.save(wanted_.extent == WantedState::Extent::database ? wanted_.databases.begin()->first : "",
                      limit, NodeApi::Stores::any);
  }

  Result<void> stop_with_all_staged() {
    for (int round = 1;; ++round) {
      has_begun_stop_ = true;
      TRY_ASSIGN(const bool is_complete, stop_writers());
      if (is_complete) return {};
      if (round == kMaxRounds)
        return make_error(Errc::busy,
                          "the application keeps changing further files; run `sluice app stop` first");
      cancel_stop();
      print_line("the application has changed further files while it stopped; getting them too");
      TRY(prepare());
    }
  }

  void cancel_stop() {
    if (!std::exchange(has_begun_stop_, false)) return;
    const Result<void> resumed = resume_writers(description_.is_half_restored);
    if (resumed.has_error()) print_error(resumed.error().message);
  }

  /// Returns false if the application has changed something whose former content is not staged.
  Result<bool> stop_writers() {
    if (options_.writers != Writers::stopped) return staging_->missing(plan_).empty();
    TRY(staging_->announce_stop());
    TRY(node_.begin_restore());
    if (is_undo()) TRY(node_.set_only_writer(true));
    TRY(observe());
    TRY(staging_->check_room(plan_, present_));
    return staging_->missing(plan_).empty();
  }

  /// The application must not see what an earlier restore has left unfinished.
  Result<void> resume_writers(bool is_half_restored) {
    if (is_undo()) ignore_error(node_.set_only_writer(false), "it also ends with this process");
    return is_half_restored ? Result<void>() : node_.end_restore();
  }

  Error give_up(const Error& error) {
    cancel_stop();
    const bool can_resume = error.code == Errc::unavailable || error.code == Errc::cancelled;
    const std::string kept = can_resume ? staging_->keep() : "";
    if (!kept.empty()) print_error("a repetition will use the downloads in " + kept);
    return with_context("nothing was changed", error);
  }

  void save_last_changes() {
    if (description_.is_half_restored)
      return print_line(
          "finishing an interrupted restore; to return to the state before it, use the command that its "
          "first run printed");
    const Result<std::string> saved = save(kLastUploadLimit);
    if (saved.has_value()) saved_time_ = *saved;
    if (saved_time_.empty() && saved.has_error())
      print_error("warning: the present state is not in the backup, so this restore cannot be undone: " +
                  saved.error().message);
    if (saved_time_.empty()) return;
    if (saved.has_error())
      print_error(fmt::format("warning: the changes after {} cannot be brought back: {}", saved_time_,
                              saved.error().message));
    way_back_ = options_.way_back + saved_time_;
  }

  Error leave_unfinished(const Error& error) {
    staging_->keep();
    if (!is_undo())
      return with_context(
          "only a part is restored, so the application stays stopped; fix the cause, and repeat the command",
          error);
    return with_context(
        path_exists(description_.data_dir + kUnfinishedUndo)
            ? "the undo is not finished yet; the node keeps clients out and goes on, as `sluice status` shows"
            : "the data is either unchanged or completely undone; `sluice undo --dry-run` shows which",
        error);
  }

  /// On another machine than the node's, the command can only upload databases.
  Result<void> import_databases() {
    for (const Change& change : plan_.changes) {
      Import import{change.path, staging_->path_of(change), {}, options_.force};
      if (change.entry.mode != 0) import.attributes = {change.entry.uid, change.entry.gid, change.entry.mode};
      if (const Result<void> done = node_.import(import); done.has_error())
        return with_context("cannot " + to_string(change), done.error());
    }
    return {};
  }

  void report_changes() const {
    for (const Change& change : plan_.changes)
      if (change.kind == Change::Kind::import_database) print_line("restored " + change.path);
    if (!plan_.changes.empty() && wanted_.extent != WantedState::Extent::database)
      print_line(fmt::format("made {} change(s) in {}", plan_.changes.size(), description_.mountpoint));
  }

  NodeApi& node_;
  const NodeDescription description_;
  StoredPlan stored_;
  WantedState& wanted_ = stored_.wanted;
  Downloads& downloads_;
  const InPlaceOptions& options_;
  PresentState present_;
  InPlacePlan plan_;
  std::unique_ptr<Staging> staging_;
  std::string way_back_;
  std::string saved_time_;  ///< of the last state that the backup keeps for the way back
  bool has_announced_upload_ = false;
  bool has_begun_stop_ = false;
};

}  // namespace

Result<void> restore_in_place(NodeApi& node, const WantedState& wanted, Downloads& downloads,
                              const InPlaceOptions& options) {
  TRY_ASSIGN(NodeDescription description, node.describe());
  return InPlaceRestore(node, std::move(description), wanted, downloads, options).run();
}

}  // namespace sluice::host
