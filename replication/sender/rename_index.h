#pragma once

#include <deque>
#include <span>
#include <unordered_map>

#include "replication/database_filter.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::replication {

/// The renames between the databases of one replica, by name: those of the manifest, and the implied ones.
/// Not thread-safe.
class RenameIndex {
 public:
  /// Oldest first. The pointers last until refresh() returns true.
  using List = std::span<const storage::Rename* const>;

  /// Returns true if the renames have changed. Takes no lock unless the manifest has.
  bool refresh(const storage::Manifest& manifest, const DatabaseFilter& filter) {
    const storage::Manifest::Cursor end = manifest.end();
    if (std::exchange(seen_, end) == end) return false;
    auto renames = manifest.renames();
    if (renames == renames_) return false;
    renames_ = std::move(renames);
    from_.clear();
    to_.clear();
    for (const storage::Rename& rename : implied_) index(rename);
    for (const storage::Rename& rename : *renames_)
      if (filter.matches(rename.from) && filter.matches(rename.to)) index(rename);
    return true;
  }

  /// Notes that the replica has a database as `from`, at `txid`, which this node has as `to`. A failover has
  /// undone the replica's rename, or the manifest no longer lists this node's. Such a rename only orders the
  /// streams. Call it before any stream exists.
  const storage::Rename& add_implied(std::string from, Txid txid, std::string to, Txid to_txid) {
    implied_.push_back({0, std::move(from), txid, std::move(to), {{to_txid}}});
    renames_ = nullptr;
    seen_ = UINT64_MAX;
    return implied_.back();
  }
  static bool is_implied(const storage::Rename& rename) { return rename.first.commit == 0; }

  List from(std::string_view name) const { return find(from_, name); }
  List to(std::string_view name) const { return find(to_, name); }

 private:
  using Map = std::unordered_map<std::string_view, std::vector<const storage::Rename*>>;
  void index(const storage::Rename& rename) {
    from_[rename.from].push_back(&rename);
    to_[rename.to].push_back(&rename);
  }
  static List find(const Map& map, std::string_view name) {
    const auto it = map.empty() ? map.end() : map.find(name);
    return it == map.end() ? List() : List(it->second);
  }

  storage::Manifest::Cursor seen_ = 0;
  std::shared_ptr<const storage::Renames> renames_;
  std::deque<storage::Rename> implied_;
  Map from_;
  Map to_;
};

}  // namespace sluice::replication
