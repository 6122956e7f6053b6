#include "server/api/contents.h"

#include "server/backup/node_backup.h"
#include "server/maintenance/verify.h"
#include "storage/tree/content/block_index.h"
#include "storage/tree/content/file_table.h"

namespace sluice::server {

Result<NodeContents> list_contents(ApiNode& node, ApiRole& role) {
  if (node.is_restoring(""))
    return make_error(Errc::unavailable, "databases are still being restored; try again later");
  ignore_error(node.issue_barrier(), "whatever it could not capture or publish is marked below");
  storage::Store& store = node.store();
  NodeContents contents{.local = store.options().local};
  store.manifest().for_each([&contents](const std::string& path, const storage::ManifestEntry& entry) {
    contents.entries.emplace_hint(contents.entries.end(), path, entry);
  });
  for (const auto& [path, problem] : store.files().problems())
    if (const auto entry = contents.entries.find(path); entry != contents.entries.end())
      entry->second.file.digest = {};
  for (const auto& [name, error] : store.damaged())
    contents.entries[name].type = storage::EntryType::database;
  for (const auto& [name, entry] : contents.entries) {
    if (entry.type != storage::EntryType::database) continue;
    DatabaseContent& content = contents.databases[name] = {.is_excluded = node.backup().excludes(name)};
    const auto database = store.find(name);
    if (database == nullptr || role.capture_now(name).has_error()) continue;
    const DatabaseState state = database->state();
    content.bytes = std::uint64_t{state.page_size} * state.commit;
    if (database->fault().empty() && !store.unreplicated().differs_from_log(name)) content.pos = state.pos;
  }
  return contents;
}

void forget_damaged_content(storage::Store& store, NodeContents& contents,
                            const std::function<bool()>& cancelled) {
  VerifyOptions options;
  options.cancelled = cancelled;
  for (auto& [name, content] : contents.databases) {
    const auto database = store.find(name);
    const auto report =
        database != nullptr ? verify_database(*database, options) : make_error(Errc::not_found, "");
    if (report.has_error() || !report->ok()) content.pos = {};
  }
  const auto discard = [](std::uint64_t, ByteView) { return Result<void>(); };
  for (auto& [path, entry] : contents.entries) {
    if (entry.file.size == 0 || cancelled()) continue;
    if (store.files()
            .blocks()
            .read_verified({entry.file, entry.content}, {0, entry.file.size}, discard)
            .has_error())
      entry.file.digest = {};
  }
}

}  // namespace sluice::server
