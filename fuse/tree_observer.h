// How the mount reports changes of names and of ordinary files to the node's role (docs/internals/files.md).
#pragma once

#include <cerrno>
#include <cstdint>
#include <memory>
#include <string>

namespace sluice::storage {
class TrackedFile;
}

namespace sluice::fuse {

class TreeQuorum;

enum class TreeAccess {
  writable,   ///< clients change names and ordinary files here
  ending,     ///< the primary is stepping down, and its successor would miss a change
  read_only,  ///< a replica; only write forwarding changes them
};

/// For the operations on names, owners and modes. Thread-safe. No function sends a request to the mount.
class TreeObserver {
 public:
  virtual ~TreeObserver() = default;

  virtual TreeAccess access() const { return TreeAccess::writable; }
  /// False if clients may not remove, rename or replace the ordinary file, directory or symbolic link `path`.
  virtual bool may_remove(const std::string& /*path*/) const { return true; }
  /// Called after anything at `path` may have appeared or disappeared.
  virtual void entry_changed(const std::string& /*path*/) {}
  /// The same for both names of a rename, which other nodes must learn together.
  virtual void entry_moved(const std::string& /*from*/, const std::string& /*to*/) {}
  /// Called after the owner, the mode or an extended attribute of `path` has changed.
  virtual void attributes_changed(const std::string& /*path*/) {}
  /// With nullptr, no change of a name, an owner or a mode waits for other nodes.
  virtual TreeQuorum* quorum() { return nullptr; }
};

/// The occasion on which an ordinary file's content is published.
enum class Publication {
  periodic,  ///< a program still has it open, and nothing waits for the quorum
  paced,     ///< a program has written much, and waits until the quorum has all files
  closed,    ///< also for a rename. The caller waits for the quorum if each call does (TreeQuorum::Waits)
  released,  ///< like `closed`, but no call waits, so the next writer may have begun to rewrite it
  synced,  ///< the caller waits until this disk and the quorum have all files, even if this one is unchanged
  withdrawn,  ///< a replica undoes the emptying of the file, and the outcome is Published::read_only
};
inline bool is_awaited(Publication occasion) {
  return occasion != Publication::periodic && occasion != Publication::released;
}
inline bool is_open(Publication occasion) {
  return occasion == Publication::periodic || occasion == Publication::paced;
}

/// The outcome of a publication.
enum class Published {
  yes,          ///< or there was nothing to publish
  no_primary,   ///< no primary can take the file now, so the caller may try again
  not_durable,  ///< the primary has the version, but a failover can still lose it
  outdated,     ///< another node has changed the file while a client here was modifying it
  read_only,    ///< this node may not change files
  no_space,
  failed,
};
/// What the client's call returns.
inline int to_errno(Published result) {
  if (result == Published::yes) return 0;
  if (result == Published::read_only) return EROFS;
  return result == Published::no_space ? ENOSPC : EIO;
}

/// For FilePublisher. Thread-safe.
class FileObserver {
 public:
  virtual ~FileObserver() = default;

  /// Publishes the content of an ordinary file. Blocks, and does not run on a FUSE worker.
  virtual Published publish(const std::shared_ptr<storage::TrackedFile>& /*file*/, Publication) {
    return Published::yes;
  }
  /// False if a close need not wait for the publication, because no application runs on another node.
  virtual bool publishes_at_close() const { return true; }
  /// Counts the commits and closes that have published all files, and that wait for them as far as anything
  /// does.
  virtual std::uint64_t file_commits() const { return 0; }
  /// True if the fsync of a directory must call sync_tree(). Does not block.
  virtual bool has_unsynced_tree() const { return false; }
  /// Publishes all files, and waits until this disk and the quorum of `path` have the whole tree. Like
  /// publish().
  virtual Published sync_tree(const std::string& /*path*/) { return Published::yes; }
};

}  // namespace sluice::fuse
