// `sluice restore`: to files, or in place on a running cluster. `sluice undo` is a restore of everything in
// place.
#include <sys/stat.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <boost/json.hpp>
#include <filesystem>

#include "backup/archive/policy.h"
#include "backup/archive/tree.h"
#include "backup/archive/unknown_objects.h"
#include "backup/restore/moment.h"
#include "backup/restore/selection.h"
#include "base/temp_file.h"
#include "base/timestamp.h"
#include "cli/application_commands.h"
#include "cli/backup_support.h"
#include "cli/volume_mount.h"
#include "config/config.h"
#include "host/restore/restored_file.h"
#include "host/restore/restored_tree.h"
#include "net/url/url.h"
#include "storage/tree/manifest/local_patterns.h"

namespace sluice::cli {
namespace {

struct RestoreArguments : NodeArguments {
  std::string source;
  std::string key_file;
  std::string output;
  std::string timestamp;
  std::string txid;
  std::string point;
  std::string name;
  std::size_t parallelism = 8;
  bool force = false;
  bool all = false;
  bool in_place = false;
  bool keeps_running = false;
  bool is_undo = false;  ///< also removes what did not exist then
  bool if_db_not_exists = false;
  bool if_replica_exists = false;
};

std::optional<std::uint64_t> parse_backup_txid(const std::string& text) {
  return text.size() < 16 ? parse_integer<std::uint64_t>(text) : parse_hex(text);
}

std::string base_name(const std::string& path) {
  return path.substr(path.rfind('/') + 1);
}

class RestoreRun {
 public:
  RestoreRun(const RestoreArguments& arguments, const BackupSource& origin, const InterruptibleStore& source)
      : a_(arguments), origin_(origin), source_(source), store_(*source) {
    options_.parallelism = a_.parallelism;
    if (!a_.timestamp.empty()) time_ms_ = parse_timestamp_ms(a_.timestamp).value_or(0);
  }

  /// Returns false if some databases or files have failed, which it has reported.
  Result<bool> run() {
    Result<bool> restored = restore();
    if (stopped_.empty()) return restored;
    if (has_changed_data_ && !value_or(restored, false, "the error is returned")) {
      print_error("the application stays stopped, because only a part is restored; repeat the command" +
                  (a_.timestamp.empty() ? "" : " with the time " + a_.timestamp));
      return restored;
    }
    const Result<void> started = end_stop_for_restore(stopped_);
    if (started.has_error()) print_error(started.error().message);
    if (restored.has_value() && started.has_error()) return false;
    return restored;
  }

 private:
  Result<bool> restore() {
    if (a_.in_place) {
      TRY_ASSIGN(ApiClient client, primary_client(a_));
      primary_.emplace(std::move(client));
    }
    std::string output = a_.output.empty() ? (a_.all ? "." : base_name(store_.url())) : a_.output;
    while (output.size() > 1 && output.ends_with('/')) output.pop_back();
    if (!a_.all && is_kept(output)) return true;
    if (!a_.timestamp.empty() && backup::is_in_future(time_ms_, system_clock().wall_ms()))
      print_error(a_.timestamp + " is in the future, so this restores the latest state");
    TRY_ASSIGN(root_, source_.find_root());
    scope_ = {root_.inventory, root_.path};
    TRY(choose_moment());
    const auto source = identify_source();
    if (source.has_error() && source.error().code == Errc::not_found && a_.if_replica_exists) {
      print_line("there is no backup at " + store_.url() + "; nothing was restored");
      return true;
    }
    TRY(source);
    if (*source == Source::database && a_.all)
      return make_error(Errc::invalid_argument,
                        store_.url() + " is the backup of one database; omit --all, or the database's name");
    if (*source != Source::database && !a_.txid.empty())
      return make_error(Errc::invalid_argument, "--txid needs the URL of one database; use --timestamp");
    TRY(choose_destination(*source, output));
    if (*source != Source::database) return restore_scope(*source);
    TRY(restore_one(own_archive(), own_target(), directory_, name_, std::nullopt,
                    a_.if_replica_exists ? IfDeleted::skip : IfDeleted::restore_last_content));
    return true;
  }

  /// What the URL names at the requested time.
  enum class Source { database, file, directory, everything };
  enum class IfDeleted { restore_last_content, skip };

  /// Implements --if-db-not-exists.
  bool is_kept(const std::string& path) const {
    struct stat st{};
    if (!a_.if_db_not_exists || ::stat(path.c_str(), &st) != 0) return false;
    print_line(path + " exists; it was not restored");
    return true;
  }

