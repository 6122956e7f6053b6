#pragma once

#include <cstdint>
#include <vector>

#include "storage/types/ids.h"

namespace sluice::storage {

/// The pages of a database file that were written since its last commit. Not thread-safe.
class DirtyPages {
 public:
  /// Pages first…last, from 1.
  void add(std::uint32_t first, std::uint32_t last);
  /// For an unknown page size or unobserved writes.
  void add_all() { all_ = true; }
  void clear();
  bool any() const { return all_ || count_ != 0; }
  bool is_all() const { return all_; }
  bool contains(Pgno pgno) const;
  /// Ascending, up to `page_count`.
  std::vector<Pgno> list(std::uint32_t page_count) const;

 private:
  std::vector<std::uint64_t> bits_;
  std::uint64_t count_ = 0;
  bool all_ = false;
};

}  // namespace sluice::storage
