#include "backup/restore/page_reader.h"

#include <algorithm>

#include "base/parallel.h"

namespace sluice::backup {
namespace {

/// Smaller objects are fetched in one request and kept, which also outlasts their removal from level 0.
constexpr std::uint64_t kKeptObjectBytes = 64u << 10;

}  // namespace

Result<PageReader::Layer> PageReader::load_layer(const Object& object) const {
  Layer layer{object, archive_.source(object), {}};
  if (object.size <= kKeptObjectBytes) {
    const auto content = std::make_shared<Bytes>(object.size);
    TRY(layer.source(0, *content));
    layer.source = [content](std::uint64_t offset, ByteSpan out) {
      return ltx::memory_source(*content)(offset, out);
    };
  }
  std::byte head[ltx::kHeaderSize];
  TRY(layer.source(0, head));
  TRY_ASSIGN(const ltx::Header header, ltx::parse_header(head, ltx::Dialect::backup));
  if (header.page_size != plan_.point.page_size) return layer;
  TRY_ASSIGN(layer.index, ltx::read_page_index(layer.source, object.size));
  return layer;
}

Result<PageReader::Layers> PageReader::layers(const Layers& stale) {
  MutexLock lock(mutex_);
  if (layers_ != stale) return layers_;
  const auto load = [this](const std::vector<Object>& objects) -> Result<Layers> {
    auto loaded = std::make_shared<std::vector<Layer>>(objects.size());
    TRY(for_each_in_parallel(objects.size(), [&](std::size_t i) -> Result<void> {
      auto layer = load_layer(objects[i]);
      if (layer.has_error()) return archive_.blame(objects[i], layer.error());
      (*loaded)[objects.size() - 1 - i] = std::move(*layer);
      return {};
    }));
    return Layers(std::move(loaded));
  };
  Result<Layers> loaded = stale == nullptr ? load(plan_.objects) : make_error(Errc::not_found, "");
  if (loaded.has_error() && loaded.error().code == Errc::not_found) {
    TRY_ASSIGN(const RestorePlan plan, RestorePlanner(archive_, plan_.point.txid).plan());
    loaded = load(plan.objects);
  }
  TRY_ASSIGN(layers_, std::move(loaded));
  return layers_;
}

// Each layer that has any of the pages gets one request, from its first such page to its last.
Result<void> PageReader::read_pages(const std::vector<Layer>& layers, Pgno first, ByteSpan out) const {
  const std::size_t page_size = plan_.point.page_size;
  std::vector<bool> found(out.size() / page_size);
  Bytes stored;
  for (const Layer& layer : layers) {
    std::vector<ltx::IndexEntry> wanted;
    auto entry = std::ranges::lower_bound(layer.index, first, {}, &ltx::IndexEntry::pgno);
    for (; entry != layer.index.end() && entry->pgno.value() - first.value() < found.size(); ++entry)
      if (!found[entry->pgno.value() - first.value()]) wanted.push_back(*entry);
    if (wanted.empty()) continue;
    const std::uint64_t begin = wanted.front().offset;
    stored.resize(std::min<std::uint64_t>(wanted.back().offset + wanted.back().length - begin,
                                          ObjectStore::kMaxReadBytes));
    Result<void> done = layer.source(begin, stored);
    for (const ltx::IndexEntry& page : wanted) {
      const std::size_t slot = page.pgno.value() - first.value();
      if (done.has_value() && page.offset + page.length - begin > stored.size())
        done = make_error(Errc::corrupt, "its pages are too long");
      if (done.has_value())
        done = ltx::decode_page(ByteView(stored).subspan(page.offset - begin, page.length), page.pgno,
                                out.subspan(slot * page_size, page_size));
      found[slot] = true;
    }
    if (done.has_error()) return archive_.blame(layer.object, done.error());
  }
  return {};
}

Result<Bytes> PageReader::read(std::uint64_t offset, std::size_t size) {
  const std::uint64_t end = std::min(offset + size, plan_.point.size_bytes());
  if (offset >= end) return Bytes();
  const std::uint64_t page_size = plan_.point.page_size;
  const std::uint64_t begin = offset / page_size * page_size;
  const Pgno first(static_cast<std::uint32_t>(begin / page_size + 1));
  Bytes pages((end - begin + page_size - 1) / page_size * page_size);
  TRY_ASSIGN(Layers current, layers(nullptr));
  Result<void> done = read_pages(*current, first, pages);
  if (done.has_error() && done.error().code == Errc::not_found) {
    TRY_ASSIGN(current, layers(current));
    done = read_pages(*current, first, pages);
  }
  TRY(done);
  pages.resize(end - begin);
  pages.erase(pages.begin(), pages.begin() + static_cast<std::ptrdiff_t>(offset - begin));
  return pages;
}

}  // namespace sluice::backup
