// Turns an open file from an ordinary file into a database, and back (decision 0049). The rule is that a file
// becomes a database only if SQLite uses it, or if its pages hold all of its bytes.
#pragma once

#include <atomic>

#include "base/mutex.h"
#include "fuse/ops/ops_base.h"

namespace sluice::fuse {

/// Thread-safe. NameResolver notices SQLite's lookups and side files; this class has the other events.
class KindChanges : OpsBase {
 public:
  using Then = FilePublisher::Then;

  explicit KindChanges(const OpsBase& base) : OpsBase(base) {}

  /// Call before `writer` writes `data` at offset 0. Returns true if that shows SQLite to be the writer of a
  /// plain file, which is then a database.
  bool before_first_page(const NodeView& node, const OpenFile& writer, ByteView data);
  /// Call when a writer closes a descriptor. On the primary, a file that it has written is afterwards a
  /// database exactly if it fits in pages. Continues with `then` once the quorum has that change.
  void before_flush(Request request, InodeId id, HandleId handle, const Then& then);
  /// On the primary, makes a database of each complete copy that its writer keeps open, as a close would. A
  /// replica could not open it as an ordinary file in WAL mode. Blocks on disk.
  void adopt_open_copies();
  /// Call before the release of `file`. If no change log has taken over, its node becomes ordinary again.
  void before_release(const NodeView& node, const OpenFile& file);

  /// Call when `thread` asks to empty a file by its path, which is also how the kernel reports O_TRUNC.
  void note_emptying(InodeId id, pid_t thread);
  /// Call once that is allowed for a database. Returns true if the client has opened it write-only, as cp
  /// does. The database then lasts until before_flush(), so that a copy replaces it in one step.
  bool expects_copy(InodeId id);
  /// Otherwise this ends the database, and leaves an empty ordinary file.
  void empty_database(Request request, const NodeView& node, const Then& then);

 private:
  using Change = std::function<int(Observer&, const Op&)>;

  void run(Request request, const NodeView& node, Change change, const Then& then);
  void adopt(Observer& observer, InodeId id) EXCLUDES(adoption_mutex_);
  void make_database(const NodeView& node, storage::ByteRange rewritten);
  int end_database(Observer& observer, const Op& removal, const NodeView& node, FunctionRef<int()> perform);
  void make_ordinary(const NodeView& node, bool has_changed);

  Mutex adoption_mutex_{"KindChanges.adoption"};
  std::atomic<InodeId> adopting_{};  ///< a close of this file waits for adopt()
};

}  // namespace sluice::fuse
