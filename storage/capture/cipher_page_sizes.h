#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "base/bytes.h"
#include "base/mutex.h"

namespace sluice::storage {

/// Remembers the page sizes of encrypted databases by the salt in their first 16 bytes. The salt stays the
/// same when a database is written, rekeyed, copied or renamed. `head` is the start of the file. Thread-safe.
class CipherPageSizes {
 public:
  /// A first write of at least this length may come from a copying program, so it shows no page size.
  static constexpr std::size_t kCopyBufferBytes = 32u << 10;

  /// Returns 0 for an unknown salt.
  std::uint32_t find(ByteView head) const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    const auto it = sizes_.find(salt(head));
    return it == sizes_.end() ? 0 : it->second;
  }
  /// A full table drops another salt, whose page size the next write reveals again.
  void remember(ByteView head, std::uint32_t page_size) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    if (sizes_.size() >= kMaxSalts) sizes_.erase(sizes_.begin());
    sizes_[salt(head)] = page_size;
  }
  static std::string salt(ByteView head) { return std::string(as_text(head).substr(0, kSaltSize)); }

 private:
  static constexpr std::size_t kSaltSize = 16;
  static constexpr std::size_t kMaxSalts = 100'000;

  mutable Mutex mutex_{"CipherPageSizes"};
  std::map<std::string, std::uint32_t> sizes_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