  /// Sets history_ and moment_. The latest state does not depend on the list of restore points.
  Result<void> choose_moment() {
    auto history = root_.has_own_objects ? backup::read_history(*root_.store) : backup::History();
    if (history.has_error() && (history.error().code != Errc::corrupt || !a_.timestamp.empty()))
      return history.error();
    if (history.has_value()) history_ = std::move(*history);
    if (!a_.timestamp.empty()) moment_ = backup::Moment::at(history_, time_ms_);
    return {};
  }

  /// For a restore of only the URL's database.
  backup::Target own_target() const {
    if (!a_.txid.empty()) return Txid(parse_backup_txid(a_.txid).value_or(0));
    if (a_.timestamp.empty()) return backup::Latest{};
    return root_.path.empty() ? backup::AtTime{time_ms_}
                              : backup::target_of_one(history_, root_.path, time_ms_);
  }

  /// Errc::not_found if the backup has nothing at the URL.
  Result<Source> identify_source() {
    if (!root_.path.empty()) return identify_path();
    const auto names = archives_in(store_, databases_below(root_));
    if (names.has_error() && names.error().code != Errc::not_found) return names.error();
    if (names.has_value() && names->front().empty()) return Source::database;
    if (names.has_error()) {  // there may be only files
      TRY(backup::read_tree(*root_.store, backup::kLatestTree, tree_, root_.inventory));
      if (tree_.entries.size() <= 1 && !tree_.damage && (a_.timestamp.empty() || history_.points.empty()))
        return names.error();
    }
    if (a_.all) return Source::everything;
    return make_error(Errc::invalid_argument,
                      fmt::format("{} is a whole backup; append a name such as /{}, or add --all",
                                  store_.url(), names.has_value() ? names->front() : "uploads"));
  }

  /// The same for a URL within a backup. A database, a file and a directory can have had the name in turn.
  Result<Source> identify_path() {
    TRY_ASSIGN(const bool has_objects, backup::is_archive(*root_.store, root_.path));
    const bool is_database = has_objects || root_.inventory.contains(root_.path);
    if (is_database && (!a_.txid.empty() || was_database())) return Source::database;
    const Result<void> read = read_files();
    if (read.has_error() && read.error().code != Errc::position) return read.error();
    if (const auto entry = tree_.entries.find(root_.path); entry != tree_.entries.end())
      return entry->second.type == storage::EntryType::directory ? Source::directory : Source::file;
    if (is_database) return Source::database;  // it is deleted, or was created later
    TRY(read);
    if (tree_.damage) return *tree_.damage;
    if (a_.all) {  // Litestream records no directories
      TRY_ASSIGN(const auto names, backup::find_databases(*root_.store, scope_));
      if (!names.empty()) return Source::directory;
    }
    return make_error(
        Errc::not_found,
        fmt::format("there is no backup at {}{}; if it was removed, pass a time before that as --timestamp",
                    store_.url(), a_.timestamp.empty() ? "" : " for " + a_.timestamp));
  }

  backup::Archive own_archive() const {
    return {*root_.store, root_.path, root_.path.empty() ? backup::Inventory() : root_.inventory};
  }

  /// False if the URL's database had been deleted at the requested time, or did not exist yet.
  bool was_database() const {
    const auto plan = backup::RestorePlanner(own_archive(), own_target()).plan();
    if (plan.has_value()) return !plan->point.is_deletion();
    return plan.error().code != Errc::position &&
           (moment_.has_error() || moment_->target_of(root_.path).has_value());
  }

  /// Sets directory_ and name_. With --in-place, restore_files() finds the directory when it needs it.
  Result<void> choose_destination(Source source, const std::string& output) {
    if (a_.in_place) {
      TRY_ASSIGN(name_, source == Source::everything ? std::string() : live_name_of(base_name(store_.url())));
      return {};
    }
    std::error_code ignored;
    const bool fills_output =
        source == Source::everything ||
        (source == Source::directory && (a_.all || std::filesystem::is_directory(output, ignored)));
    const std::string path = output == "." && !fills_output ? base_name(store_.url()) : output;
    directory_ = fills_output ? path : parent_directory(path);
    name_ = fills_output ? "" : base_name(path);
    return {};
  }

  /// Where the backup's `path` goes, relative to the output directory or the mount.
  std::string destination_of(const std::string& path) const {
    const std::string below = scope_.relative(path);
    return name_.empty() || below.empty() ? name_ + below : name_ + "/" + below;
  }

  Result<void> read_files() {
    Result<void> read =
        moment_.has_value() ? moment_->read_files(*root_.store, tree_, root_.inventory) : moment_.error();
    if (read.has_error()) tree_ = {};
    return read;
  }

