#include "storage/divergence/diverged.h"

#include <algorithm>
#include <boost/json.hpp>
#include <tuple>
#include <utility>

#include "base/log.h"
#include "base/utf8.h"
#include "storage/ltx/compactor.h"
#include "storage/ltx/format.h"

namespace sluice::storage {
namespace {

/// Target file count per report. Beyond it, consecutive change sets are merged.
constexpr std::uint64_t kMaxFiles = 256;
constexpr std::string_view kFileSuffix = ".ltx";
constexpr std::size_t kCopySize = std::size_t{1} << 20;

/// Writes change sets to LTX files. Each file is synced before it gets its final name.
class ImageWriter {
 public:
  ImageWriter(FileSystem& fs, std::string directory, std::uint64_t records)
      : fs_(fs), directory_(std::move(directory)), group_size_((records + kMaxFiles - 1) / kMaxFiles) {}

  Result<void> add(const ChangeLog::Handle& record) {
    const bool joins = !group_.empty() && group_.size() < group_size_ && group_.back().commit != 0 &&
                       record.info.commit != 0 && group_.back().page_size == record.info.page_size;
    if (!group_.empty() && !joins) TRY(write_group());
    group_.push_back(record.info);
    inputs_.push_back({ltx::file_source(record.file, record.offset), record.info.length});
    return {};
  }

  Result<void> finish(Diverged& lost) {
    if (!group_.empty()) TRY(write_group());
    lost.files = std::move(names_);
    lost.pages = pages_;
    return fs_.sync_directory(directory_);
  }

 private:
  Result<void> write_group() {
    std::string stem = ltx::file_name(group_.front().min_txid, group_.back().pos.txid);
    stem.resize(stem.size() - kFileSuffix.size());
    const std::string temporary = directory_ + "/" + stem + ".tmp";
    Result<void> written = write_image(temporary);
    if (!written.has_error()) written = name_file(temporary, stem);
    group_.clear();
    inputs_.clear();
    // Free the space, in case the disk is full.
    if (written.has_error()) ignore_error(fs_.unlink(temporary), "a leftover file only wastes space");
    return written;
  }

  Result<void> write_image(const std::string& temporary) {
    TRY_ASSIGN(const auto file, fs_.open(temporary, {.write = true, .create = true}));
    TRY(file->truncate(0));
    std::uint64_t size = 0;
    const auto append = [&](ByteView bytes) -> Result<void> {
      TRY(file->write_at(size, bytes));
      size += bytes.size();
      return {};
    };
    if (inputs_.size() == 1) {
      TRY_ASSIGN(const ltx::Decoded image, ltx::verify(inputs_[0].source, inputs_[0].size));
      pages_ += image.pages;
      Bytes piece(kCopySize);
      while (size < inputs_[0].size) {
        const ByteSpan next =
            ByteSpan(piece).first(std::min<std::uint64_t>(piece.size(), inputs_[0].size - size));
        TRY(inputs_[0].source(size, next));
        TRY(append(next));
      }
    } else {
      TRY_ASSIGN(const ltx::Decoded image, ltx::compact(inputs_, false, append));
      pages_ += image.pages;
    }
    return file->sync_data();
  }

  /// Uses the first name that is free or already holds the same image from an earlier attempt.
  Result<void> name_file(const std::string& temporary, const std::string& stem) {
    for (unsigned n = 1;; ++n) {
      const std::string name = stem + (n == 1 ? "" : "." + std::to_string(n)) + std::string(kFileSuffix);
      const std::string path = directory_ + "/" + name;
      TRY_ASSIGN(const bool taken, fs_.exists(path));
      if (taken) {
        TRY_ASSIGN(const bool same, same_image(path, temporary));
        if (!same) continue;
        TRY(fs_.unlink(temporary));
      } else {
        TRY(fs_.rename(temporary, path));
      }
      names_.push_back(name);
      return {};
    }
  }

  /// Compares the size and the trailer, which holds a checksum of the whole image.
  Result<bool> same_image(const std::string& one, const std::string& other) {
    std::byte ends[2][ltx::kTrailerSize];
    std::uint64_t sizes[2];
    for (const int i : {0, 1}) {
      TRY_ASSIGN(const auto file, fs_.open(i == 0 ? one : other, {}));
      TRY_ASSIGN(sizes[i], file->size());
      if (sizes[i] < ltx::kTrailerSize) return false;
      TRY(file->read_at(sizes[i] - ltx::kTrailerSize, ends[i]));
    }
    return sizes[0] == sizes[1] && std::equal(std::begin(ends[0]), std::end(ends[0]), std::begin(ends[1]));
  }

