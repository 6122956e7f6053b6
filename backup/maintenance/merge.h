#pragma once

#include <vector>

#include "backup/archive/archive.h"

namespace sluice::backup {

/// Merges consecutive objects into one as it downloads them, without local disk space. Verifies every input
/// before the result appears. Not thread-safe.
class Merge {
 public:
  /// `archive` outlives the merge. The number of inputs determines how much of each is buffered.
  Merge(const Archive& archive, std::size_t expected_inputs)
      : archive_(archive), expected_inputs_(expected_inputs) {}

  /// Appends an input and returns its restore point.
  Result<DatabasePoint> add(const Object& object);
  void remove_last() { inputs_.pop_back(); }
  /// Writes the result to `level`. Inputs with another page size than the last one are superseded. A snapshot
  /// must match its recorded checksum. Call it once, after at least one add().
  Result<Object> write(int level);

 private:
  struct Input {
    Object object;
    DatabasePoint point;
    ltx::Decoder decoder;
    const ltx::Decoder::Page* page = nullptr;  ///< the next one; nullptr at the end
  };
  Result<void> advance(Input& input) const;
  Result<void> add_pages(const DatabasePoint& point, bool is_snapshot, ltx::Encoder& encoder);

  const Archive& archive_;
  const std::size_t expected_inputs_;
  std::vector<Input> inputs_;
};

}  // namespace sluice::backup