  /// The entries of tree_ that this restore writes, by destination_of().
  storage::ManifestEntries wanted_entries(const backup::Selection& databases) const {
    storage::ManifestEntries entries;
    for (const auto& [path, entry] : tree_.entries) {
      // The database that replaced a file can have an earlier restore point than the removal of that file.
      const auto database = databases.find(path);
      const bool is_database =
          database != databases.end() && database->second && !database->second->is_deletion();
      if (!scope_.contains(path) || is_database) continue;
      storage::ManifestEntry& wanted = entries[destination_of(path)] = entry;
      const auto modified = tree_.modifications.find(path);
      if (entry.type == storage::EntryType::directory && modified != tree_.modifications.end())
        wanted.file.modified_ns = modified->second.time_ns;
    }
    entries.erase("");
    return entries;
  }

  /// Restores the databases and the files of scope_ to one moment.
  Result<bool> restore_scope(Source source) {
    backup::Selection selection;
    TRY(moment_);
    if (source != Source::file) {
      if (source == Source::everything) TRY(refuse_unknown_objects());
      explain_moment();
      TRY_ASSIGN(selection, moment_->select(*root_.store, scope_));
    }
    // I18: the files are read after the databases' points, and a running primary may go on during the
    // downloads.
    files_read_ = read_files();
    if (files_read_.has_error() && files_read_.error().code != Errc::position) return files_read_.error();
    if (std::ranges::any_of(selection, [](const auto& one) { return one.second && one.second->origin; }))
      warn_of_incomplete_copy(root_);
    if (a_.in_place) return restore_scope_in_place(selection);
    if (name_.empty()) TRY(prepare_output_directory());
    TRY_ASSIGN(const bool has_databases, restore_databases(selection));
    if (has_taken_later_point_) files_read_ = read_files();
    TRY_ASSIGN(const bool has_files, restore_files(selection));
    return has_files && has_databases && has_restored_anything();
  }

  /// Gives a new or empty output directory the owner and mode of the source, because SQLite must create files
  /// beside its databases. It does so first, since the repetition of an interrupted restore finds files
  /// there.
  Result<void> prepare_output_directory() const {
    const auto source = tree_.entries.find(root_.path);
    if (source == tree_.entries.end()) return {};
    TRY(real_file_system().make_directories(directory_));
    TRY_ASSIGN(const std::string path, host::RestoredFile::check_directory(directory_));
    TRY_ASSIGN(auto present, real_file_system().list(path));
    std::erase_if(present, [](const DirEntry& one) { return one.name == "lost+found"; });  // of a new volume
    struct stat st{};
    if (::stat(path.c_str(), &st) != 0 || (st.st_mode & S_ISVTX) != 0) return {};  // shared, like /tmp
    storage::ManifestEntry entry = source->second;
    entry.mode |= S_IRWXU;
    const bool has_owner =
        present.empty() && host::restore_attributes(confined::absolute(path), entry).has_value();
    if (!has_owner && ::geteuid() == 0 && st.st_uid != entry.uid)
      print_error(fmt::format("{} keeps its owner; the application may need `chown {}:{}` on it", path,
                              entry.uid, entry.gid));
    return {};
  }

  // The files come first, so that no application sees a row before its file (I18).
  Result<bool> restore_scope_in_place(backup::Selection& selection) {
    if (a_.is_undo) TRY(drop_later_databases(selection));
    TRY_ASSIGN(const bool has_files, restore_files(selection));
    if (!has_files && !a_.force)
      return make_error(Errc::io, "no database was changed; fix that, or add --force");
    TRY_ASSIGN(const bool has_databases, restore_databases(selection));
    return has_files && has_databases && has_restored_anything();
  }

  /// Call before each change of the live data.
  Result<void> ensure_application_is_stopped() {
    if (a_.keeps_running || std::exchange(has_looked_for_application_, true)) return {};
    TRY_ASSIGN(stopped_, find_application_nodes(*primary_));
    if (!stopped_.empty()) print_line("stopping the application");
    return stop_application(stopped_, StopReason::restore);
  }

  /// Takes the databases that did not exist at the requested time out of `selection`. Fails if the backup
  /// does not know the whole state of that time, because an undo would then remove data that did exist.
  Result<void> drop_later_databases(backup::Selection& selection) {
    TRY(files_read_);
    const Error too_early =
        make_error(Errc::position,
                   "the backup begins after that time; `sluice status` shows from when it is restorable");
    if (tree_.points == 0) return too_early;
    for (const auto& [path, point] : selection) {
      if (point) continue;
      const auto target = moment_->target_of(path);
      const auto plan = target.has_value()
                            ? backup::RestorePlanner({*root_.store, path, root_.inventory}, *target).plan()
                            : target.error();
      if (plan.has_error() && plan.error().code != Errc::position) return with_context(path, plan.error());
      if (tree_.modifications.contains(path)) return too_early;  // it existed, but was uploaded only later
    }
    std::erase_if(selection, [](const auto& one) { return !one.second; });
    return {};
  }

