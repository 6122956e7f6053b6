// I8: transactions that this node had and the cluster has not, kept in DATA/lost+found before the node's
// content is replaced by the cluster's. What is there, and the report beside it, stands in docs/FORMATS.md.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "base/function_ref.h"
#include "storage/store.h"

namespace sluice::storage {

/// One time that a database was replaced.
struct Diverged {
  std::string database;
  std::string
      id;  ///< names the report among those of the database: <first TXID>-<last TXID>, perhaps with a number
  std::int64_t when_ms = 0;  ///< wall clock
  NodeId node;               ///< this one
  Epoch epoch;               ///< epoch in which the newest change set was made
  Epoch primary_epoch;       ///< the epoch that does not have them, and its primary
  NodeId primary;
  std::optional<Pos> ancestor;  ///< the last position that both are known to have had; nullopt: none is known
  Pos pos;                      ///< this node's content, which was replaced
  std::uint64_t change_sets = 0;
  std::uint64_t pages = 0;         ///< in the change sets, each time that one was changed
  std::vector<std::string> files;  ///< the change sets, LTX images, in their order; in the report's directory
  std::string copy;  ///< the database at `pos`, a SQLite file below DATA/lost+found; empty: there is none
};

/// Databases up to this size are kept whole beside their change sets, so that nothing else is needed to look
/// at them.
inline constexpr std::uint64_t kKeepWhole = std::uint64_t{256} << 20;

class LostAndFound {
 public:
  /// `store` outlives it.
  explicit LostAndFound(Store& store) : store_(store) {}

  struct Content {
    std::uint32_t page_size = 0;
    std::uint32_t pages = 0;
    FunctionRef<Result<void>(Pgno pgno, ByteSpan out)> read;
  };
  /// Keeps the change sets of `database` behind `lost.ancestor` (all that the log has, if there is none), and
  /// `content`, if given. `lost` says the rest: database, epoch, primary, ancestor, pos. Everything is
  /// durable on return, the report last; what was kept before is never overwritten, and found again by a call
  /// with the same position. Errc::no_space: nothing may be replaced yet.
  Result<Diverged> keep(Database& database, Diverged lost, const Content* content);
  /// A database that was put aside as it was: `copy` is there already.
  Result<Diverged> note(Diverged lost);

  /// All reports, sorted by database and time. One that cannot be read is left out, with a warning in the
  /// log.
  Result<std::vector<Diverged>> list() const;
  /// Errc::not_found.
  Result<Diverged> find(const std::string& database, const std::string& id) const;

 private:
  Result<std::optional<Diverged>> known(const Diverged& lost) const;
  Result<void> keep_images(Database& database, Diverged& lost);
  Result<void> keep_copy(const Content& content, Diverged& lost);
  Result<void> write_copy(const Content& content, const std::string& path);
  Result<Diverged> write_report(Diverged lost);
  Result<std::string> make_directory(const std::string& database);
  Result<std::string> free_id(const std::string& database, Txid first, Txid last) const;
  Result<std::vector<Diverged>> reports_of(const std::string& escaped) const;
  std::string path(const std::string& name) const { return store_.lost_found_dir() + "/" + name; }

  Store& store_;
};

std::string diverged_json(const Diverged& lost);
/// Errc::corrupt.
Result<Diverged> parse_diverged(std::string_view json);

}  // namespace sluice::storage
