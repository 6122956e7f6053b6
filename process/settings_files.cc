#include "process/settings_files.h"

#include <grp.h>
#include <pwd.h>
#include <unistd.h>

#include "base/os.h"
#include "config/config.h"

namespace sluice {
namespace {

constexpr std::uint64_t kMaxSettingsBytes = 1u << 20;

std::string owner_names(const struct stat& st) {
  std::vector<char> text(1u << 16);
  passwd user{}, *found_user = nullptr;
  ::getpwuid_r(st.st_uid, &user, text.data(), text.size(), &found_user);
  const std::string name = found_user != nullptr ? user.pw_name : std::to_string(st.st_uid);
  group its_group{}, *found_group = nullptr;
  ::getgrgid_r(st.st_gid, &its_group, text.data(), text.size(), &found_group);
  return name + ":" + (found_group != nullptr ? its_group.gr_name : std::to_string(st.st_gid));
}

Error too_large(const std::string& path) {
  return make_error(Errc::too_large, "the settings exceed 1 MiB at " + path + "; name only the small files");
}

/// `bytes` counts all that has been read.
Result<void> add_settings(const std::string& path, backup::Settings& settings, std::uint64_t& bytes) {
  struct stat st{};
  UniqueFd file;
  int err = confined::stat(confined::absolute(path), st);
  if (std::string target;
      err == 0 && S_ISLNK(st.st_mode) && confined::read_symlink(confined::absolute(path), target) == 0) {
    bytes += path.size() + target.size();
    settings.files[path] = {owner_names(st), st.st_mode, target};
    return bytes > kMaxSettingsBytes ? too_large(path) : Result<void>();
  }
  if (err == 0)
    err = confined::open_regular(confined::absolute(path), S_ISDIR(st.st_mode) ? O_DIRECTORY : O_RDONLY, 0,
                                 file);
  if (err == ENOENT) return {};
  if (err != 0 || ::fstat(file.get(), &st) != 0) return errno_error("read " + path, err != 0 ? err : errno);
  const auto size = static_cast<std::size_t>(S_ISDIR(st.st_mode) ? 0 : st.st_size);
  if ((bytes += path.size() + size) > kMaxSettingsBytes) return too_large(path);
  backup::SettingsFile& copy = settings.files[path] = {owner_names(st), st.st_mode, std::string(size, '\0')};
  if (!S_ISDIR(st.st_mode))
    return read_full(file.get(), 0, std::as_writable_bytes(std::span(copy.content)), path);
  TRY_ASSIGN(const auto entries, empty_if_missing(real_file_system().list(path)));
  for (const DirEntry& entry : entries) TRY(add_settings(path + "/" + entry.name, settings, bytes));
  return {};
}

}  // namespace

Result<backup::Settings> read_local_settings(const std::vector<std::string>& roots) {
  backup::Settings settings{roots, {}};
  std::uint64_t bytes = 0;
  for (const std::string& root : roots) TRY(add_settings(root, settings, bytes));
  return settings;
}

std::vector<std::string> differing_settings(const backup::Settings& wanted) {
  std::vector<std::string> paths;
  for (const auto& [path, file] : wanted.files) {
    struct stat st{};
    if (S_ISDIR(file.mode) && ::lstat(path.c_str(), &st) == 0) continue;
    const Result<backup::Settings> present = read_local_settings({path});
    const bool is_same = present.has_value() && present->files.contains(path) &&
                         present->files.at(path).content == file.content;
    if (!is_same) paths.push_back(path);
  }
  return paths;
}

Result<void> write_settings_file(const std::string& path, const backup::SettingsFile& file) {
  const auto check = [&path](int err) {
    return err == 0 ? Result<void>() : errno_error("write " + path, err);
  };
  for (std::size_t slash = 0; (slash = path.find('/', slash + 1)) != std::string::npos;)
    confined::make_directory(confined::absolute(path.substr(0, slash)), 0755);  // it may exist
  const confined::Path target = confined::absolute(path),
                       temporary = confined::absolute(path + ".sluice-restoring");
  S_ISDIR(file.mode) ? confined::make_directory(target, 0700) : confined::unlink(temporary);
  if (S_ISLNK(file.mode)) {
    TRY(check(confined::make_symlink(file.content, temporary)));
    return check(confined::rename(temporary, target));
  }
  UniqueFd fd;
  TRY(check(S_ISDIR(file.mode) ? confined::open_regular(target, O_DIRECTORY, 0, fd)
                               : confined::open_regular(temporary, O_WRONLY | O_CREAT | O_EXCL, 0600, fd)));
  if (!S_ISDIR(file.mode)) TRY(write_full(fd.get(), 0, as_bytes(file.content), path));
  const Owner owner = find_owner(file.owner).value_or(Owner());
  const bool has_owner = ::geteuid() != 0 || ::fchown(fd.get(), owner.uid, owner.gid) == 0;
  TRY(check(has_owner && ::fchmod(fd.get(), file.mode & 0777) == 0 && ::fsync(fd.get()) == 0 ? 0 : errno));
  if (!S_ISDIR(file.mode)) TRY(check(confined::rename(temporary, target)));
  return real_file_system().sync_directory(parent_directory(path));
}

}  // namespace sluice