  /// Removes what the backup has now, but did not have then. It thus removes nothing that cannot be restored.
  Result<void> remove_later_paths(const storage::ManifestEntries& wanted,
                                  const backup::Selection& databases) const {
    TRY_ASSIGN(const backup::Keys keys, backup::read_key_file(origin_.key_file));
    TRY_ASSIGN(const auto store, backup::open_store(origin_.root, kCommandAttempts, keys));
    backup::Tree now;
    TRY(backup::read_tree(*store, backup::kLatestTree, now));
    // The last restore point leaves out the databases that are excluded from the backup.
    TRY_ASSIGN(const backup::History history, backup::read_history(*store));
    const backup::Moment present =
        history.points.empty() ? backup::Moment() : backup::Moment(history, history.points.back());
    TRY_ASSIGN(const backup::Selection live, present.select(*store, {}));
    TRY(drop_local_files(now.entries));
    std::erase_if(now.entries, [&wanted](const auto& entry) {
      const auto then = wanted.find(entry.first);
      return entry.first.empty() || (then != wanted.end() && then->second.type == entry.second.type);
    });
    const auto has = [](const backup::Selection& selection, const std::string& path) {
      const auto found = selection.find(path);
      return found != selection.end() && found->second && !found->second->is_deletion();
    };
    for (const auto& [path, point] : live)
      if (has(live, path) && !has(databases, path)) now.entries[path].type = storage::EntryType::database;
    return host::remove_entries(now.entries, directory_);
  }

  /// Backs up all that is about to be replaced, and prints the one time that has it.
  Result<void> prepare_undo(const backup::Selection& databases, bool with_files) {
    TRY(ensure_application_is_stopped());
    if (a_.is_undo) {
      const auto outcomes = post_backup_action(*primary_, "sync", "", true);
      const Result<void> saved = outcomes.has_value() ? check_outcomes(*outcomes) : outcomes.error();
      if (saved.has_error() && !a_.force)
        return with_context("the present state would be lost; add --force to undo anyway", saved.error());
      if (saved.has_value() && !outcomes->empty())
        print_line("to return to the present state, run: " + undo_command(a_) +
                   std::ranges::max(*outcomes, {}, &BackupOutcome::timestamp).timestamp);
      return {};
    }
    std::vector<std::string> names;
    if (with_files) names.emplace_back();
    for (const auto& [path, point] : databases)
      if (point && !point->is_deletion()) names.push_back(destination_of(path));
    std::optional<BackupOutcome> last;
    for (const std::string& name : names) {
      TRY_ASSIGN(const auto pinned, pin_current_state(name));
      if (pinned && (!last || pinned->timestamp > last->timestamp)) last = pinned;
    }
    if (last) print_undo(*last, name_);
    return {};
  }

  static void print_undo(const BackupOutcome& pinned, const std::string& name) {
    print_line(fmt::format("to undo this{}, repeat the command with --timestamp {}",
                           name.empty() ? "" : " for " + name, pinned.timestamp));
  }

  bool has_restored_anything() const {
    if (!has_found_data_) print_error(store_.url() + " has no data of that time; see `sluice backup list`");
    return has_found_data_;
  }

  Result<void> refuse_unknown_objects() const {
    TRY_ASSIGN(const auto names, backup::find_archives(store_));
    return backup::refuse_unknown_objects(store_, names, [](const std::string&) { return true; });
  }

  /// Tells the user if several databases and files do not come from the wanted moment. Instead of the latest
  /// uploads, it takes the last restore point if those lack files.
  void explain_moment() {
    if (moment_->is_latest() && history_.has_unfinished_upload && !history_.points.empty()) {
      moment_ = backup::Moment(history_, history_.points.back());
      print_error(fmt::format(
          "a large upload has not finished, so this restores {}, the last complete "
          "state. The backup has newer commits; to get them, restore each database by its own name",
          format_utc(moment_->time_ms())));
    } else if (moment_->is_restore_point()) {
      print_line("using the restore point of " + format_utc(moment_->time_ms()));
    } else if (!moment_->is_latest()) {
      print_line(
          "the backup has no restore point of everything for that time, so each database and the files come "
          "from their own last upload before it");
    }
  }

