// The signatures of the object stores. For AWS Signature Version 4, libcurl 7.88 sorts a header after one
// that extends its name, which breaks the signature of the server-side encryption headers. All functions are
// thread-safe.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "net/bucket/credentials.h"

namespace sluice::net {

struct RequestToSign {
  std::string method;
  std::string path;   ///< percent-encoded
  std::string query;  ///< percent-encoded NAME=VALUE pairs, sorted by name
  /// Names in lower case. Must include host and x-amz-content-sha256.
  std::map<std::string, std::string> headers;
};

/// Adds the headers x-amz-date, authorization and, if there is a session token, x-amz-security-token.
void sign_request(RequestToSign& request, const AwsCredentials& credentials, const std::string& region,
                  std::int64_t wall_ms);

/// A JSON Web Token with `claims`, signed with RS256 (RFC 7519). Errc::invalid_argument if `private_key` is
/// not an RSA key in PEM form.
Result<std::string> sign_jwt(std::string_view claims, const std::string& private_key);

std::string hmac_sha256(std::string_view key, std::string_view data);
std::string sha256_hex(std::string_view data);
std::string base64(std::string_view data);
/// Returns nullopt unless `text` is padded base64 (RFC 4648) without white space.
std::optional<std::string> from_base64(std::string_view text);
/// The form of Content-MD5.
std::string md5_base64(std::string_view data);

}  // namespace sluice::net
