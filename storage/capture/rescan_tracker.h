#pragma once

#include <bitset>
#include <string>

#include "storage/marker_store.h"

namespace sluice::storage {

/// Reasons why a database may differ from its change log in ways that no WAL or journal records. Several
/// reasons can apply at once.
enum class Rescan {
  unjournaled,  ///< the file was written without a journal
  replacing,    ///< an operation that replaces or removes the file is in progress
  replaced,     ///< a member of the file set was changed by a program other than SQLite
  other_file,   ///< with `replaced`: nothing is known of how the files relate to the logged content
  unobserved,   ///< an earlier process has left the marker, so clients may have written any page
  interrupted,  ///< a rescan failed midway, so the WAL cursor is meaningless
  unreadable,   ///< writes were skipped while the file was not a database
};

/// The pending rescan reasons of one database, and the marker that passes them to the next start. Not
/// thread-safe.
class RescanTracker {
 public:
  RescanTracker(const MarkerStore& markers, std::string name) : markers_(markers), name_(std::move(name)) {}

  bool has(Rescan reason) const { return reasons_[static_cast<std::size_t>(reason)]; }
  void set(Rescan reason, bool pending = true) { reasons_[static_cast<std::size_t>(reason)] = pending; }
  void clear(Rescan reason) { set(reason, false); }
  bool needs_full_rescan() const {
    return has(Rescan::replacing) || has(Rescan::replaced) || has(Rescan::interrupted);
  }
  bool has_uncaptured_writes() const { return has(Rescan::unjournaled) || needs_full_rescan(); }

  bool has_marker() const { return has_marker_; }
  /// Records whether the previous process left a marker.
  void restore_marker(bool exists) {
    has_marker_ = exists;
    set(Rescan::unobserved, exists);
  }
  /// Durable on return.
  Result<void> create_marker() {
    if (!has_marker_) TRY(markers_.create(Marker::rescan, name_));
    has_marker_ = true;
    return {};
  }
  /// All writes that the marker covers must be in the durable log.
  Result<void> remove_marker() {
    TRY(markers_.remove_unsynced(Marker::rescan, name_));
    has_marker_ = false;
    return {};
  }

 private:
  const MarkerStore& markers_;
  const std::string name_;
  std::bitset<static_cast<std::size_t>(Rescan::unreadable) + 1> reasons_;
  bool has_marker_ = false;
};

}  // namespace sluice::storage
