#pragma once

#include <vector>

#include "backup/archive/policy.h"
#include "backup/store/location.h"

namespace sluice {

struct Config;
struct ConfigError;
struct ConfigKey;

struct BackupConfig {
  std::vector<backup::Location> locations;
  std::string urls;       ///< as they were given, one on each line
  std::string first_url;  ///< the first of them
  std::optional<backup::Location> restore_from;
  std::optional<std::int64_t> restore_time_ms;  ///< for restore_from; nullopt: the latest state
  bool restores_unencrypted = false;            ///< restore_from is read without the key
  std::optional<backup::Location> follow;
  std::int64_t follow_interval_ms = 0;  ///< see backup::Follower::Options
  std::string key_file;                 ///< empty: no encryption
  std::string credentials_file;         ///< see use_credentials_file()
  backup::Policy policy;
  std::int64_t stop_timeout_ms = 30'000;
};

/// The settings of the section `backup`.
const std::vector<ConfigKey>& backup_keys();
/// Adds the errors of backup locations that conflict with each other or with the node's directories.
void finish_backup(const Config& config, std::vector<ConfigError>& errors);

}  // namespace sluice
