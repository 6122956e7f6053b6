#include "storage/page_checksums.h"

#include <unistd.h>

#include <algorithm>
#include <bit>
#include <cstring>
#include <optional>

#include "base/check.h"
#include "base/log.h"
#include "storage/boot.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

// The two header slots are written alternately, so one survives a torn write. Marks use the same scheme.
constexpr std::string_view kChecksumsMagic = "SLUICSUM";
constexpr std::uint32_t kChecksumsVersion = 1;
constexpr std::size_t kSlotSize = 64;
constexpr std::uint64_t kSlotDistance = 2048;
constexpr std::uint64_t kEntriesAt = 4096;
constexpr std::size_t kSlotCrcAt = kSlotSize - 8;
constexpr std::uint64_t kMarksAt = 1024;

constexpr std::uint64_t kGrowStep = std::uint64_t{1} << 20;     ///< bytes of entries
constexpr std::uint64_t kMinMapping = std::uint64_t{16} << 20;  ///< address space, not memory
constexpr std::uint64_t kBlockSize = 64 * 1024;                 ///< bytes of entries allocated together
constexpr std::uint64_t kEntriesPerBlock = kBlockSize / 8;
constexpr std::size_t kMaxMapped = 256;  ///< across all databases

struct Slot {
  std::uint64_t sequence = 0;
  std::uint64_t boot = 0;
  ChecksumsState state;
};

void encode_slot(const Slot& slot, ByteSpan out) {
  std::fill(out.begin(), out.end(), std::byte{0});
  std::byte* p = out.data();
  std::memcpy(p, kChecksumsMagic.data(), kChecksumsMagic.size());
  store_le<std::uint32_t>(p + 8, kChecksumsVersion);
  store_le<std::uint32_t>(p + 12, slot.state.page_size);
  store_le<std::uint64_t>(p + 16, slot.sequence);
  store_le<std::uint64_t>(p + 24, slot.state.checkpoint.txid.value());
  store_le<std::uint64_t>(p + 32, slot.state.checkpoint.checksum.value());
  store_le<std::uint32_t>(p + 40, slot.state.page_count);
  store_le<std::uint64_t>(p + 48, slot.boot);
  store_le<std::uint64_t>(p + kSlotCrcAt, ltx::crc64(ByteView(out).first(kSlotCrcAt)));
}

/// Errc::corrupt unless the slot is intact.
Result<Slot> parse_slot(ByteView in) {
  const std::byte* p = in.data();
  if (as_text(in.first(kChecksumsMagic.size())) != kChecksumsMagic ||
      load_le<std::uint64_t>(p + kSlotCrcAt) != ltx::crc64(in.first(kSlotCrcAt))) {
    return make_error(Errc::corrupt, "header slot not valid");
  }
  if (const auto version = load_le<std::uint32_t>(p + 8); version != kChecksumsVersion) {
    return make_error(
        Errc::unsupported,
        fmt::format("page checksums format {} is not known to this version of Sluice", version));
  }
  Slot slot;
  slot.state.page_size = load_le<std::uint32_t>(p + 12);
  slot.sequence = load_le<std::uint64_t>(p + 16);
  slot.state.checkpoint.txid = Txid(load_le<std::uint64_t>(p + 24));
  slot.state.checkpoint.checksum = Checksum(load_le<std::uint64_t>(p + 32));
  slot.state.page_count = load_le<std::uint32_t>(p + 40);
  slot.boot = load_le<std::uint64_t>(p + 48);
  return slot;
}

class Mappings final : public ResourcePool {
 public:
  Mappings() : ResourcePool(kMaxMapped) {}
};

ResourcePool& mappings() {
  static auto* const pool = new Mappings;
  return *pool;
}

std::uint64_t* entries_of(const Mapping& mapping) {
  return reinterpret_cast<std::uint64_t*>(mapping.data() + kEntriesAt);
}

}  // namespace

