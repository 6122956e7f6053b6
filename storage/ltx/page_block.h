// The LZ4 block of one page.
#pragma once

#include "base/bytes.h"

namespace sluice::ltx {

/// The largest possible compressed size of a page, in bytes.
std::size_t packed_bound(std::uint32_t page_size);
/// Compresses `page` into `block` (at least packed_bound() bytes) and returns the size. Thread-safe.
std::size_t pack_page(ByteView page, ByteSpan block);
/// Reverses pack_page(). Returns false unless `block` holds exactly one page. Thread-safe.
bool unpack_page(ByteView block, ByteSpan page);

}  // namespace sluice::ltx
