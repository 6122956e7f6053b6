#include "server/api/election_rpc.h"

#include <algorithm>
#include <array>
#include <boost/json.hpp>
#include <set>

#include "api/api_client.h"
#include "base/parallel.h"
#include "cluster/election/catch_up_plan.h"
#include "net/bucket/signature.h"
#include "net/url/url.h"
#include "replication/receiver/puller.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::server {
namespace {

namespace json = boost::json;

// The last confirmation of a replica that keeps up is at most two heartbeats old.
constexpr Duration kInSync = std::chrono::seconds(3);

/// By cluster::LeaseKind.
constexpr std::array<std::string_view, 3> kLeaseKinds = {"elected", "static replica", "static primary"};

/// By cluster::Eligibility.
constexpr std::array<std::string_view, 3> kEligibilities = {"none", "replica", "candidate"};

bool is_at(storage::Replica& replica, const storage::Database* database, const cluster::Holding& wanted) {
  if (database == nullptr) return wanted.pos.txid == Txid(0);
  if (!cluster::is_same_copy({database->pos(), database->epoch()}, wanted)) return false;
  const auto opened = replica.database(database->name());
  return opened.has_value() && (*opened)->logged() == wanted.pos;  // otherwise its content is unusable
}

/// Returns the durable position and the epoch of its change set. Reporting a later epoch would wrongly rank
/// this copy above those of other nodes.
cluster::Holding holding_of(const storage::Database& database) {
  const Txid durable = database.log().sendable();
  const auto pos = database.log().position_at(durable);
  if (!pos) return {};
  if (*pos == database.pos()) return {*pos, database.epoch()};
  const auto last = database.log().find(durable);
  return {*pos, last.has_value() ? last->info.epoch : Epoch(0)};
}

cluster::Promise report_positions(storage::Store& store) {
  cluster::Promise promise;
  promise.id = store.node_id();
  const storage::EpochNumbers numbers = store.epochs().numbers();
  promise.adopted = numbers.adopted;
  promise.counter = numbers.counter;
  promise.lineage = *store.epochs().lineage();
  ignore_error(store.manifest_file().sync(), "a member with a full disk must still vote");
  promise.manifest = store.manifest().version();
  promise.has_file_problems = !store.files().problems().empty();
  for (const auto& database : store.list()) {
    const cluster::Holding holding = holding_of(*database);
    if (holding.pos.txid != Txid(0)) promise.databases[database->name()] = holding;
  }
  return promise;
}

/// Returns the body of a successful response. Errc::stale_epoch is passed on from the member.
Result<std::string> call(const cluster::Member& member, const net::Credentials& credentials, bool is_post,
                         const std::string& target, MonotonicTime deadline) {
  const auto left =
      std::chrono::duration_cast<std::chrono::milliseconds>(deadline - system_clock().now()).count();
  if (left <= 0) return make_error(Errc::deadline, member.url + ": deadline passed before the request");
  ApiClientOptions options;
  options.url = member.url;
  options.credentials = credentials;
  options.connect_timeout_ms = options.transfer_timeout_ms = options.answer_timeout_ms =
      static_cast<int>(std::min<std::int64_t>(left, 1 << 30));
  const ApiClient client(std::move(options));
  TRY_ASSIGN(net::HttpResponse reply, is_post ? client.post(target) : client.get(target));
  if (reply.status == 200) return std::move(reply.body);
  const Error refused = expect_ok(reply).error();
  const bool stale =
      reply.body.find("\"" + std::string(errc_name(Errc::stale_epoch)) + "\"") != std::string::npos;
  return with_context(member.url, make_error(stale ? Errc::stale_epoch : Errc::unavailable, refused.message));
}

}  // namespace

Epoch newest_epoch(const storage::Store& store) {
  Epoch newest = store.epochs().promised();
  for (const auto& database : store.list()) newest = std::max(newest, database->epoch());
  return newest;
}

