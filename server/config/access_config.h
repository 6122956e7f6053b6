// The settings for tokens, TLS and partial replicas.
#pragma once

#include <vector>

namespace sluice::server {

struct Config;
struct ConfigError;
struct ConfigKey;

const std::vector<ConfigKey>& access_keys();
/// Call after the lease settings are complete.
void finish_access(Config& config, std::vector<ConfigError>& errors);

}  // namespace sluice::server