/// Keeps the file mapped for its lifetime.
class PageChecksums::Mapped {
 public:
  explicit Mapped(const PageChecksums& checksums)
      : checksums_(const_cast<PageChecksums&>(checksums)), opened_(checksums_.acquire()) {}
  ~Mapped() {
    if (!opened_.has_error()) checksums_.release();
  }
  Mapped(const Mapped&) = delete;
  Mapped& operator=(const Mapped&) = delete;
  const Result<void>& opened() const { return opened_; }

 private:
  PageChecksums& checksums_;
  Result<void> opened_;
};

PageChecksums::PageChecksums(std::unique_ptr<File> file)
    : PooledResource(mappings()), file_(std::move(file)) {}

Result<std::unique_ptr<PageChecksums>> PageChecksums::open(FileSystem& fs, const std::string& path) {
  auto file = fs.open(path, {.write = true});
  const bool existed = file.has_value();
  if (!existed) {
    if (file.error().code != Errc::not_found) return std::move(file).error();
    TRY(fs.make_directories(parent_directory(path)));
    file = fs.open(path, {.write = true, .create = true});
  }
  TRY(file);
  std::unique_ptr<PageChecksums> checksums(new PageChecksums(std::move(*file)));
  TRY(checksums->load());
  if (!existed) TRY(fs.sync_directory(parent_directory(path)));
  return checksums;
}

std::unique_ptr<PageChecksums> PageChecksums::without_file(const ChecksumsState& state) {
  CHECK(state.page_count == 0);
  std::unique_ptr<PageChecksums> checksums(new PageChecksums(nullptr));
  MutexLock lock(checksums->state_mutex_);
  checksums->state_ = state;
  return checksums;
}

Result<void> PageChecksums::load() {
  TRY_ASSIGN(const std::uint64_t size, file_->size());
  if (size == 0) return write_state({});
  std::optional<Slot> newest;
  Bytes header(kEntriesAt);
  TRY_ASSIGN(const std::size_t read, file_->read_at(0, header));
  header.resize(read);
  for (const std::uint64_t at : {std::uint64_t{0}, kSlotDistance}) {
    if (at + kSlotSize > read) continue;
    const auto slot = parse_slot(ByteView(header).subspan(at, kSlotSize));
    if (slot.has_error() && slot.error().code != Errc::corrupt)
      return with_context(file_->path(), slot.error());
    if (slot.has_value() && (!newest || slot->sequence > newest->sequence)) newest = *slot;
  }
  if (!newest) {
    return make_error(Errc::corrupt,
                      "page checksums " + file_->path() + ": no valid header; they must be rebuilt");
  }
  {
    MutexLock lock(state_mutex_);
    state_ = newest->state;
    sequence_ = newest->sequence;
  }
  load_mark(header, newest->sequence);
  // Entries missing from a truncated file become unknown, which is always safe.
  TRY(reserve_file(size > kEntriesAt ? (size - kEntriesAt) / 8 : 0));
  // Finish an interrupted reset(). A mark for this state proves that the reset completed.
  if (newest->state == ChecksumsState{} && !complete_at_mark()) TRY(truncate(0));
  if (newest->boot == boot_number()) return {};
  return verify_after_reboot(newest->state);
}

/// Called after a reboot. Before a power failure, the kernel may have written entries for change sets whose
/// log records were lost. Log replay cannot repair those entries.
Result<void> PageChecksums::verify_after_reboot(const ChecksumsState& state) {
  if (!matches(state)) {
    LOG_INFO("page checksums {}: discarded after a reboot; rebuilding them on demand", file_->path());
    TRY(truncate(0));
    TRY(sync());
    return write_state(state);
  }
  // Only the boot number changes, so no sync is needed: if the write is lost, this check runs again.
  return write_slot(state, false);
}

