#include "storage/replica/incoming.h"

#include <algorithm>
#include <atomic>
#include <utility>

#include "base/check.h"

namespace sluice::storage {
namespace {

constexpr std::uint64_t kAlwaysInMemory = std::uint64_t{1} << 20;
constexpr std::uint64_t kMemoryBudget = std::uint64_t{12} << 20;  ///< for the large images of all databases
constexpr std::size_t kKeptBuffer = std::size_t{64} << 10;
constexpr std::size_t kPieceSize = std::size_t{256} << 10;

std::atomic<std::uint64_t> budget_used{0};

}  // namespace

void Incoming::begin(const ChangeSetHeader& head) {
  reset();
  head_ = head;
  active_ = true;
  in_memory_ = head.length <= kAlwaysInMemory || take_space();
}

// Another node may send the rest. If its image differs, decode() finds a wrong file checksum.
bool Incoming::resume(const ChangeSetHeader& head, std::uint64_t offset) {
  const bool is_same = static_cast<const DatabaseState&>(head) == static_cast<const DatabaseState&>(head_) &&
                       head.pre == head_.pre && head.length == head_.length;
  if (!active_ || !is_same || offset > received_) return false;
  received_ = offset;
  if (in_memory_) memory_.resize(offset);
  return true;
}

bool Incoming::take_space() {
  std::uint64_t taken = budget_used.load(std::memory_order_relaxed);
  do {
    if (head_.length > kMemoryBudget - taken) return false;
  } while (!budget_used.compare_exchange_weak(taken, taken + head_.length, std::memory_order_relaxed));
  reserved_ = head_.length;
  return true;
}

void Incoming::reset() {
  active_ = false;
  received_ = 0;
  memory_.clear();
  if (memory_.capacity() > kKeptBuffer) Bytes().swap(memory_);
  spool_.reset();
  budget_used.fetch_sub(std::exchange(reserved_, 0), std::memory_order_relaxed);
}

Result<void> Incoming::add(ByteView bytes) {
  CHECK(active_ && received_ <= head_.length);
  if (bytes.size() > head_.length - received_) {
    return make_error(Errc::corrupt, fmt::format("change set {} is longer than the {} bytes announced",
                                                 head_.pos.txid, head_.length));
  }
  if (in_memory_) {
    if (reserved_ != 0) memory_.reserve(head_.length);
    memory_.insert(memory_.end(), bytes.begin(), bytes.end());
  } else {
    if (!spool_) TRY(open_spool());
    TRY(spool_->write_at(received_, bytes));
  }
  received_ += bytes.size();
  return {};
}

Result<void> Incoming::open_spool() {
  TRY_ASSIGN(spool_, fs_.open(spool_path_, {.write = true, .create = true}));
  TRY(spool_->truncate(0));
  return fs_.unlink(spool_path_);
}

Result<void> Incoming::decode(ltx::PageVisitor visit) {
  CHECK(active_);
  if (received_ != head_.length) {
    return make_error(Errc::corrupt, fmt::format("change set {} ends after {} of {} bytes", head_.pos.txid,
                                                 received_, head_.length));
  }
  const ltx::Source source = ltx::file_source(spool_.get());
  const auto visit_announced = [&](Pgno pgno, ByteView page) -> Result<void> {
    if (page.size() != head_.page_size)
      return make_error(Errc::corrupt, "the image has another page size than announced");
    return visit(pgno, page);
  };
  TRY_ASSIGN(const ltx::Decoded decoded, spool_ ? ltx::decode(source, head_.length, visit_announced)
                                                : ltx::decode(memory_, visit_announced));
  return check_header(decoded);
}

// I4: the image must match its announcement. An image for another database or position has a valid checksum
// too.
Result<void> Incoming::check_header(const ltx::Decoded& decoded) const {
  const ltx::Header& header = decoded.header;
  const auto wrong = [this](std::string_view what) {
    return make_error(Errc::corrupt, fmt::format("change set {}: its {} differs from the announced one",
                                                 head_.pos.txid, what));
  };
  if (header.no_checksum())
    return make_error(Errc::corrupt, "a change set without checksums cannot be applied");
  if (header.min_txid != head_.pre.txid.next() || header.max_txid != head_.pos.txid)
    return wrong("TXID range");
  if (header.page_size != head_.page_size) return wrong("page size");
  if (header.commit != head_.commit) return wrong("commit size");
  const std::uint64_t pre = header.is_snapshot() ? 0 : head_.pre.checksum.value();
  if (header.pre_apply_checksum != pre) return wrong("pre-apply checksum");
  if (decoded.trailer.post_apply_checksum != head_.pos.checksum.value()) return wrong("post-apply checksum");
  return {};
}

Result<void> Incoming::copy_to(FunctionRef<Result<void>(ByteView)> sink) {
  CHECK(received_ == head_.length);  // I4: only a whole image is logged
  if (!spool_) return sink(memory_);
  Bytes piece(kPieceSize);
  for (std::uint64_t at = 0; at < received_;) {
    const std::size_t n = static_cast<std::size_t>(std::min<std::uint64_t>(piece.size(), received_ - at));
    TRY_ASSIGN(const std::size_t got, spool_->read_at(at, ByteSpan(piece).first(n)));
    if (got != n) return make_error(Errc::io, spool_path_ + " became shorter");
    TRY(sink(ByteView(piece).first(n)));
    at += n;
  }
  return {};
}

}  // namespace sluice::storage