  /// Returns false if some have failed, which it has reported. Sets each point to the one that it has
  /// restored.
  Result<bool> restore_databases(backup::Selection& selection) {
    directories_ = wanted_entries(selection);
    bool succeeded = true;
    for (auto& [path, selected] : selection) {
      const std::string name = destination_of(path);
      const backup::Archive archive(*root_.store, path, root_.inventory);
      if (!name.empty() && is_kept(directory_ + "/" + name)) {
        has_found_data_ = true;
        continue;
      }
      const auto target = moment_->target_of(path);
      const auto restored = target.has_error() ? target.error()
                                               : restore_one(archive, *target, directory_, name, selected,
                                                             IfDeleted::skip, tree_.modifications[path]);
      if (restored.has_error() &&
          (restored.error().code == Errc::unavailable || restored.error().code == Errc::cancelled))
        return restored.error();
      // The database may have been created after the requested time.
      const bool is_too_new = !selected && restored.has_error() && restored.error().code == Errc::position;
      if (restored.has_error())
        print_error(fmt::format("{} was not restored: {}", path, restored.error().message));
      if (restored.has_value() && (!selected || restored->txid > selected->txid))
        has_taken_later_point_ = true;
      if (restored.has_value()) selected = *restored;
      // An import keeps the owner and mode of an existing database, which may be part of the mistake.
      if (restored.has_value() && a_.in_place && !directory_.empty() && restored->origin &&
          !restored->is_deletion()) {
        const backup::Attributes& then = restored->origin->attributes;
        const Result<void> attributed =
            host::restore_attributes(confined::absolute(directory_ + "/" + name),
                                     {storage::EntryType::database, then.uid, then.gid, then.mode});
        if (attributed.has_error()) print_error(path + ": " + attributed.error().message);
        succeeded = succeeded && attributed.has_value();
      }
      succeeded = succeeded && (restored.has_value() || is_too_new);
      has_found_data_ = has_found_data_ || !is_too_new;
    }
    return succeeded;
  }

  /// Returns false if some have failed, which it has reported.
  Result<bool> restore_files(const backup::Selection& databases) {
    const Result<void>& read = files_read_;
    if (read.has_error() && read.error().code != Errc::position) return read.error();
    if (read.has_error()) print_error("the files were not restored: " + read.error().message);
    if (tree_.damage && tree_.points == 0)
      print_error("the files of that time cannot be restored: " + tree_.damage->message);
    if (tree_.damage && tree_.points != 0)
      print_error(fmt::format("the files of that time cannot be restored: {}; {} those of {}",
                              tree_.damage->message, a_.force ? "restoring" : "add --force to get",
                              format_utc(tree_.origin.time_ms)));
    if (read.has_error() || (tree_.damage && (!a_.force || tree_.points == 0))) return false;

    backup::Tree wanted{
        .entries = wanted_entries(databases), .contents = tree_.contents, .embedded = tree_.embedded};
    if (a_.in_place) TRY(drop_local_files(wanted.entries));
    const auto files =
        std::ranges::count_if(wanted.entries, [](const auto& entry) { return entry.second.is_file(); });
    has_found_data_ = has_found_data_ || !wanted.entries.empty();
    if (a_.in_place) {
      const auto mount = primary_mount();
      const auto is_directory = [](const auto& entry) {
        return entry.second.type == storage::EntryType::directory;
      };
      if (a_.is_undo || databases.empty() || !std::ranges::all_of(wanted.entries, is_directory)) TRY(mount);
      TRY(prepare_undo(databases, files != 0));
      if (mount.has_error()) return !tree_.damage;  // an import creates the directories of its database
      directory_ = *mount;
      add_missing_parents(wanted.entries);
      has_changed_data_ = has_changed_data_ || a_.is_undo || !wanted.entries.empty();
      if (a_.is_undo) TRY(remove_later_paths(wanted.entries, databases));
    }
    if (wanted.entries.empty()) return !tree_.damage;
    if (!a_.in_place) {
      TRY(real_file_system().make_directories(directory_));
      TRY(host::RestoredFile::check_directory(directory_));
    }
    const host::IfPresent if_present = a_.if_db_not_exists       ? host::IfPresent::keep
                                       : a_.force || a_.in_place ? host::IfPresent::replace
                                                                 : host::IfPresent::fail;
    TRY_ASSIGN(const bool restored, host::restore_tree(*root_.store, wanted, directory_, if_present));
    const auto top = wanted.entries.find(name_);
    const bool source_is_directory =
        top != wanted.entries.end() && top->second.type == storage::EntryType::directory;
    const std::int64_t time_ms = moment_->time_ms();
    const bool is_past = time_ms <= system_clock().wall_ms() && !tree_.damage;
    if (restored && (files != 0 || databases.empty()))
      print_line(fmt::format("restored {} in {} as of {}",
                             files != 0 ? fmt::format("{} file(s)", files) : "the directories and links",
                             source_is_directory ? directory_ + "/" + name_ : directory_,
                             format_utc(is_past ? time_ms : tree_.origin.time_ms)));
    return restored && !tree_.damage;
  }

