// Lets Sluice run in place of LiteFS (docs/guides/migrate.md). All functions are thread-safe.
#pragma once

#include <string>
#include <vector>

#include "config/config.h"

namespace sluice {

/// The first of ./litefs.yml, ~/litefs.yml and /etc/litefs.yml that exists, or empty.
std::string find_litefs_config();
/// The defaults for a configuration file: those of LiteFS if the file's name contains "litefs".
Config defaults_for(const std::string& config_file);
/// Rewrites the flags of LiteFS, which may have a single dash, as Sluice's. Drops those without an effect.
/// Returns the flags that it has removed.
std::vector<std::string> translate_litefs_flags(std::vector<std::string>& arguments);

/// One warning for each variable of LiteFS that is set and that Sluice ignores.
std::vector<std::string> litefs_environment_warnings();

}  // namespace sluice
