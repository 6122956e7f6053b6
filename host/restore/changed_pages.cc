#include "host/restore/changed_pages.h"

#include "backup/restore/selection.h"
#include "backup/store/store_errors.h"
#include "base/confined.h"
#include "base/mutex.h"
#include "base/os.h"
#include "base/parallel.h"
#include "storage/sqlite/database_header.h"

namespace sluice::host {
namespace {

/// A smaller database takes only a moment, and then nothing depends on the bucket after the stop.
constexpr std::uint64_t kLeastPatchedBytes = 8u << 20;
constexpr std::uint32_t kMostBytesPerRead = 1u << 20;
constexpr std::size_t kNumberBytes = sizeof(std::uint32_t);

}  // namespace

/// nullopt if the objects since the last call are gone, or too large.
Result<std::optional<std::set<Pgno>>> ChangedPages::find_pages(const backup::Catalog& catalog,
                                                               const backup::DatabasePoint& head) const {
  const std::vector<backup::Object> later =
      head.txid > covered_ ? catalog.plan(head.txid, covered_) : std::vector<backup::Object>();
  if (later.empty() && head.txid != covered_) return std::nullopt;
  std::set<Pgno> pages{Pgno(1)};
  for (std::uint32_t lost = head.pages + 1; lost <= point_.pages; ++lost) pages.emplace(lost);
  Mutex mutex{"ChangedPages"};
  TRY(for_each_in_parallel(later.size(), [&](std::size_t i) -> Result<void> {
    TRY_ASSIGN(const auto index, ltx::read_page_index(archive_.source(later[i]), later[i].size));
    const MutexLock lock(mutex);
    for (const ltx::IndexEntry& entry : index)
      if (entry.pgno.value() <= point_.pages) pages.insert(entry.pgno);
    return {};
  }));
  std::erase_if(pages,
                [this](Pgno pgno) { return fetched_.contains(pgno) || pgno == lock_page(point_.page_size); });
  return pages;
}

// The node changes the schema cookie in page 1, which an encryption or a page checksum would not survive.
Result<bool> ChangedPages::has_format_of(const std::string& live) {
  constexpr std::size_t kPageSizeAt = 16;
  constexpr std::size_t kReservedAt = 20;
  constexpr std::size_t kEncodingAt = 56;
  Bytes now(sqlite::kDatabaseHeaderSize);
  UniqueFd file;
  if (confined::open_regular(confined::absolute(live), O_RDONLY, 0, file) != 0 ||
      read_full(file.get(), 0, now, live).has_error() || !sqlite::looks_like_database(now) ||
      now[kReservedAt] != std::byte{0})
    return false;
  TRY_ASSIGN(const Bytes then, reader_->read(0, now.size()));
  const auto is_same = [&](std::size_t begin, std::size_t end) {
    return std::equal(&now[begin], &now[end], &then[begin]);
  };
  return is_same(kPageSizeAt, kReservedAt + 1) && is_same(kEncodingAt, kEncodingAt + kNumberBytes);
}

Result<void> ChangedPages::append(const std::set<Pgno>& pages) {
  const std::uint32_t page_size = point_.page_size;
  struct Run {
    std::uint32_t first = 0;
    std::uint32_t count = 0;
    std::size_t record = 0;
  };
  std::vector<Run> runs;
  std::size_t records = fetched_.size();
  for (const Pgno pgno : pages) {
    const bool continues = !runs.empty() && runs.back().first + runs.back().count == pgno.value() &&
                           runs.back().count < kMostBytesPerRead / page_size;
    if (!continues) runs.push_back({pgno.value(), 0, records});
    ++runs.back().count;
    ++records;
  }
  UniqueFd file;
  if (const int err = confined::open_regular(confined::absolute(output_), O_WRONLY | O_CREAT, 0600, file))
    return errno_error("create " + output_, err);
  std::array<std::byte, 2 * kNumberBytes> header{};
  store_le<std::uint32_t>(header.data(), page_size);
  store_le<std::uint32_t>(header.data() + kNumberBytes, point_.pages);
  TRY(write_full(file.get(), 0, header, output_));
  TRY(for_each_request(runs.size(), [&](std::size_t i) -> Result<void> {
    const Run& run = runs[i];
    TRY_ASSIGN(const Bytes content,
               reader_->read(std::uint64_t{run.first - 1} * page_size, std::size_t{run.count} * page_size));
    const std::size_t record_bytes = kNumberBytes + page_size;
    Bytes out(run.count * record_bytes);
    for (std::uint32_t k = 0; k < run.count; ++k) {
      store_le<std::uint32_t>(&out[k * record_bytes], run.first + k);
      std::copy_n(&content[std::size_t{k} * page_size], page_size, &out[k * record_bytes + kNumberBytes]);
    }
    return write_full(file.get(), header.size() + run.record * record_bytes, out, output_);
  }));
  fetched_.insert(pages.begin(), pages.end());
  return {};
}

Result<std::optional<Pos>> ChangedPages::fetch(const std::string& live) {
  if (point_.size_bytes() < kLeastPatchedBytes || !point_.origin) return std::nullopt;
  const auto attempt = [&]() -> Result<std::optional<Pos>> {
    TRY_ASSIGN(const backup::Catalog catalog, archive_.list());
    if (catalog.empty()) return std::nullopt;
    TRY_ASSIGN(const backup::DatabasePoint head, archive_.read_point(*catalog.objects().rbegin()));
    if (!head.origin || !backup::is_same_database(head, point_) || head.page_size != point_.page_size)
      return std::nullopt;
    TRY_ASSIGN(const auto pages, find_pages(catalog, head));
    // A request for each of many pages is slower than one download.
    constexpr std::uint32_t kShareOfPages = 8;
    if (!pages || fetched_.size() + pages->size() > point_.pages / kShareOfPages) return std::nullopt;
    if (!reader_)
      reader_ = std::make_unique<backup::PageReader>(archive_,
                                                     backup::RestorePlan{point_, catalog.plan(point_.txid)});
    if (fetched_.empty() && catalog.plan(point_.txid).empty()) return std::nullopt;
    TRY_ASSIGN(const bool has_same_format, has_format_of(live));
    if (!has_same_format) return std::nullopt;
    TRY(append(*pages));
    covered_ = head.txid;
    return Pos{head.origin->log_txid, head.origin->checksum};
  };
  // A merge can remove a listed object. A whole download gets around damaged ones, or names them.
  Result<std::optional<Pos>> base = attempt();
  if (base.has_error() && base.error().code == Errc::not_found) base = attempt();
  if (base.has_error() && backup::is_object_damage(base.error())) return std::nullopt;
  return base;
}

}  // namespace sluice::host
