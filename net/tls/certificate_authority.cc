#include "net/tls/certificate_authority.h"

#include <fmt/format.h>
#include <openssl/rand.h>

#include <algorithm>
#include <cctype>

#include "base/check.h"
#include "net/tls/openssl_handles.h"

namespace sluice::net {
namespace {

std::uint64_t random_serial() {
  std::uint64_t serial = 0;
  CHECK(RAND_bytes(reinterpret_cast<unsigned char*>(&serial), sizeof serial) == 1);
  return serial | 1;
}

/// A certificate under construction, with a new key.
class CertificateBuilder {
 public:
  /// `issuer` is nullptr for a self-signed certificate.
  CertificateBuilder(const std::string& common_name, int days, X509* issuer)
      : issuer_(issuer != nullptr ? issuer : certificate_.get()) {
    X509* const x509 = certificate_.get();
    CHECK(x509 != nullptr && key_ != nullptr);
    X509_set_version(x509, X509_VERSION_3);
    ASN1_INTEGER_set_uint64(X509_get_serialNumber(x509), random_serial());
    X509_gmtime_adj(X509_getm_notBefore(x509), -3600);
    X509_time_adj_ex(X509_getm_notAfter(x509), days, 0, nullptr);
    X509_set_pubkey(x509, key_.get());
    CHECK(X509_NAME_add_entry_by_txt(X509_get_subject_name(x509), "CN", MBSTRING_ASC,
                                     reinterpret_cast<const unsigned char*>(common_name.c_str()), -1, -1,
                                     0) == 1);
    X509_set_issuer_name(x509, X509_get_subject_name(issuer_));
    add(NID_subject_key_identifier, "hash");
    add(NID_authority_key_identifier, "keyid,issuer");
  }

  /// Adds an extension, in the syntax of x509v3_config(5).
  void add(int nid, const std::string& value) {
    X509V3_CTX context;
    X509V3_set_ctx(&context, issuer_, certificate_.get(), nullptr, nullptr, 0);
    const Owned<X509_EXTENSION, X509_EXTENSION_free> extension(
        X509V3_EXT_nconf_nid(nullptr, &context, nid, value.c_str()));
    CHECK(extension != nullptr && X509_add_ext(certificate_.get(), extension.get(), -1) == 1);
  }

  /// `signer` is nullptr for a self-signed certificate.
  Result<KeyPair> sign(EVP_PKEY* signer) {
    // Without a digest, OpenSSL uses the default of the key's type.
    if (X509_sign(certificate_.get(), signer != nullptr ? signer : key_.get(), nullptr) == 0)
      return make_error(Errc::invalid_argument, "the authority's key cannot sign certificates");
    const openssl::Bio certificate(BIO_new(BIO_s_mem()));
    const openssl::Bio key(BIO_new(BIO_s_mem()));
    CHECK(PEM_write_bio_X509(certificate.get(), certificate_.get()) == 1);
    CHECK(PEM_write_bio_PrivateKey(key.get(), key_.get(), nullptr, nullptr, 0, nullptr, nullptr) == 1);
    return KeyPair{text_of(*certificate), text_of(*key)};
  }

 private:
  static std::string text_of(BIO& memory) {
    char* data = nullptr;
    const long size = BIO_get_mem_data(&memory, &data);
    return {data, static_cast<std::size_t>(size)};
  }

  const openssl::Cert certificate_{X509_new()};
  const openssl::Key key_{EVP_PKEY_Q_keygen(nullptr, nullptr, "EC", "P-256")};
  X509* const issuer_;
};

Result<std::string> alternative_name(const std::string& host) {
  if (Owned<ASN1_OCTET_STRING, ASN1_OCTET_STRING_free>(a2i_IPADDRESS(host.c_str()))) return "IP:" + host;
  const std::string_view name = std::string_view(host).substr(host.starts_with("*.") ? 2 : 0);
  const auto is_allowed = [](unsigned char c) {
    return std::isalnum(c) != 0 || c == '-' || c == '.' || c == '_';
  };
  if (!name.empty() && std::all_of(name.begin(), name.end(), is_allowed)) return "DNS:" + host;
  return make_error(Errc::invalid_argument,
                    "'" + host + "' is not a host name or IP address; leave out any scheme and port");
}

}  // namespace

KeyPair create_authority(int days) {
  // Distinct names let a file list the old and the new authority during a rotation.
  CertificateBuilder builder(fmt::format("Sluice CA {:016x}", random_serial()), days, nullptr);
  builder.add(NID_basic_constraints, "critical,CA:TRUE,pathlen:0");
  builder.add(NID_key_usage, "critical,keyCertSign,cRLSign");
  return builder.sign(nullptr).value();
}

Result<KeyPair> issue_certificate(const KeyPair& authority, const CertificateRequest& request) {
  const auto issuers = openssl::read_certificates(authority.certificate);
  const openssl::Key signer = openssl::read_key(authority.key);
  const auto issuer = std::find_if(issuers.begin(), issuers.end(), [&signer](const openssl::Cert& one) {
    return signer != nullptr && X509_check_private_key(one.get(), signer.get()) == 1;
  });
  if (issuer == issuers.end())
    return make_error(Errc::invalid_argument, "the authority's certificate and key do not belong together");
  std::vector<std::string> names;
  for (const std::string& host : request.hosts) {
    TRY_ASSIGN(names.emplace_back(), alternative_name(host));
  }
  for (const std::string& uri : request.uris) names.push_back("URI:" + uri);

  CertificateBuilder builder(request.common_name, request.days, issuer->get());
  builder.add(NID_basic_constraints, "critical,CA:FALSE");
  builder.add(NID_key_usage, "critical,digitalSignature");
  builder.add(NID_ext_key_usage, request.hosts.empty() ? "clientAuth" : "serverAuth,clientAuth");
  if (!names.empty()) builder.add(NID_subject_alt_name, fmt::format("{}", fmt::join(names, ",")));
  return builder.sign(signer.get());
}

}  // namespace sluice::net
