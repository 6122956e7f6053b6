// The reports in lost+found. A report is written only after all files that it names are durable.
#include <algorithm>
#include <boost/json.hpp>
#include <tuple>

#include "base/log.h"
#include "base/utf8.h"
#include "storage/divergence/diverged.h"
#include "storage/ltx/format.h"

namespace sluice::storage {
namespace {

namespace json = boost::json;

constexpr std::int64_t kVersion = 1;
constexpr std::uint64_t kMaxReport = 1u << 20;
constexpr std::string_view kSuffix = ".json";

json::value position(const std::optional<Pos>& pos) {
  if (!pos) return nullptr;
  return json::object{{"txid", to_hex(pos->txid.value())}, {"checksum", to_hex(pos->checksum.value())}};
}

std::uint64_t hex_field(const json::object& o, std::string_view key) {
  return parse_hex(std::string_view(o.at(key).as_string())).value();
}

std::optional<Pos> position_field(const json::object& o, std::string_view key) {
  const json::value& v = o.at(key);
  if (v.is_null()) return std::nullopt;
  return Pos{Txid(hex_field(v.as_object(), "txid")), Checksum(hex_field(v.as_object(), "checksum"))};
}

// Escapes a file name, because JSON cannot hold invalid UTF-8.
std::string to_ascii(std::string_view name) {
  std::string out;
  for (const char c : name) {
    const auto byte = static_cast<unsigned char>(c);
    if (byte > 0x20 && byte < 0x7f && c != '=') {
      out += c;
    } else {
      out += fmt::format("={:02x}", byte);
    }
  }
  return out;
}

std::string from_ascii(std::string_view text) {
  std::string out;
  for (std::size_t i = 0; i < text.size(); ++i) {
    if (text[i] != '=' || i + 2 >= text.size()) {
      out += text[i];
      continue;
    }
    out += static_cast<char>(parse_hex("00000000000000" + std::string(text.substr(i + 1, 2))).value());
    i += 2;
  }
  return out;
}

}  // namespace

std::string diverged_json(const Diverged& lost) {
  json::array files;
  for (const std::string& file : lost.files) files.emplace_back(file);
  return json::serialize(json::object{{"version", kVersion},
                                      {"database", clean_utf8(lost.database)},
                                      {"id", lost.id},
                                      {"when_ms", lost.when_ms},
                                      {"node", to_hex(lost.node.value())},
                                      {"epoch", lost.epoch.value()},
                                      {"primary_epoch", lost.primary_epoch.value()},
                                      {"primary", to_hex(lost.primary.value())},
                                      {"ancestor", position(lost.ancestor)},
                                      {"pos", position(lost.pos)},
                                      {"change_sets", lost.change_sets},
                                      {"pages", lost.pages},
                                      {"files", std::move(files)},
                                      {"copy", to_ascii(lost.copy)}});
}

Result<Diverged> parse_diverged(std::string_view text) {
  try {
    const json::value value = json::parse(json::string_view(text.data(), text.size()));
    const json::object& o = value.as_object();
    if (o.at("version").to_number<std::int64_t>() != kVersion)
      return make_error(Errc::unsupported, "unsupported report version; upgrade Sluice");
    Diverged lost;
    lost.database = std::string(o.at("database").as_string());
    lost.id = std::string(o.at("id").as_string());
    lost.when_ms = o.at("when_ms").to_number<std::int64_t>();
    lost.node = NodeId(hex_field(o, "node"));
    lost.epoch = Epoch(o.at("epoch").to_number<std::uint64_t>());
    // Reports written in data directory format 1 use the second key.
    lost.primary_epoch =
        Epoch(o.at(o.contains("primary_epoch") ? "primary_epoch" : "reign").to_number<std::uint64_t>());
    lost.primary = NodeId(hex_field(o, "primary"));
    lost.ancestor = position_field(o, "ancestor");
    lost.pos = position_field(o, "pos").value();
    lost.change_sets = o.at("change_sets").to_number<std::uint64_t>();
    lost.pages = o.at("pages").to_number<std::uint64_t>();
    for (const json::value& file : o.at("files").as_array()) lost.files.emplace_back(file.as_string());
    lost.copy = from_ascii(std::string_view(o.at("copy").as_string()));
    return lost;
  } catch (const std::exception& e) {
    return make_error(Errc::corrupt, std::string("invalid divergence report: ") + e.what());
  }
}

Result<std::string> LostAndFound::free_id(const std::string& database, Txid first, Txid last) const {
  std::string stem = ltx::file_name(first, last);
  stem.resize(stem.size() - std::string_view(".ltx").size());
  for (unsigned n = 1;; ++n) {
    std::string id = stem + (n == 1 ? "" : "." + std::to_string(n));
    TRY_ASSIGN(const bool taken,
               store_.fs().exists(path(escape_name(database)) + "/" + id + std::string(kSuffix)));
    if (!taken) return id;
  }
}

Result<Diverged> LostAndFound::write_report(Diverged lost) {
  lost.when_ms = store_.clock().wall_ms();
  lost.node = store_.node_id();
  TRY_ASSIGN(const std::string directory, make_directory(lost.database));
  TRY(write_file_atomically(store_.fs(), directory + "/" + lost.id + std::string(kSuffix),
                            as_bytes(diverged_json(lost) + "\n")));
  return lost;
}

/// Finds the report of an earlier attempt. An equal position means that the database has not changed since.
Result<std::optional<Diverged>> LostAndFound::known(const Diverged& lost) const {
  TRY_ASSIGN(const auto reports, reports_of(escape_name(lost.database)));
  for (const Diverged& report : reports) {
    if (report.pos == lost.pos && report.primary_epoch == lost.primary_epoch &&
        report.primary == lost.primary)
      return std::optional(report);
  }
  return std::optional<Diverged>();
}

Result<std::vector<Diverged>> LostAndFound::reports_of(const std::string& escaped) const {
  std::vector<Diverged> reports;
  const auto name = unescape_name(escaped);
  if (name.has_error()) return reports;
  const auto entries = store_.fs().list(path(escaped));
  if (entries.has_error())
    return entries.error().code == Errc::not_found ? Result<std::vector<Diverged>>(reports) : entries.error();
  for (const DirEntry& entry : *entries) {
    if (entry.is_directory || !entry.name.ends_with(kSuffix)) continue;
    const auto text = read_file(store_.fs(), path(escaped) + "/" + entry.name, kMaxReport);
    auto report = text.has_error() ? Result<Diverged>(text.error()) : parse_diverged(as_text(*text));
    if (report.has_error()) {
      LOG_WARN("{}/{}: {}", path(escaped), entry.name, report.error().message);
      continue;
    }
    report->database = *name;
    reports.push_back(std::move(*report));
  }
  return reports;
}

Result<std::vector<Diverged>> LostAndFound::list() const {
  std::vector<Diverged> all;
  TRY_ASSIGN(const auto entries, store_.fs().list(store_.lost_found_dir()));
  for (const DirEntry& entry : entries) {
    if (!entry.is_directory) continue;
    TRY_ASSIGN(auto reports, reports_of(entry.name));
    std::move(reports.begin(), reports.end(), std::back_inserter(all));
  }
  std::sort(all.begin(), all.end(), [](const Diverged& a, const Diverged& b) {
    return std::tie(a.database, a.when_ms, a.id) < std::tie(b.database, b.when_ms, b.id);
  });
  return all;
}

Result<Diverged> LostAndFound::find(const std::string& database, const std::string& id) const {
  TRY_ASSIGN(const auto reports, reports_of(escape_name(database)));
  for (const Diverged& report : reports)
    if (report.id == id) return report;
  return make_error(
      Errc::not_found,
      fmt::format("database '{}' has no divergence report '{}'; see `sluice diverged list`", database, id));
}

}  // namespace sluice::storage
