// Replaces live data by a state from the backup, for `sluice undo` and `sluice restore --in-place`
// (docs/internals/operations.md).
#pragma once

#include "api/in_place/stored_plan.h"
#include "host/node_api.h"

namespace sluice::host {

/// Where the wanted bytes come from. The functions block, and verify what they deliver.
class Downloads {
 public:
  /// Gets a file's index, and a function that writes its content to an empty file. Thread-safe.
  using Save = FunctionRef<Result<void>(std::size_t, FunctionRef<Result<void>(int fd)> fill)>;

  virtual ~Downloads() = default;
  /// Writes the database with this path in the mount to the file `output`. It may resume an earlier download.
  virtual Result<void> database(const std::string& path, const std::string& output) = 0;
  /// Adds to the file `output` (see kPagesSuffix) the wanted content of the pages that differ in the backup's
  /// latest state, and returns that state's position. nullopt if the whole database is needed, or costs
  /// little more.
  virtual Result<std::optional<Pos>> changed_pages(const std::string& path, const std::string& output) = 0;
  /// True if the backup has no later state of that database than the wanted one. Thread-safe.
  virtual Result<bool> is_latest(const std::string& path) = 0;
  virtual Result<void> files(const std::vector<storage::FileVersion>& files, Save save) = 0;
  /// True once the user wants the command to end.
  virtual bool is_interrupted() const = 0;
};

/// What happens to the application and other clients while the data changes.
enum class Writers {
  stopped,
  running,
  kept_out_by_node,  ///< it has an unfinished undo; otherwise nothing is changed
};

struct InPlaceOptions {
  bool is_dry_run = false;
  /// Reads all data to find damage, waits only briefly for the present state's upload, and goes on without
  /// it.
  bool force = false;
  Writers writers = Writers::stopped;
  std::string way_back{};  ///< is printed before the time of the present state
  /// Only says how much differs.
  bool only_counts = false;
  /// If set, it runs once all is downloaded, and must call `stop`, which stops the application and gets what
  /// that has changed last. The data changes when it returns, unless it returns an error.
  using AroundStop = std::function<Result<void>(const std::function<Result<void>()>& stop)>;
  AroundStop around_stop{};
};

/// Downloads the differences while the application runs, stops it, and lets the node make the changes. After
/// an error, either the data is unchanged and the application runs, or the error says who finishes the job.
Result<void> restore_in_place(NodeApi& node, const WantedState& wanted, Downloads& downloads,
                              const InPlaceOptions& options);

}  // namespace sluice::host
