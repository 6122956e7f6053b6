// Implementations of ConfigKey::set that several sections share. `path` leads from Config to the setting:
// set_text<&Config::lease, &LeaseConfig::key> sets config.lease.key.
#pragma once

#include "config/config.h"

namespace sluice {

/// The mistake in a value, if there is one.
using Message = std::optional<std::string>;

template <auto... path>
auto& setting(Config& config) {
  return (config.*....*path);  // a fold of the operator .*
}

template <auto... path>
Message set_text(Config& config, const std::string& value) {
  setting<path...>(config) = value;
  return std::nullopt;
}

template <auto... path>
Message set_bool(Config& config, const std::string& value) {
  const auto parsed = parse_bool(value);
  if (!parsed) return "'" + value + "' is neither true nor false";
  setting<path...>(config) = *parsed;
  return std::nullopt;
}

}  // namespace sluice
