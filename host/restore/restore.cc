#include "host/restore/restore.h"

#include <sys/stat.h>
#include <unistd.h>

#include <filesystem>

#include "api/in_place/file_changes.h"
#include "backup/archive/named_points.h"
#include "backup/archive/pack_reader.h"
#include "backup/archive/policy.h"
#include "backup/archive/unknown_objects.h"
#include "backup/restore/holding_store.h"
#include "backup/restore/later_commits.h"
#include "backup/restore/moment.h"
#include "backup/store/store_errors.h"
#include "base/command_text.h"
#include "base/timestamp.h"
#include "config/config.h"
#include "config/time_phrase.h"
#include "host/restore/changed_pages.h"
#include "host/restore/in_place.h"
#include "host/restore/restored_file.h"
#include "host/restore/restored_tree.h"
#include "host/settings.h"
#include "host/versions.h"
#include "process/exit_code.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/types/database_name.h"

namespace sluice::host {
namespace {

/// Two stores that both work make their points for one change within this time.
constexpr std::int64_t kSameCutMs = 2000;

std::string base_name(const std::string& path) {
  return path.substr(path.rfind('/') + 1);
}

/// What the URL names at the requested time.
enum class Source { database, file, directory, everything };

/// What a copy still lacks, by the destination: the checksum of a database, or the entry of anything else.
struct Gaps {
  Source source = Source::everything;
  std::string directory{}, name{};  ///< see RestoreRun::directory_; the output exists by now
  std::map<std::string, Checksum> databases{};
  storage::ManifestEntries others{};

  bool empty() const { return databases.empty() && others.empty(); }
};

/// Reads one moment of a backup. It writes a copy itself, and leaves the live data to restore_in_place().
class RestoreRun final : Downloads {
 public:
  /// Unless `gaps` is empty, it only fills those in the copy from another store.
  RestoreRun(const RestoreArguments& arguments, const BackupSource& origin, const InterruptibleStore& source,
             const Gaps& gaps)
      : a_(arguments), origin_(origin), source_(source), store_(*source), earlier_gaps_(gaps) {
    options_.parallelism = a_.parallelism;
    if (!a_.timestamp.empty()) time_ms_ = parse_timestamp_ms(a_.timestamp).value_or(0);
  }

  /// Returns false if some databases or files have failed, which it has reported. Refuses a restore point
  /// from before `earliest_ms`.
  Result<bool> run(std::int64_t earliest_ms) {
    std::string output = a_.output.empty() ? (a_.all ? "." : base_name(store_.url())) : a_.output;
    while (output.size() > 1 && output.ends_with('/')) output.pop_back();
    if (!a_.all && earlier_gaps_.empty() && is_kept(output)) return true;
    TRY_ASSIGN(root_, source_.find_root());
    TRY(choose_moment());
    if (point_ms() < earliest_ms)
      return make_error(Errc::position, store_.url() + " has only an older state");
    // An undo that is finished with another point would leave a state that nobody has chosen.
    const bool is_other_point = !a_.timestamp.empty() && point_ms() != 0 && point_ms() != time_ms_;
    if (a_.writers == Writers::kept_out_by_node && is_other_point)
      return from_store<bool>(
          make_error(Errc::corrupt, store_.url() + " lacks the point of " + a_.timestamp));
    scope_ = {root_.inventory, root_.path};
    if (!earlier_gaps_.empty()) {
      std::tie(directory_, name_) = std::tie(earlier_gaps_.directory, earlier_gaps_.name);
      return restore_scope(earlier_gaps_.source);
    }
    TRY_ASSIGN(own_target_, choose_own_target());
    const auto source = a_.mode == Mode::undo ? Source::everything : from_store(identify_source());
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
    if (a_.mode != Mode::copy) TRY(restore_live_data(*source));
    if (a_.mode != Mode::copy) return true;
    choose_destination(*source, output);
    if (*source != Source::database) return restore_scope(*source);
    TRY(from_store(restore_one(own_archive(), own_target_, directory_, name_, std::nullopt,
                               a_.if_replica_exists ? IfDeleted::skip : IfDeleted::restore_last_content)));
    return true;
  }

