#include "host/protected_directory.h"

#include <fcntl.h>
#include <linux/fs.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <set>

#include "base/mounts.h"
#include "base/os.h"
#include "storage/wal/write_stop.h"

namespace sluice::host {
namespace {

namespace fs = std::filesystem;

/// The data directory gets this suffix before it is deleted, so that no node starts from a part of it.
const std::string kRemovedSuffix = ".removed";

// rename(2) needs the same mount and the same device. Subvolumes of Btrfs differ only in the device, and bind
// mounts only in the mount.
bool can_rename_between(const std::string& one, const std::string& other) {
  const auto mount_of = [](const std::string& path) {
    struct statx st{};
    ::statx(AT_FDCWD, path.c_str(), 0, STATX_MNT_ID, &st);
    return std::pair(st.stx_mnt_id, identify_file(path).first);
  };
  return mount_of(one) == mount_of(other);
}

std::string choose_storage(const std::string& path, const std::string& data_dir) {
  const std::string covered = path + "/" + kCoveredDataName;
  if (is_sluice_mount(path))
    return data_dir;  // the mount hides the subdirectory; if it exists, it is bound there
  if (path_exists(covered) || path_exists(covered + kRemovedSuffix)) return covered;
  return path_exists(data_dir + "/fs") || can_rename_between(path, parent_directory(data_dir)) ? data_dir
                                                                                               : covered;
}

Result<void> copy_attributes(const std::string& from, const std::string& to) {
  struct stat st{};
  int err = confined::stat(confined::absolute(from), st);
  if (err == 0) err = confined::chown(confined::absolute(to), st.st_uid, st.st_gid);
  if (err == 0) err = confined::chmod(confined::absolute(to), st.st_mode & ALLPERMS);
  return err == 0 ? Result<void>() : errno_error("give " + to + " the owner and mode of " + from, err);
}

/// The application's user could have prepared a directory within its reach.
Result<void> make_own_directory(const std::string& path) {
  if (const int err = confined::make_directory(confined::absolute(path), 0700); err != 0 && err != EEXIST)
    return errno_error("create " + path, err);
  if (struct stat st{};
      confined::stat(confined::absolute(path), st) != 0 || !S_ISDIR(st.st_mode) || st.st_uid != ::geteuid())
    return make_error(Errc::exists, path + " is not a directory of root; remove it");
  return real_file_system().sync_directory(parent_directory(path));
}

}  // namespace

void clear_immutable_flag(const std::string& directory) {
  const UniqueFd opened(::open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  unsigned flags = 0;
  if (::ioctl(opened.get(), FS_IOC_GETFLAGS, &flags) != 0) return;
  flags &= ~static_cast<unsigned>(FS_IMMUTABLE_FL);
  ::ioctl(opened.get(), FS_IOC_SETFLAGS, &flags);
}

ProtectedDirectory::ProtectedDirectory(std::string path, std::string data_dir)
    : path_(std::move(path)), data_dir_(std::move(data_dir)), storage_(choose_storage(path_, data_dir_)) {}

bool ProtectedDirectory::stays_in_directory(const std::string& name) const {
  return name == kCoveredDataName || name == kCoveredDataName + kRemovedSuffix ||
         (name == "lost+found" && !mounted_at(path_).type.empty());  // which belongs to the disk
}

bool ProtectedDirectory::has_only_node_data() const {
  const auto entries = empty_if_missing(real_file_system().list(path_));
  return has_node_data() && entries.has_value() &&
         std::ranges::all_of(*entries,
                             [this](const DirEntry& entry) { return stays_in_directory(entry.name); });
}

bool ProtectedDirectory::has_files() const {
  std::error_code error;
  for (const std::string& top : {path_, storage_ + "/fs"}) {
    for (fs::recursive_directory_iterator entry(top, error), end; entry != end; entry.increment(error)) {
      if (entry.depth() == 0 && stays_in_directory(entry->path().filename()))
        entry.disable_recursion_pending();
      if (!fs::is_directory(entry->symlink_status(error))) return true;
    }
    if (error && error != std::errc::no_such_file_or_directory) return true;  // unreadable is not empty
  }
  return false;
}

Result<void> ProtectedDirectory::check_is_new() const {
  if (has_only_node_data())
    return make_error(Errc::exists, storage_ +
                                        " has the data of an earlier protection; to go on with it, give its "
                                        "backup's URL and --backup-key-file");
  for (const std::string& directory : {data_dir_, storage_}) {
    TRY_ASSIGN(const auto entries, empty_if_missing(real_file_system().list(directory)));
    if (!entries.empty())
      return make_error(Errc::exists, directory + " exists already; move it away, or choose another --name");
  }
  return {};
}

Result<void> ProtectedDirectory::check_unused(const Units& ignored) const {
  for (const MountEntry& mount : list_mounts())
    if (mount.path.starts_with(path_ + "/"))
      return make_error(Errc::in_use,
                        "another file system is mounted at " + mount.path + "; unmount it first");
  const dev_t device = identify_file(path_).first;
  std::multimap<ino_t, std::string> users;
  for (const std::string& process : other_processes()) {
    if (!ignored.empty() && (is_in_container(process) || is_in_unit(process, ignored))) continue;
    std::set<FileId> used = files_used_by(process);
    for (const MountEntry& mount : container_mounts(process, path_))
      used.insert(identify_file("/proc/" + process + "/root" + mount.path));
    for (const FileId& file : used)
      if (file.first == device) users.emplace(file.second, process);
  }
  std::set<std::string> names;
  const auto add_users = [&names](auto range) {
    for (; range.first != range.second; ++range.first) names.insert(describe_process(range.first->second));
  };
  if (is_sluice_mount(path_)) {
    add_users(std::pair(users.begin(), users.end()));
  } else {
    add_users(users.equal_range(identify_file(path_).second));
    std::error_code error;
    for (fs::recursive_directory_iterator entry(path_, error), end; entry != end; entry.increment(error))
      if (const FileId file = identify_file(entry->path(), AT_SYMLINK_NOFOLLOW); file.first == device)
        add_users(users.equal_range(file.second));
  }
  if (names.empty()) return {};
  return make_error(Errc::in_use,
                    fmt::format("{} is in use by {}; end those programs, or leave the directory with "
                                "`cd /`. If one belongs to the application, protect its service too",
                                path_, fmt::join(names, ", ")));
}

Result<void> ProtectedDirectory::move_entries(const std::string& from, const std::string& to) const {
  TRY_ASSIGN(const auto entries, real_file_system().list(from));
  for (const DirEntry& entry : entries) {
    if (from == path_ && stays_in_directory(entry.name)) continue;
    const std::string source = from + "/" + entry.name;
    if (const int err = confined::rename(confined::absolute(source),
                                         confined::absolute(to + "/" + entry.name), RENAME_NOREPLACE))
      return errno_error("move " + source + " to " + to, err);
  }
  TRY(real_file_system().sync_directory(to));
  return real_file_system().sync_directory(from);
}

std::string ProtectedDirectory::choose_place_aside() const {
  if (!can_rename_between(path_, parent_directory(path_))) return storage_ + "/" + kAsideSuffix;
  std::string place = path_ + kAsideSuffix;
  for (int number = 2; path_exists(place); ++number)
    place = fmt::format("{}{}-{}", path_, kAsideSuffix, number);
  return place;
}

std::vector<std::string> ProtectedDirectory::places_aside() const {
  std::vector<std::string> places;
  for (std::string place = path_ + kAsideSuffix; path_exists(place);
       place = fmt::format("{}{}-{}", path_, kAsideSuffix, places.size() + 1))
    places.push_back(place);
  if (path_exists(path_ + "/" + kAsideSuffix)) places.push_back(path_ + "/" + kAsideSuffix);
  return places;
}

Result<void> ProtectedDirectory::set_aside(const std::string& place) const {
  TRY(create_storage());
  TRY(make_own_directory(place));
  return move_entries(path_, place);
}

Result<void> ProtectedDirectory::return_from_aside(const std::string& place) const {
  if (!path_exists(place)) return {};
  TRY(move_entries(place, path_));
  return real_file_system().remove_directory(place);
}

Result<void> ProtectedDirectory::create_storage() const {
  clear_immutable_flag(path_);  // a node may have been here before
  std::error_code ignored;
  fs::remove_all(storage_ + kRemovedSuffix, ignored);
  TRY(make_own_directory(data_dir_));
  return make_own_directory(storage_);
}

Result<void> ProtectedDirectory::move_to_node() const {
  TRY(create_storage());
  TRY(real_file_system().make_directories(storage_ + "/fs"));
  TRY(real_file_system().sync_directory(storage_));
  if (!has_node_data()) TRY(copy_attributes(path_, storage_ + "/fs"));
  return move_entries(path_, storage_ + "/fs");
}

Result<void> ProtectedDirectory::move_back() const {
  if (is_sluice_mount(path_)) return make_error(Errc::in_use, "Sluice is still mounted at " + path_);
  clear_immutable_flag(path_);
  if (storage_ != data_dir_) ::umount2(data_dir_.c_str(), UMOUNT_NOFOLLOW | MNT_DETACH);
  TRY_ASSIGN(const bool has_tree, real_file_system().exists(storage_ + "/fs"));
  if (has_tree) {
    TRY(storage::set_wals_immutable(storage_ + "/fs", false));
    if (has_node_data()) TRY(copy_attributes(storage_ + "/fs", path_));
    TRY(move_entries(storage_ + "/fs", path_));
  }
  if (const std::string aside = "/" + kAsideSuffix; path_exists(storage_ + aside)) {
    if (const int err = confined::rename(confined::absolute(storage_ + aside),
                                         confined::absolute(path_ + aside), RENAME_NOREPLACE))
      return errno_error("move " + storage_ + aside + " to " + path_, err);
    TRY(real_file_system().sync_directory(path_));
  }
  if (path_exists(storage_)) TRY(real_file_system().rename(storage_, storage_ + kRemovedSuffix));
  TRY(real_file_system().sync_directory(parent_directory(storage_)));
  ::rmdir(data_dir_.c_str());
  std::error_code error;
  fs::remove_all(storage_ + kRemovedSuffix, error);
  return error ? errno_error("remove " + storage_ + kRemovedSuffix, error.value()) : Result<void>();
}

}  // namespace sluice::host
