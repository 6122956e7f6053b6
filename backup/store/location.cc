#include "backup/store/location.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>

#include "backup/store/bucket_store.h"
#include "backup/store/encrypting_store.h"
#include "backup/store/file_store.h"
#include "base/utf8.h"
#include "net/url/url.h"

namespace sluice::backup {
namespace {

struct OptionRule {
  std::string_view name;
  bool has_slashes;
  bool is_switch;
  bool needs_s3;
};
constexpr std::array<OptionRule, 10> kOptions{{{"endpoint", false, false, false},
                                               {"region", false, false, true},
                                               {"force-path-style", false, true, true},
                                               {"conditional-writes", false, true, true},
                                               {"storage-class", false, false, false},
                                               {"sse", false, false, true},
                                               {"sse-kms-key-id", true, false, true},
                                               {"sse-customer-key-file", true, false, true},
                                               {"ca-file", true, false, false},
                                               {"limit-upload", false, false, false}}};
/// Users paste this endpoint as it is. The paths of other endpoints need encoding in the last option.
constexpr std::string_view kSupabasePath = "/storage/v1/s3";

Error bad_url(const std::string& what) {
  return make_error(Errc::invalid_argument, what);
}

/// A '%' that begins no escape stands for itself.
std::string decoded(std::string_view text) {
  auto result = net::percent_decode(text);
  return result.has_value() ? std::move(*result) : std::string(text);
}

/// Adds one NAME=VALUE pair. For the last pair, also moves a trailing "/NAME" to `path`.
Result<void> add_option(Location& location, std::string_view pair, bool is_last, std::string& path) {
  const std::size_t equals = pair.find('=');
  const std::string_view name = pair.substr(0, equals);
  const auto* const rule = std::ranges::find(kOptions, name, &OptionRule::name);
  if (rule == kOptions.end() || equals == std::string_view::npos) {
    std::string known;
    for (const OptionRule& option : kOptions)
      known += fmt::format("{}{}", known.empty() ? "" : ", ", option.name);
    return bad_url(fmt::format("'{}' is not an option of a backup URL; use NAME=VALUE with {}", name, known));
  }
  if (rule->needs_s3 && location.scheme != "s3")
    return bad_url(fmt::format("only s3:// has the option {}", name));
  std::string_view value = pair.substr(equals + 1);
  const std::size_t scheme = value.find("://");
  std::size_t slash = value.find('/', scheme == std::string_view::npos ? 0 : scheme + 3);
  if (slash != std::string_view::npos && name == "endpoint" && value.substr(slash).starts_with(kSupabasePath))
    slash = value.find('/', slash + kSupabasePath.size());
  if (is_last && !rule->has_slashes && slash != std::string_view::npos) {
    path += value.substr(slash);
    value = value.substr(0, slash);
  }
  if (rule->is_switch && value != "true" && value != "false")
    return bad_url(fmt::format("{} must be true or false", name));
  constexpr std::uint32_t kLowestLimit = 16;  // with less, a part of 8 MiB could not end in time
  if (name == "limit-upload" && parse_integer<std::uint32_t>(value).value_or(0) < kLowestLimit)
    return bad_url("limit-upload must be a number of KiB a second, and at least 16");
  location.options[std::string(name)] = decoded(value);
  return {};
}

/// Drops empty components.
Result<std::string> normal_path(const std::string& path) {
  std::string normal;
  for (std::size_t at = 0; at < path.size();) {
    const std::size_t end = std::min(path.find('/', at), path.size());
    const std::string component = path.substr(at, end - at);
    if (component == "." || component == "..")
      return bad_url("the path of a backup URL must not contain . or ..");
    if (!component.empty()) normal += "/" + component;
    at = end + 1;
  }
  return normal;
}

}  // namespace

Result<Location> Location::parse(std::string_view url) {
  constexpr std::string_view kFile = "file:///";
  Location location;
  location.scheme = url.substr(0, url.find("://"));
  if (url.starts_with(kFile)) {
    TRY_ASSIGN(location.path, normal_path(decoded(url.substr(kFile.size()))));
    if (location.path.empty())
      return bad_url("a backup needs its own directory, such as file:///var/backups/sluice");
    if (url.find('?') != std::string_view::npos)
      return bad_url("a directory has no options; remove the ? and what follows it");
    return location;
  }
  if (location.scheme == url ||
      (location.scheme != "s3" && location.scheme != "gs" && location.scheme != "abs"))
    return bad_url(
        "a backup URL is s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, abs://ACCOUNT@CONTAINER/PREFIX or "
        "file:///DIRECTORY (three slashes after file:)");
  url.remove_prefix(location.scheme.size() + 3);
  const std::string_view address = url.substr(0, url.find('?'));
  location.bucket = address.substr(0, address.find('/'));
  std::string path(address.substr(location.bucket.size()));
  if (location.scheme == "abs") {
    const std::size_t at = location.bucket.find('@');
    if (at == std::string::npos || at == 0) return bad_url("abs:// is followed by ACCOUNT@CONTAINER");
    location.account = location.bucket.substr(0, at);
    location.bucket.erase(0, at + 1);
  }
  if ((location.account + location.bucket).find_first_of("@:") != std::string::npos)
    return bad_url(location.scheme +
                   ":// is followed by the bucket; pass the host as ?endpoint=URL, and credentials in the "
                   "environment");
  if (location.bucket.empty()) return bad_url("the backup URL has no bucket");
  for (std::size_t at = address.size() + 1; at < url.size();) {
    const std::size_t end = std::min(url.find('&', at), url.size());
    TRY(add_option(location, url.substr(at, end - at), end == url.size(), path));
    at = end + 1;
  }
  TRY_ASSIGN(location.path, normal_path(decoded(path)));
  location.path.erase(0, 1);
  return location;
}

std::string Location::url() const {
  if (bucket.empty()) return "file://" + path;
  return fmt::format("{}://{}{}{}{}{}", scheme, account, account.empty() ? "" : "@", bucket,
                     path.empty() ? "" : "/", path);
}

std::uint64_t Location::upload_limit() const {
  return parse_integer<std::uint64_t>(option("limit-upload")).value_or(0) << 10;
}

std::string Location::option(const std::string& name) const {
  const auto found = options.find(name);
  return found == options.end() ? std::string() : found->second;
}

Result<std::unique_ptr<ObjectStore>> open_store(const Location& location, int attempts,
                                                const Result<Keys>& keys) {
  TRY_ASSIGN(auto store,
             location.bucket.empty() ? open_file_store(location) : open_bucket_store(location, attempts));
  return with_encryption(std::move(store), location.is_root ? "" : key_of_name(location.path) + "/", keys);
}

std::string key_of_name(std::string_view name) {
  const bool utf8 = is_utf8(name);
  std::string key;
  for (const char c : name) {
    const auto byte = static_cast<unsigned char>(c);
    const bool plain = c != '%' && byte >= 0x20 && byte != 0x7f && (utf8 || byte < 0x80);
    key += plain ? std::string(1, c) : fmt::format("%{:02X}", byte);
  }
  if (is_reserved_directory(key.substr(0, key.find('/')))) key.replace(0, 1, "%2E");
  return key;
}

}  // namespace sluice::backup
