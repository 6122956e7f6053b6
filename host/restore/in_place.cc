#include "host/restore/in_place.h"

#include <unistd.h>

#include "base/os.h"
#include "base/parallel.h"
#include "host/restore/restored_tree.h"
#include "host/restore/staging.h"
#include "process/exit_code.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::host {
namespace {

/// How often the restore downloads what the application has changed meanwhile.
constexpr int kMaxRounds = 5;
/// How long the stopped application waits for the upload of its last changes.
constexpr auto kLastUploadLimit = std::chrono::seconds(2);
constexpr std::array kSideFileSuffixes{"-wal", "-shm", "-journal"};

/// `err` is 0 or an errno.
Result<void> check_call(const std::string& what, int err) {
  return err == 0 ? Result<void>() : errno_error(what, err);
}

bool is_in_wal_mode(const std::string& path) {
  UniqueFd file;
  std::byte version{};
  constexpr std::uint64_t kWriteVersionAt = 18;
  return confined::open_regular(confined::absolute(path), O_RDONLY, 0, file) == 0 &&
         read_full(file.get(), kWriteVersionAt, {&version, 1}, path).has_value() && version == std::byte{2};
}

class InPlaceRestore {
 public:
  InPlaceRestore(NodeApi& node, NodeDescription description, WantedState wanted, Downloads& downloads,
                 const InPlaceOptions& options)
      : node_(node),
        description_(std::move(description)),
        wanted_(std::move(wanted)),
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

    TRY_ASSIGN(staging_, Staging::open(description_, wanted_));
    if (const Result<void> prepared = prepare(); prepared.has_error()) return give_up(prepared.error());
    const auto stop = [this] { return stop_with_all_staged(); };
    if (const Result<void> stopped = options_.around_stop ? options_.around_stop(stop) : stop();
        stopped.has_error()) {
      cancel_stop();
      return give_up(stopped.error());
    }
    save_last_changes();

    // The point of no return. Nothing below needs the bucket.
    if (const Result<void> switched = switch_data(); switched.has_error()) {
      staging_->keep();
      return with_context(
          "only a part is restored, so the application stays stopped; fix the cause, and repeat the command",
          switched.error());
    }
    if (options_.after_switch) options_.after_switch();
    const Result<void> resumed = resume_writers(false);
    if (const auto saved = save(kLastUploadLimit); saved.has_error() && saved.error().code != Errc::deadline)
      print_error("warning: the data is restored, but " + saved.error().message);
    return resumed;
  }

 private:
  bool is_undo() const { return wanted_.extent == WantedState::Extent::everything; }
  confined::Path at(const std::string& path) const {
    return confined::absolute(path.empty() ? description_.mountpoint : description_.mountpoint + "/" + path);
  }

  Result<void> find_damaged_paths() {
    print_line("reading all data, to find what the disk has damaged");
    TRY_ASSIGN(NodeContents verified, node_.contents(true));
    for (const auto& [path, entry] : verified.entries) {
      const bool is_database = entry.type == storage::EntryType::database;
      if (is_database ? verified.databases[path].pos == Pos()
                      : entry.file.size != 0 && entry.file.digest == storage::Digest{})
        damaged_.insert(path);
    }
    return {};
  }

