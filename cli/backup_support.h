// The flags of the commands that read a backup.
#pragma once

#include "cli/client_support.h"
#include "host/restore/backup_source.h"

namespace CLI {
class Option;
}

namespace sluice::cli {

/// Adds --backup-key-file to a command that reads a backup.
void add_key_option(CLI::App* command, std::string& key_file);

/// Adds --timestamp, whose value is then an RFC 3339 time.
CLI::Option* add_timestamp_option(CLI::App* command, std::string& timestamp, const std::string& help);

}  // namespace sluice::cli