  /// After run() has failed: true if the store is the cause, and nothing has been changed, or only gaps() are
  /// left.
  bool has_store_failed() const { return has_store_failed_; }
  const Gaps& gaps() const { return gaps_; }
  /// The time of the restore point that run() has chosen, or 0 if the store has none for it.
  std::int64_t point_ms() const {
    if (a_.timestamp.empty()) return history_.points.empty() ? 0 : history_.points.back().time_ms;
    return moment_.has_value() && moment_->is_restore_point() ? moment_->time_ms() : 0;
  }

 private:
  /// For the result of a step that reads the store, and comes before the first change.
  template <class T>
  Result<T> from_store(Result<T> read) {
    if (read.has_value() || is_interrupted()) return read;
    const Error& error = read.error();
    if (error.code == Errc::corrupt || backup::is_outage(error) || backup::is_denial(error))
      has_store_failed_ = true;
    return read;
  }

  using Mode = RestoreArguments::Mode;
  enum class IfDeleted { restore_last_content, skip };

  /// Implements --if-db-not-exists.
  bool is_kept(const std::string& path) const {
    struct stat st{};
    if (!a_.if_db_not_exists || ::stat(path.c_str(), &st) != 0) return false;
    print_line(path + " exists; it was not restored");
    return true;
  }

  /// Sets history_ and moment_. The latest state is restorable without the list of restore points too.
  Result<void> choose_moment() {
    auto history = root_.has_own_objects ? backup::read_history(*root_.store) : backup::History();
    if (history.has_error() && (history.error().code != Errc::corrupt || !a_.timestamp.empty()))
      return history.error();
    if (history.has_value()) history_ = std::move(*history);
    if (a_.timestamp.empty()) {
      backup::add_latest_point(history_, root_.inventory);
      return {};
    }
    moment_ = backup::Moment::at(history_, time_ms_);
    // A point has a label in the future if a clock was wrong.
    const bool is_label =
        moment_.has_value() && moment_->is_restore_point() && moment_->time_ms() == time_ms_;
    const std::int64_t now_ms = system_clock().wall_ms();
    if (a_.mode == Mode::undo && time_ms_ > now_ms && !is_label)
      return make_error(Errc::invalid_argument,
                        fmt::format("{} is in the future; this machine's clock shows {}", a_.timestamp,
                                    format_utc(now_ms)));
    if (backup::is_in_future(time_ms_, now_ms) && !is_label)
      print_error(a_.timestamp + " is in the future, so this restores the latest state");
    return {};
  }

