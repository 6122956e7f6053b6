#include "backup/store/backup_url.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>

#include "net/url/url.h"

namespace sluice::backup {
namespace {

struct OptionRule {
  std::string_view name;
  bool has_slashes;
  bool is_switch;
  bool needs_s3;
};
constexpr std::array<OptionRule, 11> kOptions{{{"endpoint", false, false, false},
                                               {"region", false, false, true},
                                               {"force-path-style", false, true, true},
                                               {"conditional-writes", false, true, true},
                                               {"remove-former-versions", false, true, true},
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

/// What a URL may name.
enum class Names { whole_backup, anything };

/// A '%' that begins no escape stands for itself.
std::string decoded(std::string_view text) {
  auto result = net::percent_decode(text);
  return result.has_value() ? std::move(*result) : std::string(text);
}

/// `text` is probably left over from the place where the URL was copied.
Error stray_text(std::string_view what, std::string_view text) {
  std::string encoded;
  for (const char c : text) encoded += fmt::format("%{:02X}", static_cast<unsigned char>(c));
  return bad_url(fmt::format("the backup URL has {}; remove it, or write it as {} if it is part of a name",
                             what, encoded));
}

/// Refuses what the user cannot see. A space in the middle of a name is visible.
Result<void> check_visible(std::string_view url) {
  for (std::size_t at = 0; at < url.size(); ++at) {
    const std::string_view one = url.substr(at, 1);
    if (one == "\r") return stray_text("a carriage return, as from a file that was saved on Windows", one);
    if (one < " " || one == "\x7f") return stray_text("a tab, a line end or another control character", one);
    const bool is_at_edge = at == 0 || url[at - 1] == '/' || at + 1 == url.size() || url[at + 1] == '/' ||
                            url[at + 1] == '?' || url[at + 1] == '&';
    if (one == " " && is_at_edge) return stray_text("a space before or after a name", one);
  }
  // No-break spaces, the soft hyphen, the zero-width space, direction marks, line separators, the word joiner
  // and the byte order mark.
  for (const std::string_view unseen :
       {"\u00a0", "\u202f", "\u00ad", "\u200b", "\u200e", "\u200f", "\u2028", "\u2029", "\u2060", "\ufeff"})
    if (url.find(unseen) != std::string_view::npos) return stray_text("an invisible character", unseen);
  if (url.find('#') != std::string_view::npos)
    return stray_text("a #, which begins a fragment or a comment", "#");
  return {};
}

/// Refuses a `path`, as it is written, in which something else seems to have become part of a name.
Result<void> check_written_path(std::string_view path) {
  for (const std::string_view end : {"\"", "'", "`", "\u2019", "\u201d", ">", ",", ";", "\\", "*"})
    if (path.ends_with(end)) return stray_text(fmt::format("{} at the end of its path", end), end);
  if (path.find("://") != std::string_view::npos) return stray_text("the : of a second URL in its path", ":");
  if (path.find("${") != std::string_view::npos) return stray_text("the $ of an unexpanded variable", "$");
  for (const OptionRule& option : kOptions)
    if (path.find(fmt::format("&{}=", option.name)) != std::string_view::npos)
      return bad_url("the options of a backup URL begin with ?; write & as %26 if it is part of a name");
  // One stray '%' would keep the escapes in the other names from being decoded.
  if (net::percent_decode(path).has_value()) return {};
  for (std::size_t at = path.find('%'); at != std::string_view::npos; at = path.find('%', at + 1))
    if (net::percent_decode(path.substr(at, 3)).has_value())
      return bad_url(
          "the backup URL has both escapes and a plain %; write each % that is part of a name as %25");
  return {};
}

/// `tail` is the path after the last option, which is the endpoint. Consoles show the bucket or the account
/// there.
Result<void> check_endpoint_tail(const Location& location, std::string_view tail, Names names) {
  tail.remove_prefix(std::min(tail.size(), tail.find_first_not_of('/')));
  const std::string_view first = tail.substr(0, tail.find('/'));
  if (first.empty()) return {};
  if (first == location.bucket || first == location.account)
    return bad_url(
        fmt::format("the endpoint is followed by /{}, the name of the {}; remove it, or move it before "
                    "the ? if the backup is in a folder of that name",
                    first, first == location.bucket ? "bucket" : "account"));
  if (names == Names::anything) return {};
  return bad_url(
      "the endpoint is followed by a path; move it before the ? if it is a folder in the bucket, or "
      "write its slashes as %2F if it is part of the endpoint");
}

/// Adds one NAME=VALUE pair. For the last pair, also moves a trailing "/NAME" to `path`.
Result<void> add_option(Location& location, std::string_view pair, bool is_last, Names names,
                        std::string& path) {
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
    if (name == "endpoint") TRY(check_endpoint_tail(location, value.substr(slash), names));
    path += value.substr(slash);
    value = value.substr(0, slash);
  }
  if (rule->is_switch && value != "true" && value != "false")
    return bad_url(fmt::format("{} must be true or false", name));
  constexpr std::uint32_t kLowestLimit = 16;  // with less, a part of 8 MiB could not end in time
  if (name == "limit-upload" && parse_integer<std::uint32_t>(value).value_or(0) < kLowestLimit)
    return bad_url("limit-upload must be a number of KiB a second, and at least 16");
  if (location.options.try_emplace(std::string(name), decoded(value)).first->second != decoded(value))
    return bad_url(fmt::format("the backup URL has two values for {}; remove one", name));
  return {};
}

/// Decodes a path, and drops its empty components.
Result<std::string> normal_path(std::string_view written) {
  TRY(check_written_path(written));
  const std::string path = decoded(written);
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

Result<Location> parse_backup_url(std::string_view url, Names names) {
  TRY(check_visible(url));
  if (url.starts_with("http://") || url.starts_with("https://"))
    return bad_url(
        "that is the address of a console or an endpoint; a backup URL is "
        "s3://BUCKET/PREFIX[?endpoint=URL], gs://BUCKET/PREFIX or abs://ACCOUNT@CONTAINER/PREFIX");
  constexpr std::string_view kFile = "file:///";
  Location location;
  location.scheme = url.substr(0, url.find("://"));
  if (url.starts_with(kFile)) {
    TRY_ASSIGN(location.path, normal_path(url.substr(kFile.size())));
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
    TRY(add_option(location, url.substr(at, end - at), end == url.size(), names, path));
    at = end + 1;
  }
  TRY_ASSIGN(location.path, normal_path(path));
  location.path.erase(0, 1);
  return location;
}

}  // namespace

Result<Location> Location::parse(std::string_view url) {
  return parse_backup_url(url, Names::anything);
}

Result<Location> parse_root_url(std::string_view url) {
  TRY_ASSIGN(Location location, parse_backup_url(url, Names::whole_backup));
  location.is_root = true;
  return location;
}

std::string url_below(std::string_view url, std::string_view path) {
  const std::string_view address = url.substr(0, url.find('?'));
  std::string_view options = url.substr(address.size());
  while (options.ends_with('/')) options.remove_suffix(1);
  // The options can end with a part of the prefix, which `path` must follow.
  const auto whole = Location::parse(url);
  const auto before_options = Location::parse(address);
  if (whole.has_value() && before_options.has_value() && whole->path != before_options->path)
    return fmt::format("{}{}/{}", address, options, path);
  return fmt::format("{}/{}{}", address.substr(0, address.find_last_not_of('/') + 1), path, options);
}

}  // namespace sluice::backup
