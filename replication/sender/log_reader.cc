#include "replication/sender/log_reader.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "replication/wire/frames.h"

namespace sluice::replication {
namespace {

using storage::ChangeLog;

// Largest payload in one frame, in bytes.
constexpr std::uint64_t kMaxPiece = 256 * 1024;

class Reader {
 public:
  Reader(const storage::Database& database, std::uint32_t id, Cursor cursor, std::uint64_t budget, Txid limit)
      : log_(database.log()), database_(database), id_(id), limit_(limit), left_(budget) {
    piece_.cursor = std::move(cursor);
  }

  Result<LogPiece> run() {
    for (bool progress = true; progress;) {
      const Result<bool> went_on = piece_.cursor.current ? send_piece() : next_change_set();
      if (went_on.has_error() && !storage::is_damage(went_on.error())) return went_on.error();
      if (went_on.has_error()) {
        piece_.needs_snapshot = true;
        piece_.damage = went_on.error();
      }
      progress = went_on.has_value() && *went_on;
    }
    return std::move(piece_);
  }

 private:
  // Returns false if the budget is exhausted.
  Result<bool> send_piece() {
    Cursor& cursor = piece_.cursor;
    const storage::RecordInfo& info = cursor.current->info;
    if (cursor.offset == info.length) {
      if (left_ < kFrameCost) return budget_used();
      append(ChangeSetEnd{id_, info.pos.txid}, {});
      finish(info);
      return true;
    }
    if (left_ < kMinBudget) return budget_used();
    const std::uint64_t size = std::min({info.length - cursor.offset, left_ - kFrameCost, kMaxPiece});
    TRY(read(*cursor.current, cursor.offset, size));
    append(ChangeSetData{id_, cursor.offset}, scratch_);
    cursor.offset += size;
    return true;
  }

  // Returns false if no durable change set remains, the budget is exhausted, or a snapshot is needed.
  Result<bool> next_change_set() {
    Cursor& cursor = piece_.cursor;
    const Txid sendable = log_.sendable();
    if (cursor.sent.txid >= sendable) {
      piece_.needs_snapshot = log_.position_at(cursor.sent.txid) != cursor.sent && cursor.sent != Pos{};
      return false;
    }
    if (left_ < kMinBudget) return budget_used();
    auto handle = log_.find(cursor.sent.txid.next());
    if (handle.has_error() && handle.error().code != Errc::not_found) return handle.error();
    // The record must start exactly at the cursor. If the log was rebased or trimmed, send a snapshot.
    if (handle.has_error() || handle->info.pre != cursor.sent ||
        handle->info.min_txid != cursor.sent.txid.next()) {
      piece_.needs_snapshot = true;
      return false;
    }
    if (handle->info.pos.txid > sendable) return false;
    piece_.is_at_limit = handle->info.pos.txid > limit_;
    if (piece_.is_at_limit) return false;
    const auto delta = cursor.encoding == Cursor::Encoding::delta
                           ? database_.deltas().find(database_.name(), handle->info)
                           : nullptr;
    if (delta != nullptr && frame_cost(delta->size()) <= left_) {
      ChangeSet head{handle->info, id_, true, 0, true};
      head.length = delta->size();
      begin(head, sendable, *delta);
      finish(handle->info);
      return true;
    }
    if (delta != nullptr && !piece_.frames.empty()) return budget_used();  // the next batch may fit it
    const std::uint64_t length = handle->info.length;
    if (length <= kMaxPiece && length + kFrameCost <= left_) {
      TRY(read(*handle, 0, length));
      begin({handle->info, id_, true}, sendable, scratch_);
      finish(handle->info);
      return true;
    }
    // The batch is not empty, so defer this change set: the next batch may fit it in one frame.
    if (length <= kMaxPiece && !piece_.frames.empty()) return budget_used();
    const bool resumes = cursor.partial.pos == handle->info.pos && cursor.partial.bytes <= length;
    cursor.offset = resumes ? cursor.partial.bytes : 0;
    begin({handle->info, id_, false, cursor.offset}, sendable, {});
    cursor.current = std::move(*handle);
    return true;
  }

  void begin(const ChangeSet& head, Txid sendable, ByteView payload) {
    CHECK(head.pos.txid <= sendable);  // I2: only durable change sets leave the node
    CHECK(!piece_.cursor.current);
    piece_.cursor.partial = {};
    append(head, payload);
  }

  bool budget_used() {
    piece_.more = true;
    return false;
  }

  void finish(const storage::RecordInfo& info) {
    CHECK(info.pre == piece_.cursor.sent);  // I3: the stream has no gaps
    piece_.cursor.sent = info.pos;
    piece_.cursor.sent_timestamp_ms = info.timestamp_ms;
    piece_.cursor.current.reset();
    piece_.cursor.offset = 0;
    if (piece_.cursor.encoding == Cursor::Encoding::image_first)
      piece_.cursor.encoding = Cursor::Encoding::delta;
  }

  Result<void> read(const ChangeLog::Handle& handle, std::uint64_t offset, std::uint64_t size) {
    scratch_.resize(size);
    TRY_ASSIGN(const std::size_t n, handle.file->read_at(handle.offset + offset, scratch_));
    if (n == size) return {};
    return make_error(Errc::corrupt, fmt::format("{} ends inside the change set {}", handle.file->path(),
                                                 handle.info.pos.txid));
  }

  void append(const Message& message, ByteView payload) {
    CHECK(frame_cost(payload.size()) <= left_);
    append_frame(piece_.frames, message, payload);
    piece_.cost += frame_cost(payload.size());
    left_ -= frame_cost(payload.size());
  }

  const ChangeLog& log_;
  const storage::Database& database_;
  const std::uint32_t id_;
  const Txid limit_;
  std::uint64_t left_;
  LogPiece piece_;
  Bytes scratch_;
};

}  // namespace

bool can_continue(const storage::Database& database, const Pos& pos) {
  const ChangeLog& log = database.log();
  if (pos == Pos{}) return log.first_readable() <= Txid(1);
  return log.position_at(pos.txid) == pos;
}

Result<LogPiece> read_log(const storage::Database& database, std::uint32_t id, Cursor cursor,
                          std::uint64_t budget, Txid limit) {
  return Reader(database, id, std::move(cursor), budget, limit).run();
}

}  // namespace sluice::replication
