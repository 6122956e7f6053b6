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
  bool is_tls_optional = false;  ///< the cluster is changing to TLS

  /// The context for a connection to `url`, or nullptr for plain text. Unless TLS is optional, an http URL
  /// gets TLS too, so that a URL from a lease store or another node cannot turn encryption off.
  std::shared_ptr<const TlsContext> tls_for(const std::string& url) const {
    return is_tls_optional && !is_https(url) ? nullptr : tls;
  }
};

/// Returns the current credentials, which change when their files do. Thread-safe; does not block.
using CredentialSource = std::function<Credentials()>;

/// Parses a node's URL. Errc::invalid_argument, also for an https URL if the client has no TLS.
inline Result<HostPort> node_address(const std::string& url, const Credentials& credentials) {
  TRY_ASSIGN(HostPort address, parse_node_url(url));
  if (!is_https(url) || credentials.tls != nullptr) return address;
  return make_error(Errc::invalid_argument, url + " needs TLS; set --tls-ca, --tls-cert and --tls-key");
}

}  // namespace sluice::net
