#include "config/grant.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <iterator>
#include <sstream>

#include "net/url/url.h"

namespace sluice {
namespace {

constexpr std::array<std::string_view, 4> kRoleNames = {"monitor", "replica", "member", "admin"};
constexpr std::string_view kRoleUri = "sluice:role:";
constexpr std::string_view kDatabasesUri = "sluice:databases:";

}  // namespace

std::string_view to_string(AccessRole role) {
  return kRoleNames.at(static_cast<std::size_t>(role));
}

Result<Grant> Grant::create(std::string_view role, std::vector<std::string> patterns) {
  const auto* const name = std::find(kRoleNames.begin(), kRoleNames.end(), role);
  if (name == kRoleNames.end())
    return make_error(Errc::invalid_argument, "the role must be monitor, replica, member or admin");
  Grant grant{static_cast<AccessRole>(name - kRoleNames.begin()), {std::move(patterns)}};
  if (grant.databases.is_partial() && grant.role != AccessRole::replica)
    return make_error(Errc::invalid_argument, "only the role replica can be limited to some databases");
  return grant;
}

bool Grant::includes(AccessRole needed) const {
  // The status names every database, which a replica may not be allowed to know.
  return role == AccessRole::replica ? needed == role : role >= needed;
}

std::vector<std::string> grant_uris(const Grant& grant) {
  std::vector<std::string> uris{fmt::format("{}{}", kRoleUri, to_string(grant.role))};
  for (const std::string& pattern : grant.databases.patterns)
    uris.push_back(fmt::format("{}{}", kDatabasesUri, net::percent_encode(pattern, "/*")));
  return uris;
}

Result<std::optional<Grant>> parse_grant_uris(const std::vector<std::string>& uris) {
  std::vector<std::string> roles;
  std::vector<std::string> patterns;
  for (const std::string& uri : uris) {
    if (uri.starts_with(kRoleUri)) {
      roles.push_back(uri.substr(kRoleUri.size()));
    } else if (uri.starts_with(kDatabasesUri)) {
      TRY_ASSIGN(patterns.emplace_back(), net::percent_decode(uri.substr(kDatabasesUri.size())));
    } else if (uri.starts_with("sluice:")) {
      return make_error(Errc::invalid_argument, "the URI " + uri + " is unknown");
    }
  }
  if (roles.empty() && patterns.empty()) return std::optional<Grant>();
  if (roles.size() != 1)
    return make_error(Errc::invalid_argument, "it needs exactly one URI sluice:role:ROLE");
  TRY_ASSIGN(Grant grant, Grant::create(roles.front(), std::move(patterns)));
  return std::optional(std::move(grant));
}

bool may_be_member(const net::Certificate& certificate) {
  const auto grant = parse_grant_uris(certificate.uris);
  return grant.has_value() && (!*grant || (*grant)->includes(AccessRole::member));
}

Result<std::vector<TokenGrant>> parse_access_file(const std::string& text) {
  std::vector<TokenGrant> grants;
  std::istringstream lines(text);
  int number = 0;
  for (std::string line; std::getline(lines, line);) {
    const std::string where = fmt::format("line {}", ++number);
    std::istringstream words(line);
    std::string role;
    std::string token;
    if (!(words >> role) || role.starts_with('#')) continue;
    if (!(words >> token))
      return make_error(Errc::invalid_argument, where + ": expected ROLE TOKEN [PATTERN...]");
    std::vector<std::string> patterns;
    for (std::string word; words >> word && !word.starts_with('#');) patterns.push_back(word);
    auto grant = Grant::create(role, std::move(patterns));
    if (grant.has_error()) return with_context(where, grant.error());
    if (std::any_of(grants.begin(), grants.end(),
                    [&token](const TokenGrant& one) { return one.token == token; }))
      return make_error(Errc::invalid_argument, where + ": an earlier line has the same token");
    grants.push_back({std::move(token), std::move(*grant)});
  }
  return grants;
}

}  // namespace sluice
