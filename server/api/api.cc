#include "server/api/api.h"

#include <unistd.h>

#include <boost/json.hpp>

#include "base/confined.h"
#include "base/utf8.h"
#include "server/api/diverged_api.h"
#include "server/api/election_rpc.h"
#include "server/backup/backup_api.h"
#include "server/config/config.h"
#include "server/maintenance/database_files.h"
#include "server/overview/local_view.h"
#include "server/overview/merge_views.h"
#include "server/overview/status_sampler.h"
#include "server/page/status_page.h"
#include "storage/ltx/decoder.h"
#include "storage/manifest/manifest_format.h"

namespace sluice::server {
namespace {

namespace json = boost::json;
constexpr std::uint64_t kDefaultRecords = 1000;
constexpr std::uint64_t kMaxRecords = 10'000;

net::Route reply(unsigned status, std::string_view code, std::string_view message) {
  return {net::RouteKind::reply, net::error_response(status, code, message)};
}

net::Route require(const net::ServerRequest& request, std::string_view method, net::RouteKind kind) {
  if (request.method == method) return {kind, {}};
  net::Route route = reply(405, "method not allowed", "this endpoint requires " + std::string(method));
  route.error.headers["Allow"] = std::string(method);
  return route;
}

bool flag(const net::ServerRequest& request, const std::string& name) {
  const auto it = request.query.find(name);
  return it != request.query.end() && (it->second == "1" || it->second == "true");
}

// A decimal or 16-hex-digit TXID.
std::optional<std::uint64_t> parse_txid(const std::string& text) {
  return text.size() < 16 ? parse_integer<std::uint64_t>(text) : parse_hex(text);
}

json::object record_json(const storage::RecordInfo& r) {
  return json::object{{"min_txid", to_hex(r.min_txid.value())},
                      {"max_txid", to_hex(r.post.txid.value())},
                      {"epoch", r.epoch.value()},
                      {"pre_checksum", to_hex(r.pre.checksum.value())},
                      {"post_checksum", to_hex(r.post.checksum.value())},
                      {"page_size", r.page_size},
                      {"commit", r.commit},
                      {"timestamp_ms", r.timestamp_ms},
                      {"bytes", r.length},
                      {"base", r.base}};
}

Result<DatabaseCopy> copy_with_progress(storage::Database& database, const storage::Store& store,
                                        const net::ServerRequest& request,
                                        const ProgressBoard::Entry& progress) {
  return copy_to_temp(database, store.tmp_dir(), request.cancelled,
                      [&](std::uint64_t done, std::uint64_t total) {
                        progress.set({"copying", done, total});
                      });
}

/// `name` and its directories, as far as they do not exist; `name` comes first.
std::vector<std::string> missing_paths(const storage::Store& store, const std::string& name) {
  std::vector<std::string> missing;
  struct stat st {};
  for (std::string path = name;
       !path.empty() && confined::stat(store.fs().locate(store.backing_path(path)), st) == ENOENT;
       path = storage::manifest_parent(path))
    missing.push_back(path);
  return missing;
}

/// Applies the parameters `owner` and `mode` to a database that an import has created, and makes its new
/// directories private to that owner. It goes through the mount, so that the change is replicated.
Result<void> set_requested_attributes(const net::ServerRequest& request, const std::string& mountpoint,
                                      const std::vector<std::string>& created) {
  if (created.empty() || !request.query.contains("owner") || !request.query.contains("mode")) return {};
  const auto owner = parse_owner(request.query.at("owner"));
  const auto mode = parse_integer<unsigned>(request.query.at("mode"), 8);
  if (!owner || !mode)
    return make_error(Errc::invalid_argument, "expected parameters owner=UID:GID and mode=OCTAL");
  TRY_ASSIGN(const std::string root, canonical_path(mountpoint));
  for (const std::string& path : created) {
    const confined::Path file = confined::absolute(root + "/" + path);
    int err = confined::chown(file, owner->uid, owner->gid);
    if (err == 0 || ::geteuid() != 0)
      err = confined::chmod(file, path == created.front() ? *mode & 0777 : 0700);
    if (err != 0)
      return errno_error("the content is imported, but the permissions of " + path + " are not set", err);
  }
  return {};
}

}  // namespace

Result<void> check_import_name(const std::string& name) {
  TRY(storage::check_database_name(name));
  TRY(storage::check_name_length(name));
  for (const std::string_view suffix : {"-journal", "-wal", "-shm"}) {
    if (name.ends_with(suffix))
      return make_error(Errc::invalid_argument,
                        "'" + name + "' ends in a reserved suffix; choose another name");
  }
  if (name == ".primary" || name == ".lag")
    return make_error(Errc::invalid_argument, "'" + name + "' is reserved; choose another name");
  return {};
}

net::ServerResponse Api::not_primary() const {
  net::ServerResponse response;
  response.status = 503;
  response.body = json::serialize(json::object{
                      {"code", "read only"},
                      {"message", "this node is a replica; the primary is " + context_.primary_url},
                      {"primary_url", context_.primary_url}}) +
                  "\n";
  return response;
}

net::Route Api::route(const net::ServerRequest& request, const Grant& grant) {
  const auto& path = request.path;
  const bool probe = path.size() == 2 && path[0] == "v1" && (path[1] == "health" || path[1] == "ready");
  if (is_page_file(path)) return require(request, "GET", net::RouteKind::quick);
  if (path.size() == 1 && path[0] == "metrics") return require(request, "GET", net::RouteKind::quick);
  if (path.size() == 1 && path[0] == "events" && !context_.is_starting)
    return require(request, "GET", net::RouteKind::quick);
  if (path.size() >= 2 && path[0] == "v1") {
    if (path.size() == 2 && path[1] == "cluster")
      return require(request, "GET", flag(request, "local") ? net::RouteKind::quick : net::RouteKind::remote);
    if (context_.is_starting && !probe && path[1] != "status")
      return reply(503, "unavailable", "the node is restoring its backup; see `sluice status`");
    if (path.size() == 3 && path[1] == "backup" && context_.backup != nullptr &&
        (path[2] == "sync" || path[2] == "verify" || path[2] == "take-over")) {
      if (context_.role != storage::Role::primary) return {net::RouteKind::reply, not_primary()};
      return require(request, "POST", net::RouteKind::slow);
    }
    if (path.size() == 3 && path[1] == "progress") return require(request, "GET", net::RouteKind::quick);
    if (path[1] == "databases") return database_route(request);
    if (path.size() == 2 && (probe || path[1] == "status"))
      return require(request, "GET", net::RouteKind::quick);
    if (path.size() == 2 && path[1] == "events") return require(request, "GET", net::RouteKind::quick);
    if (path.size() == 2 && path[1] == "upgrade") return require(request, "POST", net::RouteKind::quick);
    if (path.size() == 2 && path[1] == "halt")
      return require(request, request.method == "DELETE" ? "DELETE" : "POST", net::RouteKind::slow);
    if (path[1] == "diverged")
      return require(request, "GET", path.size() == 5 ? net::RouteKind::slow : net::RouteKind::quick);
    if (path.size() == 2 && path[1] == "primary") return require(request, "GET", net::RouteKind::quick);
    if (path.size() == 2 && (path[1] == "promote" || path[1] == "forget" || path[1] == "follow"))
      return require(request, "POST", net::RouteKind::slow);
    if (path.size() == 2 && path[1] == "promise") return require(request, "POST", net::RouteKind::urgent);
    if (path.size() == 2 && path[1] == "stream") return stream_route(request, grant);
    if (path.size() == 2 && path[1] == "proxy") return tunnel_route(request, grant);
  }
  return reply(404, "not found", "no such endpoint");
}

net::Route Api::stream_route(const net::ServerRequest& request, const Grant& grant) const {
  if (context_.publisher == nullptr)
    return reply(501, "unsupported", "this replica has only some databases; replicate from another node");
  net::Route route = require(request, "GET", net::RouteKind::upgrade);
  const replication::ReplicaRights rights{grant.includes(AccessRole::member), grant.databases};
  route.accept = [publisher = context_.publisher, peer = request.peer.address,
                  rights](net::Transport transport) {
    publisher->accept(net::make_stream(std::move(transport)), peer, rights);
  };
  return route;
}

net::Route Api::tunnel_route(const net::ServerRequest& request, const Grant& grant) const {
  if (!context_.accept_tunnel)
    return reply(501, "unsupported",
                 "this node has no proxy; start it with --proxy-listen and --proxy-target");
  net::Route route = require(request, "GET", net::RouteKind::upgrade);
  route.accept = [accept = context_.accept_tunnel, grant](net::Transport tunnel) {
    accept(std::move(tunnel), grant.includes(AccessRole::member));
  };
  return route;
}

net::Route Api::database_route(const net::ServerRequest& request) const {
  const auto& path = request.path;
  if (path.size() == 4) {
    const std::string& action = path[3];
    if (action == "export") return require(request, "GET", net::RouteKind::slow);
    if (action == "verify") return require(request, "POST", net::RouteKind::slow);
    if (action == "log") return require(request, "GET", net::RouteKind::quick);
    if (action == "import") {
      if (context_.role != storage::Role::primary) return {net::RouteKind::reply, not_primary()};
      const auto good = check_import_name(path[2]);
      if (good.has_error()) return {net::RouteKind::reply, net::error_response(good.error())};
      return require(request, "POST", net::RouteKind::upload);
    }
  }
  if (path.size() == 5 && path[3] == "log") return require(request, "GET", net::RouteKind::slow);
  return reply(404, "not found", "no such endpoint");
}

net::ServerResponse Api::upgrade() const {
  if (!context_.upgrade)
    return net::error_response(
        409, "unsupported",
        "this node runs without a supervisor (--hot-restart); stop it and start the new version");
  const Result<void> asked = context_.upgrade();
  if (asked.has_error()) return net::error_response(asked.error());
  net::ServerResponse response;
  response.body = json::serialize(json::object{{"process", ::getpid()}}) + "\n";
  return response;
}

// ?after.app.db=TXID resumes after that change set of app.db.
net::ServerResponse Api::events(const net::ServerRequest& request) const {
  constexpr std::string_view kAfter = "after.";
  std::map<std::string, Txid> seen;
  for (const auto& [key, value] : request.query) {
    if (key.empty() && value.empty()) continue;  // "events?"
    const auto txid = parse_txid(value);
    if (!key.starts_with(kAfter) || !txid)
      return net::error_response(
          make_error(Errc::invalid_argument, "'" + key + "=" + value + "' is not after.DATABASE=TXID"));
    seen.emplace(key.substr(kAfter.size()), Txid(*txid));
  }
  net::ServerResponse response;
  response.content_type = "application/x-ndjson";
  response.feed = context_.events->subscribe(seen);
  return response;
}

// Lets a proxy or an application route writes to the primary.
net::ServerResponse Api::primary() const {
  const bool here = context_.role == storage::Role::primary;
  if (!here && context_.primary_url.empty())
    return net::error_response(503, "unavailable", "no primary is known; try again later");
  net::ServerResponse response;
  response.body = json::serialize(json::object{{"is_primary", here},
                                               {"hostname", clean_utf8(context_.primary_hostname)},
                                               {"url", clean_utf8(context_.primary_url)}}) +
                  "\n";
  return response;
}

Result<net::ServerResponse> Api::promote(const net::ServerRequest& request) const {
  if (!context_.promote) {
    return make_error(
        Errc::unsupported,
        "the primary is fixed (lease.type static); stop the nodes and start them in their new roles");
  }
  const auto node = request.query.find("node");
  TRY(context_.promote(node == request.query.end() ? std::string() : node->second, flag(request, "force"),
                       flag(request, "passed-on")));
  net::ServerResponse response;
  response.body = "{\"status\":\"ok\"}\n";
  return response;
}

Result<net::ServerResponse> Api::follow(const net::ServerRequest& request) const {
  if (!context_.force_follow)
    return make_error(Errc::invalid_argument, "this node is the primary; run the command on the replica");
  if (!flag(request, "force")) return make_error(Errc::invalid_argument, "expected parameter force=1");
  TRY(context_.force_follow());
  net::ServerResponse response;
  response.body = "{\"status\":\"ok\"}\n";
  return response;
}

Result<net::ServerResponse> Api::forget(const net::ServerRequest& request) const {
  if (!context_.forget)
    return make_error(Errc::unsupported, "the members are fixed (lease.type static); just stop the node");
  const auto node = request.query.find("node");
  if (node == request.query.end() || node->second.empty())
    return make_error(Errc::invalid_argument, "expected parameter node=NODE");
  TRY(context_.forget(node->second, flag(request, "passed-on")));
  net::ServerResponse response;
  response.body = "{\"status\":\"ok\"}\n";
  return response;
}

Result<net::ServerResponse> Api::promise(const net::ServerRequest& request) const {
  const auto epoch = request.query.find("epoch");
  const auto number = epoch == request.query.end() ? std::nullopt : parse_txid(epoch->second);
  if (!number || *number == 0) return make_error(Errc::invalid_argument, "expected parameter epoch=NUMBER");
  if (!context_.promise) return make_error(Errc::unsupported, "this node does not take part in elections");
  TRY_ASSIGN(const cluster::Promise promise, context_.promise(Epoch(*number)));
  net::ServerResponse response;
  response.body = promise_json(promise);
  return response;
}

net::ServerResponse Api::handle(const net::ServerRequest& request) {
  const auto answer = [](Result<net::ServerResponse> result) {
    return result.has_error() ? net::error_response(result.error()) : std::move(*result);
  };
  if (is_page_file(request.path)) return page_file(request.path);
  net::ServerResponse response;
  if (request.path[0] == "metrics") {
    response.content_type = "text/plain; version=0.0.4; charset=utf-8";
    response.body = metrics_text(context_.status());
  } else if (request.path[0] == "events" || request.path[1] == "events") {
    response = events(request);
  } else if (request.path[1] == "health") {
    response.body = "{\"status\":\"ok\"}\n";
  } else if (request.path[1] == "upgrade") {
    response = upgrade();
  } else if (request.path[1] == "primary") {
    return primary();
  } else if (request.path[1] == "promote") {
    return answer(promote(request));
  } else if (request.path[1] == "forget") {
    return answer(forget(request));
  } else if (request.path[1] == "follow") {
    return answer(follow(request));
  } else if (request.path[1] == "promise") {
    return answer(promise(request));
  } else if (request.path[1] == "halt") {
    return answer(halt_request(context_.halts, request));
  } else if (request.path[1] == "backup") {
    return answer(backup_request(*context_.backup, request,
                                 [this](const std::string& name) { return capture_for_backup(name); }));
  } else if (request.path[1] == "diverged") {
    return answer(diverged_request(*context_.store, request));
  } else if (request.path[1] == "ready") {
    return ready();
  } else if (request.path[1] == "cluster") {
    return cluster(request);
  } else if (request.path[1] == "progress") {
    return progress(request.path[2]);
  } else if (request.path[1] == "status") {
    response.body = status_json(context_.status());
  } else {
    return database_request(request);
  }
  return response;
}

net::ServerResponse Api::ready() const {
  const NodeStatus status = context_.summary ? context_.summary() : context_.status();
  if (!status.ready()) return net::error_response(503, "not ready", status.not_ready_reason());
  net::ServerResponse response;
  response.body = "{\"status\":\"ready\"}\n";
  return response;
}

net::ServerResponse Api::cluster(const net::ServerRequest& request) const {
  const NodeStatus status = context_.status();
  const StatusHistory history = context_.sampler != nullptr ? context_.sampler->history() : StatusHistory();
  ClusterStatus view = local_view(status, history, system_clock().wall_ms());
  if (!flag(request, "local")) view = merge_views(std::move(view), ask_peers(status, context_.credentials()));
  net::ServerResponse response;
  response.body = cluster_json(view);
  return response;
}

net::ServerResponse Api::progress(const std::string& id) const {
  const std::optional<Progress> found = progress_.find(id);
  if (!found) return net::error_response(404, "not found", "no running request has this progress id");
  net::ServerResponse response;
  response.body =
      json::serialize(json::object{
          {"step", found->step}, {"done_bytes", found->done_bytes}, {"total_bytes", found->total_bytes}}) +
      "\n";
  return response;
}

Result<std::shared_ptr<storage::Database>> Api::find(const std::string& name) const {
  auto database = context_.store->find(name);
  if (const auto damaged = context_.store->damaged(); damaged.contains(name)) return damaged.at(name);
  if (database == nullptr) return make_error(Errc::not_found, "there is no database '" + name + "'");
  return database;
}

Result<void> Api::capture_for_backup(const std::string& name) const {
  if (!name.empty()) {
    TRY(find(name));
    return context_.capture_now(name);
  }
  // A database that cannot be captured must not keep the others from being uploaded. The status reports it.
  for (const auto& database : context_.store->list()) (void)context_.capture_now(database->name());
  return {};
}

net::ServerResponse Api::database_request(const net::ServerRequest& request) {
  const std::string& name = request.path[2];
  const std::string& action = request.path[3];
  const ProgressBoard::Entry progress(progress_,
                                      request.query.contains("progress") ? request.query.at("progress") : "");
  const auto run = [&]() -> Result<net::ServerResponse> {
    TRY(storage::check_database_name(name));
    if (action == "import") return import_upload(request, name, progress);
    if (context_.capture_now && context_.store->find(name) != nullptr) TRY(context_.capture_now(name));
    TRY_ASSIGN(const auto database, find(name));
    if (action == "export") return export_copy(request, *database, progress);
    if (action == "verify") return verify(request, *database, progress);
    return request.path.size() == 5 ? log_image(request, *database) : log_list(request, *database);
  };
  Result<net::ServerResponse> result = run();
  if (result.has_error()) return net::error_response(result.error());
  return std::move(*result);
}

Result<net::ServerResponse> Api::export_copy(const net::ServerRequest& request, storage::Database& database,
                                             const ProgressBoard::Entry& progress) const {
  TRY_ASSIGN(DatabaseCopy copied, copy_with_progress(database, *context_.store, request, progress));
  const auto copy = std::make_shared<DatabaseCopy>(std::move(copied));
  net::ServerResponse response;
  response.content_type = "application/vnd.sqlite3";
  response.headers["Sluice-Txid"] = to_hex(copy->end.pos.txid.value());
  response.headers["Sluice-Checksum"] = to_hex(copy->end.pos.checksum.value());
  TRY_ASSIGN(const std::uint64_t size, copy->file.size());
  response.stream = net::HttpStream{
      size, [copy](std::uint64_t offset, ByteSpan out) { return copy->file.read_at(offset, out); }};
  return response;
}

Result<net::ServerResponse> Api::import_upload(const net::ServerRequest& request, const std::string& name,
                                               const ProgressBoard::Entry& progress) {
  if (!import_mutex_.try_lock()) return make_error(Errc::busy, "another import is running");
  const MutexLock lock(import_mutex_, std::adopt_lock);
  progress.set({"checking"});
  TRY(check_importable(context_.store->fs(), request.upload_path, "the uploaded file", request.cancelled));
  const auto existing = context_.store->find(name);
  const bool has_content = existing != nullptr && !existing->deleted();
  TRY_ASSIGN(const bool has_file, context_.store->fs().exists(context_.store->backing_path(name)));
  struct stat st {};
  const bool is_regular =
      confined::stat_regular(context_.store->fs().locate(context_.store->backing_path(name)), st) == 0;
  // An application that opened the missing database has left an empty file.
  const bool occupied = has_file && !(is_regular && st.st_size == 0);
  // A file with hard links cannot become a database, and its other names must keep their content.
  if (is_regular && st.st_nlink > 1 && !has_content)
    return make_error(Errc::exists, "'" + name + "' has hard links; remove it, or choose another name");
  if (occupied && existing == nullptr) {
    return make_error(Errc::exists,
                      "'" + name + "' is a file that is not a replicated database; choose another name");
  }
  if ((has_content || occupied) && !flag(request, "replace")) {
    return make_error(Errc::exists,
                      fmt::format("the {} '{}' exists already; replace it with --replace (?replace=1)",
                                  has_content ? "database" : "file", name));
  }
  const std::vector<std::string> created = missing_paths(*context_.store, name);
  progress.set({"writing"});
  TRY(restore_in_child(request.upload_path, context_.mountpoint, name, flag(request, "private"),
                       request.cancelled));
  TRY(set_requested_attributes(request, context_.mountpoint, created));
  TRY(context_.capture_now(name));
  TRY_ASSIGN(const auto database, find(name));
  const Pos pos = database->pos();
  net::ServerResponse response;
  response.body = json::serialize(json::object{{"name", clean_utf8(name)},
                                               {"txid", to_hex(pos.txid.value())},
                                               {"checksum", to_hex(pos.checksum.value())},
                                               {"page_size", database->page_size()},
                                               {"pages", database->page_count()}}) +
                  "\n";
  return response;
}

Result<VerifyReport> Api::verify_and_repair(const net::ServerRequest& request, storage::Database& database,
                                            const ProgressBoard::Entry& progress) const {
  VerifyOptions options;
  options.before_batch = [&](Pgno first, std::uint64_t page_size) {
    progress.set({"verifying", (first.value() - 1) * page_size, database.page_count() * page_size});
  };
  options.cancelled = request.cancelled;
  const bool repair = flag(request, "repair");
  if (repair && !context_.repair) {
    return make_error(
        Errc::unsupported,
        "this node is the primary, and only replicas can be repaired. Verify a replica, export the database "
        "there and import it here with --replace (docs/guides/troubleshooting.md)");
  }
  TRY_ASSIGN(VerifyReport before, verify_database(database, options));
  if (!repair || before.ok()) return before;
  progress.set({"repairing"});
  TRY(context_.repair(database.name(), before.bad_pages, request.cancelled));
  TRY_ASSIGN(VerifyReport after, verify_database(database, options));
  after.repaired = before.bad_count > after.bad_count ? before.bad_count - after.bad_count : 0;
  return after;
}

Result<net::ServerResponse> Api::verify(const net::ServerRequest& request, storage::Database& database,
                                        const ProgressBoard::Entry& progress) const {
  if (database.deleted())
    return make_error(Errc::not_found, "the database '" + database.name() + "' has no content");
  TRY_ASSIGN(VerifyReport report, verify_and_repair(request, database, progress));
  // The checksums describe the last replicated content, so the difference does not indicate a bad disk.
  if (const auto& reports = context_.store->unreplicated();
      !report.ok() && reports.differs_from_log(database.name())) {
    return make_error(Errc::unsupported, "'" + database.name() +
                                             "' cannot be verified, because it is not replicated: " +
                                             reports.reason(database.name()));
  }
  if (flag(request, "integrity")) {
    const auto copy = copy_with_progress(database, *context_.store, request, progress);
    if (copy.has_error() && copy.error().code != Errc::corrupt) return copy.error();
    Result<std::string> findings = std::string(kIntegritySkipped);
    if (copy.has_error()) {
      findings = copy.error();
    } else if (!is_encrypted(*copy)) {
      progress.set({"checking"});
      findings = integrity_check_in_child(copy->file.path(), request.cancelled);
    }
    report.integrity = findings ? *findings : findings.error().message;
  }
  net::ServerResponse response;
  response.body = verify_json(database.name(), report);
  return response;
}

Result<net::ServerResponse> Api::log_list(const net::ServerRequest& request,
                                          storage::Database& database) const {
  std::uint64_t from = database.log().first_readable().value();
  std::uint64_t limit = kDefaultRecords;
  for (const auto& [key, value] : request.query) {
    const auto number = parse_txid(value);
    if ((key != "from" && key != "limit") || !number) {
      return make_error(Errc::invalid_argument, "expected parameters from=TXID and limit=NUMBER");
    }
    (key == "from" ? from : limit) = *number;
  }
  limit = std::min(limit, kMaxRecords);
  json::array records;
  bool more = false;
  TRY(database.log().for_each(Txid(from), [&](const storage::ChangeLog::Handle& handle) {
    more = records.size() >= limit;
    if (!more) records.push_back(record_json(handle.info));
    return !more;
  }));
  net::ServerResponse response;
  response.body = json::serialize(json::object{{"name", clean_utf8(database.name())},
                                               {"first", to_hex(database.log().first_readable().value())},
                                               {"durable", to_hex(database.log().sendable().value())},
                                               {"records", std::move(records)},
                                               {"more", more}}) +
                  "\n";
  return response;
}

Result<net::ServerResponse> Api::log_image(const net::ServerRequest& request,
                                           storage::Database& database) const {
  std::string text = request.path[4];
  if (!text.ends_with(".ltx")) return make_error(Errc::not_found, "change sets are named TXID.ltx");
  text.resize(text.size() - 4);
  const auto txid = parse_txid(text);
  if (!txid) return make_error(Errc::invalid_argument, "'" + text + "' is not a TXID");
  TRY_ASSIGN(const storage::ChangeLog::Handle handle, database.log().find(Txid(*txid)));
  const auto read = ltx::file_source(handle.file, handle.offset);
  // Verify before sending, because the client may store the file without checking it.
  const auto whole = ltx::verify(read, handle.info.length);
  if (whole.has_error())
    return with_context(fmt::format("change set {} is damaged in {}", *txid, handle.file->path()),
                        whole.error());
  net::ServerResponse response;
  response.content_type = "application/octet-stream";
  response.headers["Sluice-Min-Txid"] = to_hex(handle.info.min_txid.value());
  response.headers["Sluice-Max-Txid"] = to_hex(handle.info.post.txid.value());
  response.stream = net::HttpStream{handle.info.length, read};
  return response;
}

}  // namespace sluice::server
