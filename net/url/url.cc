#include "net/url/url.h"

#include <arpa/inet.h>
#include <curl/curl.h>
#include <fmt/core.h>

#include <boost/url.hpp>
#include <optional>

#include "base/bytes.h"
#include "base/owned.h"

namespace sluice::net {
namespace {

namespace urls = boost::urls;

std::string_view without_brackets(std::string_view host) {
  return host.starts_with('[') && host.ends_with(']') ? host.substr(1, host.size() - 2) : host;
}

}  // namespace

bool HostPort::loopback() const {
  if (in_addr v4{}; ::inet_pton(AF_INET, host.c_str(), &v4) == 1) return ntohl(v4.s_addr) >> 24 == 127;
  return host == "localhost" || host == "::1";
}

std::string HostPort::to_string() const {
  return (host.find(':') == std::string::npos ? host : "[" + host + "]") + ":" + std::to_string(port);
}

// Boost.URL 1.81 cannot do this: it silently cuts a host name such as 10.0.0.1.example.com after the numbers.
Result<Url> parse_url(std::string_view text) {
  const Owned<CURLU, curl_url_cleanup> parsed(curl_url());
  const auto part = [&](CURLUPart which, const char* prefix = "") {
    char* value = nullptr;
    if (curl_url_get(parsed.get(), which, &value, 0) != CURLUE_OK) return std::string();
    const Owned<char, curl_free> owner(value);
    return std::string(prefix) + value;
  };
  if (!text.starts_with("http://") && !text.starts_with("https://"))
    return make_error(Errc::invalid_argument, "not a URL of the form http://host:port");
  CURLUcode code = curl_url_set(parsed.get(), CURLUPART_URL, std::string(text).c_str(), CURLU_PATH_AS_IS);
  if (code == CURLUE_OK && part(CURLUPART_PORT) == "0") code = CURLUE_BAD_PORT_NUMBER;
  if (code != CURLUE_OK)
    return make_error(Errc::invalid_argument, fmt::format("not a valid URL ({})", curl_url_strerror(code)));
  Url url;
  url.scheme = part(CURLUPART_SCHEME);
  url.address.host = std::string(without_brackets(part(CURLUPART_HOST))) + part(CURLUPART_ZONEID, "%");
  url.address.port = parse_integer<std::uint16_t>(part(CURLUPART_PORT)).value_or(0);
  url.authority = url.address.port != 0 ? url.address.to_string() : part(CURLUPART_HOST);
  url.password = part(CURLUPART_PASSWORD);
  url.path = part(CURLUPART_PATH);
  url.is_origin = url.path == "/" && text.find_first_of("@?#") == std::string_view::npos;
  return url;
}

Result<HostPort> parse_host_port(std::string_view text) {
  const std::size_t colon = text.rfind(':');
  const std::string_view host = without_brackets(text.substr(0, colon));
  const auto port =
      colon == std::string_view::npos ? std::nullopt : parse_integer<std::uint16_t>(text.substr(colon + 1));
  if (!port || (host.size() == colon && host.find_first_of(":[") != std::string_view::npos))
    return make_error(
        Errc::invalid_argument,
        fmt::format("'{}' is not host:port or [address]:port with a port from 0 to 65535", text));
  return HostPort{std::string(host), *port};
}

Result<HostPort> parse_node_url(std::string_view text) {
  auto url = parse_url(text);
  if (!url) return with_context(fmt::format("'{}'", text), url.error());
  if (!url->is_origin)
    return make_error(Errc::invalid_argument,
                      fmt::format("'{}' is not a URL of the form http://host:port", text));
  if (url->address.port == 0) url->address.port = kDefaultNodePort;
  return url->address;
}

std::string unix_socket_of(std::string_view text) {
  constexpr std::string_view kScheme = "unix:";
  return text.starts_with("unix:/") ? std::string(text.substr(kScheme.size())) : "";
}

bool is_https(std::string_view url) {
  const auto parsed = parse_url(url);
  return parsed && parsed->scheme == "https";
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
