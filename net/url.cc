#include "net/url.h"

#include <fmt/core.h>

#include <boost/url.hpp>
#include <optional>

#include "base/bytes.h"

namespace sluice::net {
namespace {

namespace urls = boost::urls;

// Boost 1.81 accepts ports that are out of range or not numbers.
std::optional<std::uint16_t> parse_port(std::string_view text) {
  return parse_integer<std::uint16_t>(text);
}

}  // namespace

bool HostPort::loopback() const {
  if (const auto v4 = urls::parse_ipv4_address(host)) return v4->is_loopback();
  return host == "localhost" || host == "::1";
}

std::string HostPort::to_string() const {
  return (host.find(':') == std::string::npos ? host : "[" + host + "]") + ":" + std::to_string(port);
}

Result<Url> parse_url(std::string_view text) {
  const auto parsed = urls::parse_uri(text);
  if (!parsed || (parsed->scheme() != "http" && parsed->scheme() != "https") ||
      parsed->encoded_host().empty() || (parsed->has_port() && parse_port(parsed->port()).value_or(0) == 0))
    return make_error(Errc::invalid_argument, "not a URL of the form http://HOST:PORT or https://HOST:PORT");
  Url url;
  url.scheme = parsed->scheme();
  url.authority = parsed->encoded_host_and_port();
  url.address = {parsed->host_address(), parse_port(parsed->port()).value_or(0)};
  url.password = parsed->encoded_password();
  url.path = parsed->encoded_path();
  url.is_origin =
      !parsed->has_userinfo() && url.path.size() <= 1 && !parsed->has_query() && !parsed->has_fragment();
  return url;
}

Result<HostPort> parse_host_port(std::string_view text) {
  const auto parsed = urls::parse_authority(text);
  const auto port = parsed && !parsed->has_userinfo() ? parse_port(parsed->port()) : std::nullopt;
  if (!port)
    return make_error(
        Errc::invalid_argument,
        fmt::format("'{}' is not host:port or [address]:port with a port from 0 to 65535", text));
  return HostPort{parsed->host_address(), *port};
}

Result<HostPort> parse_node_url(std::string_view text) {
  auto url = parse_url(text);
  if (!url || !url->is_origin)
    return make_error(Errc::invalid_argument,
                      fmt::format("'{}' is not a URL of the form http://host:port", text));
  if (url->scheme == "https")
    return make_error(Errc::unsupported,
                      fmt::format("'{}': TLS is not available yet; use http:// on a trusted network", text));
  if (url->address.port == 0) url->address.port = kDefaultNodePort;
  return url->address;
}

std::string redact_url(std::string_view text) {
  const auto url = parse_url(text);
  if (!url) return "(not a URL)";
  return url->origin() + (url->path == "/" ? "" : url->path);
}

std::string percent_encode(std::string_view text, const char* keep) {
  return urls::encode(text, urls::unreserved_chars + urls::grammar::lut_chars(keep));
}

Result<std::string> percent_decode(std::string_view text) {
  const auto encoded = urls::make_pct_string_view(text);
  if (!encoded) return make_error(Errc::invalid_argument, "a percent sign is not followed by two hex digits");
  return encoded->decode();
}

}  // namespace sluice::net
