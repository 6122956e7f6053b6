#include "server/overview/node_probe.h"

#include <linux/capability.h>
#include <linux/magic.h>
#include <sys/statvfs.h>
#include <sys/vfs.h>

#include <filesystem>
#include <fstream>

#include "base/mounts.h"
#include "base/os.h"
#include "process/systemd.h"
#include "process/table.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::server {
namespace {

constexpr auto kProbeLimit = std::chrono::seconds(10);
constexpr unsigned kWrite = 2, kSearch = 1;

bool permits(const storage::ManifestEntry& entry, const FileUser& user, unsigned access) {
  const unsigned shift = entry.uid == user.uid ? 6 : user.groups.contains(entry.gid) ? 3 : 0;
  return (entry.mode >> shift & access) == access;
}

/// nullopt if `process` has ended, or may write any file.
std::optional<FileUser> file_user_of(pid_t process) {
  const auto field = [process](const char* key) {
    return split_list(process_status(std::to_string(process), key), " \t");
  };
  const auto uids = field("Uid"), gids = field("Gid"), capabilities = field("CapEff");
  if (uids.empty() || gids.empty() || capabilities.empty() ||
      (parse_hex(capabilities.front()).value_or(0) >> CAP_DAC_OVERRIDE & 1) != 0)
    return std::nullopt;
  const auto number = [](const std::string& text) { return parse_integer<std::uint32_t>(text).value_or(0); };
  FileUser user{number(uids.back()), {number(gids.back())}};  // the last ones are for the file system
  for (const std::string& group : field("Groups")) user.groups.insert(number(group));
  return user;
}

bool is_named_like_database(const std::string& path) {
  return std::ranges::any_of(std::array{".db", ".sqlite", ".sqlite3", ".db3", "-wal"},
                             [&path](const char* suffix) { return path.ends_with(suffix); });
}

/// `path` ends with a slash.
bool is_system_directory(const std::string& path) {
  return std::ranges::any_of(
      std::array{"/etc/", "/usr/", "/run/", "/dev/", "/proc/", "/sys/", "/var/log/", "/var/cache/"},
      [&path](const char* prefix) { return path.starts_with(prefix); });
}

}  // namespace

bool can_write_data(const storage::Manifest& manifest, const FileUser& user) {
  std::vector<std::string> writable_databases;
  bool has_database = false;
  bool has_writable_directory = false;
  bool has_database_of_root = false;  // as after a copy that root has made
  manifest.for_each([&](const std::string& path, const storage::ManifestEntry& entry) {
    const bool is_database = entry.type == storage::EntryType::database;
    has_database |= is_database;
    has_writable_directory |=
        entry.type == storage::EntryType::directory && permits(entry, user, kWrite | kSearch);
    if (is_database && permits(entry, user, kWrite)) writable_databases.push_back(path);
    has_database_of_root |=
        is_database && entry.uid == 0 && (entry.mode & S_IWUSR) != 0 && !permits(entry, user, kWrite);
  });
  const auto has_writable_parent = [&](const std::string& path) {
    return permits(manifest.find(std::string(storage::manifest_parent(path))), user, kWrite | kSearch);
  };
  return !has_database_of_root && permits(manifest.find(""), user, kSearch) &&
         (has_database ? std::ranges::any_of(writable_databases, has_writable_parent)
                       : has_writable_directory);
}

NodeProbe::NodeProbe(const Config& config, storage::Store& store)
    : config_(config), store_(store), tree_(identify_file(store.fs_dir())) {}

std::vector<Problem> NodeProbe::run() {
  const MonotonicTime deadline = deadline_in(kProbeLimit);
  std::uint64_t wanted = 0;
  {
    MutexLock lock(mutex_);
    wanted = begun_ + 1;
  }
  scheduler_.schedule("", monotonic_now());
  MutexLock lock(mutex_);
  while (ended_ < wanted)
    if (!finished_.wait_until(mutex_, deadline))
      return {
          {ProblemKind::mount, Severity::error,
           fmt::format("{} or its disk has not answered for {} s", config_.mountpoint, kProbeLimit.count()),
           "check the load and the kernel's log; if the disk works, restart the node"}};
  return problems_;
}

void NodeProbe::probe() {
  {
    MutexLock lock(mutex_);
    ++begun_;
  }
  std::vector<Problem> problems;
  std::optional<Problem> outside = probe_links();
  if (!outside) outside = probe_inner_mounts();
  // The application may do all its writing out there.
  for (const auto& found : {probe_mount(), probe_disk(), outside ? outside : probe_access()})
    if (found) problems.push_back(*found);
  MutexLock lock(mutex_);
  problems_ = std::move(problems);
  ++ended_;
  finished_.notify_all();
}

// The kernel never answers statfs(2) from a cache.
std::optional<Problem> NodeProbe::probe_mount() const {
  struct statfs answer{};
  if (::statfs(config_.mountpoint.c_str(), &answer) == 0 && answer.f_type == FUSE_SUPER_MAGIC)
    return std::nullopt;
  return Problem{
      ProblemKind::mount, Severity::error,
      config_.mountpoint + " no longer leads to the mount, so the node misses what is written there",
      "remove whatever is mounted over it, or restart the node"};
}

