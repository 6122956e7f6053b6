// The flags that describe a node.
#pragma once

#include "cli/commands.h"
#include "config/mount_arguments.h"
#include "host/setup_arguments.h"

namespace sluice::cli {

/// Adds MOUNTPOINT, --config, --set and the flags of config_keys().
void add_mount_options(CLI::App* command, MountArguments& arguments);
/// Adds --keep-within, --keep-daily and so on.
void add_retention_options(CLI::App* command, host::RetentionArguments& arguments);
/// Adds the options that both `cluster init` and `protect` have.
void add_setup_options(CLI::App* command, host::SetupArguments& arguments);

/// Adds --heartbeat-url and --alert-command.
void add_alert_options(CLI::App* command, host::AlertArguments& arguments);

}  // namespace sluice::cli
