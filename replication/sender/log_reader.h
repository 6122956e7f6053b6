// Reads a database's change log and encodes it as frames. Blocks on file reads; runs on the disk pool.
#pragma once

#include <cstdint>
#include <optional>

#include "base/bytes.h"
#include "storage/database.h"
#include "storage/types/partial_change_set.h"

namespace sluice::replication {

/// The position of one database's stream to one replica.
struct Cursor {
  /// A stream begins with an image, because the replica may have asked for it after a delta had failed.
  enum class Encoding { image_first, delta };

  Pos sent;  ///< position after the last change set that was sent completely
  /// The change set that is being sent in pieces.
  std::optional<storage::ChangeLog::Handle> current;
  std::uint64_t offset = 0;            ///< bytes of `current` already sent
  std::int64_t sent_timestamp_ms = 0;  ///< of the last change set sent completely
  PartialChangeSet partial{};          ///< what the replica has of the next change set
  Encoding encoding = Encoding::image_first;
};

/// The result of one read_log() call. Contains only whole frames.
struct LogPiece {
  Bytes frames;
  std::uint64_t cost = 0;       ///< of the frames, in window bytes
  Cursor cursor;                ///< after `frames`
  bool more = false;            ///< more durable data remains
  bool needs_snapshot = false;  ///< the log cannot continue after `frames`
  bool is_at_limit = false;     ///< the next change set is beyond the limit
  std::optional<Error> damage;  ///< set if the cause is log corruption, which is permanent
};

/// True if the log can continue from `pos`. Otherwise the replica needs a snapshot.
bool can_continue(const storage::Database& database, const Pos& pos);

/// Smallest `budget` for which read_log() sends data.
inline constexpr std::uint64_t kMinBudget = 4096;

/// Encodes the durable change sets (I2) after `cursor` as frames for database `id`, using at most `budget`
/// window bytes and ending at `limit` or before. Batches small change sets, one frame each, and splits large
/// ones. An error means that a log read failed; a retry may succeed.
Result<LogPiece> read_log(const storage::Database& database, std::uint32_t id, Cursor cursor,
                          std::uint64_t budget, Txid limit = Txid(UINT64_MAX));

}  // namespace sluice::replication
