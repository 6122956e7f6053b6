#include "fuse/ops/hard_links.h"

#include "fuse/files/kind.h"
#include "storage/store.h"
#include "storage/tree/content/file_table.h"

namespace sluice::fuse::hard_links {

bool has_other_name(const NodeView& node, const struct stat& st) {
  return node.shared && st.st_nlink > (node.linked ? 1u : 0u) + (node.hidden ? 1u : 0u);
}

bool allows_name(const BackingTree& tree, const std::string& path) {
  return !side_file(path) && !tree.exists(path + "-journal") && !tree.exists(path + "-wal");
}

bool is_beside_linked_file(const BackingTree& tree, const InodeTable& nodes, const std::string& path) {
  const auto side = side_file(path);
  if (!side) return false;
  const auto base = nodes.node_at(side->base);
  if (base && !base->shared) return false;
  struct stat st{};
  if (confined::stat_regular(tree.locate(std::string(side->base)), st) != 0) return false;
  return base ? has_other_name(*base, st) : st.st_nlink > 1;
}

// Prevents this race, after which the kernel refuses link() with ENOENT:
//
//   UNLINK                                GETATTR or LOOKUP
//   removes one of two names
//                                         reports one link, which the kernel stores
//   the kernel decrements its count to 0
//
// The kernel does not store the reply to a request that began before an invalidation.
void keep_kernel_link_count(const OperationParts& parts, InodeId id) {
  const auto node = parts.nodes.find(id);
  if (node && node->shared &&
      (parts.store == nullptr || !parts.store->files().was_changed_in_place(node->names->path)))
    parts.invalidator.attributes(id);
}

}  // namespace sluice::fuse::hard_links
