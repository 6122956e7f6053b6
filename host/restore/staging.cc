#include "host/restore/staging.h"

#include <sys/file.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <filesystem>

#include "api/in_place/file_changes.h"
#include "host/instance.h"
#include "process/exit_code.h"
#include "process/table.h"
#include "storage/boot.h"
#include "storage/tree/content/file_table.h"

namespace sluice::host {
namespace {

/// A file gets its name only once it is complete.
Result<void> stage(const std::string& path, FunctionRef<Result<void>(int fd)> fill) {
  const std::string partial = path + ".partial";
  const UniqueFd file(::open(partial.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600));
  if (!file) return errno_error("create " + partial, errno);
  TRY(fill(file.get()));
  return real_file_system().rename(partial, path);
}

}  // namespace

Result<std::unique_ptr<Staging>> Staging::open(const NodeDescription& node, const WantedState& wanted,
                                               Unit unit) {
  const char* const temporary = std::getenv("TMPDIR");
  std::string directory = node.is_accessible ? node.data_dir + kStagingDirectory
                                             : (temporary != nullptr ? temporary : "/var/tmp") +
                                                   std::string("/sluice-restore-XXXXXX");
  const bool exists = node.is_accessible ? ::mkdir(directory.c_str(), 0700) == 0 || errno == EEXIST
                                         : ::mkdtemp(directory.data()) != nullptr;
  if (!exists) return errno_error("create " + directory, errno);
  UniqueFd lock(::open(parent_directory(directory).c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (node.is_accessible && ::flock(lock.get(), LOCK_EX | LOCK_NB) != 0)
    return make_error(Errc::in_use, "another restore of " + node.mountpoint + " is running; wait for it");

  std::unique_ptr<Staging> staging(new Staging(node, wanted, unit));
  TRY_ASSIGN(staging->directory_, canonical_path(directory));
  staging->lock_ = std::move(lock);
  TRY(staging->give_to_node(staging->directory_));
  TRY(staging->remove_leftovers());
  return staging;
}

// Files are synced only before a plan is offered, so those of an earlier boot may be incomplete.
Result<void> Staging::remove_leftovers() const {
  const std::string boot = fmt::format("boot-{:x}", storage::boot_number());
  std::set<std::string> useful{boot};
  if (path_exists(directory_ + "/" + boot))
    for (const auto& [path, entry] : wanted_.entries) useful.insert(staged_name(wanted_, path));
  // Without a checksum, the name does not tell the content.
  for (const auto& [path, database] : wanted_.databases) {
    if (database.pos != Pos()) continue;
    useful.erase(staged_name(wanted_, path));
    TRY(unlink_if_exists(real_file_system(), directory_ + "/" + staged_name(wanted_, path)));
  }
  TRY_ASSIGN(const auto leftovers, real_file_system().list(directory_));
  for (const DirEntry& leftover : leftovers) {
    const std::string& name = leftover.name;
    if (!node_.has_unfinished_undo &&
        (!useful.contains(name.substr(0, name.find('.'))) || name.ends_with(kPagesSuffix)))
      TRY(real_file_system().unlink(directory_ + "/" + name));
  }
  return stage(directory_ + "/" + boot, [](int) { return Result<void>(); });
}

/// Root may run the command for a node of another user.
Result<void> Staging::give_to_node(const std::string& path) const {
  struct stat node{};
  if (!node_.is_accessible || ::geteuid() != 0 || ::stat(node_.data_dir.c_str(), &node) != 0) return {};
  const int err = confined::chown(confined::absolute(path), node.st_uid, node.st_gid);
  return err == 0 ? Result<void>() : errno_error("chown " + path, err);
}

Result<void> Staging::announce_stop() const {
  return node_.is_accessible ? stage(node_.data_dir + kStopAnnouncement, [](int) { return Result<void>(); })
                             : Result<void>();
}

Result<void> Staging::offer(const StoredPlan& plan) const {
  const std::string path = node_.data_dir + kOfferedPlan;
  const std::string encoded = encode_plan(plan);
  TRY(stage(path, [&](int fd) { return write_full(fd, 0, as_bytes(encoded), path); }));
  TRY_ASSIGN(const auto staged, real_file_system().list(directory_));
  for (const DirEntry& file : staged) TRY(give_to_node(directory_ + "/" + file.name));
  return real_file_system().sync_everything(directory_);
}

bool Staging::withdraw() const {
  return ::unlink((node_.data_dir + kOfferedPlan).c_str()) == 0;
}

Staging::~Staging() {
  std::error_code ignored;
  const bool is_needed = node_.is_accessible && path_exists(node_.data_dir + kUnfinishedUndo);
  if (!directory_.empty() && !is_needed) std::filesystem::remove_all(directory_, ignored);
}

std::string Staging::keep() {
  return node_.is_accessible ? std::exchange(directory_, "") : "";
}

std::string Staging::path_of(const Change& change) const {
  const std::string name = staged_name(wanted_, change);
  return name.empty() ? "" : directory_ + "/" + name;
}

std::vector<Change> Staging::missing(const InPlacePlan& plan) const {
  std::vector<Change> changes;
  std::set<std::string> seen{""};
  for (const Change& change : plan.changes)
    if (const std::string path = path_of(change);
        seen.insert(path).second && !path_exists(path) && !patched_.contains(change.path))
      changes.push_back(change);
  return changes;
}

std::uint64_t Staging::size_of(const Change& change) const {
  constexpr std::uint64_t kBlock = 4096;
  if (std::error_code ignored; change.kind == Change::Kind::import_database && patched_.contains(change.path))
    return std::filesystem::file_size(path_of(change) + kPagesSuffix, ignored);
  if (change.kind == Change::Kind::import_database) return wanted_.databases.at(change.path).bytes;
  return change.kind == Change::Kind::write_file ? (change.entry.file.size + kBlock - 1) / kBlock * kBlock
                                                 : 0;
}

// It counts on no space from removed files, because the node keeps them until they are uploaded. The import
// of a database takes room for its growth in the file and in the change log, and meanwhile for a journal and
// for a change set with all pages.
Result<void> Staging::check_room(const InPlacePlan& plan, const PresentState& present) const {
  std::uint64_t staged = 0;
  for (const Change& change : missing(plan)) staged += size_of(change);
  std::uint64_t written = 0;
  std::uint64_t largest_database = 0;
  for (const Change& change : plan.changes) {
    const std::uint64_t size = size_of(change);
    const auto now = present.databases.find(change.path);
    const std::uint64_t growth =
        size - std::min(size, now != present.databases.end() ? now->second.bytes : 0);
    const bool is_database = change.kind == Change::Kind::import_database;
    written += is_database ? 2 * growth : size;
    if (is_database) largest_database = std::max(largest_database, 2 * size - growth);
  }
  const std::uint64_t needed = staged + (node_.is_accessible ? written + largest_database : 0);
  struct statvfs disk{};
  if (::statvfs(directory_.c_str(), &disk) != 0) return errno_error("statvfs " + directory_, errno);
  const std::uint64_t available = disk.f_bavail * disk.f_frsize;
  if (needed <= available) return {};
  return make_error(
      Errc::no_space,
      fmt::format(
          "this needs {} on the disk of {}, which has {} free; make room{}",
          human_bytes(static_cast<double>(needed)), parent_directory(directory_),
          human_bytes(static_cast<double>(available)),
          node_.is_half_restored ? "" : ", or restore fewer paths with `sluice restore --in-place PATH`"));
}

Result<void> Staging::fetch_pages(const Change& change, Downloads& downloads) {
  const auto base = downloads.changed_pages(change.path, path_of(change) + kPagesSuffix);
  if (base.has_error()) return with_context(change.path, base.error());
  if (*base) patched_[change.path] = **base;
  if (!*base) patched_.erase(change.path);
  return {};
}

Result<void> Staging::refresh_pages(const InPlacePlan& plan, Downloads& downloads) {
  for (const Change& change : plan.changes)
    if (change.kind == Change::Kind::import_database && patched_.contains(change.path))
      TRY(fetch_pages(change, downloads));
  return {};
}

Result<void> Staging::fetch_last_pages(const InPlacePlan& plan, const PresentState& present,
                                       Downloads& downloads) {
  for (const Change& change : plan.changes) {
    if (change.kind != Change::Kind::import_database || !patched_.contains(change.path)) continue;
    const auto now = present.databases.find(change.path);
    // A node that recovers the backup logs the latest state of each database as TXID 1.
    const auto is_complete = [&] {
      const auto base = patched_.find(change.path);
      return base != patched_.end() && now != present.databases.end() &&
             (now->second.pos == base->second || now->second.pos == Pos{Txid(1), base->second.checksum});
    };
    if (!is_complete()) TRY(fetch_pages(change, downloads));
    if (!is_complete())
      return make_error(
          Errc::busy, fmt::format("{} has changed again while the application stopped; run `sluice app stop` "
                                  "first, or add --force, which downloads all of it",
                                  change.path));
  }
  return {};
}

Result<void> Staging::fetch(const InPlacePlan& plan, const PresentState& present, Downloads& downloads) {
  for (const Change& change : missing(plan)) {
    const auto now = present.databases.find(change.path);
    if (unit_ == Unit::page && change.kind == Change::Kind::import_database &&
        now != present.databases.end() && now->second.pos != Pos())
      TRY(fetch_pages(change, downloads));
  }
  TRY(check_room(plan, present));
  const std::vector<Change> changes = missing(plan);
  std::map<storage::Digest, std::string> at_hand;
  for (const auto& [path, entry] : present.entries)
    if (entry.is_file() && !changes.empty()) at_hand[entry.file.digest] = path;
  std::vector<storage::FileVersion> files;
  for (const Change& change : changes) {
    const std::string path = path_of(change);
    if (change.kind == Change::Kind::import_database) {
      print_line(
          fmt::format("downloading {} ({})", change.path, human_bytes(static_cast<double>(size_of(change)))));
      if (const Result<void> done = downloads.database(change.path, path + ".partial"); done.has_error())
        return with_context(change.path, done.error());
      TRY(real_file_system().rename(path + ".partial", path));
      continue;
    }
    const auto other = at_hand.find(change.entry.file.digest);
    const auto copy = [&](int fd) {
      return copy_verified(confined::absolute(node_.mountpoint + "/" + other->second), change.entry.file, fd);
    };
    if (other == at_hand.end() || stage(path, copy).has_error()) files.push_back(change.entry.file);
  }
  if (!files.empty()) {
    print_line(fmt::format("downloading {} file(s)", files.size()));
    TRY(downloads.files(files, [&](std::size_t i, FunctionRef<Result<void>(int)> fill) {
      return stage(directory_ + "/" + staged_name(files[i]), fill);
    }));
  }
  return changes.empty() ? Result<void>()
                         : real_file_system().sync_everything(directory_);  // before the stop
}

}  // namespace sluice::host
