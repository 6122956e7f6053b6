#include "cli/backup_list.h"

#include <algorithm>
#include <boost/json.hpp>

#include "backup/archive/history.h"
#include "backup/archive/named_points.h"
#include "backup/archive/tree.h"
#include "backup/store/listed_store.h"
#include "base/command_text.h"
#include "base/parallel.h"
#include "base/timestamp.h"
#include "cli/client_support.h"
#include "host/cluster_table.h"
#include "process/table.h"

namespace sluice::cli {
namespace {

/// What a row of the list stands for.
enum class Row {
  point,
  granularity,  ///< consecutive points that compaction has thinned out alike
  run,          ///< all points between two gaps
};

struct PointRange {
  backup::Object first;
  backup::Object last;
  std::size_t points = 1;
  bool has_compacted_points = false;
  std::int64_t from_ms = 0;
  backup::DatabasePoint to{};
};

std::vector<PointRange> point_ranges(const backup::Catalog& catalog, Row row) {
  std::vector<PointRange> ranges;
  // Compaction leaves lone uploads between the merged ones, so only the last ones get a range of their own.
  Txid merged;
  for (const backup::Object& point : catalog.points())
    if (point.level != 0) merged = point.max;
  for (const backup::Object& point : catalog.restorable_points()) {
    if (point.level == backup::kKeptLevel && row != Row::point) continue;  // describe_history() lists them
    // A snapshot that no other object ends with follows a gap.
    const bool continues = row != Row::point && !ranges.empty() && point.level != backup::kSnapshotLevel &&
                           (row == Row::run || (point.max > merged) == (ranges.back().last.max > merged));
    if (!continues) ranges.push_back({point, point, 0});
    PointRange& range = ranges.back();
    range.last = point;
    ++range.points;
    if (point.level != 0 && point.level != backup::kSnapshotLevel) range.has_compacted_points = true;
  }
  return ranges;
}

/// The label of the first restore point that has at least `txid` of `name`.
std::optional<std::int64_t> first_label(const backup::History& history, const std::string& name, Txid txid) {
  const auto track = history.tracks.find(name);
  if (track == history.tracks.end() || history.follows_older_backup) return std::nullopt;
  const auto version =
      std::ranges::find_if(track->second, [txid](const auto& one) { return one.second.id >= txid.value(); });
  if (version == track->second.end()) return std::nullopt;
  const auto point =
      std::ranges::lower_bound(history.points, version->first, {}, &backup::RestorePoint::number);
  return point != history.points.end() ? std::optional(point->time_ms) : std::nullopt;
}

/// Reads only the headers that `history` cannot replace.
Result<std::vector<PointRange>> read_ranges(const backup::Archive& archive, const std::string& name,
                                            const backup::Catalog& catalog, const backup::History& history,
                                            Row row) {
  std::vector<PointRange> ranges = point_ranges(catalog, row);
  const auto head = history.heads.find(name);
  TRY(for_each_in_parallel(ranges.size(), [&](std::size_t i) -> Result<void> {
    PointRange& range = ranges[i];
    const bool is_head = head != history.heads.end() && head->second.txid == range.last.max;
    TRY_ASSIGN(range.to,
               is_head ? Result<backup::DatabasePoint>(head->second) : archive.read_point(range.last));
    range.from_ms = range.to.timestamp_ms;
    if (range.points == 1) return {};
    if (const auto label = first_label(history, name, range.first.max)) {
      range.from_ms = std::min(range.from_ms, *label);
      return {};
    }
    TRY_ASSIGN(const backup::DatabasePoint first, archive.read_point(range.first));
    range.from_ms = first.timestamp_ms;
    return {};
  }));
  return ranges;
}

std::string granularity(const PointRange& range) {
  if (range.points == 1 && range.last.level == backup::kSnapshotLevel) return "snapshot";
  if (!range.has_compacted_points) return "every upload";
  if (range.points == 1) return "compacted";
  const double seconds = static_cast<double>(range.to.timestamp_ms - range.from_ms) / 1000;
  return fmt::format("compacted, {:.0f} s on average", seconds / static_cast<double>(range.points - 1));
}

boost::json::object range_json(const std::string& name, const PointRange& range) {
  return {{"name", clean_utf8(name)},
          {"from", format_utc(range.from_ms)},
          {"to", format_utc(range.to.timestamp_ms)},
          {"first_txid", to_hex(range.first.max.value())},
          {"last_txid", to_hex(range.to.txid.value())},
          {"points", range.points},
          {"granularity", granularity(range)},
          {"bytes", range.to.size_bytes()},
          {"deleted", range.to.is_deletion()}};
}

/// Begins with the `listed` objects. Errc::corrupt in `damage` if the latest state cannot be restored.
Result<std::vector<PointRange>> list_archive(const backup::Archive& archive, backup::ObjectStore& listed,
                                             const std::string& name, const backup::History& history, Row row,
                                             Result<void>& damage) {
  constexpr int kListings = 5;  // retention may remove a listed object
  for (int attempt = 1;; ++attempt) {
    TRY_ASSIGN(const backup::Catalog catalog,
               attempt == 1 ? backup::Archive(listed, name).list() : archive.list());
    auto ranges = read_ranges(archive, name, catalog, history, row);
    if (ranges.has_error() && ranges.error().code == Errc::not_found && attempt < kListings) continue;
    const Txid head = std::max(catalog.head(), archive.recorded_head().value_or(Txid(0)));
    if ((!catalog.empty() || archive.recorded_head()) && catalog.plan(head).empty()) {
      if (const auto plan = backup::RestorePlanner(archive, backup::Latest{}).plan(); plan.has_error())
        damage = plan.error();
    }
    return ranges;
  }
}

/// The retention, the size of the backup, and its kept and named points.
Result<std::string> describe_history(backup::ObjectStore& store, backup::ObjectStore& listed,
                                     const backup::History& history) {
  using enum backup::Keep;
  TRY_ASSIGN(auto named, backup::list_named_points(store));
  TRY_ASSIGN(const auto objects, listed.list("", ""));
  double bytes = 0;
  for (const backup::ObjectInfo& object : objects) bytes += static_cast<double>(object.size);
  std::string text = fmt::format("In the store: {} in {} objects\n", human_bytes(bytes), objects.size());
  std::vector<backup::NamedPoint> kept;
  for (const backup::RestorePoint& point : history.points)
    if (!point.name.empty() || point.number < history.oldest_continuous().number)
      (point.name.empty() ? kept : named).push_back({point.name, point.time_ms, history.is_lost(point)});
  if (!history.points.empty()) {
    const backup::Retention& keep = history.retention;
    text += fmt::format("Restore points of everything: {}, continuous from {} to {}\n", history.points.size(),
                        format_utc(history.oldest_continuous().time_ms),
                        format_utc(history.points.back().time_ms));
    text += keep[within] == 0 ? "Retention: for ever\n"
                              : fmt::format(
                                    "Retention: {}, then --keep-daily {} --keep-weekly {} "
                                    "--keep-monthly {} --keep-yearly {}\n",
                                    keep[within] % backup::Policy::kDay == 0
                                        ? fmt::format("{} days", keep[within] / backup::Policy::kDay)
                                        : fmt::format("{} s", keep[within] / 1000),
                                    keep[daily], keep[weekly], keep[monthly], keep[yearly]);
  }
  return text + host::point_lines("KEPT POINT", kept) + host::point_lines("NAMED POINT", named);
}

/// The ordinary files and the last verification of a whole backup.
Result<std::string> describe_files(const host::InterruptibleStore::Root& root) {
  backup::Tree tree;
  TRY(backup::read_tree(*root.store, backup::kLatestTree, tree, root.inventory));
  TRY_ASSIGN(const auto listed, backup::list_all_points(*root.store));
  TRY_ASSIGN(const std::int64_t oldest_ms, backup::read_oldest_time(*root.store, listed));
  std::size_t files = 0;
  double bytes = 0;
  for (const auto& [path, entry] : tree.entries) {
    files += entry.is_file() ? 1u : 0u;
    bytes += static_cast<double>(entry.file.size);
  }
  TRY_ASSIGN(const auto record, backup::if_intact(root.store->get(backup::kInternalDirectory + "verified")));
  const Bytes verified = record.value_or(Bytes());
  std::string text = fmt::format("\nFiles: {} of {}", files, human_bytes(bytes));
  if (oldest_ms != 0)
    text +=
        fmt::format(", with changes from {} to {}", format_utc(oldest_ms), format_utc(tree.origin.time_ms));
  if (tree.damage) text += "; DAMAGED: " + printable(tree.damage->message);
  return text + fmt::format("\nLast verified: {}\n",
                            parse_timestamp_ms(as_text(verified)) ? as_text(verified) : "not yet");
}

}  // namespace

// A whole backup takes one listing and the history, however many databases it has.
Result<bool> list_backup(const host::BackupSource& source, const ListOptions& options) {
  TRY_ASSIGN(const auto store, host::InterruptibleStore::open(source));
  TRY_ASSIGN(const auto root, store->find_root());
  const backup::Inventory inventory = host::databases_below(root);
  const bool is_whole = root.has_own_objects && root.path.empty();
  const Row row = options.shows_every_point ? Row::point : is_whole ? Row::run : Row::granularity;
  const Result<backup::History> read = is_whole ? backup::read_history(**store) : backup::History();
  if (read.has_error() && !backup::is_object_damage(read.error())) return read.error();
  if (read.has_error()) print_error(read.error().message);
  const backup::History history = value_or(read, {}, "the headers list the databases too");
  TRY_ASSIGN(const auto listed, backup::ListedStore::of(**store));
  std::string files;
  if (is_whole && !options.as_json) {
    TRY_ASSIGN(files, describe_files(root));
    TRY_ASSIGN(const std::string points, describe_history(**store, *listed, history));
    files += points;
  }
  const auto names = host::archives_in(*listed, inventory);
  if (files.empty() || (names.has_error() && names.error().code != Errc::not_found)) TRY(names);
  Table table({"DATABASE", "FROM", "TO", "POINTS", "LAST TXID", "SIZE", "GRANULARITY"});
  boost::json::array all;
  bool intact = read.has_value();
  for (const std::string& name : value_or(names, {}, "only a missing directory gets here")) {
    const backup::Archive archive(**store, name, inventory);
    const std::string shown = name.empty() ? archive.url().substr(archive.url().rfind('/') + 1) : name;
    Result<void> damage;
    const auto ranges = list_archive(archive, *listed, name, history, row, damage);
    if (ranges.has_error() && !backup::is_object_damage(ranges.error())) return ranges.error();
    if (ranges.has_error()) damage = ranges.error();
    if (damage.has_error()) print_error(damage.error().message);
    intact = intact && damage.has_value();
    for (const PointRange& range : ranges.has_value() ? *ranges : std::vector<PointRange>()) {
      all.push_back(range_json(shown, range));
      table.row({printable(shown), format_utc(range.from_ms), format_utc(range.to.timestamp_ms),
                 std::to_string(range.points), to_hex(range.to.txid.value()),
                 human_bytes(static_cast<double>(range.to.size_bytes())),
                 granularity(range) + (range.to.is_deletion() ? "; then deleted" : "")});
    }
  }
  std::fputs((options.as_json ? boost::json::serialize(all) + "\n" : table.render() + files).c_str(), stdout);
  return intact;
}

}  // namespace sluice::cli
