#include "server/api/diverged_api.h"

#include <algorithm>

#include "storage/divergence/diverged.h"
#include "storage/recovery/file_set.h"

namespace sluice::server {
namespace {

Result<net::ServerResponse> list(storage::Store& store) {
  TRY_ASSIGN(const auto reports, storage::LostAndFound(store).list());
  net::ServerResponse response;
  for (const storage::Diverged& lost : reports)
    response.body += (response.body.empty() ? "[" : ",") + storage::diverged_json(lost);
  response.body += response.body.empty() ? "[]\n" : "]\n";
  return response;
}

Result<net::ServerResponse> send_file(storage::Store& store, const std::string& path,
                                      const std::string& type) {
  TRY_ASSIGN(auto opened, store.fs().open(path, {}));
  TRY_ASSIGN(const std::uint64_t size, opened->size());
  net::ServerResponse response;
  response.content_type = type;
  response.stream = net::HttpStream{size,
                                    [file = std::shared_ptr<const File>(std::move(opened))](
                                        std::uint64_t offset, ByteSpan out) -> Result<void> {
                                      TRY_ASSIGN(const std::size_t n, file->read_at(offset, out));
                                      if (n != out.size())
                                        return make_error(Errc::corrupt, file->path() + " was truncated");
                                      return {};
                                    }};
  return response;
}

Result<net::ServerResponse> send_copy(storage::Store& store, const storage::Diverged& lost) {
  if (lost.copy.empty()) {
    return make_error(
        Errc::not_found,
        "'" + lost.database + "' was too large to be saved in full; supply the database at TXID " +
            to_hex(lost.ancestor ? lost.ancestor->txid.value() : 0) + " (--base, from a backup)");
  }
  const std::string path = store.lost_found_dir() + "/" + lost.copy;
  TRY(storage::merge_file_set(store, path));  // a quarantined database may still have a WAL or a journal
  return send_file(store, path, "application/vnd.sqlite3");
}

}  // namespace

Result<net::ServerResponse> diverged_request(storage::Store& store, const net::ServerRequest& request) {
  const auto& path = request.path;
  if (path.size() == 2) return list(store);
  TRY(storage::check_database_name(path[2]));
  TRY_ASSIGN(const storage::Diverged lost, storage::LostAndFound(store).find(path[2], path[3]));
  if (path.size() == 4) {
    net::ServerResponse response;
    response.body = storage::diverged_json(lost) + "\n";
    return response;
  }
  if (path[4] == "copy") return send_copy(store, lost);
  if (std::find(lost.files.begin(), lost.files.end(), path[4]) == lost.files.end()) {
    return make_error(Errc::not_found, "the report names no file '" + path[4] + "'");
  }
  return send_file(store, store.lost_found_dir() + "/" + storage::escape_name(lost.database) + "/" + path[4],
                   "application/octet-stream");
}

}  // namespace sluice::server