Result<cluster::Promise> promise_locally(storage::Store& store, storage::Replica* replica, Epoch epoch) {
  TRY(store.epochs().promise(epoch));
  const auto all = store.list();
  if (replica != nullptr) {
    // Change sets received before the promise may still be acknowledged, so the response must include them.
    TRY(for_each_in_parallel(all.size(), [&](std::size_t i) -> Result<void> {
      storage::Database& database = *all[i];
      return database.log().released() < database.pos().txid ? database.sync() : Result<void>();
    }));
  }
  return report_positions(store);
}

cluster::Promise report_static_node(storage::Store& store, storage::Role role) {
  cluster::Promise report = report_positions(store);
  report.lease = role == storage::Role::primary ? cluster::LeaseKind::static_primary
                                                : cluster::LeaseKind::static_replica;
  return report;
}

std::string promise_json(const cluster::Promise& promise) {
  json::array databases;
  databases.reserve(promise.databases.size());
  for (const auto& [name, holding] : promise.databases) {
    databases.push_back(json::array{net::percent_encode(name), to_hex(holding.pos.txid.value()),
                                    to_hex(holding.pos.checksum.value()), holding.epoch.value()});
  }
  json::object object{{"node_id", to_hex(promise.id.value())},
                      {"adopted", promise.adopted.value()},
                      {"counter", promise.counter},
                      {"url", promise.url},
                      {"lease", std::string(kLeaseKinds.at(static_cast<std::size_t>(promise.lease)))},
                      {"lineage", net::base64(as_text(storage::encode_lineage(promise.lineage)))},
                      {"manifest", json::array{promise.manifest.epoch.value(), promise.manifest.sequence}},
                      {"databases", std::move(databases)}};
  if (promise.has_file_problems) object["file_problems"] = true;
  return json::serialize(object) + "\n";
}

Result<cluster::Promise> parse_promise(std::string_view text) {
  try {
    const json::value value = json::parse(json::string_view(text.data(), text.size()));
    const json::object& o = value.as_object();
    const auto hex = [](const json::value& v) { return parse_hex(std::string_view(v.as_string())).value(); };
    cluster::Promise promise;
    promise.id = NodeId(hex(o.at("node_id")));
    if (const json::value* url = o.if_contains("url")) promise.url = std::string(url->as_string());
    promise.adopted = Epoch(o.at("adopted").to_number<std::uint64_t>());
    promise.counter = o.at("counter").to_number<std::uint64_t>();
    const auto lease = std::ranges::find(kLeaseKinds, std::string_view(o.at("lease").as_string()));
    if (lease == kLeaseKinds.end())
      return make_error(Errc::protocol, "invalid promise response: unknown lease");
    promise.lease = static_cast<cluster::LeaseKind>(lease - kLeaseKinds.begin());
    const std::string encoded = net::from_base64(std::string_view(o.at("lineage").as_string())).value();
    auto lineage = storage::decode_lineage(as_bytes(encoded));
    if (!lineage) return make_error(Errc::protocol, "invalid promise response: " + lineage.error().message);
    promise.lineage = std::move(*lineage);
    const json::array& manifest = o.at("manifest").as_array();
    promise.manifest = {Epoch(manifest.at(0).to_number<std::uint64_t>()),
                        manifest.at(1).to_number<std::uint64_t>()};
    if (const json::value* problems = o.if_contains("file_problems"))
      promise.has_file_problems = problems->as_bool();
    for (const json::value& v : o.at("databases").as_array()) {
      const json::array& entry = v.as_array();
      auto decoded = net::percent_decode(std::string_view(entry.at(0).as_string()));
      if (!decoded) return make_error(Errc::protocol, "invalid promise response: " + decoded.error().message);
      std::string name = std::move(*decoded);
      if (const auto clean = storage::check_database_name(name); clean.has_error()) {
        return make_error(Errc::protocol, "invalid promise response: " + clean.error().message);
      }
      const Pos pos{Txid(hex(entry.at(1))), Checksum(hex(entry.at(2)))};
      promise.databases[std::move(name)] = {pos, Epoch(entry.at(3).to_number<std::uint64_t>())};
    }
    return promise;
  } catch (const std::exception& e) {
    return make_error(Errc::protocol, std::string("invalid promise response: ") + e.what());
  }
}

