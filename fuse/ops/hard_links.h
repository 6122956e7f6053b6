// Keeps hard links away from databases. A database with two names would have two journals, and a write
// through one name would escape the capture of the other. So a file with several names never becomes a
// database or one of its side files.
#pragma once

#include "fuse/files/backing_tree.h"
#include "fuse/files/inode_table.h"
#include "fuse/ops/parts.h"

namespace sluice::fuse::hard_links {

/// True if `node`, which has the attributes `st`, can be reached by a name other than its own.
bool has_other_name(const NodeView& node, const struct stat& st);
/// True if a file with several names may have this one: it does not name a side file, and has none.
bool allows_name(const BackingTree& tree, const std::string& path);
/// True if a file at `path` would be a side file of an ordinary file with several names.
bool is_beside_linked_file(const BackingTree& tree, const InodeTable& nodes, const std::string& path);
/// Call for an ordinary file between its stat and the reply to GETATTR or LOOKUP. If the file has or had hard
/// links, the kernel then passes the attributes to the caller but keeps its own link count.
///
/// The kernel then also keeps its size, owner and mode, so this skips a file if replication has changed
/// those.
void keep_kernel_link_count(const OperationParts& parts, InodeId id);

}  // namespace sluice::fuse::hard_links
