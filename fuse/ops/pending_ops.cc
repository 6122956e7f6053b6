#include "fuse/ops/pending_ops.h"

#include "base/log.h"
#include "storage/tree/manifest/local_patterns.h"

namespace sluice::fuse {

std::optional<PendingSource::Database> PendingOps::find(InodeId node) const {
  return p_.pending != nullptr ? p_.pending->find(static_cast<std::uint32_t>(node.value() & ~kOwnedBits))
                               : std::nullopt;
}

// With the inode number of the real file, cp does not take the download for a replacement.
std::optional<struct stat> PendingOps::attributes(const PendingSource::Database& database) const {
  struct stat st{};
  if (p_.tree.stat(database.path, st) != 0) return std::nullopt;
  if (S_ISREG(st.st_mode)) return st;  // it is being captured
  st.st_mode = S_IFREG | (st.st_mode & 0777);
  st.st_ino = database.inode;
  st.st_size = static_cast<off_t>(database.size);
  st.st_blocks = (st.st_size + 511) / 512;
  st.st_mtim = {database.modified_ms / 1000, database.modified_ms % 1000 * 1'000'000};
  return st;
}

bool PendingOps::lookup(Request& request, InodeId parent, std::string_view name) {
  if (p_.pending == nullptr || p_.pending->is_complete() || p_.own_threads.contains(request.thread_id()))
    return false;
  const auto path = p_.nodes.child_path(parent, name);
  const auto database = path ? p_.pending->find(*path) : std::nullopt;
  const auto st = database ? attributes(*database) : std::nullopt;
  if (st) request.entry({InodeId(kOwnedBits | database->number), *st, 0, 0});
  return st.has_value();
}

void PendingOps::getattr(Request request, InodeId node) {
  const auto database = find(node);
  const auto st = database ? attributes(*database) : std::nullopt;
  if (!st) return request.error(ESTALE);
  request.attr(*st, 0);
}

void PendingOps::await_node(Request request, InodeId node) {
  const auto database = find(node);
  database ? fetch(std::move(request), {database->path}) : request.error(ESTALE);
}

bool PendingOps::await_names(Request& request,
                             std::initializer_list<std::pair<InodeId, std::string_view>> names) {
  if (p_.pending == nullptr || p_.pending->is_complete() || p_.own_threads.contains(request.thread_id()))
    return false;
  std::vector<std::string> paths;
  for (const auto& [parent, name] : names) {
    const std::string path = p_.nodes.child_path(parent, name).value_or("");
    const std::string base = storage::side_file_base(path);
    if (!path.empty() && p_.pending->covers(path)) paths.push_back(path);
    if (!base.empty() && p_.pending->find(base)) paths.push_back(base);
  }
  if (paths.empty()) return false;
  fetch(std::move(request), std::move(paths));
  return true;
}

void PendingOps::fetch(Request request, std::vector<std::string> paths) {
  const auto task = [this, parked = std::make_shared<Request>(std::move(request)), all = std::move(paths)] {
    for (const std::string& path : all) {
      const Result<void> fetched = p_.pending->fetch(path);
      if (fetched.has_value()) continue;
      LOG_WARN("{}: a client gets an I/O error, because it is not restored yet: {}", path,
               fetched.error().message);
      return parked->error(EIO);
    }
    parked->error(ESTALE);
  };
  dispatcher_.post(task, &pool_);
}

}  // namespace sluice::fuse
