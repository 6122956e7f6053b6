#include "api/in_place/switch.h"

#include <unistd.h>

#include "api/in_place/file_changes.h"
#include "base/os.h"

namespace sluice {
namespace {

bool is_in_wal_mode(const std::string& path) {
  UniqueFd file;
  std::byte version{};
  constexpr std::uint64_t kWriteVersionAt = 18;
  return confined::open_regular(confined::absolute(path), O_RDONLY, 0, file) == 0 &&
         read_full(file.get(), kWriteVersionAt, {&version, 1}, path).has_value() && version == std::byte{2};
}

class Switch {
 public:
  Switch(StoredPlan plan, const std::string& mountpoint, const std::string& data_dir, SwitchTarget& target)
      : plan_(std::move(plan)), mountpoint_(mountpoint), data_dir_(data_dir), target_(target) {}

  // A write may have begun before clients were kept out, so an undo looks again.
  Result<void> run() {
    constexpr int kMaxRounds = 5;
    TRY_ASSIGN(std::vector<Change> changes, find_changes());
    TRY(target_.begin_changes());
    for (int round = 1; !changes.empty(); ++round) {
      if (round > kMaxRounds) return changed_meanwhile(changes.front());
      for (const Change& change : changes)
        if (const Result<void> done = apply(change); done.has_error())
          return with_context("cannot " + to_string(change), done.error());
      if (!is_undo()) break;
      TRY_ASSIGN(changes, find_changes());
    }
    TRY_ASSIGN(const auto disk, file_system_beneath(data_dir_));
    return disk->sync_everything(data_dir_);
  }

 private:
  bool is_undo() const { return plan_.wanted.extent == WantedState::Extent::everything; }
  static bool exists(const std::string& path) {
    struct stat st{};
    return confined::stat(confined::absolute(path), st) == 0;
  }
  static Error changed_meanwhile(const Change& change) {
    return make_error(Errc::busy, "another program has changed " + change.path + " meanwhile");
  }
  std::string content_of(const Change& change) const {
    const std::string name = staged_name(plan_.wanted, change);
    return name.empty() ? "" : data_dir_ + kStagingDirectory + "/" + name;
  }

  /// Fails unless all their content is staged.
  Result<std::vector<Change>> find_changes() {
    TRY_ASSIGN(NodeContents contents, target_.contents());
    TRY_ASSIGN(PresentState present, describe_present(std::move(contents), plan_, mountpoint_));
    accept_kinds_of_written_files(present);
    TRY_ASSIGN(InPlacePlan plan, plan_in_place(imported_, present));
    for (const Change& change : plan.changes) {
      const std::string content = content_of(change);
      if (content.empty() || exists(content)) continue;
      if (!exists(content + kPagesSuffix)) return changed_meanwhile(change);
      TRY(target_.check_pages(change.path, content + kPagesSuffix,
                              plan_.wanted.databases.at(change.path).pos.checksum));
    }
    return std::move(plan.changes);
  }

  // The node decides what is a database. It takes an encrypted one for an ordinary file until SQLite has
  // opened it.
  void accept_kinds_of_written_files(PresentState& present) const {
    for (const std::string& path : written_) {
      const storage::ManifestEntry& wanted = plan_.wanted.entries.at(path);
      const auto now = present.entries.find(path);
      const auto other_kind = wanted.is_file() ? storage::EntryType::database : storage::EntryType::file;
      if (now == present.entries.end() || now->second.type != other_kind) continue;
      now->second = wanted;
      if (!wanted.is_file()) present.databases[path] = imported_.databases.at(path);
    }
  }

  Result<void> apply(const Change& change) {
    if (target_.is_stopping()) return make_error(Errc::cancelled, "the node is stopping");
    const std::string content = content_of(change);
    if (!content.empty()) written_.insert(change.path);
    plan_.damaged.erase(change.path);
    // The node lists no sockets and FIFOs, and they have no data.
    const std::string path = mountpoint_ + "/" + change.path;
    if (struct stat st{}; !change.path.empty() && confined::stat(confined::absolute(path), st) == 0 &&
                          (S_ISFIFO(st.st_mode) || S_ISSOCK(st.st_mode)))
      (void)confined::unlink(confined::absolute(path));
    if (change.kind != Change::Kind::import_database) return change_file(mountpoint_, change, content);
    Pos& pos = imported_.databases.at(change.path).pos;
    if (!exists(content)) {
      TRY_ASSIGN(pos, target_.commit_pages(change.path, content + kPagesSuffix,
                                           plan_.wanted.databases.at(change.path).pos.checksum));
      return {};
    }
    // An import cannot take a database out of WAL mode, so remove the database first.
    if (is_undo() && is_in_wal_mode(path) && !is_in_wal_mode(content))
      TRY(change_file(mountpoint_, {Change::Kind::remove, change.path, change.entry}, ""));
    TRY_ASSIGN(pos, target_.import(change, content, plan_.force));
    return {};
  }

  StoredPlan plan_;
  const std::string& mountpoint_;
  const std::string& data_dir_;
  SwitchTarget& target_;
  WantedState imported_ = plan_.wanted;  ///< with the position that each import has given its database
  std::set<std::string> written_;        ///< the files and databases that have got their content
};

}  // namespace

Result<void> switch_to(StoredPlan plan, const std::string& mountpoint, const std::string& data_dir,
                       SwitchTarget& target) {
  return Switch(std::move(plan), mountpoint, data_dir, target).run();
}

}  // namespace sluice
