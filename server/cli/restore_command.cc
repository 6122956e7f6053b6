// `sluice restore`: to files, or in place on a running cluster.
#include <sys/stat.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <boost/json.hpp>
#include <filesystem>

#include "backup/archive/tree.h"
#include "backup/archive/unknown_objects.h"
#include "backup/restore/selection.h"
#include "base/temp_file.h"
#include "base/timestamp.h"
#include "net/url/url.h"
#include "server/cli/backup_support.h"
#include "server/cli/restored_file.h"
#include "server/cli/restored_tree.h"

namespace sluice::server {
namespace {

struct RestoreArguments : NodeArguments {
  std::string source;
  std::string key_file;
  std::string output;
  std::string timestamp;
  std::string txid;
  std::string name;
  std::size_t parallelism = 8;
  bool force = false;
  bool all = false;
  bool in_place = false;
  bool if_db_not_exists = false;
  bool if_replica_exists = false;
};

std::optional<std::uint64_t> parse_backup_txid(const std::string& text) {
  return text.size() < 16 ? parse_integer<std::uint64_t>(text) : parse_hex(text);
}

class RestoreRun {
 public:
  RestoreRun(const RestoreArguments& arguments, backup::ObjectStore& store) : a_(arguments), store_(store) {
    options_.parallelism = a_.parallelism;
    if (!a_.timestamp.empty()) options_.target = backup::AtTime{parse_timestamp_ms(a_.timestamp).value_or(0)};
    if (!a_.txid.empty()) options_.target = Txid(parse_backup_txid(a_.txid).value_or(0));
  }

  /// Returns false if some databases have failed, which it has reported.
  Result<bool> run() {
    if (a_.in_place) {
      TRY_ASSIGN(ApiClient client, primary_client(a_));
      primary_.emplace(std::move(client));
    }
    const std::string base = store_.url().substr(store_.url().rfind('/') + 1);
    const std::string output = a_.output.empty() ? (a_.all ? "." : base) : a_.output;
    if (!a_.all && is_kept(output)) return true;
    const auto names = archives_in(store_);
    if (a_.all && names.has_error() && names.error().code == Errc::not_found) {  // there may be only files
      backup::Tree latest;
      TRY(backup::read_tree(store_, backup::kLatestTree, latest));
      if (latest.entries.size() > 1) return restore_all(output);
    }
    if (names.has_error() && names.error().code == Errc::not_found && a_.if_replica_exists) {
      print_line("there is no backup at " + store_.url() + "; nothing was restored");
      return true;
    }
    TRY(names);
    if (a_.all == names->front().empty()) {
      return make_error(
          Errc::invalid_argument,
          a_.all ? store_.url() + " is the backup of one database; omit --all, or the database's name"
                 : fmt::format("{} holds {} database(s); append a name such as /{}, or add --all",
                               store_.url(), names->size(), names->front()));
    }
    if (a_.all) {
      TRY(backup::refuse_unknown_objects(store_, *names, [](const std::string&) { return true; }));
      return restore_all(output);
    }
    TRY_ASSIGN(const std::string name,
               a_.in_place ? live_name_of(base) : output.substr(output.rfind('/') + 1));
    TRY(restore_one(backup::Archive(store_, ""), parent_directory(output), name, std::nullopt));
    return true;
  }

 private:
  /// Implements --if-db-not-exists.
  bool is_kept(const std::string& path) const {
    struct stat st{};
    if (!a_.if_db_not_exists || ::stat(path.c_str(), &st) != 0) return false;
    print_line(path + " exists; it was not restored");
    return true;
  }

  Result<bool> restore_all(const std::string& directory) {
    TRY_ASSIGN(const backup::Selection selection, backup::select_points(store_, options_.target));
    const std::int64_t time_ms = parse_timestamp_ms(a_.timestamp).value_or(backup::kLatestTree);
    (void)backup::read_tree(store_, time_ms, tree_);  // for the databases' directories
    bool succeeded = true;
    std::size_t found = 0;
    for (const auto& [name, selected] : selection) {
      const Result<void> done = is_kept(directory + "/" + name)
                                    ? Result<void>()
                                    : restore_one(backup::Archive(store_, name), directory, name, selected);
      if (done.has_error() &&
          (done.error().code == Errc::unavailable || done.error().code == Errc::cancelled))
        return done.error();
      // The database may have been created after the requested time.
      const bool is_too_new = !selected && done.has_error() && done.error().code == Errc::position;
      if (done.has_error()) print_error(fmt::format("{} was not restored: {}", name, done.error().message));
      succeeded = succeeded && (done.has_value() || is_too_new);
      found += is_too_new ? 0 : 1;
    }
    // I18: the tree is read again, because a database may have been restored to a later point than the first
    // read.
    const Result<void> read = backup::read_tree(store_, time_ms, tree_);
    if (read.has_error() && read.error().code != Errc::position) return read.error();
    if (read.has_error() || tree_.damage)
      print_error("the files are not restored completely: " +
                  (read.has_error() ? read.error() : *tree_.damage).message);
    TRY_ASSIGN(const bool has_files, restore_files(directory, selection));
    return succeeded && has_files && read.has_value() && !tree_.damage &&
           (found != 0 || tree_.entries.size() > 1);
  }

