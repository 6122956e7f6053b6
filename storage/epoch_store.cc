#include "storage/epoch_store.h"

#include <algorithm>
#include <cstring>
#include <string_view>
#include <utility>

#include "base/check.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

constexpr std::string_view kMagic = "SLUICRGN";
constexpr std::uint32_t kVersion = 1;
constexpr std::size_t kLineageAt = 48;
constexpr std::size_t kCrcBytes = 8;

Error stale(Epoch epoch, Epoch promised) {
  return make_error(
      Errc::stale_epoch,
      fmt::format("epoch {} is stale: this node has promised epoch {} to a newer primary", epoch, promised));
}

}  // namespace

Bytes encode_epochs(const EpochNumbers& numbers, const Lineage& lineage) {
  const Bytes encoded = encode_lineage(lineage);
  const std::size_t crc_at = kLineageAt + encoded.size();
  Bytes file(crc_at + kCrcBytes);
  std::memcpy(file.data(), kMagic.data(), kMagic.size());
  store_le<std::uint32_t>(file.data() + 8, kVersion);
  store_le<std::uint64_t>(file.data() + 16, numbers.promised.value());
  store_le<std::uint64_t>(file.data() + 24, numbers.adopted.value());
  store_le<std::uint64_t>(file.data() + 32, numbers.adopted_from.value());
  store_le<std::uint64_t>(file.data() + 40, numbers.counter);
  std::memcpy(file.data() + kLineageAt, encoded.data(), encoded.size());
  store_le<std::uint64_t>(file.data() + crc_at, ltx::crc64(ByteView(file).first(crc_at)));
  return file;
}

Result<EpochFile> parse_epochs(ByteView file) {
  if (file.size() < 12 || as_text(file.first(kMagic.size())) != kMagic)
    return make_error(Errc::corrupt, "not an epoch file");
  const std::uint32_t version = load_le<std::uint32_t>(file.data() + 8);
  if (version != kVersion) {
    return make_error(
        Errc::unsupported,
        fmt::format("has version {}, this Sluice knows {}; use the version that made it", version, kVersion));
  }
  const std::size_t crc_at = file.size() - kCrcBytes;
  if (crc_at < kLineageAt || load_le<std::uint64_t>(file.data() + crc_at) != ltx::crc64(file.first(crc_at))) {
    return make_error(Errc::corrupt, "is damaged (its checksum does not match)");
  }
  EpochNumbers numbers;
  numbers.promised = Epoch(load_le<std::uint64_t>(file.data() + 16));
  numbers.adopted = Epoch(load_le<std::uint64_t>(file.data() + 24));
  numbers.adopted_from = NodeId(load_le<std::uint64_t>(file.data() + 32));
  numbers.counter = load_le<std::uint64_t>(file.data() + 40);
  TRY_ASSIGN(Lineage lineage, decode_lineage(file.first(crc_at).subspan(kLineageAt)));
  return EpochFile{numbers, std::move(lineage)};
}

Result<std::unique_ptr<EpochStore>> EpochStore::open(FileSystem& fs, std::string path) {
  EpochFile content;
  const auto file = read_file(fs, path, kLineageAt + kMaxLineageBytes + kCrcBytes);
  if (file.has_value()) {
    auto parsed = parse_epochs(*file);
    if (parsed.has_error()) {
      Error error = with_context(path, parsed.error());
      if (error.code == Errc::corrupt) {
        error.message +=
            "; without it the node does not know what it has promised. Remove it only while the cluster has "
            "a primary and no older one can come back";
      }
      return error;
    }
    content = std::move(*parsed);
  } else if (file.error().code != Errc::not_found) {
    return file.error();
  }
  return std::unique_ptr<EpochStore>(new EpochStore(fs, std::move(path), std::move(content)));
}

EpochNumbers EpochStore::numbers() const {
  MutexLock lock(mutex_);
  return numbers_;
}

std::shared_ptr<const Lineage> EpochStore::lineage() const {
  MutexLock lock(mutex_);
  return lineage_;
}

Epoch EpochStore::promised() const {
  return numbers().promised;
}
Epoch EpochStore::adopted() const {
  return numbers().adopted;
}

