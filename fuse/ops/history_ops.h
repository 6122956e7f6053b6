#pragma once

#include <map>
#include <optional>
#include <string>

#include "base/thread_pool.h"
#include "fuse/files/backing_tree.h"
#include "fuse/history_source.h"
#include "fuse/ops/dispatcher.h"

namespace sluice::fuse {

/// Answers the requests below kHistoryName, which is read-only and not listed. Its nodes are not in the inode
/// table and do not survive a hot restart, after which open files fail with ESTALE. Thread-safe.
class HistoryOps {
 public:
  /// Without a `source`, the mount has no such directory.
  HistoryOps(HistorySource* source, const BackingTree& tree, Dispatcher& dispatcher);

  /// The inode table never has this many slots.
  static bool owns(InodeId node) { return (node.value() & kOwnedBit) != 0; }
  /// True for names below the directory, and for the directory itself unless a real file has its name.
  bool owns(InodeId parent, std::string_view name) const;

  void lookup(Request request, InodeId parent, const std::string& name);
  void forget(InodeId node, std::uint64_t lookups) EXCLUDES(mutex_);
  void getattr(Request request, InodeId id);
  void readlink(Request request, InodeId id);
  void open(Request request, InodeId id, int flags);
  void read(Request request, InodeId id, std::size_t size, std::uint64_t offset);
  void readdir(Request request, InodeId id, std::size_t size, std::uint64_t offset);

 private:
  static constexpr std::uint64_t kOwnedBit = std::uint64_t{1} << 31;
  /// The time is nullopt for kHistoryName itself. `parent` keeps two spellings of one time apart, because the
  /// kernel allows a directory only one name.
  struct Place {
    InodeId parent;
    std::string name;
    std::optional<std::int64_t> time_ms;
    std::string path;
  };
  struct Node {
    Place place;
    HistoryEntry entry;
    std::uint64_t lookups = 0;
    std::vector<std::string> listing{};  ///< from the last READDIR at offset 0
  };

  std::optional<Node> find(InodeId id) const EXCLUDES(mutex_);
  Result<std::vector<std::string>> names_in(const Place& place);
  Result<HistoryEntry> resolve(const Place& place) EXCLUDES(mutex_);
  void answer_entry(Request& request, const Place& place, const HistoryEntry& entry) EXCLUDES(mutex_);
  /// Runs `task` on a thread that may wait for the backup's store.
  void park(Request request, std::function<void(Request&)> task);

  HistorySource* const source_;
  const BackingTree& tree_;
  Dispatcher& dispatcher_;
  mutable Mutex mutex_{"HistoryOps"};
  std::uint64_t next_id_ GUARDED_BY(mutex_);
  std::map<InodeId, Node> nodes_ GUARDED_BY(mutex_);
  std::map<std::pair<InodeId, std::string>, InodeId> names_ GUARDED_BY(mutex_);
  ThreadPool pool_{"history", 4};
};

}  // namespace sluice::fuse
