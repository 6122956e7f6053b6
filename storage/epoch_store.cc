#include "storage/epoch_store.h"

#include <cstring>
#include <string_view>
#include <utility>

#include "base/check.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

constexpr std::string_view kMagic = "SLUICRGN";
constexpr std::uint32_t kVersion = 1;
constexpr std::size_t kCrcAt = kEpochFileSize - 8;

Error stale(Epoch epoch, Epoch promised) {
  return make_error(
      Errc::stale_epoch,
      fmt::format("epoch {} is stale: this node has promised epoch {} to a newer primary", epoch, promised));
}

}  // namespace

Bytes encode_epochs(const EpochNumbers& numbers) {
  Bytes file(kEpochFileSize);
  std::memcpy(file.data(), kMagic.data(), kMagic.size());
  store_le<std::uint32_t>(file.data() + 8, kVersion);
  store_le<std::uint64_t>(file.data() + 16, numbers.promised.value());
  store_le<std::uint64_t>(file.data() + 24, numbers.adopted.value());
  store_le<std::uint64_t>(file.data() + 32, numbers.adopted_from.value());
  store_le<std::uint64_t>(file.data() + kCrcAt, ltx::crc64(ByteView(file).first(kCrcAt)));
  return file;
}

Result<EpochNumbers> parse_epochs(ByteView file) {
  if (file.size() < 12 || as_text(file.first(kMagic.size())) != kMagic)
    return make_error(Errc::corrupt, "not an epoch file");
  const std::uint32_t version = load_le<std::uint32_t>(file.data() + 8);
  if (version != kVersion) {
    return make_error(
        Errc::unsupported,
        fmt::format("has version {}, this Sluice knows {}; use the version that made it", version, kVersion));
  }
  if (file.size() != kEpochFileSize ||
      load_le<std::uint64_t>(file.data() + kCrcAt) != ltx::crc64(ByteView(file).first(kCrcAt))) {
    return make_error(Errc::corrupt, "is damaged (its checksum does not match)");
  }
  EpochNumbers numbers;
  numbers.promised = Epoch(load_le<std::uint64_t>(file.data() + 16));
  numbers.adopted = Epoch(load_le<std::uint64_t>(file.data() + 24));
  numbers.adopted_from = NodeId(load_le<std::uint64_t>(file.data() + 32));
  return numbers;
}

Result<std::unique_ptr<EpochStore>> EpochStore::open(FileSystem& fs, std::string path) {
  EpochNumbers numbers;
  const auto file = read_file(fs, path, 4096);
  if (file.has_value()) {
    const auto parsed = parse_epochs(*file);
    if (parsed.has_error()) {
      Error error = with_context(path, parsed.error());
      if (error.code == Errc::corrupt) {
        error.message +=
            "; without it the node does not know what it has promised. Remove it only while the cluster has "
            "a primary and no older one can come back";
      }
      return error;
    }
    numbers = *parsed;
  } else if (file.error().code != Errc::not_found) {
    return file.error();
  }
  return std::unique_ptr<EpochStore>(new EpochStore(fs, std::move(path), numbers));
}

EpochNumbers EpochStore::numbers() const {
  MutexLock lock(mutex_);
  return numbers_;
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

Result<void> EpochStore::save(const EpochNumbers& numbers) {
  {
    MutexLock lock(mutex_);
    if (saved_ == numbers) return {};
  }
  CHECK(numbers.promised >= promised());  // I4: a promise is never taken back
  TRY(write_file_atomically(fs_, path_, encode_epochs(numbers)));
  MutexLock lock(mutex_);
  saved_ = numbers;
  return {};
}

Result<void> EpochStore::promise(Epoch epoch) {
  MutexLock change(change_mutex_);
  TRY(raise(epoch));
  return save(numbers());
}

Result<void> EpochStore::adopt(Epoch epoch, NodeId primary) {
  MutexLock change(change_mutex_);
  TRY(raise(epoch));
  EpochNumbers adopted = numbers();
  CHECK(adopted.promised == epoch);
  adopted.adopted = epoch;
  adopted.adopted_from = primary;
  TRY(save(adopted));
  MutexLock lock(mutex_);
  numbers_ = adopted;
  return {};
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
