#include "backup/restore/deferred.h"

#include <sstream>

#include "net/url/url.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::backup {

std::string staging_dir(const storage::Store& local) {
  return local.data_dir() + "/restore";
}

std::string deferred_list_path(const storage::Store& local) {
  return staging_dir(local) + "/deferred";
}

Result<std::vector<DeferredDatabase>> read_deferred(const storage::Store& local) {
  std::vector<DeferredDatabase> databases;
  const auto text = read_file(local.fs(), deferred_list_path(local), storage::kMaxManifestBytes);
  if (text.has_error())
    return text.error().code == Errc::not_found ? Result<std::vector<DeferredDatabase>>(databases)
                                                : text.error();
  std::istringstream fields{std::string(as_text(*text))};
  for (DeferredDatabase one; fields >> one.name >> one.url >> one.size >> one.modified_ms >> one.txid;
       databases.push_back(one)) {
    TRY_ASSIGN(one.name, net::percent_decode(one.name));
    TRY_ASSIGN(one.url, net::percent_decode(one.url));
  }
  if (fields.eof()) return databases;
  return make_error(Errc::corrupt,
                    deferred_list_path(local) + " is damaged; start again with an empty data directory");
}

}  // namespace sluice::backup