/// True if the entries add up to the checkpoint's checksum.
bool PageChecksums::matches(const ChecksumsState& state) const {
  if (!valid_page_size(state.page_size)) return false;
  const Mapped mapped(*this);
  Checksum database = kEmptyChecksum;
  for (std::uint64_t p = 1; p <= state.page_count; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (pgno == lock_page(state.page_size)) continue;
    const Checksum page = get(pgno);
    if (page == Checksum{}) return false;
    database = ltx::toggle(database, page);
  }
  return database == state.checkpoint.checksum;
}

ChecksumsState PageChecksums::state() const {
  MutexLock lock(state_mutex_);
  return state_;
}

// Fallback for when the file cannot be mapped.
Checksum PageChecksums::read_entry(std::uint64_t index) const {
  std::byte bytes[8];
  const auto n = file_->read_at(kEntriesAt + index * 8, bytes);
  return n.has_value() && *n == sizeof bytes ? Checksum(load_le<std::uint64_t>(bytes)) : Checksum{};
}

Checksum PageChecksums::get(Pgno pgno) const {
  const std::uint64_t i = std::uint64_t{pgno.value()} - 1;
  if (i >= capacity_.load(std::memory_order_acquire)) return Checksum{};
  const Mapped mapped(*this);
  if (mapped.opened().has_error()) return read_entry(i);
  std::uint64_t* const entries = entries_.load(std::memory_order_acquire);
  return Checksum(std::atomic_ref<std::uint64_t>(entries[i]).load(std::memory_order_relaxed));
}

Result<void> PageChecksums::prepare(Pgno pgno) {
  CHECK(pgno != Pgno(0));
  const std::uint64_t i = std::uint64_t{pgno.value()} - 1;
  if (i >= capacity_.load(std::memory_order_relaxed)) TRY(reserve(i + 1));
  const std::uint64_t block = i / kEntriesPerBlock;
  if (!allocated_[block]) TRY(allocate_block(block));
  return {};
}

Result<void> PageChecksums::set(Pgno pgno, Checksum checksum) {
  TRY(prepare(pgno));
  const std::uint64_t i = std::uint64_t{pgno.value()} - 1;
  const Mapped mapped(*this);
  if (mapped.opened().has_error()) {
    // prepare() allocated the block, so this write needs no new space.
    std::byte bytes[8];
    store_le<std::uint64_t>(bytes, checksum.value());
    return file_->write_at(kEntriesAt + i * 8, bytes);
  }
  std::uint64_t* const entries = entries_.load(std::memory_order_relaxed);
  std::atomic_ref<std::uint64_t>(entries[i]).store(checksum.value(), std::memory_order_relaxed);
  if (!stored_.exchange(true)) file_->changed_through_mapping();
  return {};
}

/// True if a memory page can span two blocks. A block must then be allocated again when a hole appears after
/// it.
static bool blocks_share_memory_pages() {
  return kEntriesAt % static_cast<std::uint64_t>(::getpagesize()) != 0;
}

/// Bytes needed for `entries` entries, rounded up to kGrowStep.
static std::uint64_t bytes_for(std::uint64_t entries) {
  return (entries * 8 + kGrowStep - 1) / kGrowStep * kGrowStep;
}

Result<void> PageChecksums::reserve(std::uint64_t entries) {
  const Mapped mapped(*this);  // prevents a concurrent unmap
  const std::uint64_t bytes = bytes_for(entries);
  if (mapped.opened().has_value() && mappings_.back().size() < kEntriesAt + bytes) TRY(map(bytes));
  return reserve_file(entries);
}

Result<void> PageChecksums::reserve_file(std::uint64_t entries) {
  if (entries == 0) return {};
  const std::uint64_t bytes = bytes_for(entries);
  TRY_ASSIGN(const std::uint64_t size, file_->size());
  if (size < kEntriesAt + bytes) TRY(file_->truncate(kEntriesAt + bytes));
  if (!allocated_.empty() && allocated_.back() && blocks_share_memory_pages()) {
    allocated_.back() = false;
    TRY(allocate_block(allocated_.size() - 1));
  }
  allocated_.resize(bytes / kBlockSize);
  capacity_.store(bytes / 8, std::memory_order_release);
  return {};
}