std::optional<Problem> NodeProbe::probe_disk() const {
  constexpr std::uint64_t kFullBytes = 1u << 20, kNearlyFullBytes = 256u << 20;
  const std::string& directory = store_.data_dir();
  if (identify_file(store_.fs_dir()) != tree_)
    return Problem{
        ProblemKind::disk, Severity::error,
        "the data directory " + directory + " has been removed or replaced",
        "stop the application; then put that directory back, or restore the backup as on a new machine"};
  const std::string path = store_.tmp_dir() + "/status-probe";
  const auto created = store_.fs().open(path, {.write = true, .create = true});
  const Result<void> written = created.has_value() ? store_.fs().unlink(path) : created.error();
  struct statvfs disk{};
  if (written.has_error() || ::statvfs(directory.c_str(), &disk) != 0)
    return Problem{
        ProblemKind::disk, Severity::error,
        "the node cannot write to " + directory + (written.has_error() ? ": " + written.error().message : ""),
        "check the free space, the free inodes and the kernel's log"};
  const std::uint64_t free_bytes = disk.f_bavail * disk.f_frsize;
  if (disk.f_blocks == 0 ||
      free_bytes >= std::clamp(disk.f_blocks * disk.f_frsize / 20, kFullBytes, kNearlyFullBytes))
    return std::nullopt;
  const bool is_full = free_bytes < kFullBytes;
  return Problem{is_full ? ProblemKind::disk : ProblemKind::disk_nearly_full,
                 is_full ? Severity::error : Severity::warning,
                 fmt::format("{} is {}full: {} are free", directory, is_full ? "" : "nearly ",
                             human_bytes(static_cast<double>(free_bytes))),
                 "free space or enlarge the disk; the node then resumes"};
}

// The user is known for a service, and for the command that `sluice cluster init` writes.
std::optional<Problem> NodeProbe::probe_access() const {
  std::optional<FileUser> user;
  if (!config_.services.empty())
    user = file_user_of(
        value_or(real_systemd(kProbeLimit / 2)->show(config_.services.front()), {}, "the runner reports that")
            .main_process);
  else if (config_.owner && config_.owner->uid != 0 && !config_.exec.empty() &&
           config_.exec.back().argv.front() == "setpriv")
    user = {config_.owner->uid, {config_.owner->gid}};
  if (!user || store_.manifest().empty() || can_write_data(store_.manifest(), *user)) return std::nullopt;
  return Problem{
      ProblemKind::permissions, Severity::error,
      fmt::format("the application runs as user {}, who cannot write the data in {}", user->uid,
                  config_.mountpoint),
      "correct the owners and modes there; if it should only read one of root's databases, use `chmod a-w`"};
}

// Many applications link to their settings, logs or code, so a link counts only if it leads to a database,
// or to a directory outside the system's own. Names decide what a database is, because the node opens no file
// that a user has chosen (I12). A volume's links lead into its container.
std::optional<Problem> NodeProbe::probe_links() const {
  namespace fs = std::filesystem;
  constexpr std::size_t kMaxLinks = 1000;
  const std::string top = canonical_mountpoint() + "/";
  std::map<std::string, std::string> targets;
  store_.manifest().for_each([&](const std::string& path, const storage::ManifestEntry& entry) {
    if (entry.type != storage::EntryType::symlink || targets.size() == kMaxLinks) return;
    const std::string target = (fs::path(top + path).parent_path() / entry.target).lexically_normal();
    const bool may_be_inside =
        (target + "/").starts_with(top) || (config_.volume && entry.target.starts_with('/'));
    if (!may_be_inside && !target.starts_with("/usr/") && !target.starts_with("/dev/"))
      targets[path] = target;
  });
  for (const auto& [path, target] : targets) {
    std::error_code error;
    const std::string resolved = config_.volume ? "" : (fs::weakly_canonical(target, error) / "").string();
    if (resolved.starts_with(top)) continue;
    if (is_named_like_database(path) || is_named_like_database(target) ||
        (!is_system_directory(resolved) && fs::is_directory(resolved, error)))
      return Problem{
          ProblemKind::outside_data, Severity::error,
          fmt::format("{} is a link that leads out of the mount, so the data there is not protected", path),
          "stop the application, and move the data into the mount; or add the link to the setting `local`"};
  }
  return std::nullopt;
}

std::optional<Problem> NodeProbe::probe_inner_mounts() const {
  const std::string top = canonical_mountpoint() + "/";
  const dev_t own = mounted_at(canonical_mountpoint()).device;
  for (const MountEntry& mount : list_mounts())
    if (mount.path.starts_with(top) && mount.device != own && !mount.is_read_only &&
        mount.type != kSluiceMountType &&
        store_.manifest().find(mount.path.substr(top.size())).type == storage::EntryType::directory)
      return Problem{
          ProblemKind::outside_data, Severity::error,
          "another file system is mounted at " + mount.path + ", so the data there is not protected",
          "move that data into the directory itself; or add the path to the setting `local`"};
  return std::nullopt;
}

std::string NodeProbe::canonical_mountpoint() const {
  return value_or(canonical_path(config_.mountpoint), config_.mountpoint, "probe_mount() reports it");
}

}  // namespace sluice::server
