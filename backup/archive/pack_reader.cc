#include "backup/archive/pack_reader.h"

#include <numeric>
#include <set>

#include "backup/archive/archive.h"
#include "base/check.h"
#include "base/parallel.h"
#include "storage/tree/content/hasher.h"

namespace sluice::backup {
namespace {

constexpr std::uint64_t kMaxReadBytes = 4u << 20;
/// Downloading this much costs about as long as another request.
constexpr std::uint64_t kRequestCostBytes = 256u << 10;
constexpr std::uint64_t kShortExtentBytes = 1u << 20;  ///< such extents share requests
constexpr std::uint64_t kMaxLoadedBytes = 128u << 20;

}  // namespace

Result<void> PackReader::for_each(const std::vector<storage::FileVersion>& files,
                                  FunctionRef<Result<void>(std::size_t)> work) {
  CHECK(spans_.empty());
  using Place = std::pair<PackId, std::uint64_t>;
  std::vector<Place> first_places(files.size());
  std::multimap<Place, std::uint64_t> short_extents;  // with their lengths
  for (std::size_t i = 0; i < files.size(); ++i) {
    const auto content = tree_.contents.find(files[i].digest);
    if (content == tree_.contents.end() || content->second.empty()) continue;
    first_places[i] = {content->second.front().pack, content->second.front().offset};
    for (const Extent& extent : content->second)
      if (extent.length <= kShortExtentBytes && !tree_.embedded.contains(extent.pack))
        short_extents.emplace(Place(extent.pack, extent.offset), extent.length);
  }
  auto last = spans_.end();
  for (const auto& [place, length] : short_extents) {
    const auto& [pack, offset] = place;
    const bool joins = last != spans_.end() && last->first.first == pack &&
                       offset <= last->second.end + kRequestCostBytes &&
                       offset + length - last->first.second <= kMaxReadBytes;
    if (!joins) last = spans_.try_emplace(place).first;
    Span& span = last->second;
    span.end = std::max(span.end, offset + length);
    MutexLock lock(span.mutex);
    ++span.unread;
  }
  std::vector<std::size_t> order(files.size());
  std::iota(order.begin(), order.end(), 0);
  std::ranges::stable_sort(order, {}, [&first_places](std::size_t i) { return first_places[i]; });
  return for_each_in_parallel(order.size(), [&](std::size_t i) { return work(order[i]); });
}

// If a span is damaged, each of its extents gets its own request, because some may be intact.
Result<bool> PackReader::read_shared(const PackId& pack, std::uint64_t offset, ByteSpan out) {
  auto found = spans_.upper_bound({pack, offset});
  if (found == spans_.begin() || (--found)->first.first != pack || offset + out.size() > found->second.end)
    return false;
  const std::uint64_t begin = found->first.second;
  Span& span = found->second;
  MutexLock lock(span.mutex);
  if (!span.bytes && span.unread > 1 && loaded_bytes_ < kMaxLoadedBytes) {
    Bytes bytes(span.end - begin);
    const Result<void> read = store_.read(pack.key(), begin, bytes);
    if (read.has_error() && !is_object_damage(read.error())) return read.error();
    span.bytes = read.has_value() ? std::move(bytes) : Bytes();
    loaded_bytes_ += span.bytes->size();
  }
  const bool is_loaded = span.bytes && !span.bytes->empty();
  if (is_loaded) std::ranges::copy(ByteView(*span.bytes).subspan(offset - begin, out.size()), out.begin());
  if (span.unread != 0 && --span.unread == 0 && is_loaded)
    loaded_bytes_ -= std::exchange(*span.bytes, {}).size();
  return is_loaded;
}

Result<void> PackReader::read(const storage::FileVersion& file, storage::ByteRange range,
                              storage::DataVisitor visit) {
  range = range.within({0, file.size});
  if (range.empty()) return {};
  const auto content = tree_.contents.find(file.digest);
  if (content == tree_.contents.end())
    return make_error(Errc::corrupt, "the backup does not list its content");
  // The extents of one round are read in parallel, because a file that has grown slowly is in many packs.
  const auto end_of = [](const Extent& extent) { return extent.range().end; };
  while (!range.empty()) {
    const auto next = std::ranges::upper_bound(content->second, range.begin, {}, end_of);
    if (next == content->second.end()) break;
    const std::uint64_t begin = std::max(range.begin, next->position);
    const Extents round = slice(content->second, range.within({begin, begin + kMaxReadBytes}));
    range.begin = begin + kMaxReadBytes;
    std::vector<Bytes> pieces(round.size());
    TRY(for_each_in_parallel(round.size(), [&](std::size_t i) { return read_extent(round[i], pieces[i]); }));
    for (std::size_t i = 0; i < round.size(); ++i) TRY(visit(round[i].position, pieces[i]));
  }
  return {};
}

Result<void> PackReader::read_extent(const Extent& extent, Bytes& out) {
  out.resize(extent.length);
  const auto embedded = tree_.embedded.find(extent.pack);
  if (embedded != tree_.embedded.end() && extent.offset + extent.length <= embedded->second->size()) {
    std::ranges::copy(ByteView(*embedded->second).subspan(extent.offset, extent.length), out.begin());
    return {};
  }
  TRY_ASSIGN(const bool is_shared, read_shared(extent.pack, extent.offset, out));
  const Result<void> read = is_shared ? Result<void>() : store_.read(extent.pack.key(), extent.offset, out);
  if (read.has_value() || !is_object_damage(read.error())) return read;
  return make_error(Errc::corrupt, store_.url() + "/" + extent.pack.key() + " is missing or corrupt");
}

Result<void> PackReader::read_verified(const storage::FileVersion& file, storage::DataVisitor visit) {
  storage::Hasher hasher;
  TRY(read(file, {0, file.size}, [&](std::uint64_t offset, ByteView piece) {
    hasher.update(offset, piece);
    return visit(offset, piece);
  }));
  if (hasher.finish(file.size) == file.digest) return {};
  return make_error(Errc::corrupt, "its content in the backup does not match its digest");
}

Result<std::map<storage::Digest, Error>> find_damaged_files(ObjectStore& store, const Tree& tree,
                                                            FunctionRef<bool(const PackId&)> reads,
                                                            FunctionRef<bool()> cancelled) {
  std::set<storage::Digest> seen;
  std::vector<storage::FileVersion> files;
  std::vector<std::string> paths;
  for (const auto& [path, entry] : tree.entries) {
    const auto content = tree.contents.find(entry.file.digest);
    const bool is_skipped =
        content != tree.contents.end() && std::ranges::none_of(content->second, reads, &Extent::pack);
    if (entry.file.size == 0 || is_skipped || !seen.insert(entry.file.digest).second) continue;
    files.push_back(entry.file);
    paths.push_back(path);
  }
  Mutex mutex{"find_damaged_files"};
  std::map<storage::Digest, Error> damaged;
  PackReader packs(store, tree);
  TRY(packs.for_each(files, [&](std::size_t i) -> Result<void> {
    Result<void> read = packs.read_verified(files[i], [&](std::uint64_t, ByteView) {
      return cancelled() ? make_error(Errc::cancelled, "the verification was cancelled") : Result<void>();
    });
    if (read.has_value() || read.error().code != Errc::corrupt) return read;
    MutexLock lock(mutex);
    damaged.emplace(files[i].digest, with_context(paths[i], read.error()));
    return {};
  }));
  return damaged;
}

}  // namespace sluice::backup
