#pragma once

#include <sys/types.h>

#include <optional>
#include <string>
#include <vector>

#include "storage/store.h"

namespace sluice::storage {

/// Makes the calling thread access files as a replica's client until the end of the scope, so that the
/// primary's kernel checks a forwarded operation against the primary's files. Has no effect on an
/// unprivileged node. The thread must start no other thread meanwhile.
class ActingUser {
 public:
  /// `paths` has the name that the operation creates or removes, or the two names of a rename. `group` is an
  /// additional group; the replica's kernel has checked that the client may assign it.
  ActingUser(const Store& store, uid_t uid, gid_t gid, const std::vector<std::string>& paths,
             std::optional<gid_t> group = std::nullopt);
  ~ActingUser();
  ActingUser(const ActingUser&) = delete;
  ActingUser& operator=(const ActingUser&) = delete;

 private:
  std::vector<gid_t> own_groups_;
};

/// Call as an ActingUser before a database gets the unused `name` in the mount `root`, because the node will
/// write to its side files. Returns 0, or an errno (usually EACCES) if the user cannot write one that exists.
int check_side_files(int root, const std::string& name);

}  // namespace sluice::storage
