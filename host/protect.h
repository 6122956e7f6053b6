// `sluice protect` and `sluice unprotect` (decision 0051). Each observes the machine, makes a plan, and then
// runs its steps. Only one of them may run at a time. Call them before any other thread exists.
#pragma once

#include "host/machine.h"
#include "host/setup_arguments.h"

namespace sluice::host {

struct ProtectArguments : SetupArguments {
  std::string compose;  ///< the project's directory or file
  std::string key_file;
  std::string new_config_text;         ///< if set, it replaces the sluice.yml of an existing instance
  backup::Settings restored_settings;  ///< the files that a new machine gets
  bool takes_later_uploads = false;    ///< instead of the last restore point
  bool is_confirmed = false;           ///< by --yes
  bool is_dry_run = false;
};

/// After an error, the data and the application are as they were, unless the error says otherwise.
Result<void> protect(Machine& machine, ProtectArguments arguments);
Result<void> unprotect(Machine& machine, const std::string& name_or_path, bool is_dry_run);

}  // namespace sluice::host
