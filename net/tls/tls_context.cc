#include "net/tls/tls_context.h"

#include <fmt/format.h>
#include <openssl/ssl.h>

#include <ctime>

#include "base/check.h"
#include "net/tls/openssl_handles.h"

namespace sluice::net {
namespace {

constexpr std::size_t kReadAheadBytes = 64 * 1024;

template <class T>
std::string to_der(int (*encode)(const T*, unsigned char**), const T* object) {
  std::string der(static_cast<std::size_t>(object != nullptr ? encode(object, nullptr) : 0), '\0');
  auto* out = reinterpret_cast<unsigned char*>(der.data());
  if (object != nullptr) encode(object, &out);
  return der;
}

Certificate describe(const X509& x509) {
  Certificate certificate;
  certificate.der = to_der(i2d_X509, &x509);
  const Owned<GENERAL_NAMES, GENERAL_NAMES_free> names(
      static_cast<GENERAL_NAMES*>(X509_get_ext_d2i(&x509, NID_subject_alt_name, nullptr, nullptr)));
  certificate.names =
      to_der(i2d_X509_NAME, X509_get_subject_name(&x509)) + to_der(i2d_GENERAL_NAMES, names.get());
  for (int i = 0; i < sk_GENERAL_NAME_num(names.get()); ++i) {
    const GENERAL_NAME* const name = sk_GENERAL_NAME_value(names.get(), i);
    if (name->type != GEN_URI) continue;
    const ASN1_STRING* const uri = name->d.uniformResourceIdentifier;
    certificate.uris.emplace_back(reinterpret_cast<const char*>(ASN1_STRING_get0_data(uri)),
                                  static_cast<std::size_t>(ASN1_STRING_length(uri)));
  }
  std::tm end{};
  if (ASN1_TIME_to_tm(X509_get0_notAfter(&x509), &end) == 1) certificate.expires_ms = ::timegm(&end) * 1000;
  return certificate;
}

/// Completes the sentence "the certificate …".
std::string explain_verification(long result) {
  switch (result) {
    case X509_V_ERR_CERT_HAS_EXPIRED:
      return "has expired, or its authority has; issue a new one (`sluice cluster cert`)";
    case X509_V_ERR_CERT_NOT_YET_VALID:
      return "is not valid yet; check the clocks";
    case X509_V_ERR_HOSTNAME_MISMATCH:
    case X509_V_ERR_IP_ADDRESS_MISMATCH:
      return "is not valid for this host name; use a name that it lists, or issue one for this name";
    case X509_V_ERR_INVALID_PURPOSE:
      return "is not valid for this purpose; a node's certificate needs both serverAuth and clientAuth";
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT:
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY:
    case X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE:
    case X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT:
    case X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN:
    case X509_V_ERR_CERT_SIGNATURE_FAILURE:
      return "is not signed by a trusted authority; give all nodes certificates from the same --tls-ca";
    default:
      return fmt::format("is not valid: {}", X509_verify_cert_error_string(result));
  }
}

Error invalid_pem(std::string message) {
  ERR_clear_error();
  return make_error(Errc::invalid_argument, std::move(message));
}

}  // namespace

void FreeTlsSession::operator()(ssl_st* session) const {
  SSL_free(session);
}

Result<std::shared_ptr<const TlsContext>> TlsContext::create(TlsPem pem) {
  std::shared_ptr<TlsContext> tls(new TlsContext);
  tls->pem_ = std::move(pem);
  SSL_CTX* const context = SSL_CTX_new(TLS_method());
  CHECK(context != nullptr);
  tls->context_.reset(context, SSL_CTX_free);
  SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION);
  // OpenSSL's default order puts the slower AES-256 first.
  SSL_CTX_set_ciphersuites(context,
                           "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256");
  // Without resumption, every connection verifies its certificate against the current authority.
  SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
  SSL_CTX_set_num_tickets(context, 0);
  // HTTP messages and replication frames carry their lengths, so their readers detect truncation.
  SSL_CTX_set_options(context, SSL_OP_IGNORE_UNEXPECTED_EOF);
  SSL_CTX_set_mode(context, SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
  SSL_CTX_set_read_ahead(context, 1);
  SSL_CTX_set_default_read_buffer_len(context, kReadAheadBytes);
  TRY(tls->load_authority());
  if (!tls->pem_.certificate.empty() || !tls->pem_.key.empty()) TRY(tls->load_identity());
  return std::shared_ptr<const TlsContext>(std::move(tls));
}

Result<void> TlsContext::load_authority() {
  const auto authorities = openssl::read_certificates(pem_.authority);
  if (authorities.empty()) return invalid_pem("the file given as --tls-ca has no PEM certificate");
  X509_STORE* const store = SSL_CTX_get_cert_store(context_.get());
  X509_STORE_set_flags(store, X509_V_FLAG_PARTIAL_CHAIN);  // an intermediate may be the trust anchor
  for (const auto& authority : authorities) {
    CHECK(X509_STORE_add_cert(store, authority.get()) == 1);
    authorities_.insert(to_der(i2d_X509, authority.get()));
  }
  return {};
}

Result<void> TlsContext::load_identity() {
  const auto chain = openssl::read_certificates(pem_.certificate);
  if (chain.empty()) return invalid_pem("the file given as --tls-cert has no PEM certificate");
  const openssl::Key key = openssl::read_key(pem_.key);
  if (!key) return invalid_pem("the file given as --tls-key has no PEM private key without a passphrase");
  if (X509_check_private_key(chain.front().get(), key.get()) != 1)
    return invalid_pem("--tls-key is not the key of the first certificate in --tls-cert");
  bool accepted = SSL_CTX_use_certificate(context_.get(), chain.front().get()) == 1 &&
                  SSL_CTX_use_PrivateKey(context_.get(), key.get()) == 1;
  for (std::size_t i = 1; accepted && i < chain.size(); ++i)
    accepted = SSL_CTX_add1_chain_cert(context_.get(), chain[i].get()) == 1;
  if (!accepted) return invalid_pem("--tls-cert has a key or signature that OpenSSL considers too weak");
  certificate_ = describe(*chain.front());
  return {};
}

Result<void> TlsContext::check_certificate() const {
  STACK_OF(X509)* intermediates = nullptr;
  SSL_CTX_get0_chain_certs(context_.get(), &intermediates);
  for (const int purpose : {X509_PURPOSE_SSL_SERVER, X509_PURPOSE_SSL_CLIENT}) {
    const Owned<X509_STORE_CTX, X509_STORE_CTX_free> check(X509_STORE_CTX_new());
    CHECK(X509_STORE_CTX_init(check.get(), SSL_CTX_get_cert_store(context_.get()),
                              SSL_CTX_get0_certificate(context_.get()), intermediates) == 1);
    X509_STORE_CTX_set_purpose(check.get(), purpose);
    if (X509_verify_cert(check.get()) != 1)
      return invalid_pem("the certificate " + explain_verification(X509_STORE_CTX_get_error(check.get())));
  }
  return {};
}

TlsSession TlsContext::new_session(int fd) const {
  TlsSession session(SSL_new(context_.get()));
  CHECK(session != nullptr && SSL_set_fd(session.get(), fd) == 1);
  return session;
}

bool Certificate::names_host(const std::string& host) const {
  const auto* bytes = reinterpret_cast<const unsigned char*>(der.data());
  const std::unique_ptr<X509, void (*)(X509*)> x509(d2i_X509(nullptr, &bytes, static_cast<long>(der.size())),
                                                    X509_free);
  return x509 != nullptr && (X509_check_ip_asc(x509.get(), host.c_str(), 0) == 1 ||
                             X509_check_host(x509.get(), host.data(), host.size(), 0, nullptr) == 1);
}

TlsSession TlsContext::accept(int fd) const {
  TlsSession session = new_session(fd);
  SSL_set_verify(session.get(), SSL_VERIFY_PEER, [](int, X509_STORE_CTX*) { return 1; });
  SSL_set_accept_state(session.get());
  return session;
}

TlsSession TlsContext::connect(int fd, const std::string& host) const {
  TlsSession session = new_session(fd);
  SSL_set_verify(session.get(), SSL_VERIFY_PEER, nullptr);
  X509_VERIFY_PARAM* const rules = SSL_get0_param(session.get());
  if (X509_VERIFY_PARAM_set1_ip_asc(rules, host.c_str()) != 1) {
    CHECK(!host.empty() && X509_VERIFY_PARAM_set1_host(rules, host.c_str(), 0) == 1);
    SSL_set_tlsext_host_name(session.get(), host.c_str());
  }
  SSL_set_connect_state(session.get());
  return session;
}

Result<std::optional<Certificate>> peer_certificate(const ssl_st& session) {
  const X509* const presented = SSL_get0_peer_certificate(&session);
  if (presented == nullptr) return std::optional<Certificate>();
  if (const long result = SSL_get_verify_result(&session); result != X509_V_OK)
    return make_error(Errc::invalid_argument, "the client's certificate " + explain_verification(result));
  Certificate certificate = describe(*presented);
  certificate.anchor = trust_anchor(session);
  return std::optional(std::move(certificate));
}

std::string trust_anchor(const ssl_st& session) {
  const STACK_OF(X509)* const chain = SSL_get0_verified_chain(&session);
  return to_der(i2d_X509, sk_X509_value(chain, sk_X509_num(chain) - 1));
}

std::string describe_tls_failure(const ssl_st& session) {
  const unsigned long error = ERR_peek_last_error();
  ERR_clear_error();
  const char* const rejected = "the peer rejected this node's certificate, which ";
  switch (ERR_GET_REASON(error)) {
    case SSL_R_CERTIFICATE_VERIFY_FAILED:
      return "the peer's certificate " + explain_verification(SSL_get_verify_result(&session));
    case SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED:
      return rejected + explain_verification(X509_V_ERR_CERT_HAS_EXPIRED);
    case SSL_R_TLSV1_ALERT_UNKNOWN_CA:
    case SSL_R_TLSV1_ALERT_DECRYPT_ERROR:
      return rejected + explain_verification(X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT);
    case SSL_R_SSLV3_ALERT_BAD_CERTIFICATE:
      return std::string(rejected) + "may not list the host name that the peer uses, or is not valid yet";
    case SSL_R_WRONG_VERSION_NUMBER:
      return "the peer does not use TLS; start all nodes with --tls-cert, --tls-key and --tls-ca";
    case SSL_R_UNSUPPORTED_PROTOCOL:
      return "the peer does not support TLS 1.3";
    default:
      const char* const reason = ERR_reason_error_string(error);
      return fmt::format("TLS failed: {}", reason != nullptr ? reason : "unknown error");
  }
}

}  // namespace sluice::net
