#pragma once

#include <memory>

#include "storage/tree/manifest/manifest_format.h"

struct evp_md_ctx_st;

namespace sluice::storage {

/// Computes a Digest piece by piece. A copy continues from the same state. Not thread-safe.
class Hasher {
 public:
  Hasher();
  Hasher(const Hasher& other);
  Hasher& operator=(const Hasher& other);

  void update(ByteView bytes);
  /// The digest of the bytes so far. update() may follow.
  Digest digest() const;
  std::uint64_t size() const { return size_; }

 private:
  std::unique_ptr<evp_md_ctx_st, void (*)(evp_md_ctx_st*)> context_;
  std::uint64_t size_ = 0;
};

}  // namespace sluice::storage
