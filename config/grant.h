// Roles, and how certificates and access files assign them (SECURITY.md). All functions are thread-safe.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "base/errors.h"
#include "net/tls/tls_context.h"
#include "replication/database_filter.h"

namespace sluice {

enum class AccessRole {
  monitor,  ///< reads status, metrics and events
  replica,  ///< receives data and forwards HTTP requests
  member,   ///< a monitor and replica that also votes, counts towards quorums and forwards commits
  admin,    ///< everything
};
std::string_view to_string(AccessRole role);

/// The rights that one credential has.
struct Grant {
  AccessRole role = AccessRole::monitor;
  replication::DatabaseFilter databases{};  ///< partial only for AccessRole::replica
  std::string holder{};  ///< a hash of the token or of the certificate's names, which tells replicas apart

  /// Errc::invalid_argument for an unknown role, or patterns with a role other than replica.
  static Result<Grant> create(std::string_view role, std::vector<std::string> patterns);
  /// True if this credential has all rights of the role `needed`.
  bool includes(AccessRole needed) const;
};

/// Encodes a grant as a certificate's URIs: "sluice:role:ROLE" and "sluice:databases:PATTERN",
/// percent-encoded.
std::vector<std::string> grant_uris(const Grant& grant);
/// Returns nullopt if no URI has the scheme "sluice". Errc::invalid_argument if they are not a valid grant.
Result<std::optional<Grant>> parse_grant_uris(const std::vector<std::string>& uris);

/// False if the certificate names a lesser role than member, or an invalid one.
bool may_be_member(const net::Certificate& certificate);

struct TokenGrant {
  std::string token;
  Grant grant;
};
/// Parses lines of the form "ROLE TOKEN [PATTERN...]"; a line that starts with '#' is a comment. The error,
/// Errc::invalid_argument, has the line's number and none of its text.
Result<std::vector<TokenGrant>> parse_access_file(const std::string& text);

}  // namespace sluice
