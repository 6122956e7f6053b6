// What `protect` and `undo` do with the application's settings (decision 0057). The functions block.
#pragma once

#include "backup/archive/settings.h"
#include "process/systemd.h"

namespace sluice::host {

/// The files and directories outside `directory` that probably have settings of the `service`, or of the
/// Compose project at `compose` if that is not empty.
std::vector<std::string> suggest_settings(const Unit& service, const std::string& compose,
                                          const std::string& directory);

/// On a new machine: those of the `stored` files that it lacks, or has with other content. It asks before it
/// replaces a file, unless `is_confirmed`. Errc::invalid_argument if it cannot ask, or if the `named` paths
/// do not include all that are stored.
Result<backup::Settings> choose_settings(backup::Settings stored, const std::vector<std::string>& named,
                                         bool is_confirmed);
/// Writes the `chosen` files, after copying the present ones below `place_aside`.
Result<void> restore_settings(const backup::Settings& chosen, const std::string& place_aside);

/// Names the `former` files that differ now. Unless `data_dir` is empty, it puts copies there.
Result<void> show_former_settings(const backup::Settings& former, const std::string& data_dir);

}  // namespace sluice::host
