#include "fuse/ops/own_directory.h"

#include <unistd.h>

namespace sluice::fuse {
namespace {

constexpr double kOwnTimeout_s = 365 * 24 * 3600;

struct stat own_directory_attr() {
  struct stat st{};
  st.st_ino = OwnDirectory::kNode.value();
  st.st_mode = S_IFDIR | 0500;
  st.st_nlink = 2;
  st.st_uid = ::geteuid();
  st.st_gid = ::getegid();
  return st;
}

}  // namespace

bool OwnDirectory::lookup(Request& request, InodeId parent, std::string_view name) {
  if (parent != kNode && (parent != kRootNode || name != kName)) return false;
  const std::string path = p_.own_threads.path_of(request.thread_id());
  if (parent == kRootNode) {
    if (!path.empty()) request.entry({kNode, own_directory_attr(), kOwnTimeout_s, kOwnTimeout_s});
    return !path.empty();
  }
  EntryReply reply;
  const int err = path.empty() ? ENOENT : find(path, reply);
  reply.entry_timeout_s = 0;
  err != 0 ? request.error(err) : names_.answer_entry(request, reply);
  return true;
}

void OwnDirectory::getattr(Request& request) {
  request.attr(own_directory_attr(), kOwnTimeout_s);
}

// The kernel does not learn of the directories on the way. Their child keeps them in the inode table.
int OwnDirectory::find(std::string_view path, EntryReply& reply) {
  for (InodeId parent = kRootNode;; parent = reply.node) {
    const std::size_t slash = path.find('/');
    const int err = names_.find_entry(parent, path.substr(0, slash), reply);
    p_.nodes.forget(parent, 1);
    if (err != 0) return err;
    const bool is_last = slash == std::string_view::npos;
    if (is_last ? !S_ISREG(reply.attr.st_mode) : !S_ISDIR(reply.attr.st_mode)) {
      p_.nodes.forget(reply.node, 1);
      return ENOENT;
    }
    if (is_last) return 0;
    path.remove_prefix(slash + 1);
  }
}

}  // namespace sluice::fuse