  /// Returns false if some have failed, which it has reported.
  Result<bool> restore_files(const std::string& directory, const backup::Selection& databases) {
    // The database that replaced a file can have an earlier restore point than the removal of that file.
    for (const auto& [name, point] : databases)
      if (point && !point->is_deletion()) tree_.entries.erase(name);
    const auto files =
        std::ranges::count_if(tree_.entries, [](const auto& entry) { return entry.second.is_file(); });
    if (a_.in_place && files != 0)
      print_line("--in-place restores only databases; copy the other files from .history in the mount");
    if (a_.in_place || tree_.entries.size() <= 1) return true;
    TRY(real_file_system().make_directories(directory));
    TRY(RestoredFile::check_directory(directory));
    const IfPresent if_present = a_.if_db_not_exists ? IfPresent::keep
                                 : a_.force          ? IfPresent::replace
                                                     : IfPresent::fail;
    TRY_ASSIGN(const bool restored, restore_tree(store_, tree_, directory, if_present));
    if (restored && files != 0)
      print_line(fmt::format("restored {} file(s) in {} as of {}", files, directory,
                             format_utc(tree_.origin.time_ms)));
    return restored;
  }

  /// Writes `name` below `directory`, or with --in-place replaces the live database `name`.
  Result<void> restore_one(const backup::Archive& archive, const std::string& directory,
                           const std::string& name, std::optional<backup::RestorePoint> selected) {
    if (!selected) {
      TRY_ASSIGN(const backup::RestorePlan plan, backup::RestorePlanner(archive, options_.target).plan());
      selected = plan.point;
    }
    if (selected->is_deletion()) {
      const bool skips = a_.all || a_.if_replica_exists;
      print_line(fmt::format("{} was deleted at {}; {}", archive.url(), format_utc(selected->timestamp_ms),
                             skips ? "it was not restored" : "restoring its last content"));
      if (skips) return {};
    }
    if (a_.in_place) return rewind(archive, name, *selected);
    if (a_.all) TRY(real_file_system().make_directories(directory));
    const RestoredFile::Options output{directory, name, archive.url(), a_.force};
    TRY_ASSIGN(const auto file, RestoredFile::open(output, tree_.entries));
    TRY_ASSIGN(const backup::Replayed replayed, download(archive, *selected, file->partial()));
    const auto& origin = replayed.point.origin;
    TRY(file->publish(origin ? std::optional(origin->attributes) : std::nullopt));
    print_line(
        fmt::format("restored {}/{} as of {}", directory, name, format_utc(replayed.point.timestamp_ms)));
    return {};
  }

  /// Downloads the requested point, or `selected` if that point is a deletion or another database. The
  /// requested point comes first, because compaction can remove a recent point during a long download.
  Result<backup::Replayed> download(const backup::Archive& archive, const backup::RestorePoint& selected,
                                    backup::PartialFile& file) const {
    auto replayed = replay_with_progress(archive, options_, file);
    if (replayed.has_error() || replayed->point.txid == selected.txid ||
        backup::is_same_database(replayed->point, selected))
      return replayed;
    backup::ReplayOptions exact = options_;
    exact.target = selected.txid;
    file.discard();
    return replay_with_progress(archive, exact, file);
  }

  /// The part of the URL after the primary's own backup URL, or else `fallback`.
  Result<std::string> live_name_of(const std::string& fallback) const {
    if (!a_.name.empty()) return a_.name;
    TRY_ASSIGN(const net::HttpResponse reply, expect_ok(primary_->get("/v1/status")));
    const boost::json::value status = boost::json::parse(reply.body);
    const boost::json::value* const backups = status.as_object().if_contains("backups");
    for (const boost::json::value& backup : backups != nullptr ? backups->as_array() : boost::json::array()) {
      const std::string root = std::string(backup.at("url").as_string()) + "/";
      if (store_.url().starts_with(root)) return store_.url().substr(root.size());
    }
    return make_error(
        Errc::invalid_argument,
        fmt::format("{} is not a backup of this cluster; name the database to replace, as in --name {}",
                    store_.url(), fallback));
  }

