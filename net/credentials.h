#pragma once

#include <functional>
#include <memory>
#include <string>

#include "net/tls/tls_context.h"
#include "net/url/url.h"

namespace sluice::net {

/// The secrets with which a client connects to a node. Either may be absent.
struct Credentials {
  std::string token{};  ///< sent as "Authorization: Bearer"
  std::shared_ptr<const TlsContext> tls{};
  /// Optional. Dialer applies it to the other node's verified certificate.
  Result<void> (*check_peer)(const Certificate&) = nullptr;
};

/// Returns the current credentials, which change when their files do. Thread-safe; does not block.
using CredentialSource = std::function<Credentials()>;

/// Parses a node's URL and checks that it is https exactly if the client has TLS. A URL from a lease store or
/// another node therefore cannot turn encryption off. Errc::invalid_argument.
inline Result<HostPort> node_address(const std::string& url, const Credentials& credentials) {
  TRY_ASSIGN(HostPort address, parse_node_url(url));
  if (is_https(url) == (credentials.tls != nullptr)) return address;
  return make_error(Errc::invalid_argument,
                    url + (credentials.tls ? " does not use TLS, although --tls-ca is set; use https://"
                                           : " needs TLS; set --tls-ca, --tls-cert and --tls-key"));
}

}  // namespace sluice::net
