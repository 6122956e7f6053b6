#include "backup/archive/tree.h"

namespace sluice::backup {
namespace {

std::string tree_key() {
  return kInternalDirectory + "tree";
}

}  // namespace

Result<storage::ManifestEntries> read_tree(ObjectStore& store) {
  const auto content = store.get(tree_key());
  if (content.has_error() && content.error().code == Errc::not_found) return storage::ManifestEntries();
  TRY(content);
  ByteView input = *content;
  auto update = storage::decode_manifest_update(input);
  if (update.has_error()) return with_context(store.url() + "/" + tree_key() + " is corrupt", update.error());
  return std::move(update->entries);
}

Result<void> write_tree(ObjectStore& store, const storage::ManifestEntries& entries, std::int64_t now_ms) {
  return store.put(tree_key(), storage::encode_manifest_update({{}, false, entries}), now_ms,
                   IfExists::replace);
}

}  // namespace sluice::backup