Result<void> PageChecksums::map(std::uint64_t bytes) {
  // The mapping extends past the end of the file, so the file can grow into it.
  const std::uint64_t length = kEntriesAt + std::max(kMinMapping, std::bit_ceil(bytes));
  TRY_ASSIGN(auto mapping, file_->map_shared(length));
  mappings_.push_back(std::move(mapping));
  entries_.store(entries_of(mappings_.back()), std::memory_order_release);
  return {};
}

Result<void> PageChecksums::open_resource() {
  return map(capacity_.load() * 8);
}

bool PageChecksums::close_resource() {
  entries_.store(nullptr);
  mappings_.clear();
  return true;
}

/// On a full disk, a mapped store into a hole raises SIGBUS. Rewriting the block allocates it, or returns an
/// error instead. A store needs space for its whole memory page, and pages above 4 KiB extend into the
/// neighbouring blocks.
Result<void> PageChecksums::allocate_block(std::uint64_t block) {
  const auto page = static_cast<std::uint64_t>(::getpagesize());
  const std::uint64_t begin = kEntriesAt + block * kBlockSize;
  const std::uint64_t at = std::max(kEntriesAt, begin / page * page);
  Bytes content((begin + kBlockSize + page - 1) / page * page - at);
  TRY_ASSIGN(const std::size_t n, file_->read_at(at, content));
  CHECK(at + n >= begin + kBlockSize);
  TRY(file_->write_at(at, ByteView(content).first(n)));
  allocated_[block] = true;
  return {};
}

Result<void> PageChecksums::truncate(std::uint32_t page_count) {
  const std::uint64_t capacity = capacity_.load(std::memory_order_relaxed);
  if (page_count >= capacity) return {};
  const Mapped mapped(*this);
  TRY(mapped.opened());
  const std::uint64_t blocks_kept = (page_count + kEntriesPerBlock - 1) / kEntriesPerBlock;
  // Shrinking and regrowing the file clears whole blocks; the last partial block is zeroed below. Lower
  // capacity_ first: if regrowing fails, an access past the end of the file would raise SIGBUS.
  capacity_.store(std::min(capacity, blocks_kept * kEntriesPerBlock), std::memory_order_release);
  std::fill(allocated_.begin() + static_cast<std::ptrdiff_t>(blocks_kept), allocated_.end(), false);
  if (blocks_kept > 0 && blocks_share_memory_pages()) allocated_[blocks_kept - 1] = false;
  TRY(file_->truncate(kEntriesAt + blocks_kept * kBlockSize));
  TRY(file_->truncate(kEntriesAt + capacity * 8));
  capacity_.store(capacity, std::memory_order_release);
  const std::uint64_t* const entries = entries_.load(std::memory_order_relaxed);
  const std::uint64_t end = std::min(blocks_kept * kEntriesPerBlock, capacity);
  for (std::uint64_t i = page_count; i < end; ++i) {
    if (entries[i] != 0) TRY(set(Pgno(static_cast<std::uint32_t>(i + 1)), Checksum{}));
  }
  return {};
}

Result<void> PageChecksums::checkpoint(const ChecksumsState& state) {
  stored_ = false;
  TRY(sync());  // also syncs the mapped stores
  return write_state(state);
}

