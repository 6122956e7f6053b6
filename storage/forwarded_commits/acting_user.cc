#include "storage/forwarded_commits/acting_user.h"

#include <sys/fsuid.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage {
namespace {

// setgroups(3) would change every thread of the process.
void set_thread_groups(const std::vector<gid_t>& groups) {
  ::syscall(SYS_setgroups, groups.size(), groups.data());
}

// FUSE does not tell a replica the client's supplementary groups, and without them the primary would refuse
// legitimate operations. The replica's kernel has let the client through the same directories, so the client
// is in each group that it needed for that, and gets no other.
std::vector<gid_t> needed_groups(const Store& store, uid_t uid, const std::vector<std::string>& paths) {
  std::vector<gid_t> groups;
  const auto need = [&](const std::string& directory, mode_t rights) {
    struct stat st{};
    if (confined::stat(store.fs().locate(store.backing_path(directory)), st) != 0) return;
    if (S_ISDIR(st.st_mode) && st.st_uid != uid && (st.st_mode & rights) != rights)
      groups.push_back(st.st_gid);
  };
  if (paths.size() == 2 && manifest_parent(paths[0]) != manifest_parent(paths[1]))
    need(paths[0], S_IWOTH);  // moving a directory rewrites its ".."
  for (std::string path : paths) {
    for (mode_t rights = S_IWOTH | S_IXOTH; !path.empty(); rights = S_IXOTH) {
      path = manifest_parent(path);
      need(path, rights);
    }
  }
  return groups;
}

}  // namespace

ActingUser::ActingUser(const Store& store, uid_t uid, gid_t gid, const std::vector<std::string>& paths,
                       std::optional<gid_t> group)
    : own_groups_(static_cast<std::size_t>(::getgroups(0, nullptr))) {
  if (::getgroups(static_cast<int>(own_groups_.size()), own_groups_.data()) < 0) own_groups_.clear();
  std::vector<gid_t> groups = needed_groups(store, uid, paths);
  if (group) groups.push_back(*group);
  set_thread_groups(groups);
  ::setfsgid(gid);
  ::setfsuid(uid);
}

ActingUser::~ActingUser() {
  ::setfsuid(::geteuid());
  ::setfsgid(::getegid());
  set_thread_groups(own_groups_);
}

int check_side_files(int root, const std::string& name) {
  for (const char* suffix : {"-wal", "-shm", "-journal"}) {
    UniqueFd file;
    const int err = confined::open_regular({root, name + suffix}, O_RDWR, 0, file);
    // The mount answers ESTALE for a fenced file, but only after the kernel has checked the rights.
    if (err != 0 && err != ENOENT && err != ENAMETOOLONG && err != ESTALE) return err;
  }
  return 0;
}

}  // namespace sluice::storage
