#include "backup/maintenance/merge.h"

#include <algorithm>
#include <queue>

#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kMergeBufferBytes = 16u << 20;
constexpr std::size_t kSmallestWindow = 128u << 10;
constexpr std::size_t kLargestWindow = 4u << 20;

}  // namespace

Result<DatabasePoint> Merge::add(const Object& object) {
  // The first input of a snapshot is the previous snapshot, which is usually by far the largest.
  const std::size_t share = object.min == Txid(1) ? kLargestWindow : kMergeBufferBytes / expected_inputs_;
  ltx::Decoder decoder(archive_.source(object), object.size, ltx::Dialect::backup,
                       std::clamp(share, kSmallestWindow, kLargestWindow));
  if (const Result<void> begun = decoder.begin(); begun.has_error())
    return archive_.blame(object, begun.error());
  TRY_ASSIGN(const DatabasePoint point, archive_.point_of(object, decoder.progress().header));
  inputs_.push_back({object, point, std::move(decoder)});
  return point;
}

Result<void> Merge::advance(Input& input) const {
  const auto next = input.decoder.next();
  if (next.has_error()) return archive_.blame(input.object, next.error());
  input.page = *next;
  return {};
}

Result<void> Merge::add_pages(const DatabasePoint& point, bool is_snapshot, ltx::Encoder& encoder) {
  // The lowest page number comes first, and the newest input among equal ones.
  const auto later = [](const Input* a, const Input* b) {
    return a->page->pgno != b->page->pgno ? a->page->pgno > b->page->pgno : a < b;
  };
  std::priority_queue<Input*, std::vector<Input*>, decltype(later)> queue(later);
  for (Input& input : inputs_) {
    if (input.point.page_size != point.page_size) continue;
    TRY(advance(input));
    if (input.page != nullptr) queue.push(&input);
  }
  Checksum database = kEmptyChecksum;
  for (Pgno written; !queue.empty();) {
    Input& input = *queue.top();
    queue.pop();
    if (const auto& [pgno, content, block] = *input.page; pgno > written && pgno.value() <= point.pages) {
      const Pgno expected =
          written.next() == lock_page(point.page_size) ? written.next().next() : written.next();
      if (is_snapshot && pgno != expected)
        return archive_.blame(input.object,
                              make_error(Errc::corrupt, fmt::format("no object has page {}", expected)));
      if (is_snapshot) database = ltx::toggle(database, ltx::page_checksum(pgno, content));
      // An input has no block if compression did not shrink the page. The encoder then stores the page
      // itself.
      TRY(encoder.add_page(pgno, content, block.empty() ? content : block));
      written = pgno;
    }
    TRY(advance(input));
    if (input.page != nullptr) queue.push(&input);
  }
  if (!is_snapshot || !point.origin || point.origin->checksum == database) return {};
  return archive_.blame(inputs_.back().object,
                        make_error(Errc::corrupt, "the merged pages do not have its checksum"));
}

Result<Object> Merge::write(int level) {
  const DatabasePoint point = inputs_.back().point;
  const Txid min = inputs_.front().object.min;
  return archive_.write(level, min, point,
                        [&](ltx::Encoder& encoder) { return add_pages(point, min == Txid(1), encoder); });
}

}  // namespace sluice::backup
