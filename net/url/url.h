// Network addresses and URLs (RFC 3986). Malformed input is Errc::invalid_argument. All
// functions are thread-safe.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "base/errors.h"

namespace sluice::net {

inline constexpr std::uint16_t kDefaultNodePort = 20202;

struct HostPort {
  std::string host;  ///< without brackets; empty means every local address
  std::uint16_t port = 0;
  bool loopback() const;
  /// "host:port" or "[v6]:port".
  std::string to_string() const;
};

/// An http or https URL.
struct Url {
  std::string scheme;
  std::string authority;   ///< host and optional port as written, without credentials
  HostPort address;        ///< the port is 0 if the URL has none
  std::string password;    ///< as written
  std::string path;        ///< as written
  bool is_origin = false;  ///< true if the URL has no credentials, path, query or fragment

  std::string origin() const { return scheme + "://" + authority; }
};

/// The error message does not repeat `text`, which can contain a secret.
Result<Url> parse_url(std::string_view text);
/// Parses "host:port", ":port" or "[v6]:port".
Result<HostPort> parse_host_port(std::string_view text);
/// Parses a node's URL, "http[s]://host[:port][/]".
Result<HostPort> parse_node_url(std::string_view text);
/// The PATH of "unix:PATH", which names a Unix socket. Empty for any other text.
std::string unix_socket_of(std::string_view text);
bool is_https(std::string_view url);
/// Returns the URL without its credentials and query, for use in messages.
std::string redact_url(std::string_view text);

/// Encodes all but unreserved characters and those in `keep`: "a/b.db" becomes "a%2Fb.db".
std::string percent_encode(std::string_view text, const char* keep = "");
Result<std::string> percent_decode(std::string_view text);

}  // namespace sluice::net