/// A failure is permanent: the kernel marks lost pages clean, so a retry would falsely succeed. The
/// checkpoint on disk does not cover the lost entries, so the next start replays them from the log.
Result<void> PageChecksums::sync() {
  CHECK(file_ != nullptr);
  {
    MutexLock lock(state_mutex_);
    if (sync_failed_) return *sync_failed_;
  }
  const Result<void> synced = file_->sync_data();
  if (!synced.has_error()) return {};
  Error error =
      with_context("cannot sync the page checksums; check the disk and restart the node", synced.error());
  {
    // Entries may revert when the kernel evicts them. The mark's log position remains valid.
    MutexLock lock(mark_mutex_);
    mark_ended_ = true;
    complete_ = false;
    written_state_ = 0;  // matches no state
    for (int slot = 0; slot < 2 && mark_; ++slot) write_mark_slot(*mark_);
  }
  MutexLock lock(state_mutex_);
  sync_failed_ = error;
  return error;
}

Result<void> PageChecksums::write_state(const ChecksumsState& state) {
  return write_slot(state, true);
}

Result<void> PageChecksums::write_slot(const ChecksumsState& state, bool durable) {
  Slot slot{0, boot_number(), state};
  {
    MutexLock lock(state_mutex_);
    slot.sequence = sequence_ + 1;
  }
  std::byte bytes[kSlotSize];
  encode_slot(slot, bytes);
  {
    MutexLock lock(mark_mutex_);
    TRY(file_->write_at(slot.sequence % 2 == 1 ? 0 : kSlotDistance, bytes));
    written_state_ = slot.sequence;
    if (complete_) write_mark_slot(*mark_);  // tie the mark to the new state
  }
  if (durable) TRY(sync());
  MutexLock lock(state_mutex_);
  sequence_ = slot.sequence;
  state_ = state;
  return {};
}

Result<void> PageChecksums::reset() {
  {
    MutexLock lock(mark_mutex_);
    complete_ = false;
  }
  // Write the state first, so that a crash cannot leave a checkpoint or mark that covers cleared entries.
  TRY(write_state({}));
  TRY(truncate(0));
  return sync();
}

// ---- the mark ----

void PageChecksums::load_mark(ByteView header, std::uint64_t state) {
  MutexLock lock(mark_mutex_);
  written_state_ = state;
  for (const std::uint64_t at : {kMarksAt, kMarksAt + kSlotDistance}) {
    if (at + kStoredMarkSize > header.size()) continue;
    const auto stored = parse_mark(header.subspan(at, kStoredMarkSize));
    if (!stored || stored->sequence <= mark_sequence_) continue;
    mark_sequence_ = stored->sequence;
    mark_.reset();
    if (stored->boot == boot_number()) mark_ = stored->mark;
    complete_ = mark_ && stored->state == state;
  }
}

bool PageChecksums::complete_at_mark() const {
  MutexLock lock(mark_mutex_);
  return complete_;
}

std::optional<LogMark> PageChecksums::mark() const {
  MutexLock lock(mark_mutex_);
  return mark_;
}

void PageChecksums::write_mark_slot(const LogMark& mark) {
  std::byte bytes[kStoredMarkSize];
  write_mark({mark_sequence_ + 1, written_state_, boot_number(), mark}, bytes);
  const std::uint64_t at = mark_sequence_ % 2 == 0 ? kMarksAt : kMarksAt + kSlotDistance;
  if (!file_->write_at(at, bytes).has_error()) ++mark_sequence_;
}

void PageChecksums::set_mark(const LogMark& mark) {
  MutexLock lock(mark_mutex_);
  if (mark_ended_) return;
  mark_ = mark;
  complete_ = true;
  write_mark_slot(mark);
}

void PageChecksums::erase_marks() {
  MutexLock lock(mark_mutex_);
  mark_.reset();
  complete_ = false;
  const std::byte nothing[kStoredMarkSize] = {};
  for (const std::uint64_t at : {kMarksAt, kMarksAt + kSlotDistance}) {
    const auto erased = file_->write_at(at, nothing);
    if (erased.has_error()) LOG_WARN("{}: {}", file_->path(), erased.error().message);
  }
}

Result<void> PageChecksums::forget_mark() {
  if (!mark()) return {};
  erase_marks();
  return state() == ChecksumsState{} ? truncate(0) : Result<void>();
}

}  // namespace sluice::storage
