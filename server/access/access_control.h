#pragma once

#include <variant>

#include "net/http_server.h"
#include "server/access/secret_store.h"

namespace sluice::server {

struct AccessOptions {
  bool insecure = false;             ///< without secrets, every client is an administrator
  std::uint32_t own_user = 0;        ///< the daemon's user id
  std::vector<std::string> hosts{};  ///< this node's names, for the Host header; loopback is implied
  /// Asked for each client certificate with a lesser role than member. Must not block.
  std::function<bool(const net::Certificate&)> is_revoked = [](const net::Certificate&) { return false; };
};

/// The credential that an endpoint needs.
struct Requirement {
  std::optional<AccessRole> role;  ///< nullopt: none
  bool is_between_nodes = false;   ///< with TLS, a token is not enough
};

/// Decides whether a client may make an API request. It is the only place that does (I16). Thread-safe; does
/// not block.
class AccessControl {
 public:
  using Decision = std::variant<Grant, net::ServerResponse>;

  /// `secrets` must outlive it.
  AccessControl(const SecretStore& secrets, AccessOptions options)
      : secrets_(secrets), options_(std::move(options)) {}

  /// Returns the client's grant, or a 401 or 403 response with the cause and the remedy. If `needed` names no
  /// role, the grant is the default one.
  Decision decide(const net::ServerRequest& request, const Requirement& needed) const;
  /// True if decide() needs net::Peer::local_user.
  bool identifies_local_users() const { return secrets_.files().empty() && !options_.insecure; }

 private:
  Decision identify_local_user(const net::ServerRequest& request) const;
  Decision identify_by_secret(const net::ServerRequest& request, bool is_between_nodes) const;
  Decision identify_by_certificate(const net::Certificate& certificate, const Secrets& secrets) const;
  bool is_own_host(const std::string& header) const;

  const SecretStore& secrets_;
  const AccessOptions options_;
};

/// Compares in a time that does not depend on the position of the first difference.
bool equal_constant_time(std::string_view a, std::string_view b);

}  // namespace sluice::server