  /// Sets present_ and plan_.
  Result<void> observe() {
    TRY_ASSIGN(NodeContents contents, node_.contents(false));
    for (const std::string& path : damaged_) {
      if (const auto entry = contents.entries.find(path); entry != contents.entries.end())
        entry->second.file.digest = {};
      if (const auto database = contents.databases.find(path); database != contents.databases.end())
        database->second.pos = {};
    }
    present_ = {std::move(contents), {}, ::geteuid() == 0 && description_.is_accessible};
    accept_kinds_of_written_files();
    TRY(accept_recovered_databases());
    if (is_undo() && description_.is_accessible) TRY(find_unlisted_paths());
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

  // The node decides what is a database. It takes an encrypted one for an ordinary file until SQLite has
  // opened it.
  void accept_kinds_of_written_files() {
    for (const std::string& path : written_) {
      const storage::ManifestEntry& wanted = wanted_.entries.at(path);
      const auto now = present_.entries.find(path);
      const auto other_kind = wanted.is_file() ? storage::EntryType::database : storage::EntryType::file;
      if (now == present_.entries.end() || now->second.type != other_kind) continue;
      now->second = wanted;
      if (!wanted.is_file()) present_.databases[path] = wanted_.databases.at(path);
    }
  }

  Result<void> find_unlisted_paths() {
    for (const auto& [path, entry] : present_.entries) {
      const auto wanted = wanted_.entries.find(path);
      const bool stays = wanted != wanted_.entries.end() && wanted->second.type == entry.type;
      if (entry.type != storage::EntryType::directory || stays) continue;
      TRY_ASSIGN(const auto children, empty_if_missing(real_file_system().list(at(path).relative)));
      for (const DirEntry& child : children) {
        const std::string name = path.empty() ? child.name : path + "/" + child.name;
        if (!present_.entries.contains(name) && !present_.databases.contains(storage::side_file_base(name)))
          present_.unlisted.insert(name);
      }
    }
    return {};
  }

  /// While the application runs: saves the present state, and stages all that the plan needs.
  Result<void> prepare() {
    for (int round = 1; round == 1 || (round <= kMaxRounds && !staging_->missing(plan_).empty()); ++round) {
      TRY(staging_->check_room(plan_, present_));
      TRY(staging_->fetch(plan_, present_, downloads_));
      print_line("uploading the present state");
      const Result<std::string> saved =
          save(options_.force ? NodeApi::Limit(kLastUploadLimit) : std::nullopt);
      if (downloads_.is_interrupted()) return make_error(Errc::cancelled, "interrupted");
      if (saved.has_error() && !options_.force)
        return with_context(
            "the present state is not in the backup, and would be lost; add --force to go on anyway",
            saved.error());
      if (saved.has_value()) saved_time_ = *saved;
      TRY(observe());
    }
    return {};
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
    if (options_.keeps_running) return staging_->missing(plan_).empty();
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
    print_line(options_.way_back + saved_time_);
  }

  // A replica can forward a write in spite of set_only_writer(), and a restart of the node ends that state.
  // So an undo looks again, and corrects what it can without the bucket.
  Result<void> switch_data() {
    const std::size_t changes = plan_.changes.size();
    for (int round = 1; !plan_.changes.empty(); ++round) {
      if (round > kMaxRounds || !staging_->missing(plan_).empty())
        return make_error(Errc::busy,
                          "another program has changed " + plan_.changes.front().path + " meanwhile");
      for (const Change& change : plan_.changes)
        if (const Result<void> done = apply(change); done.has_error())
          return with_context("cannot " + to_string(change), done.error());
      if (!is_undo()) break;
      TRY(observe());
    }
    if (description_.is_accessible) TRY(real_file_system().sync_everything(description_.data_dir));
    if (changes != 0 && wanted_.extent != WantedState::Extent::database)
      print_line(fmt::format("made {} change(s) in {}", changes, description_.mountpoint));
    return {};
  }

  Result<void> apply(const Change& change) {
    if (!staging_->path_of(change).empty()) written_.insert(change.path);
    damaged_.erase(change.path);
    // The node lists no sockets and FIFOs, and they have no data.
    if (struct stat st{}; description_.is_accessible && confined::stat(at(change.path), st) == 0 &&
                          (S_ISFIFO(st.st_mode) || S_ISSOCK(st.st_mode)))
      (void)confined::unlink(at(change.path));
    switch (change.kind) {
      case Change::Kind::remove:
        return remove(change.path, change.entry.type);
      case Change::Kind::make_directory:
        return make_directory(at(change.path));
      case Change::Kind::import_database:
        return import(change);
      case Change::Kind::set_attributes:
        return set_attributes(at(change.path), change.entry);
      default:
        return replace(change);
    }
  }

  Result<void> remove(const std::string& path, storage::EntryType type) const {
    const int err = type == storage::EntryType::directory ? confined::remove_directory(at(path))
                                                          : confined::unlink(at(path));
    if (err != 0 && err != ENOENT) return errno_error("remove it", err);
    if (type == storage::EntryType::database)
      for (const char* suffix : kSideFileSuffixes) (void)confined::unlink(at(path + suffix));
    return {};
  }

  static Result<void> make_directory(const confined::Path& path) {
    const int err = confined::make_directory(path, 0700);
    struct stat st{};
    return check_call("mkdir",
                      err == EEXIST && confined::stat(path, st) == 0 && S_ISDIR(st.st_mode) ? 0 : err);
  }

  static Result<void> set_attributes(const confined::Path& path, const storage::ManifestEntry& entry) {
    storage::ManifestEntry wanted = entry;
    const storage::Attributes attributes = storage::client_attributes(std::exchange(wanted.attributes, ""));
    if (entry.is_file() || entry.type == storage::EntryType::directory)
      TRY(check_call("set its extended attributes",
                     storage::write_attributes(path, storage::encode_attributes(attributes))));
    return restore_attributes(path, wanted);
  }

  /// Puts a file or a link in place, complete and with its attributes.
  Result<void> replace(const Change& change) const {
    const confined::Path hidden = at(change.path.substr(0, change.path.rfind('/') + 1) + ".sluice-restoring");
    (void)confined::unlink(hidden);
    if (change.kind == Change::Kind::link)
      TRY(check_call("link it", confined::link(at(change.source), hidden)));
    if (change.kind == Change::Kind::make_symlink)
      TRY(check_call("create it", confined::make_symlink(change.entry.target, hidden)));
    if (change.kind == Change::Kind::write_file) {
      UniqueFd file;
      TRY(check_call("create it", confined::open_regular(hidden, O_WRONLY | O_CREAT | O_EXCL, 0600, file)));
      if (change.entry.file.size != 0)
        TRY(copy_verified(confined::absolute(staging_->path_of(change)), change.entry.file, file.get()));
      if (::close(file.release()) != 0) return errno_error("close it", errno);
    }
    if (change.kind != Change::Kind::link) TRY(set_attributes(hidden, change.entry));
    return check_call("rename it", confined::rename(hidden, at(change.path)));
  }

  Result<void> import(const Change& change) {
    const storage::ManifestEntry& entry = change.entry;
    Import import{change.path, staging_->path_of(change), description_.is_accessible};
    import.force = options_.force;
    if (entry.mode != 0) import.attributes = {entry.uid, entry.gid, entry.mode};
    // An import cannot take a database out of WAL mode, so remove the database first.
    if (is_undo() && is_in_wal_mode(at(change.path).relative) && !is_in_wal_mode(import.path))
      TRY(remove(change.path, entry.type));
    TRY_ASSIGN(wanted_.databases.at(change.path).pos, node_.import(import));
    print_line("restored " + change.path);
    return {};
  }

  NodeApi& node_;
  const NodeDescription description_;
  WantedState wanted_;  ///< an import replaces a database's position by the one that it has now
  Downloads& downloads_;
  const InPlaceOptions& options_;
  PresentState present_;
  InPlacePlan plan_;
  std::unique_ptr<Staging> staging_;
  std::set<std::string> damaged_;  ///< on the disk, and not replaced yet
  std::set<std::string> written_;  ///< the files and databases that have got their content
  std::string saved_time_;         ///< of the last state that the backup keeps for the way back
  bool has_begun_stop_ = false;
};

}  // namespace

Result<void> restore_in_place(NodeApi& node, const WantedState& wanted, Downloads& downloads,
                              const InPlaceOptions& options) {
  TRY_ASSIGN(NodeDescription description, node.describe());
  return InPlaceRestore(node, std::move(description), wanted, downloads, options).run();
}

}  // namespace sluice::host
