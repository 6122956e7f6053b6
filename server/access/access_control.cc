#include "server/access/access_control.h"

#include <fmt/format.h>
#include <strings.h>

#include <algorithm>

#include "net/bucket/signature.h"

namespace sluice::server {
namespace {

net::ServerResponse unauthorized(const std::string& message) {
  net::ServerResponse response = net::error_response(401, "unauthorized", message);
  response.headers["WWW-Authenticate"] = "Bearer";
  return response;
}

net::ServerResponse forbidden(const std::string& message) {
  return net::error_response(403, "forbidden", message);
}

Grant held_by(Grant grant, std::string_view identity) {
  grant.holder = net::sha256_hex(identity);
  return grant;
}

AccessControl::Decision identify_by_token(std::string_view authorization, const Secrets& secrets) {
  constexpr std::string_view kScheme = "Bearer ";
  if (authorization.starts_with(kScheme)) {
    const std::string_view given = authorization.substr(kScheme.size());
    // The access file comes first, so that it can limit the node's own token.
    for (const auto& [token, grant] : secrets.accepted)
      if (equal_constant_time(given, token)) return held_by(grant, token);
    if (!secrets.own.token.empty() && equal_constant_time(given, secrets.own.token))
      return Grant{AccessRole::admin};
  }
  return unauthorized(
      "wrong or missing token: send 'Authorization: Bearer TOKEN' (--token-file), with the "
      "node's own token or one from its --access-file; or run the command on the node, as its user and "
      "without --url");
}

}  // namespace

bool equal_constant_time(std::string_view a, std::string_view b) {
  unsigned difference = a.size() == b.size() ? 0U : 1U;
  for (std::size_t i = 0; i < a.size(); ++i) {
    const char other = b.empty() ? '\0' : b[i % b.size()];
    difference |= static_cast<unsigned>(static_cast<unsigned char>(a[i]) ^ static_cast<unsigned char>(other));
  }
  return difference == 0;
}

AccessControl::Decision AccessControl::decide(const net::ServerRequest& request,
                                              const Requirement& needed) const {
  // The status page makes only same-origin GET requests, for which browsers send no Origin.
  if (request.origin) return forbidden("the API refuses requests from web pages; send no Origin header");
  // A web page could otherwise point its own name at 127.0.0.1 and use the browser's user.
  if (identifies_local_users() && !is_own_host(request.host))
    return forbidden("the Host header does not name this node; use its address, or give it a --token-file");
  if (!needed.role) return Grant{};
  Decision decision = Grant{AccessRole::admin};
  if (identifies_local_users()) decision = identify_local_user(request);
  if (!secrets_.files().empty()) decision = identify_by_secret(request, needed.is_between_nodes);
  const Grant* const grant = std::get_if<Grant>(&decision);
  const auto& certificate = request.peer.certificate;
  if (grant != nullptr && !grant->includes(AccessRole::member) && certificate.has_value() && *certificate &&
      options_.is_revoked(**certificate))
    return forbidden("`sluice cluster revoke` has revoked this certificate's host name");
  if (grant == nullptr || grant->includes(*needed.role)) return decision;
  return forbidden(fmt::format("this request needs the role {}, but the credential has the role {}",
                               to_string(*needed.role), to_string(grant->role)));
}

AccessControl::Decision AccessControl::identify_local_user(const net::ServerRequest& request) const {
  const std::optional<std::uint32_t> user = request.peer.local_user;
  if (user == 0U || user == options_.own_user) return Grant{AccessRole::admin};
  return forbidden(
      "without a token, only root and the node's own user may make this request; run the command "
      "as one of them, or start the node with --token-file");
}

AccessControl::Decision AccessControl::identify_by_secret(const net::ServerRequest& request,
                                                          bool is_between_nodes) const {
  const std::shared_ptr<const Secrets> secrets = secrets_.current();
  if (!secrets->own.tls) return identify_by_token(request.authorization, *secrets);
  const net::Peer& peer = request.peer;
  // While a cluster changes to TLS, a client without TLS has the rights that it had before.
  if (!peer.uses_tls && secrets->own.is_tls_optional) {
    if (options_.insecure && !secrets_.files().has_tokens()) return Grant{AccessRole::admin};
    return identify_by_token(request.authorization, *secrets);
  }
  if (!peer.uses_tls)
    return forbidden("this node requires TLS; use https:// with --tls-ca, --tls-cert and --tls-key");
  if (peer.certificate.has_error()) return unauthorized(peer.certificate.error().message);
  const std::optional<net::Certificate>& certificate = *peer.certificate;
  if (certificate && !secrets->own.tls->trusts(certificate->anchor))
    return unauthorized(
        "the authority of the client's certificate has been removed; issue a new certificate");
  const bool has_tokens = secrets_.files().has_tokens();
  // Without WWW-Authenticate, because no token would help. The status page then asks for none.
  if (!certificate && (is_between_nodes || !has_tokens))
    return net::error_response(401, "unauthorized",
                               "the client sent no certificate; set --tls-cert and --tls-key, or import one "
                               "into the browser (docs/guides/monitoring.md, \"The status page\")");
  if (!certificate || (has_tokens && !request.authorization.empty()))
    return identify_by_token(request.authorization, *secrets);
  return identify_by_certificate(*certificate, *secrets);
}

AccessControl::Decision AccessControl::identify_by_certificate(const net::Certificate& certificate,
                                                               const Secrets& secrets) const {
  // The holder of this node's key can already act as this node.
  if (certificate.der == secrets.own.tls->certificate().der) return Grant{AccessRole::admin};
  const auto named = parse_grant_uris(certificate.uris);
  if (named.has_error()) return forbidden("the client's certificate is not valid: " + named.error().message);
  if (*named) return held_by(**named, certificate.names);
  // An authority may also sign for other services. A node that has tokens therefore trusts no bare
  // certificate.
  if (secrets_.files().has_tokens())
    return unauthorized(
        "the client's certificate names no role, so it must also send a token (--token-file)");
  return Grant{AccessRole::member};
}

bool AccessControl::is_own_host(const std::string& header) const {
  const auto url = net::parse_url("http://" + header);
  if (!url || !url->is_origin) return header.empty();  // browsers always send a Host
  return url->address.loopback() ||
         std::any_of(options_.hosts.begin(), options_.hosts.end(), [&url](const std::string& host) {
           return ::strcasecmp(host.c_str(), url->address.host.c_str()) == 0;
         });
}

}  // namespace sluice::server
