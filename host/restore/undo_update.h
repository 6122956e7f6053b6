// `sluice undo update` (decision 0057): an undo to the point before the last update, with one more step for
// the application's version.
#pragma once

#include "backup/archive/history.h"
#include "host/restore/restore.h"

namespace sluice::host {

/// The word that names that point.
inline constexpr const char* kLastUpdate = "update";

struct UpdatePlan {
  backup::Update update;
  std::map<std::string, std::int64_t>
      times_ms;  ///< the label of the point, for each instance that has to return
};
/// `histories` has the instance `chosen`, and the other volumes of its project. Unless `force` is set, it
/// refuses if one of them cannot return, or if the project has `other_data`. Pure.
Result<UpdatePlan> plan_update_undo(const std::string& chosen,
                                    const std::map<std::string, backup::History>& histories,
                                    std::set<std::string> other_data, bool force);

/// Call it before any other thread exists.
Result<void> undo_update(const RestoreArguments& arguments);

}  // namespace sluice::host