  FileSystem& fs_;
  const std::string directory_;
  const std::uint64_t group_size_;
  std::vector<RecordInfo> group_;
  std::vector<ltx::CompactorInput> inputs_;
  std::vector<std::string> names_;
  std::uint64_t pages_ = 0;
};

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

Result<std::string> LostAndFound::make_directory(const std::string& database) {
  const std::string directory = path(escape_name(database));
  TRY(store_.fs().make_directories(directory));
  TRY(store_.fs().sync_directory(store_.lost_found_dir()));
  return directory;
}

// Saves the change sets after the ancestor. If the log is corrupt, saves those before the damage.
Result<void> LostAndFound::keep_images(Database& database, Diverged& lost) {
  const Txid after = lost.ancestor ? lost.ancestor->txid : Txid(0);
  const auto each = [&](FunctionRef<Result<void>(const ChangeLog::Handle&)> visit) -> Result<void> {
    Result<void> status;
    TRY(database.log().for_each(after.next(), [&](const ChangeLog::Handle& record) {
      if (!record.info.base && record.info.pos.txid > after) status = visit(record);
      return !status.has_error();
    }));
    return status;
  };
  const Result<void> counted = each([&](const ChangeLog::Handle&) -> Result<void> {
    ++lost.change_sets;
    return {};
  });
  if (counted.has_error() && !is_damage(counted.error())) return counted;
  if (lost.change_sets == 0) return {};
  TRY_ASSIGN(const std::string directory, make_directory(database.name()));
  ImageWriter writer(store_.fs(), directory, lost.change_sets);
  lost.change_sets = 0;
  const Result<void> written = each([&](const ChangeLog::Handle& record) -> Result<void> {
    TRY(writer.add(record));
    ++lost.change_sets;
    return {};
  });
  if (written.has_error()) {
    if (!is_damage(written.error())) return written;
    LOG_ERROR("{}: only part of the change log could be saved to lost+found: {}", database.name(),
              written.error().message);
  }
  return writer.finish(lost);
}

Result<void> LostAndFound::keep_copy(const Content& content, Diverged& lost) {
  TRY_ASSIGN(const std::string directory, make_directory(lost.database));
  const std::string name = lost.id + ".db";
  const Result<void> written = write_copy(content, directory + "/" + name);
  if (written.has_error())
    ignore_error(store_.fs().unlink(directory + "/" + name), "the first error is reported");
  TRY(written);
  lost.copy = escape_name(lost.database) + "/" + name;
  return {};
}

Result<void> LostAndFound::write_copy(const Content& content, const std::string& path) {
  TRY_ASSIGN(const auto file, store_.fs().open(path, {.write = true, .create = true}));
  TRY(file->truncate(0));
  Bytes run(std::max<std::size_t>(kCopySize, content.page_size));
  const std::uint32_t lock = lock_page(content.page_size).value();
  std::size_t filled = 0;
  std::uint64_t at = 0;
  for (std::uint64_t p = 1; p <= content.pages; ++p) {
    const ByteSpan page = ByteSpan(run).subspan(filled, content.page_size);
    if (p == lock) {
      std::fill(page.begin(), page.end(), std::byte{0});
    } else {
      TRY(content.read(Pgno(static_cast<std::uint32_t>(p)), page));
    }
    filled += content.page_size;
    if (filled + content.page_size <= run.size() && p != content.pages) continue;
    TRY(file->write_at(at, ByteView(run).first(filled)));
    at += std::exchange(filled, 0);
  }
  return file->sync_data();
}

Result<Diverged> LostAndFound::keep(Database& database, Diverged lost, const Content* content) {
  TRY_ASSIGN(const auto before, known(lost));
  if (before) return *before;
  TRY(keep_images(database, lost));
  const Txid first = lost.ancestor ? lost.ancestor->txid.next() : database.log().first_readable();
  TRY_ASSIGN(lost.id, free_id(lost.database, std::min(first, lost.pos.txid), lost.pos.txid));
  if (content != nullptr) TRY(keep_copy(*content, lost));
  return write_report(std::move(lost));
}

Result<Diverged> LostAndFound::note(Diverged lost) {
  TRY_ASSIGN(const auto before, known(lost));
  if (before && before->copy == lost.copy) return *before;
  TRY_ASSIGN(lost.id, free_id(lost.database, lost.pos.txid, lost.pos.txid));
  return write_report(std::move(lost));
}

// The reports in lost+found. A report is written only after all files that it names are durable.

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
                                      {"copy", to_ascii(lost.copy)},
                                      {"unacknowledged", lost.is_unacknowledged}});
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
    lost.primary_epoch = Epoch(o.at("primary_epoch").to_number<std::uint64_t>());
    lost.primary = NodeId(hex_field(o, "primary"));
    lost.ancestor = position_field(o, "ancestor");
    lost.pos = position_field(o, "pos").value();
    lost.change_sets = o.at("change_sets").to_number<std::uint64_t>();
    lost.pages = o.at("pages").to_number<std::uint64_t>();
    for (const json::value& file : o.at("files").as_array()) lost.files.emplace_back(file.as_string());
    lost.copy = from_ascii(std::string_view(o.at("copy").as_string()));
    if (const json::value* flag = o.if_contains("unacknowledged")) lost.is_unacknowledged = flag->as_bool();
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
  const auto name = store_.names().find(escaped);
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
      fmt::format("database '{}' has no divergence report '{}'; see `sluice repair diverged list`", database,
                  id));
}

}  // namespace sluice::storage
