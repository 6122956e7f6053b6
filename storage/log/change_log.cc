#include "storage/log/change_log.h"

#include <algorithm>
#include <utility>

#include "storage/log/change_log_reader.h"
#include "storage/log/change_log_recovery.h"
#include "storage/log/change_log_writer.h"

namespace sluice::storage {

struct ChangeLog::Impl {
  Impl(std::unique_ptr<SegmentSet> recovered, const ChangeLogOptions& options, std::uint64_t allocated_end)
      : set(std::move(recovered)),
        syncer(*set, options.sync_latency),
        writer(*set, syncer, options.segment_size, allocated_end),
        reader(*set) {}

  const std::unique_ptr<SegmentSet> set;
  ChangeLogSyncer syncer;
  ChangeLogWriter writer;
  ChangeLogReader reader;
};

ChangeLog::ChangeLog(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}
ChangeLog::~ChangeLog() = default;

Result<std::unique_ptr<ChangeLog>> ChangeLog::open(FileSystem& fs, std::string dir,
                                                   ChangeLogOptions options) {
  auto set = std::make_unique<SegmentSet>(fs, std::move(dir));
  TRY_ASSIGN(const std::uint64_t allocated_end, recover_log(*set, options));
  auto impl = std::make_unique<Impl>(std::move(set), options, allocated_end);
  return std::unique_ptr<ChangeLog>(new ChangeLog(std::move(impl)));
}

std::unique_ptr<ChangeLog> ChangeLog::without_files(FileSystem& fs, std::string dir,
                                                    const ChangeLogOptions& options,
                                                    const DatabaseState& state) {
  auto set = std::make_unique<SegmentSet>(fs, std::move(dir));
  set->forget_files(state);
  return std::unique_ptr<ChangeLog>(new ChangeLog(std::make_unique<Impl>(std::move(set), options, 0)));
}

std::optional<RecordInfo> ChangeLog::last() const {
  MutexLock lock(impl_->set->mutex);
  return impl_->set->last;
}

std::optional<RecordInfo> ChangeLog::marked() const {
  MutexLock lock(impl_->set->mutex);
  return impl_->set->marked ? std::optional(impl_->set->marked->record.header.info) : std::nullopt;
}

Txid ChangeLog::first_readable() const {
  MutexLock lock(impl_->set->mutex);
  if (impl_->set->segments.empty()) return impl_->set->last_txid().next();
  const log_format::SegmentHeader& header = impl_->set->segments.front()->header;
  return header.starts_with_base ? header.first.next() : header.first;
}

Txid ChangeLog::sendable() const {
  MutexLock lock(impl_->set->mutex);
  return impl_->set->sendable();
}

Txid ChangeLog::released() const {
  MutexLock lock(impl_->set->mutex);
  return impl_->set->released;
}

void ChangeLog::hold(Txid first) {
  MutexLock lock(impl_->set->mutex);
  if (!impl_->set->held) impl_->set->held = std::max(first, Txid(1));
}

bool ChangeLog::release_hold() {
  MutexLock lock(impl_->set->mutex);
  return std::exchange(impl_->set->held, std::nullopt).has_value();
}

std::uint64_t ChangeLog::size_bytes() const {
  MutexLock lock(impl_->set->mutex);
  std::uint64_t total = 0;
  for (const auto& segment : impl_->set->segments) total += segment->end;
  return total;
}

Txid ChangeLog::last_sealed() const {
  const SegmentSet& set = *impl_->set;
  MutexLock lock(set.mutex);
  return set.segments.size() < 2 ? Txid(0) : set.segments[set.segments.size() - 2]->last;
}

Result<void> ChangeLog::begin_append() {
  return impl_->writer.begin_append();
}
Result<void> ChangeLog::append_bytes(ByteView bytes) {
  return impl_->writer.append_bytes(bytes);
}
Result<void> ChangeLog::finish_append(const RecordInfo& info) {
  return impl_->writer.finish_append(info);
}
void ChangeLog::abort_append() {
  impl_->writer.abort_append();
}
Result<void> ChangeLog::append_base(RecordInfo info) {
  return impl_->writer.append_base(info);
}
std::optional<LogMark> ChangeLog::mark(std::uint64_t step) {
  return impl_->writer.mark(step);
}
Result<void> ChangeLog::rest() {
  return impl_->writer.rest();
}

Result<Txid> ChangeLog::sync(std::optional<Txid> content) {
  return impl_->syncer.sync(content);
}
Result<void> ChangeLog::flush() {
  return impl_->syncer.flush();
}
void ChangeLog::note_durable(Txid upto) {
  impl_->syncer.note_durable(upto);
}

Result<ChangeLog::Handle> ChangeLog::find(Txid txid) const {
  return impl_->reader.find(txid);
}
std::optional<Pos> ChangeLog::position_at(Txid txid) const {
  return impl_->reader.position_at(txid);
}
Result<void> ChangeLog::for_each(Txid from, FunctionRef<bool(const Handle&)> visit) const {
  return impl_->reader.for_each(from, visit);
}

Result<std::size_t> ChangeLog::retain(const RetentionPolicy& policy, Txid keep_from, std::int64_t now_ms) {
  return impl_->set->retain(policy, keep_from, now_ms);
}
Result<void> ChangeLog::remove_files(const DatabaseState& state) {
  return impl_->set->remove_files(state);
}
Result<void> ChangeLog::remove_all() {
  {
    MutexLock lock(impl_->set->mutex);
    if (!impl_->set->failed) impl_->set->failed = impl_->set->removed();  // a new log may reuse the directory
  }
  return remove_files({});
}

}  // namespace sluice::storage