// The promise takes effect at once, but Passes of older epochs are allowed to finish.
Result<void> EpochStore::raise(Epoch epoch) {
  MutexLock lock(mutex_);
  if (epoch < numbers_.promised) return stale(epoch, numbers_.promised);
  numbers_.promised = epoch;
  while (!passes_.empty() && passes_.begin()->first < numbers_.promised) pass_released_.wait(mutex_);
  return {};
}

Result<void> EpochStore::save(const EpochNumbers& numbers, std::shared_ptr<const Lineage> lineage) {
  {
    MutexLock lock(mutex_);
    if (saved_ == numbers && numbers_ == numbers && lineage_ == lineage) return {};
  }
  TRY(write_file_atomically(fs_, path_, encode_epochs(numbers, *lineage)));
  MutexLock lock(mutex_);
  numbers_ = saved_ = numbers;
  lineage_ = std::move(lineage);
  return {};
}

Result<void> EpochStore::promise(Epoch epoch) {
  MutexLock change(change_mutex_);
  TRY(raise(epoch));
  return save(numbers(), lineage());
}

Result<void> EpochStore::adopt(Epoch epoch, NodeId primary) {
  MutexLock change(change_mutex_);
  TRY(raise(epoch));
  const EpochNumbers before = numbers();
  return save({epoch, epoch, primary, before.adopted == epoch ? before.counter : 0}, lineage());
}

Result<void> EpochStore::raise_counter(Epoch epoch, std::uint64_t counter) {
  MutexLock change(change_mutex_);
  EpochNumbers raised = numbers();
  if (raised.adopted != epoch || raised.counter >= counter) return {};
  raised.counter = counter;
  return save(raised, lineage());
}

Result<void> EpochStore::begin(LineageEpoch next, const LogEnds& ends) {
  MutexLock change(change_mutex_);
  Lineage continued = *lineage();
  if (next.number < promised()) return stale(next.number, promised());
  if (next.number <= continued.number())
    return make_error(Errc::stale_epoch, fmt::format("epoch {} has begun already", continued.number()));
  const EpochNumbers leading{next.number, next.number, next.primary};
  if (continued.cluster == 0) continued.cluster = random_u64() | 1;
  next.id = static_cast<std::uint32_t>(random_u64());
  continued.begin(std::move(next), ends);
  return save(leading, std::make_shared<const Lineage>(std::move(continued)));
}

Result<void> EpochStore::follow(Lineage next, Follower follower) {
  MutexLock change(change_mutex_);
  const std::shared_ptr<const Lineage> before = lineage();
  EpochNumbers after = numbers();
  const bool was_elected = before->current() != nullptr && before->current()->is_elected();
  // A member that has stored a later elected epoch keeps its lineage.
  if (follower == Follower::member && was_elected && next.number() < before->number()) return {};
  // I4: a promise that a candidate has received is never taken back.
  const bool has_promised_candidate = !before->is_static() || after.promised > before->number();
  after.promised = follower == Follower::member && has_promised_candidate
                       ? std::max(after.promised, next.number())
                       : next.number();
  const LineageEpoch* const adopted_epoch = before->at_or_before(after.adopted);
  if (adopted_epoch != nullptr && next.find(*adopted_epoch) == nullptr) after.adopted_from = NodeId(0);
  after.adopted = std::min(after.adopted, next.number());
  if (after.promised > promised()) TRY(raise(after.promised));
  return save(after, next == *before ? before : std::make_shared<const Lineage>(std::move(next)));
}

Result<void> EpochStore::check(Epoch epoch) const {
  const Epoch promised = this->promised();
  if (epoch < promised) return stale(epoch, promised);
  return {};
}

Result<EpochStore::Pass> EpochStore::enter(Epoch epoch) {
  for (;;) {
    {
      MutexLock lock(mutex_);
      if (epoch < numbers_.promised) return stale(epoch, numbers_.promised);
      if (epoch <= saved_.promised) {
        ++passes_[epoch];
        return Pass(this, epoch);
      }
    }
    TRY(promise(epoch));
  }
}

void EpochStore::leave(Epoch epoch) {
  MutexLock lock(mutex_);
  const auto it = passes_.find(epoch);
  CHECK(it != passes_.end() && it->second > 0);
  if (--it->second != 0) return;
  passes_.erase(it);
  pass_released_.notify_all();
}

}  // namespace sluice::storage
