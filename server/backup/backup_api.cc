#include "server/backup/backup_api.h"

#include <boost/json.hpp>

#include "base/utf8.h"
#include "config/config.h"
#include "net/json_text.h"
#include "server/backup/node_backup.h"

namespace sluice::server {
namespace {

boost::json::object outcome_json(const std::string& url, const std::string& name,
                                 const Result<backup::DatabasePoint>& outcome) {
  boost::json::object out{{"url", clean_utf8(url)}, {"name", clean_utf8(name)}};
  if (outcome.has_error()) {
    out["error"] = clean_utf8(outcome.error().message);
    return out;
  }
  out["txid"] = to_hex(outcome->txid.value());
  out["timestamp"] = format_utc(outcome->timestamp_ms);
  out["deleted"] = outcome->is_deletion();
  return out;
}

net::ServerResponse response_with(boost::json::array results) {
  net::ServerResponse response;
  response.body = boost::json::serialize(boost::json::object{{"results", std::move(results)}}) + "\n";
  return response;
}

Result<net::ServerResponse> remove_point(const NodeBackup::Destinations& destinations,
                                         const std::string& name) {
  bool has_removed = false;
  for (const auto& destination : destinations) {
    TRY_ASSIGN(const bool has_removed_here, destination->points().remove_named_point(name));
    has_removed = has_removed || has_removed_here;
  }
  if (!has_removed) return make_error(Errc::not_found, "there is no point named " + name);
  return response_with({});
}

Result<net::ServerResponse> shorten_retention(const NodeBackup::Destinations& destinations, bool is_dry_run) {
  boost::json::array results;
  for (const auto& destination : destinations) {
    // Just after a start, the status has not seen the history yet.
    TRY(destination->points().shorten_retention(true));
    if (!destination->status().points_beyond_settings) continue;
    TRY_ASSIGN(const auto removed, destination->points().shorten_retention(is_dry_run));
    boost::json::object result{{"url", clean_utf8(destination->status().url)}, {"points", removed.size()}};
    if (!removed.empty()) result["from"] = format_utc(removed.front().time_ms);
    if (!removed.empty()) result["to"] = format_utc(removed.back().time_ms);
    results.push_back(std::move(result));
  }
  return response_with(std::move(results));
}

}  // namespace

Result<net::ServerResponse> backup_request(const NodeBackup& backup, const net::ServerRequest& request,
                                           const std::map<std::string, Error>& uncaptured) {
  if (!backup.is_configured())
    return make_error(Errc::unsupported, "this node has no backup; start it with --backup URL");
  const std::string& action = request.path[2];
  const std::string name = request.parameter("database");
  if (backup.pending().covers(name))
    return make_error(Errc::unavailable, name + " is still being restored; try again later");
  const NodeBackup::Destinations destinations = backup.destinations();
  if (destinations.empty()) return make_error(Errc::unavailable, "this node is changing its role; try again");
  const std::string point = request.parameter("name");
  if (action.ends_with("point") && !is_plain_name(point))
    return make_error(Errc::invalid_argument,
                      "'" + point + "' is not a name of letters, digits, '-', '_' and '.'");
  if (action == "add-point" && point == "update")
    return make_error(Errc::invalid_argument,
                      "`sluice undo update` has its own meaning; choose another name");
  if (action == "remove-point") return remove_point(destinations, point);
  if (action == "shorten") return shorten_retention(destinations, request.parameter("confirm") != "1");
  const backup::UploadRequest upload{
      .pin = request.parameter("pin") == "1", .check = true, .take_over = action == "take-over"};
  boost::json::array results;
  bool has_uploaded_all = true;
  for (const auto& destination : destinations) {
    const std::string url = destination->status().url;
    auto outcomes = action == "verify" ? destination->verifier().verify(name, request.cancelled)
                                       : destination->sync(name, upload, request.cancelled);
    // A pinned version is for a restore of that database alone, which needs no point.
    if (const auto own = outcomes.find(name);
        action == "sync" && !upload.pin && !name.empty() && own != outcomes.end() && own->second.has_value())
      if (const Result<void> counted = destination->count_uploads(request.cancelled); counted.has_error())
        own->second = with_context("it is uploaded, but no restore point has it yet", counted.error());
    for (const auto& [database, error] : uncaptured) {
      const auto outcome = outcomes.find(database);
      if (outcome == outcomes.end() ? !backup.excludes(database) : outcome->second.has_value())
        outcomes.insert_or_assign(database, with_context("its last commits cannot be captured", error));
    }
    has_uploaded_all = has_uploaded_all &&
                       std::ranges::all_of(outcomes, [](const auto& one) { return one.second.has_value(); });
    for (const auto& [database, outcome] : outcomes) results.push_back(outcome_json(url, database, outcome));
  }
  if (action == "add-point" && has_uploaded_all) {
    if (results.empty()) return make_error(Errc::not_found, "there is no database and no file to keep");
    for (const auto& destination : destinations) TRY(destination->points().add_named_point(point));
  }
  if (const std::size_t pending = backup.pending().count();
      action == "verify" && name.empty() && pending != 0)
    return make_error(Errc::unavailable,
                      fmt::format("{} database(s) are still being restored; try again later", pending));
  if (action == "verify" && name.empty())
    for (const std::string& excluded : backup.excluded())
      results.push_back({{"name", clean_utf8(excluded)}, {"excluded", true}});
  return response_with(std::move(results));
}

Result<void> check_backup_results(std::string_view body) {
  const boost::json::value answer = net::parse_json(body);
  const boost::json::value* const results =
      answer.is_object() ? answer.as_object().if_contains("results") : nullptr;
  if (results == nullptr || !results->is_array())
    return make_error(Errc::protocol, "the node's answer does not say what it has uploaded");
  for (const boost::json::value& result : results->as_array())
    if (const std::string error = net::json_text(result, "/error"); !error.empty())
      return make_error(Errc::unavailable, error);
  return {};
}

}  // namespace sluice::server
