// The settings for tokens, TLS and partial replicas.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "net/credentials.h"

namespace sluice {

struct Config;
struct ConfigError;
struct ConfigKey;

const std::vector<ConfigKey>& access_keys();
/// Call after the lease settings are complete.
void finish_access(Config& config, std::vector<ConfigError>& errors);

/// Returns the host of a candidate's advertised https:// URL if the certificate in `own` does not list it.
/// Other nodes then cannot connect to this one.
std::optional<std::string> host_missing_from_certificate(const Config& config, const net::Credentials& own);
inline constexpr const char* kWrongCertificateRemedy =
    "if it is another node's certificate, install this node's own; otherwise issue one that lists this host, "
    "or correct --advertise-url";

}  // namespace sluice
