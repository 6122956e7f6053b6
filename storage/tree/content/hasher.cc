#include "storage/tree/content/hasher.h"

#include <openssl/evp.h>

#include "base/check.h"

namespace sluice::storage {

Hasher::Hasher() : context_(EVP_MD_CTX_new(), EVP_MD_CTX_free) {
  CHECK(context_ != nullptr && EVP_DigestInit_ex(context_.get(), EVP_sha512_256(), nullptr) == 1);
}

Hasher::Hasher(const Hasher& other) : context_(EVP_MD_CTX_new(), EVP_MD_CTX_free) {
  *this = other;
}

Hasher& Hasher::operator=(const Hasher& other) {
  if (this == &other) return *this;
  CHECK(context_ != nullptr && EVP_MD_CTX_copy_ex(context_.get(), other.context_.get()) == 1);
  size_ = other.size_;
  return *this;
}

void Hasher::update(ByteView bytes) {
  CHECK(EVP_DigestUpdate(context_.get(), bytes.data(), bytes.size()) == 1);
  size_ += bytes.size();
}

Digest Hasher::digest() const {
  const Hasher copy(*this);
  Digest result{};
  CHECK(EVP_DigestFinal_ex(copy.context_.get(), reinterpret_cast<unsigned char*>(result.data()), nullptr) ==
        1);
  return result;
}

}  // namespace sluice::storage
