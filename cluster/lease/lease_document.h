// The format of the lease document:
//   {"version":1,"epoch":7,"held":true,"hostname":"a","url":"http://a:20202","ttl_ms":10000,"nonce":"5f…","change":12}
#pragma once

#include <cstdint>
#include <string>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/types/ids.h"

namespace sluice::cluster {

struct LeaseDocument {
  Epoch epoch;        ///< the highest ever issued; persists while the lease is free
  bool held = false;  ///< if false, the next fields describe the last holder
  std::string hostname;
  std::string url;
  Duration ttl{};
  /// The nonce is random per epoch and `change` counts writes, so no text repeats. Content-based versions
  /// (S3) therefore always differ, and a writer recognizes its own text after a lost response.
  std::string nonce;
  std::uint64_t change = 0;
  bool is_permanent = false;  ///< it does not expire; the field "permanent" exists only if it is true
};

std::string encode_lease_document(const LeaseDocument& document);
/// Empty text (an object created by an administrator) is a free lease of epoch 0. Errc::corrupt: not written
/// by Sluice. Errc::protocol: written by a newer version.
Result<LeaseDocument> parse_lease_document(const std::string& text);

}  // namespace sluice::cluster
