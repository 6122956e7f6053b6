// TLS 1.3 (RFC 8446) for a node's port, on OpenSSL.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/errors.h"
#include "net/tls/transport.h"

struct ssl_ctx_st;

namespace sluice::net {

/// The contents of PEM files. A client may leave both `certificate` and `key` empty.
struct TlsPem {
  std::string certificate;  ///< followed by any intermediate certificates
  std::string key;          ///< not encrypted
  std::string authority;    ///< one or more trusted certificates; the system's are never trusted
};

struct Certificate {
  std::string der;                ///< the whole certificate, for comparisons
  std::vector<std::string> uris;  ///< subject alternative names of type URI
  std::int64_t expires_ms = 0;    ///< since 1970-01-01 UTC
  std::string names{};            ///< the subject and the alternative names, encoded; a renewal keeps them
  std::string anchor{};           ///< of a peer's certificate; see trust_anchor()

  /// True if it is valid for `host`, a DNS name or an IP address.
  bool names_host(const std::string& host) const;
};

/// Immutable and thread-safe. A session keeps working after its context is destroyed.
class TlsContext {
 public:
  /// Errc::invalid_argument if a part is not PEM or the key does not belong to the certificate.
  static Result<std::shared_ptr<const TlsContext>> create(TlsPem pem);

  const TlsPem& pem() const { return pem_; }
  const Certificate& certificate() const { return certificate_; }
  /// Returns the error that a peer with the same authority would report for this context's certificate.
  Result<void> check_certificate() const;
  /// True if `anchor`, from trust_anchor(), is one of this context's authorities.
  bool trusts(const std::string& anchor) const { return authorities_.contains(anchor); }

  /// Starts the server's side on a socket. The handshake accepts any client, so that the server can explain a
  /// refusal in HTTP. Only peer_certificate() establishes the client's identity.
  TlsSession accept(int fd) const;
  /// Starts the client's side. The handshake fails unless the server's certificate is valid for `host`, a DNS
  /// name or an IP address.
  TlsSession connect(int fd, const std::string& host) const;

 private:
  TlsContext() = default;
  Result<void> load_authority();
  Result<void> load_identity();
  TlsSession new_session(int fd) const;

  TlsPem pem_;
  Certificate certificate_;
  std::set<std::string> authorities_;  ///< as DER
  std::shared_ptr<ssl_ctx_st> context_;
};

/// After the handshake: the client's verified certificate, or nullopt if it sent none. Errc::invalid_argument
/// with the cause and the remedy if the certificate is not valid.
Result<std::optional<Certificate>> peer_certificate(const ssl_st& session);

/// The authority, as DER, against which the peer's certificate was verified. Requires a valid certificate.
std::string trust_anchor(const ssl_st& session);

/// Explains the failure of the calling thread's last operation on `session`.
std::string describe_tls_failure(const ssl_st& session);

}  // namespace sluice::net
