#include "process/service_user.h"

#include <sys/xattr.h>
#include <unistd.h>

#include <filesystem>

#include "base/os.h"
#include "process/exit_code.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice {
namespace {

Result<void> replace_owner(const std::string& path, const Owner& from, const Owner& to) {
  const confined::Path file = confined::absolute(path);
  struct stat st{};
  int err = confined::stat(file, st);
  const uid_t uid = st.st_uid == from.uid ? to.uid : st.st_uid;
  const gid_t gid = st.st_gid == from.gid && from.gid != 0 ? to.gid : st.st_gid;
  if (err == 0 && (uid != st.st_uid || gid != st.st_gid)) err = confined::chown(file, uid, gid);
  return err == 0 || err == ENOENT ? Result<void>() : errno_error("change the owner of " + path, err);
}

}  // namespace

std::optional<Owner> service_user(const Unit& service) {
  if (service.id.empty() || service.has_dynamic_user) return std::nullopt;
  // A daemon that starts as root, such as Mosquitto, changes to an account with its own name.
  const std::string name =
      service.user.empty() ? service.id.substr(0, service.id.find_first_of("@.")) : service.user;
  const std::optional<Owner> user = find_owner(service.group.empty() ? name : name + ":" + service.group);
  return user && user->uid != 0 ? user : std::nullopt;
}

Result<void> give_files_to_service_user(const Unit& service, const std::string& mountpoint) {
  const std::optional<Owner> user = service_user(service);
  const bool is_replica = ::access((mountpoint + "/.primary").c_str(), F_OK) == 0;
  if (!user || is_replica) return {};
  const std::string present = fmt::format("{}:{}", user->uid, user->gid);
  std::string recorded(32, '\0');
  const ssize_t size =
      ::getxattr(mountpoint.c_str(), storage::kServiceUserAttribute, recorded.data(), recorded.size());
  if (size < 0 && errno != ENODATA) return {};  // the file system has no extended attributes
  recorded.resize(static_cast<std::size_t>(std::max<ssize_t>(size, 0)));
  if (recorded == present) return {};

  if (const std::optional<Owner> former = parse_owner(recorded); former && former->uid != 0) {
    print_error(fmt::format("the user of {} was {} and is {} here; changing the owner of its files",
                            service.id, recorded, present));
    TRY(replace_owner(mountpoint, *former, *user));
    std::error_code error;
    for (std::filesystem::recursive_directory_iterator entry(mountpoint, error), end; entry != end;
         entry.increment(error))
      TRY(replace_owner(entry->path(), *former, *user));
    if (error) return errno_error("list " + mountpoint, error.value());
  }
  // If this fails, as on a full disk, the service can run all the same, and its next start tries again.
  ::setxattr(mountpoint.c_str(), storage::kServiceUserAttribute, present.data(), present.size(), 0);
  return {};
}

}  // namespace sluice
