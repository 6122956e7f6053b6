// Owning pointers to OpenSSL's objects, and PEM decoding. Private to this folder.
#pragma once

#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>

#include <string>
#include <vector>

#include "base/owned.h"

namespace sluice::net::openssl {

using Bio = Owned<BIO, BIO_free>;
using Cert = Owned<X509, X509_free>;
using Key = Owned<EVP_PKEY, EVP_PKEY_free>;

/// Keeps OpenSSL from asking for a passphrase on the terminal.
inline int no_passphrase(char*, int, int, void*) {
  return -1;
}

/// Returns the certificates up to the first that cannot be decoded.
inline std::vector<Cert> read_certificates(const std::string& pem) {
  const Bio input(BIO_new_mem_buf(pem.data(), static_cast<int>(pem.size())));
  std::vector<Cert> all;
  while (X509* const one = PEM_read_bio_X509(input.get(), nullptr, no_passphrase, nullptr))
    all.emplace_back(one);
  ERR_clear_error();
  return all;
}

/// Returns nullptr if `pem` has no unencrypted private key.
inline Key read_key(const std::string& pem) {
  const Bio input(BIO_new_mem_buf(pem.data(), static_cast<int>(pem.size())));
  Key key(PEM_read_bio_PrivateKey(input.get(), nullptr, no_passphrase, nullptr));
  ERR_clear_error();
  return key;
}

}  // namespace sluice::net::openssl
