#include "storage/change_set_writer.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {

ChangeSetWriter::ChangeSetWriter(Database& database, const CommitInput& input, Epoch epoch, NodeId node,
                                 ltx::Sink sink)
    : database_(database),
      input_(input),
      node_(node),
      sink_(std::move(sink)),
      old_pages_(database.page_count() != 0 && database.page_size() != input.page_size && input.commit != 0
                     ? 0
                     : database.page_count()),
      replaces_(old_pages_ != database.page_count()),
      rolling_(replaces_ ? kEmptyChecksum : database.pos().checksum) {
  info_.epoch = epoch;
  info_.pre = database.pos();
  info_.min_txid = info_.pre.txid.next();
  info_.pos.txid = info_.min_txid;
  info_.page_size = input.commit == 0 && database.page_size() != 0 ? database.page_size() : input.page_size;
  info_.commit = input.commit;
  info_.timestamp_ms = database.clock_.wall_ms();
  info_.wal = input.wal;
}

Result<bool> ChangeSetWriter::write() {
  begin_delta();
  // LTX's hole rule: every page beyond the old size must be in the change set, even if it was never written.
  std::uint32_t required = old_pages_ + 1;
  for (const Pgno pgno : input_.pages) {
    if (pgno.value() == 0 || pgno.value() > input_.commit) continue;
    if (pgno.value() > old_pages_) {
      if (pgno.value() < required) continue;
      TRY(add_range(required, pgno.value()));
      required = pgno.value() + 1;
    } else {
      TRY(add(pgno));
    }
  }
  TRY(add_range(required, input_.commit));
  TRY(remove_tail());
  if (!begun_ && !replaces_ && input_.commit == old_pages_) return false;
  TRY(begin());
  if (input_.commit == 0) rolling_ = kEmptyChecksum;
  info_.pos.checksum = rolling_;
  CHECK(rolling_ >= kEmptyChecksum);  // I3: the checksum is known
  info_.identity = database_.identity_for(info_);
  TRY(database_.encoder_->finish(rolling_));
  info_.length = database_.encoder_->bytes_written();
  return true;
}

Result<void> ChangeSetWriter::begin() {
  if (begun_) return {};
  begun_ = true;
  ltx::Header header;
  header.page_size = info_.page_size;
  header.commit = info_.commit;
  header.min_txid = info_.min_txid;
  header.max_txid = info_.pos.txid;
  header.timestamp_ms = info_.timestamp_ms;
  header.pre_apply_checksum = header.is_snapshot() ? 0 : info_.pre.checksum.value();
  header.node_id = node_.value();
  if (sink_) return database_.encoder().begin(header, sink_);
  ChangeLog& log = *database_.log_;
  TRY(log.begin_append());
  return database_.encoder().begin(header, [&log](ByteView bytes) { return log.append_bytes(bytes); });
}

Result<void> ChangeSetWriter::add(Pgno pgno) {
  if (pgno == lock_page(info_.page_size)) return {};
  TRY_ASSIGN(const ByteView page, input_.read(pgno));
  CHECK(page.size() == info_.page_size);
  const Checksum sum = ltx::page_checksum(pgno, page);
  Checksum old;
  if (pgno.value() <= old_pages_) {
    TRY_ASSIGN(old, old_checksum(pgno));
    if (old == sum && (input_.is_unchanged == nullptr || (*input_.is_unchanged)(pgno, page))) return {};
    rolling_ = ltx::toggle(rolling_, old);
  }
  rolling_ = ltx::toggle(rolling_, sum);
  TRY(begin());
  TRY(database_.encoder_->add_page(pgno, page));
  if (delta_) add_to_delta(pgno, page, old);
  CHECK(sums_.empty() || sums_.back().pgno < pgno);  // a repeated page would be toggled twice
  sums_.push_back({pgno, sum});
  return {};
}

// New pages have no previous version, and a change set that consists mostly of them would hardly shrink.
void ChangeSetWriter::begin_delta() {
  constexpr std::uint64_t kMaxNewPagesPerOld = 4;
  if (sink_ || input_.guess_old == nullptr || old_pages_ == 0 || input_.commit == 0) return;
  const auto old = static_cast<std::uint64_t>(std::ranges::upper_bound(input_.pages, Pgno(old_pages_)) -
                                              input_.pages.begin());
  const std::uint64_t added = input_.commit - std::min(input_.commit, old_pages_);
  if (old != 0 && added <= kMaxNewPagesPerOld * old &&
      database_.deltas().admit((old + added) * info_.page_size, database_.clock_.now()))
    delta_.emplace(node_.value());
}

void ChangeSetWriter::add_to_delta(Pgno pgno, ByteView page, Checksum old_sum) {
  const Result<ByteView> old = old_sum != Checksum{} ? (*input_.guess_old)(pgno) : ByteView();
  const bool has_old =
      old.has_value() && old->size() == page.size() && ltx::page_checksum(pgno, *old) == old_sum;
  delta_->add_page(pgno, page, has_old ? *old : ByteView());
  if (delta_->size() > DeltaCache::kMaxDeltaBytes) delta_.reset();
}

void ChangeSetWriter::keep_delta() {
  if (delta_ && delta_->size() < info_.length / 10 * 9)
    database_.deltas().add(database_.name(), info_, delta_->take());
}

Result<void> ChangeSetWriter::add_range(std::uint32_t first, std::uint32_t last) {
  for (std::uint64_t p = first; p <= last; ++p) TRY(add(Pgno(static_cast<std::uint32_t>(p))));
  return {};
}

Result<void> ChangeSetWriter::remove_tail() {
  if (input_.commit == 0) return {};
  for (std::uint64_t p = std::uint64_t{input_.commit} + 1; p <= old_pages_; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (pgno == lock_page(info_.page_size)) continue;
    TRY_ASSIGN(const Checksum old, old_checksum(pgno));
    rolling_ = ltx::toggle(rolling_, old);
  }
  return {};
}

Result<Checksum> ChangeSetWriter::old_checksum(Pgno pgno) {
  const Checksum known = database_.checksums_->get(pgno);
  if (known != Checksum{}) return known;
  TRY_ASSIGN(const ByteView page, input_.read_old(pgno));
  return ltx::page_checksum(pgno, page);
}

}  // namespace sluice::storage
