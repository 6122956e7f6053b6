#include "api/in_place/stored_plan.h"

#include <unistd.h>

#include <boost/json.hpp>

#include "base/os.h"
#include "net/url/url.h"
#include "storage/lineage.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice {
namespace {

std::string text_of(const boost::json::value& encoded) {
  return net::percent_decode(encoded.as_string()).value();
}

Result<void> find_unlisted_paths(PresentState& present, const WantedState& wanted,
                                 const std::string& mountpoint) {
  TRY_ASSIGN(const auto mount, file_system_beneath(mountpoint));
  for (const auto& [path, entry] : present.entries) {
    const auto then = wanted.entries.find(path);
    const bool stays = then != wanted.entries.end() && then->second.type == entry.type;
    if (entry.type != storage::EntryType::directory || stays) continue;
    TRY_ASSIGN(const auto children,
               empty_if_missing(mount->list(path.empty() ? mountpoint : mountpoint + "/" + path)));
    for (const DirEntry& child : children) {
      const std::string name = path.empty() ? child.name : path + "/" + child.name;
      if (!present.entries.contains(name) && !present.databases.contains(storage::side_file_base(name)))
        present.unlisted.insert(name);
    }
  }
  return {};
}

}  // namespace

// The entries and the parents as manifest updates, followed by what those cannot carry as JSON.
std::string encode_plan(const StoredPlan& plan) {
  const WantedState& wanted = plan.wanted;
  boost::json::object times;
  for (const auto& [path, entry] : wanted.entries)
    if (!entry.is_file() && entry.file.modified_ns != 0)
      times[net::percent_encode(path)] = entry.file.modified_ns;
  boost::json::object databases;
  for (const auto& [path, database] : wanted.databases)
    databases[net::percent_encode(path)] =
        boost::json::array{database.pos.txid.value(), database.pos.checksum.value(), database.bytes};
  boost::json::array damaged;
  for (const std::string& path : plan.damaged) damaged.emplace_back(net::percent_encode(path));
  std::string text;
  for (const storage::ManifestEntries* entries : {&wanted.entries, &wanted.parents})
    text += as_text(storage::encode_manifest_update({{}, false, *entries}));
  return text + boost::json::serialize(boost::json::object{{"extent", std::to_underlying(wanted.extent)},
                                                           {"times", std::move(times)},
                                                           {"databases", std::move(databases)},
                                                           {"user", net::percent_encode(wanted.service_user)},
                                                           {"version", net::percent_encode(wanted.version)},
                                                           {"point", net::percent_encode(wanted.point)},
                                                           {"damaged", std::move(damaged)},
                                                           {"force", plan.force}});
}

Result<StoredPlan> decode_plan(std::string_view text) {
  StoredPlan plan;
  WantedState& wanted = plan.wanted;
  ByteView rest = as_bytes(text);
  for (storage::ManifestEntries* entries : {&wanted.entries, &wanted.parents}) {
    TRY_ASSIGN(storage::ManifestUpdate update, storage::decode_manifest_update(rest));
    *entries = std::move(update.entries);
  }
  try {
    const boost::json::value facts = boost::json::parse(as_text(rest));
    wanted.extent = static_cast<WantedState::Extent>(facts.at("extent").to_number<int>());
    for (const auto& time : facts.at("times").as_object())
      wanted.entries.at(text_of(time.key())).file.modified_ns = time.value().to_number<std::int64_t>();
    for (const auto& database : facts.at("databases").as_object()) {
      const auto [txid, checksum, bytes] =
          boost::json::value_to<std::array<std::uint64_t, 3>>(database.value());
      wanted.databases[text_of(database.key())] = {{Txid(txid), Checksum(checksum)}, bytes};
    }
    wanted.service_user = text_of(facts.at("user"));
    wanted.version = text_of(facts.at("version"));
    wanted.point = text_of(facts.at("point"));
    for (const boost::json::value& path : facts.at("damaged").as_array()) plan.damaged.insert(text_of(path));
    plan.force = facts.at("force").as_bool();
  } catch (const std::exception& e) {
    return make_error(Errc::corrupt, fmt::format("cannot parse the plan of the restore: {}", e.what()));
  }
  return plan;
}

std::string staged_name(const storage::FileVersion& file) {
  return fmt::format("file-{:02x}", fmt::join(file.digest, ""));
}

std::string staged_name(const WantedState& wanted, const std::string& path) {
  if (const auto database = wanted.databases.find(path); database != wanted.databases.end())
    return fmt::format("database-{}-{}", to_hex(storage::log_key(path).value()),
                       to_hex(database->second.pos.checksum.value()));
  const auto entry = wanted.entries.find(path);
  return entry != wanted.entries.end() && entry->second.file.size != 0 ? staged_name(entry->second.file) : "";
}

std::string staged_name(const WantedState& wanted, const Change& change) {
  const bool has_content =
      change.kind == Change::Kind::import_database || change.kind == Change::Kind::write_file;
  return has_content ? staged_name(wanted, change.path) : "";
}

Result<PresentState> describe_present(NodeContents contents, const StoredPlan& plan,
                                      const std::string& mountpoint) {
  for (const std::string& path : plan.damaged) {
    if (const auto entry = contents.entries.find(path); entry != contents.entries.end())
      entry->second.file.digest = {};
    if (const auto database = contents.databases.find(path); database != contents.databases.end())
      database->second.pos = {};
  }
  PresentState present{std::move(contents), {}, ::geteuid() == 0 && !mountpoint.empty()};
  if (plan.wanted.extent == WantedState::Extent::everything && !mountpoint.empty())
    TRY(find_unlisted_paths(present, plan.wanted, mountpoint));
  return present;
}

}  // namespace sluice
