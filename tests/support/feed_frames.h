#pragma once

#include <algorithm>

#include "replication/wire/frames.h"

namespace sluice::replication {

/// Buffers as much of `bytes` as fits and returns the count. There is space whenever next() returned false.
inline std::size_t feed_some(FrameReader& reader, ByteView bytes) {
  const ByteSpan space = reader.prepare();
  const std::size_t n = std::min(space.size(), bytes.size());
  std::copy_n(bytes.begin(), n, space.begin());
  reader.commit(n);
  return n;
}

}  // namespace sluice::replication
