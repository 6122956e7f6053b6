// The syntax of Compose's .env files (the package dotenv of compose-go). What Compose would take from its own
// environment, or would read differently than it looks, is refused.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/errors.h"

namespace sluice {

enum class Dollar : std::uint8_t {
  expands,  ///< $NAME and ${NAME:-DEFAULT} use the variables of earlier lines, and $$ is a dollar sign
  is_text,  ///< as for systemd's EnvironmentFile=, because a password may have one. ${ is refused
};

/// Returns NAME=VALUE for each variable, in order. Errc::invalid_argument begins with the number of the line,
/// and has no part of a value. Reads the environment.
Result<std::vector<std::string>> parse_dotenv(std::string_view text, Dollar dollar);

/// The line from which parse_dotenv(), Compose and systemd all get `variable`, which is NAME=VALUE.
std::string dotenv_line(std::string_view variable);

}  // namespace sluice