  /// Makes the live database's current state a lasting restore point. Returns how to go back to it.
  Result<std::string> pin_current_state(const std::string& name) const {
    const auto outcomes = post_backup_action(*primary_, "sync", name, true);
    if (outcomes.has_error() && outcomes.error().code == Errc::not_found) return std::string();
    std::string failure = outcomes.has_error() ? outcomes.error().message : "";
    for (const BackupOutcome& outcome : outcomes.has_value() ? *outcomes : std::vector<BackupOutcome>()) {
      if (!outcome.error.empty()) failure = outcome.error;
      if (outcome.error.empty())
        return outcome.is_deleted ? ""
                                  : fmt::format("to undo this, restore {}/{} in place with --timestamp {}",
                                                outcome.url, name, outcome.timestamp);
    }
    if (failure.empty() || a_.force) return std::string();
    return make_error(Errc::io,
                      "the current content is not backed up, so the restore could not be undone; add --force "
                      "to restore anyway: " +
                          failure);
  }

  Result<void> rewind(const backup::Archive& archive, const std::string& name,
                      const backup::RestorePoint& selected) const {
    TRY_ASSIGN(const std::string tmp_dir, canonical_path(std::filesystem::temp_directory_path()));
    TRY_ASSIGN(const TempFile temporary, TempFile::create(tmp_dir, "sluice-restore-"));
    backup::PartialFile file(real_file_system(), temporary.path(), archive.url());
    const auto replayed = download(archive, selected, file);
    file.discard();
    TRY(replayed);
    TRY_ASSIGN(const std::string undo, pin_current_state(name));
    const auto& origin = replayed->point.origin;
    // These apply only if the database has been deleted.
    std::string target = "/v1/databases/" + net::percent_encode(name) + "/import?replace=1&private=1";
    if (a_.force) target += "&force=1";
    if (origin)
      target += fmt::format("&owner={}:{}&mode={:o}", origin->attributes.uid, origin->attributes.gid,
                            origin->attributes.mode);
    TRY(expect_ok(primary_->post_file(target, temporary.path())));
    print_line(fmt::format("restored {} in place as of {}", name, format_utc(replayed->point.timestamp_ms)));
    if (!undo.empty()) print_line(undo);
    return {};
  }

  const RestoreArguments& a_;
  backup::ObjectStore& store_;
  backup::ReplayOptions options_;
  std::optional<ApiClient> primary_;
  backup::Tree tree_;
};

Result<bool> run_restore(const RestoreArguments& a) {
  TRY_ASSIGN(const auto store, InterruptibleStore::open(a.source, a.key_file));
  return RestoreRun(a, **store).run();
}

std::string check_backup_txid(const std::string& text) {
  return parse_backup_txid(text)
             ? ""
             : "'" + text + "' is neither decimal nor 16 hex digits; see `sluice backup list --points`";
}

}  // namespace

void add_restore_command(CLI::App& app, Command& selected) {
  auto* command =
      app.add_subcommand("restore", "Restore a database from a backup; needs no node unless --in-place");
  const auto a = std::make_shared<RestoreArguments>();
  command->add_option("SOURCE", a->source, "URL/NAME of a database's backup; with --all, the backup URL")
      ->required();
  auto* output =
      command
          ->add_option("-o,--output", a->output,
                       "file to write (default: the database's name); with --all, a directory (default: .)")
          ->type_name("PATH");
  auto* timestamp = command
                        ->add_option("--timestamp", a->timestamp,
                                     "restore the last state up to this RFC 3339 time (default: the latest)")
                        ->type_name("TIME")
                        ->check(check_timestamp);
  auto* txid = command->add_option("--txid", a->txid, "restore this point of `sluice backup list --points`")
                   ->type_name("TXID")
                   ->check(check_backup_txid)
                   ->excludes(timestamp);
  auto* all =
      command->add_flag("--all", a->all, "restore every database, file, directory and link")->excludes(txid);
  command->add_flag("--force", a->force,
                    "overwrite the output; with --in-place, continue even if the restore cannot be undone");
  auto* if_missing = command->add_flag("--if-db-not-exists", a->if_db_not_exists,
                                       "succeed without restoring if the output exists");
  command->add_flag("--if-replica-exists", a->if_replica_exists,
                    "succeed without restoring if there is no backup");
  command->add_option("--parallelism", a->parallelism, "concurrent requests (default 8)")
      ->check(CLI::Range(1, 64));
  auto* in_place = command
                       ->add_flag("--in-place", a->in_place,
                                  "replace the live database on the whole cluster, in one transaction")
                       ->excludes(output)
                       ->excludes(if_missing);
  command
      ->add_option("--name", a->name,
                   "with --in-place, the database to replace (default: its name in the backup)")
      ->type_name("NAME")
      ->needs(in_place)
      ->excludes(all);
  add_key_option(command, a->key_file);
  add_node_options(command, *a);
  on_selected(command, a, selected, run_restore);
}

}  // namespace sluice::server
