// The files of `sluice cluster cert` and `sluice cluster init`. Every write is atomic and durable, and
// replaces an existing file.
#pragma once

#include <sys/types.h>

#include <optional>
#include <string>

#include "config/grant.h"
#include "net/tls/certificate_authority.h"

namespace sluice::cli {

inline constexpr int kAuthorityDays = 7305;
inline constexpr int kCertificateDays = 1826;

/// Writes BASE.pem and BASE.key.
Result<void> write_key_pair(const std::string& base, const net::KeyPair& pair);
/// Reads BASE.pem and BASE.key. Returns nullopt if neither exists, and Errc::not_found if only one does.
Result<std::optional<net::KeyPair>> read_authority(const std::string& base);
/// Adds the loopback addresses to any `hosts`, so that commands can reach their own node.
net::CertificateRequest certificate_request(std::string name, std::vector<std::string> hosts,
                                            const Grant& grant, int days);

/// 192 random bits, as hexadecimal digits.
Result<std::string> random_token();

}  // namespace sluice::cli
