// I8: saves transactions that exist only on this node to DATA/lost+found before the cluster's content
// replaces them. docs/internals/formats.md describes the files and the report.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "base/function_ref.h"
#include "storage/store.h"

namespace sluice::storage {

/// The report of one divergence.
struct Diverged {
  std::string database;
  std::string id;            ///< unique per database: <first TXID>-<last TXID>[.<n>]
  std::int64_t when_ms = 0;  ///< wall clock
  NodeId node;               ///< this node
  Epoch epoch;               ///< epoch in which the newest change set was made
  Epoch primary_epoch;       ///< epoch of the primary that lacks the change sets
  NodeId primary;
  std::optional<Pos> ancestor;  ///< the last shared position; nullopt if unknown
  Pos pos;                      ///< this node's content, which was replaced
  std::uint64_t change_sets = 0;
  std::uint64_t pages = 0;         ///< total over all saved LTX files
  std::vector<std::string> files;  ///< LTX file names in order, relative to the report
  std::string copy;                ///< SQLite file at `pos`, relative to DATA/lost+found; may be empty
  bool is_unacknowledged = false;  ///< none of the commits has succeeded for its client, so nothing is lost
};

/// Databases up to this many bytes are also saved whole, so that they can be inspected directly.
inline constexpr std::uint64_t kKeepWhole = std::uint64_t{256} << 20;

class LostAndFound {
 public:
  /// `store` must outlive this object.
  explicit LostAndFound(Store& store) : store_(store) {}

  struct Content {
    std::uint32_t page_size = 0;
    std::uint32_t pages = 0;
    FunctionRef<Result<void>(Pgno pgno, ByteSpan out)> read;
  };
  /// Saves the change sets after `lost.ancestor` (the whole log if unset) and, if given, `content`. The
  /// caller fills in the database, epochs, primary, ancestor and pos of `lost`. All files are durable on
  /// return; the report is written last. Never overwrites saved data: a repeated call returns the existing
  /// report. After Errc::no_space the caller must not replace the database.
  Result<Diverged> keep(Database& database, Diverged lost, const Content* content);
  /// Writes the report for a quarantined database. `lost.copy` must already exist.
  Result<Diverged> note(Diverged lost);

  /// Returns all reports, sorted by database and time. Logs and skips unreadable ones.
  Result<std::vector<Diverged>> list() const;
  /// Errc::not_found if there is no such report.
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
/// Errc::corrupt if the report is malformed; Errc::unsupported if its version is unknown.
Result<Diverged> parse_diverged(std::string_view json);

}  // namespace sluice::storage
