// Issues X.509 certificates (RFC 5280) with ECDSA P-256 keys, for `sluice cluster cert`. Thread-safe.
#pragma once

#include <string>
#include <vector>

#include "base/errors.h"

namespace sluice::net {

/// Both in PEM.
struct KeyPair {
  std::string certificate;
  std::string key;
};

struct CertificateRequest {
  std::string common_name;         ///< at most 64 bytes
  std::vector<std::string> hosts;  ///< DNS names and IP addresses; without any, it is only for clients
  std::vector<std::string> uris;
  int days = 0;  ///< the certificate is valid from an hour ago, to allow for clock skew
};

/// Creates a self-signed authority.
KeyPair create_authority(int days);

/// Errc::invalid_argument if a host is malformed, or `authority` is not a matching certificate and key.
Result<KeyPair> issue_certificate(const KeyPair& authority, const CertificateRequest& request);

}  // namespace sluice::net
