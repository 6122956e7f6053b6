// The history of a node's data, stored in DATA/timelines (decision 0018). A static primary begins a timeline
// at each start, so two copies of one disk never continue the same timeline.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "base/os.h"
#include "storage/types/ids.h"

namespace sluice::storage {

inline constexpr std::size_t kMaxTimelines = 4096;

/// The part of the history that replicas copy. All ids are random, and 0 means none.
struct Lineage {
  std::uint64_t root = 0;                  ///< the first timeline, which identifies the cluster
  std::vector<std::uint64_t> timelines{};  ///< the latest kMaxTimelines at most, oldest first
  std::uint64_t current() const { return timelines.empty() ? 0 : timelines.back(); }
  bool operator==(const Lineage&) const = default;
};

/// The TXIDs that a node had when it ended a timeline by beginning the next.
struct TimelineEnd {
  std::map<std::uint64_t, Txid> txids;  ///< by CRC-64 of the database name
  void set(std::string_view database, Txid txid);
  /// Returns 0 if the node did not have the database.
  Txid get(std::string_view database) const;
  /// The manifest's sequence number, stored under the empty name. 0 means unknown.
  void set_manifest(std::uint64_t sequence) { set("", Txid(sequence)); }
  std::uint64_t manifest() const { return get("").value(); }
  /// True if the node ended the timeline on a copied or restored disk. Stored under the name "/".
  void set_on_copy() { set("/", Txid(1)); }
  bool on_copy() const { return get("/") != Txid(0); }
};

/// Thread-safe. Only the constructor, begin() and save() do file I/O or wait for it.
class TimelineStore {
 public:
  /// A missing or unreadable file gives an empty history. The latter is logged.
  TimelineStore(FileSystem& fs, std::string path);

  Lineage lineage() const EXCLUDES(mutex_);
  /// Returns nullopt unless this node ended `timeline`.
  std::optional<TimelineEnd> end_of(std::uint64_t timeline) const EXCLUDES(mutex_);
  /// True if the operator has chosen the upstream node's data over this node's, until this node catches up.
  bool may_rewind() const EXCLUDES(mutex_);

  /// Durably ends the current timeline at `end` and begins another. Changes nothing on error. The node must
  /// not be following another node.
  Result<void> begin(TimelineEnd end) EXCLUDES(file_mutex_, mutex_);
  /// These two take effect at once, and become durable with the next save().
  void follow(const Lineage& upstream) EXCLUDES(mutex_);
  void set_may_rewind(bool allowed) EXCLUDES(mutex_);
  /// Writes pending changes, if any. Logs a failure: a full disk must not stop the node.
  void save() EXCLUDES(file_mutex_, mutex_);

 private:
  struct State {
    Lineage lineage;
    std::map<std::uint64_t, TimelineEnd> ends;
    bool may_rewind = false;
  };
  static Bytes encode(const State& state);
  static Result<State> parse(ByteView file);

  FileSystem& fs_;
  const std::string path_;
  Mutex file_mutex_ ACQUIRED_BEFORE(mutex_);
  mutable Mutex mutex_;
  State state_ GUARDED_BY(mutex_);
  bool unsaved_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::storage