  /// The backup lacks the present content of a file that has become local, so nothing could undo its restore.
  Result<void> drop_local_files(storage::ManifestEntries& entries) const {
    TRY_ASSIGN(const boost::json::object status, get_status(*primary_));
    storage::LocalPatterns local;
    for (const boost::json::value& pattern : status.at("files").at("local").as_array())
      local.patterns.emplace_back(pattern.as_string());
    const std::size_t dropped = std::erase_if(entries, [&local](const auto& entry) {
      return entry.second.type != storage::EntryType::directory && local.matches(entry.first);
    });
    if (dropped != 0)
      print_line(fmt::format("skipped {} file(s) that match --local; restore them with -o", dropped));
    return {};
  }

  /// Adds the directories above the scope that the mount no longer has.
  void add_missing_parents(storage::ManifestEntries& entries) const {
    for (std::string path = storage::manifest_parent(name_); !path.empty();
         path = storage::manifest_parent(path)) {
      const auto entry = tree_.entries.find(path);
      if (entry != tree_.entries.end() && ::access((directory_ + "/" + path).c_str(), F_OK) != 0)
        entries.insert(*entry);
    }
  }

  /// The API imports only databases, so the other files are written through the mount. Another cluster's
  /// mount could have the same path on this machine, which the ID in the data directory rules out.
  Result<std::string> primary_mount() const {
    TRY_ASSIGN(const boost::json::object status, get_status(*primary_));
    const auto field = [&status](std::string_view key) { return std::string(status.at(key).as_string()); };
    constexpr std::size_t kMaxNodeFileBytes = 4096;
    const auto node = read_file(real_file_system(), field("data_dir") + "/node.json", kMaxNodeFileBytes);
    if (node.has_value() && as_text(*node).find(field("node_id")) != std::string_view::npos &&
        host::is_in_sluice_mount(field("mount")))
      return field("mount");
    return make_error(
        Errc::invalid_argument,
        fmt::format("ordinary files are restored through the primary's mount; run this command on {}, as "
                    "root or as the node's user",
                    field("hostname")));
  }

  /// Writes `name` below `directory`, or with --in-place replaces the live database `name`. Returns the
  /// point.
  Result<backup::DatabasePoint> restore_one(const backup::Archive& archive, const backup::Target& target,
                                            const std::string& directory, const std::string& name,
                                            std::optional<backup::DatabasePoint> selected,
                                            IfDeleted if_deleted, const backup::Modification& modified = {}) {
    if (!selected) {
      TRY_ASSIGN(const backup::RestorePlan plan, backup::RestorePlanner(archive, target).plan());
      selected = plan.point;
    }
    if (selected->is_deletion()) {
      const bool skips = if_deleted == IfDeleted::skip;
      print_line(fmt::format("{} was deleted at {}; {}", archive.url(), format_utc(selected->timestamp_ms),
                             skips ? "it was not restored" : "restoring its last content"));
      if (skips) return *selected;
    }
    if (a_.in_place) return rewind(archive, target, name, *selected);

    if (a_.all) TRY(real_file_system().make_directories(directory));
    const host::RestoredFile::Options output{directory, name, archive.url(), a_.force};
    TRY_ASSIGN(const auto file, host::RestoredFile::open(output, directories_));
    TRY_ASSIGN(const backup::Replayed replayed, download(archive, target, *selected, file->partial()));
    const auto& origin = replayed.point.origin;
    // A commit after the recorded time has changed the checksum, and then the point has the better time.
    const bool is_current = origin && modified.checksum == origin->checksum;
    TRY(file->publish(origin ? std::optional(origin->attributes) : std::nullopt,
                      is_current ? modified.time_ns : replayed.point.timestamp_ms * 1'000'000));
    print_line(
        fmt::format("restored {}/{} as of {}", directory, name, format_utc(replayed.point.timestamp_ms)));
    return replayed.point;
  }

  /// Downloads `selected`. If that was the latest point, and compaction has merged it meanwhile, it takes the
  /// new one.
  Result<backup::Replayed> download(const backup::Archive& archive, const backup::Target& target,
                                    const backup::DatabasePoint& selected, backup::PartialFile& file) const {
    backup::ReplayOptions options = options_;
    options.target = std::holds_alternative<backup::Recorded>(target) ? target : selected.txid;
    auto replayed = replay_with_progress(archive, options, file);
    if (replayed.has_value() || replayed.error().code != Errc::position) return replayed;
    // A later point could need files that the mount has not got (I18).
    const bool may_be_later =
        std::holds_alternative<backup::Latest>(target) && !(a_.in_place && !directory_.empty());
    options.target = target;
    if (may_be_later) replayed = replay_with_progress(archive, options, file);
    if (may_be_later && (replayed.has_error() || backup::is_same_database(replayed->point, selected)))
      return replayed;
    return make_error(Errc::busy,
                      "compaction has just removed its restore point of that time; repeat the restore");
  }

