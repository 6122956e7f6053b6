#include "host/directory_survey.h"

#include <sys/xattr.h>

#include <array>
#include <map>

#include "base/os.h"
#include "storage/sqlite/database_header.h"

namespace sluice::host {
namespace {

bool has_attribute(const std::string& path, const char* name) {
  return ::lgetxattr(path.c_str(), name, nullptr, 0) >= 0;
}

bool is_database(const std::string& path) {
  UniqueFd file;
  std::array<std::byte, sqlite::kDatabaseHeaderSize> header{};
  const bool has_header = confined::open_regular(confined::absolute(path), O_RDONLY, 0, file) == 0 &&
                          read_full(file.get(), 0, header, path).has_value() &&
                          sqlite::looks_like_database(header);
  return has_header || path_exists(path + "-wal");  // an encrypted one has no such header
}

bool is_privileged(const std::string& path, const struct stat& st) {
  if (!S_ISREG(st.st_mode)) return S_ISCHR(st.st_mode) || S_ISBLK(st.st_mode);
  const bool is_program = (st.st_mode & (S_IXUSR | S_IXGRP | S_IXOTH)) != 0;
  return is_program &&
         ((st.st_mode & (S_ISUID | S_ISGID)) != 0 || has_attribute(path, "security.capability"));
}

class Surveyor {
 public:
  Surveyor(const std::string& top, const ProtectedDirectory& directory) : top_(top), directory_(directory) {}

  Result<DirectorySurvey> run() {
    TRY(visit(top_));
    for (const auto& [inode, file] : linked_)
      if (file.unseen_names != 0) survey_.linked_outside.push_back(file.path);
    return std::move(survey_);
  }

 private:
  // The application is running, so any file can vanish.
  Result<void> visit(const std::string& path) {
    struct stat st{};
    if (const int err = confined::stat(confined::absolute(path), st))
      return err == ENOENT ? Result<void>() : errno_error("examine " + path, err);
    if (has_attribute(path, "system.posix_acl_access") || has_attribute(path, "system.posix_acl_default"))
      survey_.with_acl.push_back(path);
    if (is_privileged(path, st)) survey_.privileged.push_back(path);
    if (S_ISLNK(st.st_mode) && points_outside(path)) survey_.pointing_outside.push_back(path);
    if (S_ISREG(st.st_mode) && st.st_nlink > 1) {
      if (is_database(path)) survey_.linked_databases.push_back(path);
      --linked_.try_emplace(st.st_ino, LinkedFile{path, st.st_nlink}).first->second.unseen_names;
    }
    if (!S_ISDIR(st.st_mode)) return {};
    TRY_ASSIGN(const auto entries, empty_if_missing(real_file_system().list(path)));
    for (const DirEntry& entry : entries) {
      if (path == top_ && directory_.stays_in_directory(entry.name)) continue;
      if (path == top_ && std::set<std::string>{".history", ".primary", ".lag"}.contains(entry.name))
        survey_.reserved_names.push_back(path + "/" + entry.name);
      TRY(visit(path + "/" + entry.name));
    }
    return {};
  }

  bool points_outside(const std::string& link) const {
    const std::string target = value_or(canonical_path(link), top_, "a link without a target has no data");
    return !(target + "/").starts_with(top_ + "/") && !target.starts_with("/dev/");
  }

  struct LinkedFile {
    std::string path;
    nlink_t unseen_names;
  };

  const std::string& top_;
  const ProtectedDirectory& directory_;
  DirectorySurvey survey_;
  std::map<ino_t, LinkedFile> linked_;
};

}  // namespace

Result<DirectorySurvey> survey_directory(const std::string& path, const ProtectedDirectory& directory) {
  return Surveyor(path, directory).run();
}

}  // namespace sluice::host
