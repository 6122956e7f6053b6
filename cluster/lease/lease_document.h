// The text of a lease's document:
//   {"version":1,"epoch":7,"held":true,"hostname":"a","url":"http://a:20202","ttl_ms":10000,"nonce":"5f…","change":12}
#pragma once

#include <cstdint>
#include <string>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/ids.h"

namespace sluice::cluster {

struct LeaseDocument {
  Epoch epoch;        ///< the highest ever given out; stays when the lease is free
  bool held = false;  ///< by whom follows; if not: by whom it was
  std::string hostname;
  std::string url;
  Duration ttl{};
  /// Random for each epoch, counted up with each write: no text is ever written twice, so a store whose
  /// versions are checksums of the content (S3) has a new version for each, and a writer whose answer was
  /// lost knows its own text.
  std::string nonce;
  std::uint64_t change = 0;
};

std::string encode_lease_document(const LeaseDocument& document);
/// An empty text is a free lease of epoch 0 (an object that an administrator made). Errc::corrupt: not of
/// ours. Errc::protocol: of a newer version.
Result<LeaseDocument> parse_lease_document(const std::string& text);

/// 32 hex digits that nobody else has.
std::string random_nonce();

}  // namespace sluice::cluster
