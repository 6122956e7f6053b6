// The history of a cluster as a list of epochs, and the comparison of two copies of a log within it
// (docs/internals/architecture.md, "Ordering"). Values and pure functions.
#pragma once

#include <cstdint>
#include <map>
#include <string_view>
#include <vector>

#include "base/bytes.h"
#include "base/errors.h"
#include "base/function_ref.h"
#include "storage/types/ids.h"

namespace sluice::storage {

/// Identifies one log. Nothing but log_key() depends on how a key is derived.
using LogKey = StrongInt<struct LogKeyTag, std::uint64_t>;
LogKey log_key(std::string_view database);
/// The manifest is a log too. Its sequence number serves as the TXID.
inline constexpr LogKey kManifestKey{0};
/// The last TXID of each log.
using LogEnds = std::map<LogKey, Txid>;

inline constexpr std::size_t kMaxLineageEpochs = 4096;
inline constexpr std::size_t kMaxLineageBytes = 64u << 20;

/// How a node became the primary of an epoch.
enum class EpochStart : std::uint8_t {
  election,
  static_lease,
  static_lease_on_copy,  ///< the data directory had been copied or restored
  lossless_election,  ///< every earlier write had waited for a quorum, and the winner has all successful ones
  restoring_election,  ///< no node had data, and the winner has restored the backup
};

struct LineageEpoch {
  Epoch number;
  /// Random. Two static primaries can take the same number, but they do not begin the same epoch.
  std::uint32_t id = 0;
  NodeId primary{};
  EpochStart start = EpochStart::election;
  /// The positions from which the next primary continued. Lists only the logs that ended elsewhere than in
  /// the epoch before. Empty in the current epoch.
  LogEnds ends{};

  bool is_elected() const {
    return start != EpochStart::static_lease && start != EpochStart::static_lease_on_copy;
  }
  bool is_same(const LineageEpoch& other) const { return number == other.number && id == other.id; }
  bool operator==(const LineageEpoch&) const = default;
};

/// The pointers that the methods return are into `epochs`.
struct Lineage {
  std::uint64_t cluster = 0;           ///< random; 0 until the node has led or joined a cluster
  std::vector<LineageEpoch> epochs{};  ///< ascending by number; the oldest ones are forgotten

  /// The last epoch, or nullptr.
  const LineageEpoch* current() const { return epochs.empty() ? nullptr : &epochs.back(); }
  /// The number of the last epoch, or 0.
  Epoch number() const { return epochs.empty() ? Epoch(0) : epochs.back().number; }
  /// True if a static primary began the last epoch.
  bool is_static() const { return !epochs.empty() && !epochs.back().is_elected(); }
  /// True if epochs follow `epoch`, and each began by EpochStart::lossless_election. No client has then been
  /// told of the success of a write that these epochs have discarded.
  bool is_lossless_after(Epoch epoch) const;
  /// The last epoch whose number is at most `limit`, or nullptr.
  const LineageEpoch* at_or_before(Epoch limit) const;
  /// The entry for an epoch of another lineage, or nullptr.
  const LineageEpoch* find(const LineageEpoch& epoch) const;
  /// The TXID at which `epoch`, one of `epochs` but not the last, ended in a log. 0 if the log did not exist.
  Txid end_of(const LineageEpoch& epoch, LogKey key) const;

  /// Ends the current epoch at `ends`, which lists every log, and appends `next`, whose number is higher.
  void begin(LineageEpoch next, const LogEnds& ends);
  /// The lineage with the ends of only some logs. compare() then assumes that the others share nothing.
  Lineage with_ends(FunctionRef<bool(LogKey)> is_wanted) const;

  bool operator==(const Lineage&) const = default;
};

/// The last epoch of `mine` that `theirs` has too; nullptr if there is none or the clusters differ.
const LineageEpoch* last_common_epoch(const Lineage& mine, const Lineage& theirs);

/// One holder's copy of a log: that of a node, or a restore point of the backup.
struct Copy {
  const Lineage& lineage;
  Epoch epoch;  ///< the copy has reached this epoch; later ones of `lineage` are ignored
  Txid txid;    ///< 0 if the holder lacks the log
};

enum class Relation {
  same,
  behind,    ///< the other copy continues this one
  ahead,     ///< this copy continues the other one
  diverged,  ///< each copy has change sets that the other lacks, or may lack
  foreign,   ///< the copies belong to different clusters
};

/// The last TXID up to which the copies are known to be equal. 0 if they have no epoch in common.
Txid last_shared_txid(LogKey key, const Copy& mine, const Copy& theirs);
/// The relation of `mine` to `theirs`.
Relation compare(LogKey key, const Copy& mine, const Copy& theirs);

/// The layout is in docs/internals/formats.md.
Bytes encode_lineage(const Lineage& lineage);
/// Errc::corrupt if `encoded` is malformed. Safe for untrusted input.
Result<Lineage> decode_lineage(ByteView encoded);

}  // namespace sluice::storage