  /// The part of the URL after the primary's own backup URL, or else `fallback`.
  Result<std::string> live_name_of(const std::string& fallback) const {
    if (!a_.name.empty()) return a_.name;
    if (origin_.path) return *origin_.path;
    TRY_ASSIGN(const boost::json::object status, get_status(*primary_));
    const boost::json::value* const backups = status.if_contains("backups");
    for (const boost::json::value& backup : backups != nullptr ? backups->as_array() : boost::json::array()) {
      const std::string root = std::string(backup.at("url").as_string()) + "/";
      if (store_.url().starts_with(root)) return store_.url().substr(root.size());
    }
    return make_error(
        Errc::invalid_argument,
        fmt::format("{} is not a backup of this cluster; name the database to replace, as in --name {}",
                    store_.url(), fallback));
  }

  /// Makes the current state of a live database, or for the empty name of the ordinary files, a lasting
  /// restore point. Returns that point, if there is one.
  Result<std::optional<BackupOutcome>> pin_current_state(const std::string& name) const {
    const std::optional<BackupOutcome> nothing;
    const auto outcomes = post_backup_action(*primary_, "sync", name, !name.empty());
    if (outcomes.has_error() && outcomes.error().code == Errc::not_found) return nothing;
    std::string failure = outcomes.has_error() ? outcomes.error().message : "";
    for (const BackupOutcome& outcome : outcomes.has_value() ? *outcomes : std::vector<BackupOutcome>()) {
      if (outcome.name != name) continue;
      if (outcome.error.empty()) return outcome.is_deleted ? nothing : outcome;
      failure = outcome.error;
    }
    if (failure.empty() || a_.force) return nothing;
    return make_error(Errc::io,
                      "the current content is not backed up, so the restore could not be undone; add --force "
                      "to restore anyway: " +
                          failure);
  }

  Result<backup::DatabasePoint> rewind(const backup::Archive& archive, const backup::Target& wanted,
                                       const std::string& name, const backup::DatabasePoint& selected) {
    TRY_ASSIGN(const std::string tmp_dir, canonical_path(std::filesystem::temp_directory_path()));
    TRY_ASSIGN(const TempFile temporary, TempFile::create(tmp_dir, "sluice-restore-"));
    backup::PartialFile file(real_file_system(), temporary.path(), archive.url());
    const auto replayed = download(archive, wanted, selected, file);
    file.discard();
    TRY(replayed);
    TRY(ensure_application_is_stopped());
    TRY_ASSIGN(const auto pinned, pin_current_state(name));
    const auto& origin = replayed->point.origin;
    // These apply only if the database has been deleted.
    std::string target = "/v1/databases/" + net::percent_encode(name) + "/import?replace=1&private=1";
    if (a_.force) target += "&force=1";
    if (origin)
      target += fmt::format("&owner={}:{}&mode={:o}", origin->attributes.uid, origin->attributes.gid,
                            origin->attributes.mode);
    TRY(expect_ok(primary_->post_file(target, temporary.path())));
    has_changed_data_ = true;
    print_line(fmt::format("restored {} in place as of {}", name, format_utc(replayed->point.timestamp_ms)));
    if (pinned && name == name_) print_undo(*pinned, name);  // see prepare_undo() for the others
    return replayed->point;
  }

