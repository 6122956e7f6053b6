#include "fuse/ops/attribute_ops.h"

#include "fuse/ops/tree_change.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::fuse {
namespace {

void answer(Request& request, const std::string& text, std::size_t size) {
  const std::uint32_t length[2] = {static_cast<std::uint32_t>(text.size()), 0};  // struct fuse_getxattr_out
  if (size != 0 && size < text.size()) return request.error(ERANGE);
  request.data(size == 0 ? std::as_bytes(std::span(length)) : as_bytes(text));
}

}  // namespace

int AttributeOps::open(InodeId id, UniqueFd& fd) {
  open_nodes_.find_node(id);  // may reopen the file, which takes the tree lock
  const std::shared_lock tree(names_.paths_mutex());
  const auto node = p_.nodes.find(id);
  if (!node || p_.store == nullptr ||
      (node->kind != FileKind::directory && !(node->kind == FileKind::plain && node->regular)))
    return EOPNOTSUPP;
  if (node->file) {
    fd = UniqueFd(::fcntl(node->file->fd.get(), F_DUPFD_CLOEXEC, 0));
    return fd ? 0 : errno;
  }
  const int err = node->linked ? confined::open(p_.tree.locate(node->names->path), O_RDONLY, 0, fd) : ENOENT;
  return err == ENOENT ? ESTALE : err;
}

// The kernel asks for "security.capability" before writes, so other names take no lock.
void AttributeOps::get(Request request, InodeId id, const std::string& name, std::size_t size) {
  if (!name.starts_with("user.")) return request.error(EOPNOTSUPP);
  if (!storage::is_client_attribute(name)) return request.error(ENODATA);
  UniqueFd fd;
  if (const int err = open(id, fd)) return err == ESTALE ? retries_.refuse(request) : request.error(err);
  const storage::Attributes attributes = storage::list_attributes(fd.get());
  const auto found = attributes.find(name);
  found != attributes.end() ? answer(request, found->second, size) : request.error(ENODATA);
}

void AttributeOps::list(Request request, InodeId id, std::size_t size) {
  UniqueFd fd;
  std::string names;
  if (open(id, fd) == 0)
    for (const auto& [name, value] : storage::list_attributes(fd.get()))
      if (storage::is_client_attribute(name)) names.append(name).push_back('\0');
  answer(request, names, size);
}

void AttributeOps::set(Request request, InodeId id, const std::string& name,
                       const std::optional<std::string>& value, int flags) {
  if (id == kRootNode && name == storage::kServiceUserAttribute && request.uid() != 0)
    return request.error(EPERM);
  UniqueFd fd;
  if (const int err = open(id, fd)) return err == ESTALE ? retries_.refuse(request) : request.error(err);
  if (id == kRootNode && p_.is_replica()) return request.error(EROFS);  // its changes are not forwarded
  const auto paths = [&]() -> std::vector<std::string> {
    const std::shared_lock tree(names_.paths_mutex());
    const auto node = p_.nodes.find(id);
    if (!node || !node->linked) return {};
    return node->shared ? p_.store->files().find(node->names->path).names : std::vector{node->names->path};
  };
  TreeChange change(p_, dispatcher_, request);
  if (const std::vector<std::string> before = paths(); !before.empty()) {
    if (const int refusal = value ? names_.check_new_name(before.front(), value->size()) : 0)
      return request.error(refusal);
    change.will_change(before.front());
  }
  if (const int err = storage::change_attribute(fd.get(), name, value, flags)) return request.error(err);
  // See NamespaceOps::report_entry().
  for (std::vector<std::string> reported, now; (now = paths()) != reported; reported = now)
    for (const std::string& path : now) ObserverSwitch::Use(p_.observers)->tree().attributes_changed(path);
  std::move(change).reply(std::move(request));
}

}  // namespace sluice::fuse
