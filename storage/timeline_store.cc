#include "storage/timeline_store.h"

#include <utility>

#include "base/log.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

constexpr std::uint64_t kTimelineFormat = 1;
constexpr std::uint64_t kMaxTimelineFile = 64u << 20;
constexpr std::size_t kMaxTimelineTxids = 256 * 1024;  // in all ends together: 4 MiB

}  // namespace

void TimelineEnd::set(std::string_view database, Txid txid) {
  txids[ltx::crc64(as_bytes(database))] = txid;
}

Txid TimelineEnd::get(std::string_view database) const {
  const auto found = txids.find(ltx::crc64(as_bytes(database)));
  return found == txids.end() ? Txid(0) : found->second;
}

Bytes TimelineStore::encode(const State& state) {
  Bytes file;
  const auto put = [&file](std::uint64_t word) {
    file.resize(file.size() + 8);
    store_le<std::uint64_t>(file.data() + file.size() - 8, word);
  };
  put(kTimelineFormat);
  put(state.may_rewind ? 1 : 0);
  put(state.lineage.root);
  for (const std::uint64_t timeline : state.lineage.timelines) {
    const auto end = state.ends.find(timeline);
    put(timeline);
    put(end == state.ends.end() ? 0 : end->second.txids.size() + 1);
    if (end == state.ends.end()) continue;
    for (const auto& [database, txid] : end->second.txids) {
      put(database);
      put(txid.value());
    }
  }
  put(ltx::crc64(ByteView(file)));
  return file;
}

Result<TimelineStore::State> TimelineStore::parse(ByteView file) {
  const Error damaged = make_error(Errc::corrupt, "the file is damaged");
  if (file.size() < 32 || file.size() % 16 != 0) return damaged;
  ByteView rest = file.first(file.size() - 8);
  if (load_le<std::uint64_t>(file.data() + rest.size()) != ltx::crc64(rest)) return damaged;
  const auto take = [&rest] { return load_le<std::uint64_t>(std::exchange(rest, rest.subspan(8)).data()); };
  if (take() != kTimelineFormat) return make_error(Errc::unsupported, "the file has an unknown version");
  State state;
  state.may_rewind = take() != 0;
  state.lineage.root = take();
  while (!rest.empty()) {
    state.lineage.timelines.push_back(take());
    const std::uint64_t count = take();
    if (count == 0) continue;
    if (count - 1 > rest.size() / 16) return damaged;
    TimelineEnd& end = state.ends[state.lineage.current()];
    for (std::uint64_t i = 1; i < count; ++i) {
      const std::uint64_t database = take();
      end.txids[database] = Txid(take());
    }
  }
  return state;
}

TimelineStore::TimelineStore(FileSystem& fs, std::string path) : fs_(fs), path_(std::move(path)) {
  const auto file = read_file(fs_, path_, kMaxTimelineFile);
  Result<State> parsed = file.has_value() ? parse(*file) : Result<State>(file.error());
  if (parsed.has_value()) {
    state_ = std::move(*parsed);
  } else if (parsed.error().code != Errc::not_found) {
    LOG_WARN("{}: {}; histories are compared by the change logs alone", path_, parsed.error().message);
  }
}

Lineage TimelineStore::lineage() const {
  MutexLock lock(mutex_);
  return state_.lineage;
}

std::optional<TimelineEnd> TimelineStore::end_of(std::uint64_t timeline) const {
  MutexLock lock(mutex_);
  const auto found = state_.ends.find(timeline);
  if (found == state_.ends.end()) return std::nullopt;
  return found->second;
}

bool TimelineStore::may_rewind() const {
  MutexLock lock(mutex_);
  return state_.may_rewind;
}

Result<void> TimelineStore::begin(TimelineEnd end) {
  MutexLock writing(file_mutex_);
  State next;
  {
    MutexLock lock(mutex_);
    next = state_;
  }
  std::vector<std::uint64_t>& timelines = next.lineage.timelines;
  if (!timelines.empty()) next.ends[timelines.back()] = std::move(end);
  timelines.push_back(random_u64() | 1);
  if (next.lineage.root == 0) next.lineage.root = timelines.back();
  next.may_rewind = false;
  std::size_t txids = 0;
  for (const auto& entry : next.ends) txids += entry.second.txids.size();
  // A timeline is forgotten together with its end, which makes the history check stricter.
  while (timelines.size() > kMaxTimelines || (txids > kMaxTimelineTxids && timelines.size() > 2)) {
    txids -= next.ends[timelines.front()].txids.size();
    next.ends.erase(timelines.front());
    timelines.erase(timelines.begin());
  }
  TRY(write_file_atomically(fs_, path_, encode(next)));
  MutexLock lock(mutex_);
  state_ = std::move(next);
  unsaved_ = false;
  return {};
}

void TimelineStore::follow(const Lineage& upstream) {
  MutexLock lock(mutex_);
  if (state_.lineage == upstream) return;
  state_.lineage = upstream;
  state_.ends.clear();  // the upstream node may have ended the same timelines elsewhere
  unsaved_ = true;
}

void TimelineStore::set_may_rewind(bool allowed) {
  MutexLock lock(mutex_);
  if (std::exchange(state_.may_rewind, allowed) != allowed) unsaved_ = true;
}

void TimelineStore::save() {
  MutexLock writing(file_mutex_);
  Bytes file;
  {
    MutexLock lock(mutex_);
    if (!std::exchange(unsaved_, false)) return;
    file = encode(state_);
  }
  const Result<void> written = write_file_atomically(fs_, path_, file);
  if (written.has_value()) return;
  LOG_WARN("cannot record the primary's timeline: {}", written.error().message);
  MutexLock lock(mutex_);
  unsaved_ = true;
}

}  // namespace sluice::storage
