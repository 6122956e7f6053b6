#pragma once

#include <string>
#include <vector>

#include "config/grant.h"
#include "net/credentials.h"

namespace sluice {

/// Paths; each may be empty.
struct SecretFiles {
  std::string token;   ///< this node's or client's own token
  std::string access;  ///< further tokens that a node accepts, with their roles
  std::string tls_certificate;
  std::string tls_key;
  std::string tls_authority;
  /// The value of SLUICE_TOKEN, for platforms that pass secrets in the environment. `token` takes precedence.
  std::string token_text;
  bool is_tls_optional = false;  ///< see net::Credentials

  bool has_tokens() const { return !token.empty() || !token_text.empty() || !access.empty(); }
  bool has_tls() const { return !tls_authority.empty(); }
  bool requires_tls() const { return has_tls() && !is_tls_optional; }
  bool empty() const { return !has_tokens() && !has_tls(); }
};

/// The contents of SecretFiles.
struct Secrets {
  net::Credentials own;
  std::vector<TokenGrant> accepted;

  /// Reads and checks the files. Errc::invalid_argument names the file and the remedy.
  static Result<Secrets> load(const SecretFiles& files);
};

/// Returns the raw contents of all files, so that a caller can detect changes. Ignores errors.
std::string read_for_comparison(const SecretFiles& files);

}  // namespace sluice