Result<cluster::Promise> ask_promise(const cluster::Member& member, const net::Credentials& credentials,
                                     std::uint64_t cluster, Epoch epoch, MonotonicTime deadline) {
  TRY_ASSIGN(const std::string body,
             call(member, credentials, true,
                  "/v1/promise?epoch=" + to_hex(epoch.value()) + "&cluster=" + to_hex(cluster), deadline));
  return parse_promise(body);
}

std::string peer_state_json(const cluster::PeerState& state) {
  json::object object{{"node_id", to_hex(state.id.value())},
                      {"eligibility", kEligibilities.at(static_cast<std::size_t>(state.eligibility))},
                      {"held", state.held ? json::value(state.held->value()) : json::value()},
                      {"lost", state.lost.value()},
                      {"uptime_ms", state.uptime / std::chrono::milliseconds(1)}};
  if (state.started_removed) object["started_removed"] = true;
  if (!state.can_run_application) object["can_run_application"] = false;
  if (!state.can_back_up) object["can_back_up"] = false;
  return json::serialize(object) + "\n";
}

Result<cluster::PeerState> ask_state(const cluster::Member& member, const net::Credentials& credentials,
                                     MonotonicTime deadline) {
  TRY_ASSIGN(const std::string body, call(member, credentials, false, "/v1/election", deadline));
  try {
    const json::value value = json::parse(body);
    cluster::PeerState state{NodeId(parse_hex(std::string_view(value.at("node_id").as_string())).value())};
    const auto eligibility =
        std::ranges::find(kEligibilities, std::string_view(value.at("eligibility").as_string()));
    if (eligibility != kEligibilities.end())
      state.eligibility = static_cast<cluster::Eligibility>(eligibility - kEligibilities.begin());
    if (!value.at("held").is_null()) state.held = Epoch(value.at("held").to_number<std::uint64_t>());
    state.lost = Epoch(value.at("lost").to_number<std::uint64_t>());
    constexpr std::uint64_t kLongestUptimeMs = std::uint64_t{1} << 40;
    state.uptime = std::chrono::milliseconds(
        std::min(value.at("uptime_ms").to_number<std::uint64_t>(), kLongestUptimeMs));
    if (const json::value* removed = value.as_object().if_contains("started_removed"))
      state.started_removed = removed->as_bool();
    if (const json::value* can_run = value.as_object().if_contains("can_run_application"))
      state.can_run_application = can_run->as_bool();
    if (const json::value* can_back_up = value.as_object().if_contains("can_back_up"))
      state.can_back_up = can_back_up->as_bool();
    return state;
  } catch (const std::exception& e) {
    return make_error(Errc::protocol, member.url + " reports an invalid state: " + e.what());
  }
}

Result<std::string> ask_to_reach(const cluster::Member& member, const net::Credentials& credentials,
                                 const cluster::Member& target, MonotonicTime deadline) {
  const std::string path =
      fmt::format("/v1/reach?node={}&url={}", to_hex(target.id.value()), net::percent_encode(target.url));
  TRY_ASSIGN(const std::string body, call(member, credentials, true, path, deadline));
  try {
    return std::string(json::parse(body).at("obstacle").as_string());
  } catch (const std::exception& e) {
    return make_error(Errc::protocol, member.url + " has sent an invalid answer: " + e.what());
  }
}

Result<Duration> ask_vouch(const cluster::Member& member, const net::Credentials& credentials,
                           const VouchRequest& request, MonotonicTime deadline) {
  const std::string target = fmt::format(
      "/v1/vouch?node={}&cluster={}&epoch={}&hostname={}&url={}&term-ms={}&restart={:d}",
      to_hex(request.member.value()), to_hex(request.cluster), to_hex(request.primary.epoch.value()),
      net::percent_encode(request.primary.hostname), net::percent_encode(request.primary.url),
      request.term / std::chrono::milliseconds(1), request.announces_restart);
  TRY_ASSIGN(const std::string body, call(member, credentials, true, target, deadline));
  try {
    return Duration(std::chrono::milliseconds(json::parse(body).at("term_ms").to_number<std::uint32_t>()));
  } catch (const std::exception& e) {
    return make_error(Errc::protocol, member.url + " has sent an invalid vouch: " + e.what());
  }
}