  Result<backup::Target> choose_own_target() const {
    if (!a_.txid.empty()) return backup::Target(Txid(parse_backup_txid(a_.txid).value_or(0)));
    if (a_.timestamp.empty()) return backup::Target(backup::Latest{});
    if (root_.path.empty()) return backup::Target(backup::AtTime{time_ms_});
    return backup::target_of_one(history_, root_.path, time_ms_);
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
    if (is_database) {
      TRY_ASSIGN(const bool is_current, a_.txid.empty() ? was_database() : true);
      if (is_current) return Source::database;
    }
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
  Result<bool> was_database() const {
    TRY_ASSIGN(const backup::PointOrReason found,
               backup::RestorePlanner(own_archive(), own_target_).find_point());
    if (found.point) return !found.point->is_deletion();
    return found.reason != Errc::position &&
           (moment_.has_error() || moment_->target_of(root_.path).has_value());
  }

  /// Sets directory_ and name_.
  void choose_destination(Source source, const std::string& output) {
    std::error_code ignored;
    const bool fills_output =
        source == Source::everything ||
        (source == Source::directory && (a_.all || std::filesystem::is_directory(output, ignored)));
    const std::string path = output == "." && !fills_output ? base_name(store_.url()) : output;
    directory_ = fills_output ? path : parent_directory(path);
    name_ = fills_output ? "" : base_name(path);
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

  /// Chooses the databases of scope_, and reads the list of its files.
  Result<backup::Selection> select(Source source) {
    backup::Selection selection;
    TRY(moment_);
    if (source != Source::file) {
      if (source == Source::everything && !moment_->is_restore_point()) TRY(refuse_unknown_objects());
      TRY(settle_moment());
      TRY_ASSIGN(selection, moment_->select(*root_.store, scope_));
    }
    // I18: the files are read after the databases' points, and a running primary may go on during the
    // downloads.
    files_read_ = read_files();
    if (files_read_.has_error() && files_read_.error().code != Errc::position) return files_read_.error();
    if (source != Source::file && backup::is_within_undo(tree_)) {
      if (!moment_->is_latest() || history_.latest() == nullptr)
        return make_error(Errc::position, "that state has only a part of an undo; choose an earlier one");
      print_line("the last uploads have only a part of an undo, so this restores the state before it");
      moment_ = backup::Moment(history_, *history_.latest());
      return select(source);
    }
    if (std::ranges::any_of(selection, [](const auto& one) { return one.second && one.second->origin; }))
      TRY(warn_of_incomplete_copy(root_));
    return selection;
  }

  /// Copies the databases and the files of scope_ as of one moment.
  Result<bool> restore_scope(Source source) {
    TRY_ASSIGN(backup::Selection selection, from_store(select(source)));
    if (!earlier_gaps_.empty()) TRY(narrow_to_gaps(selection));
    if (name_.empty()) TRY(prepare_output_directory());
    TRY_ASSIGN(const bool has_databases, restore_databases(selection));
    if (has_taken_later_point_) files_read_ = read_files();
    TRY_ASSIGN(const bool has_files, restore_files(selection));
    std::tie(gaps_.source, gaps_.directory, gaps_.name) = std::tie(source, directory_, name_);
    has_store_failed_ = has_only_gaps_ && !gaps_.empty();
    return has_files && has_databases && has_restored_anything();
  }

  /// Each store has its own points, so only equal content keeps the copy one state.
  Result<void> narrow_to_gaps(backup::Selection& selection) const {
    std::erase_if(selection, [this](const auto& one) {
      const auto gap = earlier_gaps_.databases.find(destination_of(one.first));
      const auto origin = one.second.and_then([](const auto& point) { return point.origin; });
      return gap == earlier_gaps_.databases.end() || !origin || origin->checksum != gap->second;
    });
    if (selection.size() == earlier_gaps_.databases.size()) return {};
    return make_error(Errc::position, store_.url() + " has another state of the missing databases");
  }

  /// Gives a new or empty output directory the owner and mode of the source, because SQLite must create files
  /// beside its databases. It does so first, since the repetition of an interrupted restore finds files
  /// there.
  Result<void> prepare_output_directory() const {
    const auto source = tree_.entries.find(root_.path);
    if (source == tree_.entries.end()) return {};
    TRY(real_file_system().make_directories(directory_));
    TRY_ASSIGN(const std::string path, RestoredFile::check_directory(directory_));
    TRY_ASSIGN(auto present, real_file_system().list(path));
    std::erase_if(present, [](const DirEntry& one) { return one.name == "lost+found"; });  // of a new volume
    struct stat st{};
    if (::stat(path.c_str(), &st) != 0 || (st.st_mode & S_ISVTX) != 0) return {};  // shared, like /tmp
    storage::ManifestEntry entry = source->second;
    entry.mode |= S_IRWXU;
    const bool has_owner = present.empty() && restore_attributes(confined::absolute(path), entry).has_value();
    if (!has_owner && ::geteuid() == 0 && st.st_uid != entry.uid)
      print_error(fmt::format("{} keeps its owner; the application may need {} on it", path,
                              cited_command("chown {}:{}", entry.uid, entry.gid)));
    return {};
  }

  // ---- In place ----

  Result<void> restore_live_data(Source source) {
    TRY_ASSIGN(const ApiClient primary, primary_client(a_));
    ApiClientOptions interruptible = primary.options();
    interruptible.cancelled = [this] { return is_interrupted(); };
    const std::unique_ptr<NodeApi> node = connect_node(ApiClient(std::move(interruptible)));
    if (source != Source::everything) {
      TRY_ASSIGN(name_, live_name(*node));
    }
    TRY_ASSIGN(const WantedState wanted,
               from_store(source == Source::database ? wanted_database() : wanted_scope(source)));
    // The point of a single upload would expire during a long download.
    if (source != Source::database && moment_.has_value() && moment_->is_restore_point() && !a_.is_dry_run)
      ignore_error(primary.post(fmt::format("/v1/backup/pin?url={}&timestamp={}",
                                            net::percent_encode(root_.store->url()),
                                            net::percent_encode(format_utc(moment_->time_ms())))),
                   "the download fails if the point has expired");
    // It is read now, because nothing after the switch may need the bucket.
    const auto top = tree_.entries.find("");
    const bool shows_settings = a_.mode == Mode::undo && !a_.only_counts && top != tree_.entries.end();
    const auto settings = backup::read_settings(
        *root_.store,
        shows_settings ? storage::find_attribute(top->second.attributes, storage::kSettingsAttribute) : "");
    TRY_ASSIGN(const NodeDescription description, node->describe());
    mountpoint_ = description.mountpoint;
    const Result<void> restored = restore_in_place(
        *node, wanted, *this,
        {a_.is_dry_run, a_.force, a_.writers,
         a_.mode == Mode::undo
             ? "to return to the present state, run: " + shell_command("{} ", undo_command(a_))
             : "to undo this, repeat the command with --timestamp ",
         a_.only_counts, a_.around_stop});
    // Other settings may be the reason why the application has not started.
    const Result<void> shown =
        settings.has_value() ? show_former_settings(*settings, a_.is_dry_run ? "" : description.data_dir)
                             : settings.error();
    if (shown.has_error())
      print_error("warning: cannot show the settings of that time: " + shown.error().message);
    return restored;
  }

  /// The part of the URL after the primary's own backup URL.
  Result<std::string> live_name(NodeApi& node) const {
    if (!a_.name.empty()) return a_.name;
    if (origin_.path) return *origin_.path;
    TRY_ASSIGN(const NodeDescription description, node.describe());
    for (const std::string& url : description.backup_urls)
      if (store_.url().starts_with(url + "/")) return store_.url().substr(url.size() + 1);
    return make_error(
        Errc::invalid_argument,
        fmt::format("{} is not a backup of this cluster; name the database to replace, as in --name {}",
                    store_.url(), shell_word(base_name(store_.url()))));
  }

  void add_database(const std::string& name, const backup::Archive& archive, const backup::Target& target,
                    const backup::DatabasePoint& point, WantedState& wanted) {
    const backup::Attributes attributes = point.origin ? point.origin->attributes : backup::Attributes();
    wanted.entries[name] = backup::database_entry(attributes);
    wanted.databases[name] = {point.origin ? Pos{point.origin->log_txid, point.origin->checksum} : Pos(),
                              point.size_bytes()};
    selected_.emplace(name, Selected{archive, target, point});
  }

  Result<WantedState> wanted_database() {
    TRY(storage::check_database_name(name_));
    TRY_ASSIGN(const backup::RestorePlan plan, backup::RestorePlanner(own_archive(), own_target_).plan());
    const std::string time = format_utc(plan.point.timestamp_ms);
    if (plan.point.is_deletion() && !a_.point.empty())
      return make_error(Errc::not_found,
                        fmt::format("{} was deleted at {}, before that point", root_.path, time));
    print_line(plan.point.is_deletion()
                   ? fmt::format("{} was deleted at {}; restoring its last content", store_.url(), time)
                   : "using the state of " + time);
    WantedState wanted{WantedState::Extent::database};
    add_database(name_, own_archive(), own_target_, plan.point, wanted);
    wanted.databases[name_].pos = {};  // so it is replaced in any case, because the disk may have damaged it
    return wanted;
  }

  /// Fails unless the backup knows all of that state, because the restore would otherwise end halfway, or
  /// remove data that did exist.
  Result<WantedState> wanted_scope(Source source) {
    TRY_ASSIGN(const backup::Selection selection, select(source));
    TRY(files_read_);
    const bool accepts_damage = a_.force && a_.mode != Mode::undo && tree_.points != 0;
    if (tree_.damage && !accepts_damage)
      return with_context("the files of that time cannot be restored", *tree_.damage);
    if (tree_.damage)
      print_error(fmt::format("{}; restoring the files of {}", tree_.damage->message,
                              format_utc(tree_.origin.time_ms)));
    const Error too_early =
        make_error(Errc::position,
                   "the backup begins after that time; `sluice status` shows from when it is restorable");
    if (a_.mode == Mode::undo && tree_.points == 0) return too_early;

    WantedState wanted{a_.mode == Mode::undo ? WantedState::Extent::everything : WantedState::Extent::part,
                       wanted_entries(selection)};
    wanted.point = moment_->is_restore_point() ? format_utc(moment_->time_ms())
                   : a_.point.empty()          ? a_.timestamp
                                               : a_.point;
    if (const auto top = tree_.entries.find(""); top != tree_.entries.end()) {
      if (source == Source::everything) wanted.entries.insert(*top);
      // Otherwise, after undoing an undo, the next start would count as an update of migrated data.
      if (a_.mode == Mode::undo)
        wanted.version = storage::find_attribute(top->second.attributes, storage::kVersionAttribute);
      wanted.service_user = storage::find_attribute(top->second.attributes, storage::kServiceUserAttribute);
    }
    for (std::string path = storage::manifest_parent(name_); !path.empty();
         path = storage::manifest_parent(path))
      if (const auto parent = tree_.entries.find(path);
          parent != tree_.entries.end() && parent->second.type == storage::EntryType::directory)
        wanted.parents.insert(*parent);
    for (const auto& [path, point] : selection) {
      const backup::Archive archive(*root_.store, path, root_.inventory);
      const auto target = moment_->target_of(path);
      if (point && !point->is_deletion())
        add_database(destination_of(path), archive, *target, *point, wanted);
      if (point) continue;
      const auto plan = target.has_value() ? backup::RestorePlanner(archive, *target).plan() : target.error();
      const Error error = plan.has_error()
                              ? plan.error()
                              : make_error(Errc::busy, "its backup has just changed; repeat the command");
      // Without restore points, the backup of an older version only shows that the database's first upload is
      // later.
      if (moment_->is_restore_point() || error.code != Errc::position)
        return with_context(path + " cannot be restored to that time", error);
      if (a_.mode == Mode::undo && tree_.modifications.contains(path)) return too_early;
    }
    if (wanted.entries.empty())
      return make_error(Errc::not_found,
                        store_.url() + " has no data of that time; see `sluice backup list`");
    return wanted;
  }

  Result<bool> is_latest(const std::string& path) override {
    const Selected& selected = selected_.at(path);
    TRY_ASSIGN(const backup::Catalog catalog, from_store(selected.archive.list()));
    return catalog.head() == selected.point.txid;
  }

  Result<void> database(const std::string& path, const std::string& output) override {
    const Selected& selected = selected_.at(path);
    backup::PartialFile file(real_file_system(), output, selected.archive.url());
    TRY(from_store(download(selected.archive, selected.target, selected.point, file)));
    file.discard();
    return {};
  }

  Result<std::optional<Pos>> changed_pages(const std::string& path, const std::string& output) override {
    const Selected& selected = selected_.at(path);
    ChangedPages& pages =
        changed_pages_.try_emplace(path, selected.archive, selected.point, output).first->second;
    return from_store(pages.fetch(mountpoint_ + "/" + path));
  }

  Result<void> files(const std::vector<storage::FileVersion>& files, Save save) override {
    backup::PackReader packs(*root_.store, tree_);
    return from_store(packs.for_each(files, [&](std::size_t i) {
      return save(i, [&](int fd) -> Result<void> {
        if (::ftruncate(fd, static_cast<off_t>(files[i].size)) != 0)
          return errno_error("extend a file", errno);
        return packs.read_verified(files[i], [fd](std::uint64_t offset, ByteView piece) {
          return write_full(fd, offset, piece, "a downloaded file");
        });
      });
    }));
  }

  bool is_interrupted() const override { return source_.is_interrupted(); }

  // ---- A copy ----

  bool has_restored_anything() const {
    if (!has_found_data_) print_error(store_.url() + " has no data of that time; see `sluice backup list`");
    return has_found_data_;
  }

  Result<void> refuse_unknown_objects() const {
    TRY_ASSIGN(const auto names, backup::find_archives(store_));
    return backup::refuse_unknown_objects(store_, names, [](const std::string&) { return true; });
  }

  /// Several databases and files come from one restore point, which must stay until they have arrived. After
  /// a loss of the last objects, the latest uploads show what can be saved.
  Result<void> settle_moment() {
    if (const backup::Moment last = backup::Moment::latest(history_, root_.inventory);
        moment_->is_latest() && !last.is_latest()) {
      TRY_ASSIGN(const backup::Uploads uploads,
                 backup::compare_uploads(*root_.store, history_, root_.inventory, tree_));
      if (uploads != backup::Uploads::damaged) moment_ = last;
      if (uploads == backup::Uploads::ahead)
        print_line(
            "the backup has newer commits, which are in no restore point yet; to get them, restore each "
            "database by its own name");
    }
    if (moment_->is_restore_point()) {
      print_line("using the restore point of " + format_utc(moment_->time_ms()));
    } else if (!moment_->is_latest()) {
      print_line(
          "the backup has no restore point of everything for that time, so each database and the files come "
          "from their own last upload before it");
    }
    if (a_.mode == Mode::undo || a_.is_dry_run) return {};  // the primary pins the point of an undo
    const auto holding = std::make_shared<backup::HoldingStore>(root_.store);
    root_.store = holding;
    return holding->hold(history_, *moment_,
                         [this](const std::string& name) { return scope_.contains(name); });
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
      if (restored.has_error() && !is_too_new) {
        const bool is_gap = backup::is_object_damage(restored.error()) && selected && selected->origin;
        has_only_gaps_ = has_only_gaps_ && is_gap;
        if (is_gap) gaps_.databases[name] = selected->origin->checksum;
      }
      if (restored.has_value() && (!selected || restored->txid > selected->txid))
        has_taken_later_point_ = true;
      if (restored.has_value()) selected = *restored;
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
    has_only_gaps_ = has_only_gaps_ && read.has_value() && !tree_.damage;
    if (read.has_error() || (tree_.damage && (!a_.force || tree_.points == 0))) return false;

    // The content is found by its digest, so another store's entries work too.
    backup::Tree wanted{.entries = earlier_gaps_.empty() ? wanted_entries(databases) : earlier_gaps_.others,
                        .contents = tree_.contents,
                        .embedded = tree_.embedded};
    const auto files =
        std::ranges::count_if(wanted.entries, [](const auto& entry) { return entry.second.is_file(); });
    has_found_data_ = has_found_data_ || !wanted.entries.empty();
    if (wanted.entries.empty()) return !tree_.damage;
    TRY(real_file_system().make_directories(directory_));
    TRY(RestoredFile::check_directory(directory_));
    const IfPresent if_present = a_.if_db_not_exists ? IfPresent::keep
                                 : a_.force          ? IfPresent::replace
                                                     : IfPresent::fail;
    TRY_ASSIGN(const FailedPaths failed, restore_tree(*root_.store, wanted, directory_, if_present));
    const bool restored = failed.empty();
    for (const auto& [path, entry] : wanted.entries) {
      if (failed.contains(path) && !backup::is_object_damage(failed.at(path))) has_only_gaps_ = false;
      // Filling a gap changes the time of its directory.
      const bool is_set_again = entry.type == storage::EntryType::directory && !(restored && gaps_.empty());
      if (failed.contains(path) || is_set_again) gaps_.others.emplace(path, entry);
    }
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

  /// Writes `name` below `directory`. Returns the point.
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
    if (a_.all) TRY(real_file_system().make_directories(directory));
    const RestoredFile::Options output{directory, name, archive.url(), a_.force};
    TRY_ASSIGN(const auto file, RestoredFile::open(output, directories_));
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
    const bool may_be_later = std::holds_alternative<backup::Latest>(target) && a_.mode == Mode::copy;
    options.target = target;
    if (may_be_later) replayed = replay_with_progress(archive, options, file);
    if (may_be_later && (replayed.has_error() || backup::is_same_database(replayed->point, selected)))
      return replayed;
    return make_error(Errc::busy,
                      "compaction has just removed its restore point of that time; repeat the restore");
  }

  struct Selected {
    backup::Archive archive;
    backup::Target target;
    backup::DatabasePoint point;
  };

  const RestoreArguments& a_;
  const BackupSource& origin_;
  const InterruptibleStore& source_;
  backup::ObjectStore& store_;  ///< at the URL
  const Gaps& earlier_gaps_;
  Gaps gaps_;
  bool has_only_gaps_ = true;  ///< gaps_ has all that has failed, and damage in the store is the cause
  InterruptibleStore::Root root_;
  backup::Scope scope_;  ///< in root_
  std::int64_t time_ms_ = backup::kLatestTree;
  backup::History history_;
  backup::Target own_target_;                         ///< for a restore of only the URL's database
  Result<backup::Moment> moment_ = backup::Moment();  ///< an error does not concern a restore of one database
  Result<void> files_read_;                           ///< into tree_
  bool has_taken_later_point_ = false;                ///< of a database, than it had selected
  backup::ReplayOptions options_;
  std::map<std::string, Selected> selected_;           ///< by the path in the mount
  std::map<std::string, ChangedPages> changed_pages_;  ///< likewise
  std::string mountpoint_;
  backup::Tree tree_;                     ///< of root_
  storage::ManifestEntries directories_;  ///< for the parents of the restored databases
  std::string directory_;                 ///< that receives the output
  std::string name_;                      ///< of the source in directory_; empty if its content goes there
  bool has_found_data_ = false;
  std::atomic<bool> has_store_failed_ = false;
};

/// Replaces the name of a point by its time. A point of version 0.2 is a backup of its own, so for that it
/// changes `origin`.
Result<void> resolve_point(RestoreArguments& a, BackupSource& origin) {
  TRY_ASSIGN(const auto whole, InterruptibleStore::open(origin));
  TRY_ASSIGN(const auto root, whole->find_root());
  TRY_ASSIGN(const backup::History history, backup::read_history(*root.store));
  if (const backup::RestorePoint* const point = history.find(a.point)) {
    a.all = a.all || root.path.empty();
    a.timestamp = format_utc(point->time_ms);
    return {};
  }
  if (a.mode == RestoreArguments::Mode::undo) {
    const Result<std::int64_t> time_ms = parse_time_phrase(a.point, system_clock().wall_ms());
    if (time_ms.has_error() && !is_plain_name(a.point)) return time_ms.error();
    TRY_ASSIGN(const auto copies, backup::list_named_points(*root.store));
    if (time_ms.has_value() && std::ranges::count(copies, a.point, &backup::NamedPoint::name) == 0) {
      a.timestamp = format_utc(*time_ms);
      a.point.clear();
      return {};
    }
  }
  origin.point = a.point;
  if (origin.path) return {};
  origin.path = root.path;  // the URL may go on after the backup's root
  std::string& path = origin.root.path;
  if (!root.path.empty()) path.resize(path.size() - std::min(path.size(), root.path.size() + 1));
  return {};
}

}  // namespace

std::optional<std::uint64_t> parse_backup_txid(const std::string& text) {
  return text.size() < 16 ? parse_integer<std::uint64_t>(text) : parse_hex(text);
}

Result<bool> restore(RestoreArguments arguments, BackupSource origin) {
  std::vector<backup::Location> stores = std::exchange(origin.others, {});
  stores.insert(stores.begin(), origin.root);
  std::int64_t earliest_ms = 0;
  Gaps gaps;
  for (auto next = stores.begin();;) {
    RestoreArguments a = arguments;
    BackupSource source = origin;
    source.root = *next++;
    if (!a.point.empty()) TRY(resolve_point(a, source));  // each store has its own points
    a.all = a.all || source.path == "";
    TRY_ASSIGN(const auto store, InterruptibleStore::open(source));
    RestoreRun run(a, source, *store, gaps);
    Result<bool> restored = run.run(earliest_ms);
    // Each store has its own TXIDs, and the undo of an update may have replaced the program.
    const bool is_repeatable = run.point_ms() != 0 && a.txid.empty() && !a.around_stop;
    const bool may_another_store_help = run.has_store_failed() && is_repeatable && next != stores.end();
    if ((restored.has_value() && *restored) || !may_another_store_help) return restored;
    if (restored.has_value()) gaps = run.gaps();
    earliest_ms = std::max(earliest_ms, run.point_ms() - kSameCutMs);
    print_error(restored.has_value()
                    ? "taking the rest from " + next->url()
                    : fmt::format("{}; using {} instead", restored.error().message, next->url()));
  }
}

}  // namespace sluice::host