  const RestoreArguments& a_;
  const BackupSource& origin_;
  const InterruptibleStore& source_;
  backup::ObjectStore& store_;  ///< at the URL
  InterruptibleStore::Root root_;
  backup::Scope scope_;  ///< in root_
  std::int64_t time_ms_ = backup::kLatestTree;
  backup::History history_;
  Result<backup::Moment> moment_ = backup::Moment();  ///< an error does not concern a restore of one database
  Result<void> files_read_;                           ///< into tree_
  bool has_taken_later_point_ = false;                ///< of a database, than it had selected
  backup::ReplayOptions options_;
  std::optional<ApiClient> primary_;
  backup::Tree tree_;                     ///< of root_
  storage::ManifestEntries directories_;  ///< for the parents of the restored databases
  std::string directory_;                 ///< that receives the output
  std::string name_;                      ///< of the source in directory_; empty if its content goes there
  bool has_found_data_ = false;
  bool has_changed_data_ = false;  ///< in the running cluster
  bool has_looked_for_application_ = false;
  ApplicationNodes stopped_;  ///< by this restore
};

Result<bool> run_restore(RestoreArguments a) {
  if (a.source.empty() && !a.in_place && a.output.empty())
    return make_error(Errc::invalid_argument, "name what to restore, or a directory for everything with -o");
  TRY_ASSIGN(BackupSource origin, find_backup_source(a, a.source, a.key_file));
  if (!a.point.empty()) {
    TRY_ASSIGN(const auto whole, InterruptibleStore::open(origin));
    TRY_ASSIGN(const auto root, whole->find_root());
    TRY_ASSIGN(const backup::History history, backup::read_history(*root.store));
    if (const backup::RestorePoint* const point = history.find(a.point)) {
      a.all = a.all || root.path.empty();
      a.timestamp = format_utc(point->time_ms);
      a.point.clear();
    } else if (!origin.path) {  // a copy of version 0.2; the URL may go on after the backup's root
      origin.path = root.path;
      std::string& path = origin.root.path;
      if (!root.path.empty()) path.resize(path.size() - std::min(path.size(), root.path.size() + 1));
    }
  }
  const auto containers = a.keeps_running ? RunningContainers::allowed : RunningContainers::refused;
  TRY_ASSIGN(const auto volume, a.in_place ? mount_idle_volume(a, containers) : nullptr);
  origin.point = a.point;
  a.all = a.all || origin.path == "";
  TRY_ASSIGN(const auto store, InterruptibleStore::open(origin));
  return RestoreRun(a, origin, *store).run();
}

struct UndoArguments : RestoreArguments {
  std::vector<std::string> words;
};

Result<bool> run_undo(UndoArguments a) {
  std::string target = fmt::format("{}", fmt::join(a.words, " "));
  const std::string mistake = normalize_timestamp(target);
  if (!mistake.empty() && !is_plain_name(target)) return make_error(Errc::invalid_argument, mistake);
  (mistake.empty() ? a.timestamp : a.point) = target;
  if (parse_timestamp_ms(target) > system_clock().wall_ms())
    return make_error(Errc::invalid_argument, target + " is in the future");
  a.in_place = a.is_undo = true;
  return run_restore(a);
}

std::string check_backup_txid(const std::string& text) {
  return parse_backup_txid(text)
             ? ""
             : "'" + text + "' is neither decimal nor 16 hex digits; see `sluice backup list --points`";
}

}  // namespace

void add_restore_commands(CLI::App& app, Command& selected) {
  auto* undo =
      app.add_subcommand("undo", "Return all databases and files to an earlier time or a named point");
  const auto undone = with_node_options<UndoArguments>(undo);
  undo->add_option("WHEN", undone->words,
                   "such as 10 minutes ago, 2026-12-24T10:00:00Z, or the name of a point")
      ->required();
  undo->add_flag("--force", undone->force, "continue even if the present state cannot be backed up first");
  undo->footer(
      "Stops the application, removes what was created since, and starts the application again. Run it on "
      "the primary.");
  on_selected(undo, undone, selected, run_undo);

  auto* command = app.add_subcommand("restore", "Restore some databases or files, or a copy of everything");
  const auto a = std::make_shared<RestoreArguments>();
  command->add_option("SOURCE", a->source,
                      "the path of a database, a file or a directory in the mount. Without a node, URL/NAME, "
                      "or the backup's URL with --all");
  auto* output =
      command
          ->add_option("-o,--output", a->output,
                       "file or directory to write (default: its name in the backup; with --all: .)")
          ->type_name("PATH");
  auto* timestamp = add_timestamp_option(command, a->timestamp, "restore the last state up to this time");
  auto* txid = command->add_option("--txid", a->txid, "restore this point of `sluice backup list --points`")
                   ->type_name("TXID")
                   ->check(check_backup_txid)
                   ->excludes(timestamp);
  command->add_option("--point", a->point, "restore this point of `sluice point add`")
      ->type_name("NAME")
      ->excludes(timestamp, txid);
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
                                  "restore into the running cluster, while its application is stopped")
                       ->excludes(output)
                       ->excludes(if_missing);
  command
      ->add_option("--name", a->name,
                   "with --in-place, the path in the mount (default: its name in the backup)")
      ->type_name("NAME")
      ->needs(in_place)
      ->excludes(all);
  command
      ->add_flag("--keep-running", a->keeps_running,
                 "do not stop the application; each database changes in one transaction")
      ->needs(in_place);
  add_key_option(command, a->key_file);
  add_node_options(command, *a);
  on_selected(command, a, selected, run_restore);
}

}  // namespace sluice::cli