Result<void> pull(const PullContext& context, const cluster::Member& member,
                  const std::map<std::string, cluster::Holding>& databases,
                  FunctionRef<Result<void>()> may_continue) {
  const Epoch primary_epoch = context.store.epochs().promised();
  replication::SubscriberOptions source;
  source.primary_url = member.url;
  source.hostname = context.hostname;
  source.node_id = context.store.node_id();
  source.credentials = [&context] { return context.credentials; };
  source.pull_for = primary_epoch;
  source.gate = context.gate;
  const auto fetch = [&](const std::vector<std::string>& names) {
    return replication::pull_databases(context.replica, system_clock(), context.pool, source, names,
                                       may_continue);
  };
  TRY(fetch({}));  // the manifest, with its renames

  // This node needs only a deleted database's position, to tell the members that have missed the deletion.
  storage::Tombstones deleted;
  std::set<std::string> lacking;
  std::vector<std::string> unknown;
  for (const auto& [name, wanted] : databases) {
    const auto own = context.store.find(name);
    if (is_at(context.replica, own.get(), wanted)) continue;
    if (wanted.pos.txid == Txid(0)) {
      unknown.push_back(name);
    } else if (own == nullptr && wanted.pos.checksum == kEmptyChecksum) {
      deleted[name] = {wanted.pos.txid, wanted.epoch};
    } else {
      lacking.insert(name);
    }
  }
  // I17: the member has the target of each rename that it has gone beyond, and sends that first.
  std::set<std::string> names = lacking;
  for (const auto renames = context.store.manifest().renames(); const storage::Rename& rename : *renames) {
    const auto wanted = databases.find(rename.from);
    if (wanted == databases.end() || wanted->second.pos.txid <= rename.last) continue;
    const auto target = context.store.find(rename.to);
    if (target == nullptr || !rename.is_included_in(target->state())) names.insert(rename.to);
  }
  Result<void> fetched = names.empty() ? Result<void>() : fetch({names.begin(), names.end()});
  if (fetched.has_error() && fetched.error().code == Errc::not_found && names != lacking)
    fetched = fetch({lacking.begin(), lacking.end()});  // the member is in the middle of a cycle of renames
  TRY(fetched);
  for (const std::string& name : unknown)
    TRY(context.replica.discard(name, {primary_epoch, context.store.node_id(), {}, {}, {}}));
  TRY(context.store.add_tombstones(deleted));
  for (const std::string& name : lacking) {
    // The member may have rolled back a transaction since it reported its position.
    const auto database = context.store.find(name);
    if (database != nullptr && database->pos().txid >= databases.at(name).pos.txid) continue;
    return make_error(Errc::unavailable,
                      fmt::format("{} no longer has {} at the promised position", member.url, name));
  }
  return {};
}

std::vector<cluster::Member> adopted_members(const replication::Publisher& publisher, Epoch epoch) {
  const MonotonicTime since = system_clock().now() - kInSync;
  const std::map<NodeId, MonotonicTime> heard = publisher.last_heard();
  std::vector<cluster::Member> members;
  for (const replication::ReplicaStatus& replica : publisher.replicas()) {
    if (replica.adopted != epoch) continue;
    const auto last = heard.find(replica.node_id);
    const bool is_new = last == heard.end() || last->second == kLongAgo;
    const bool in_sync = replica.confirmed && *replica.confirmed >= since;
    members.push_back({replica.node_id, replica.hostname, replica.url, in_sync, epoch, replica.counter,
                       !replica.is_reader, is_new ? Duration::zero() : system_clock().now() - last->second});
  }
  return members;
}

}  // namespace sluice::server
