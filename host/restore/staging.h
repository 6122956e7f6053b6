#pragma once

#include "host/restore/in_place.h"

namespace sluice::host {

/// The directory in which a restore in place collects the new content before it changes anything. A killed
/// restore leaves it behind, and the next one uses what is there. Not thread-safe.
class Staging {
 public:
  /// The least that it downloads of a database that the mount has.
  enum class Unit { database, page };

  /// It lies on the data's disk if this process can reach that, and otherwise in $TMPDIR or /var/tmp.
  /// Errc::in_use if another restore is running. The arguments outlive it.
  static Result<std::unique_ptr<Staging>> open(const NodeDescription& node, const WantedState& wanted,
                                               Unit unit);
  /// Removes the directory, unless keep() was called, or the node still needs it.
  ~Staging();

  /// The file with the content for `change`; empty if it needs none.
  std::string path_of(const Change& change) const;
  /// The changes whose content is not here yet, each content once.
  std::vector<Change> missing(const InPlacePlan& plan) const;
  /// Errc::no_space unless the disk can take the missing content, and then the changes themselves.
  Result<void> check_room(const InPlacePlan& plan, const PresentState& present) const;
  /// Checks the room, and gets the missing content. It copies a file that the mount has under another name,
  /// and downloads the rest.
  Result<void> fetch(const InPlacePlan& plan, const PresentState& present, Downloads& downloads);
  /// Adds the pages that have changed since fetch(). A database can then be missing() again.
  Result<void> refresh_pages(const InPlacePlan& plan, Downloads& downloads);
  /// After the stop and the last upload: does the same, and fails unless that completes them.
  Result<void> fetch_last_pages(const InPlacePlan& plan, const PresentState& present, Downloads& downloads);
  /// Call before NodeApi::begin_restore(). The node then ends that stop if this process cannot.
  Result<void> announce_stop() const;
  /// Stores the plan for NodeApi::switch_data(), and makes the content durable.
  Result<void> offer(const StoredPlan& plan) const;
  /// Returns true if the node has not accepted that plan, and now cannot.
  bool withdraw() const;
  /// Returns the directory, or an empty string if a repetition would not find it.
  std::string keep();

 private:
  Staging(const NodeDescription& node, const WantedState& wanted, Unit unit)
      : node_(node), wanted_(wanted), unit_(unit) {}
  Result<void> remove_leftovers() const;
  Result<void> fetch_pages(const Change& change, Downloads& downloads);
  Result<void> give_to_node(const std::string& path) const;
  std::uint64_t size_of(const Change& change) const;

  const NodeDescription& node_;
  const WantedState& wanted_;
  const Unit unit_;
  std::string directory_;
  UniqueFd lock_;
  std::map<std::string, Pos>
      patched_;  ///< the databases of which it has pages, with the state that they follow
};

}  // namespace sluice::host
