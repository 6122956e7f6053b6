#include "storage/uploaded_state.h"

#include "storage/tree/manifest/manifest.h"

namespace sluice::storage {
namespace {

std::string state_line(const Store& store, const std::string& name) {
  const ManifestVersion files = store.manifest().version();
  const auto database = name.empty() ? nullptr : store.find(name);
  const Pos pos =
      database != nullptr ? database->pos() : Pos{Txid(files.sequence), Checksum(files.epoch.value())};
  return fmt::format("{} {}\n", to_hex(log_key(name).value()), pos);
}

}  // namespace

Result<void> record_upload(Store& store, FunctionRef<bool(const std::string&)> is_included,
                           FunctionRef<Result<void>()> upload) {
  std::string lines = state_line(store, "");
  for (const auto& database : store.list())
    if (is_included(database->name())) lines += state_line(store, database->name());
  TRY(upload());
  // Without the record, the node only saves more than it must.
  (void)write_file_atomically(store.fs(), store.data_dir() + "/uploaded", as_bytes(lines));
  return {};
}

bool has_uploaded_state(const Store& store, const std::string& name) {
  const auto lines = read_file(store.fs(), store.data_dir() + "/uploaded", kMaxManifestBytes);
  return lines.has_value() && as_text(*lines).find(state_line(store, name)) != std::string_view::npos;
}

}  // namespace sluice::storage
