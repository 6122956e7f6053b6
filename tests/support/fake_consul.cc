#include "tests/support/fake_consul.h"

#include <boost/json.hpp>
#include <charconv>
#include <thread>

namespace sluice::testing {
namespace {

namespace json = boost::json;
using std::chrono::milliseconds;

std::chrono::steady_clock::time_point now() {
  return std::chrono::steady_clock::now();
}

FakeResponse plain(int status, const std::string& body) {
  return {status, body, {}, {}};
}

/// Parses durations such as "1500ms" or "10s". Returns -1 for other formats.
milliseconds parse_duration(const std::string& text) {
  std::int64_t amount = -1;
  const auto [end, ec] = std::from_chars(text.data(), text.data() + text.size(), amount);
  const std::string_view unit(end, static_cast<std::size_t>(text.data() + text.size() - end));
  if (ec != std::errc() || (unit != "ms" && unit != "s")) return milliseconds(-1);
  return milliseconds(unit == "s" ? amount * 1000 : amount);
}

std::string text_of(const json::object& object, const char* name) {
  const json::value* value = object.if_contains(name);
  return value != nullptr && value->is_string() ? std::string(value->as_string()) : "";
}

std::string quoted(const std::string& text) {
  return json::serialize(json::value(text));
}

}  // namespace

void FakeConsul::restart() {
  {
    const MutexLock lock(mutex_);
    for (auto& [id, session] : sessions_) session.expires = end_of(session.ttl);
    lock_delays_.clear();
  }
  server_.disconnect();
}

void FakeConsul::forget() {
  {
    const MutexLock lock(mutex_);
    index_ = 1;
    entries_.clear();
    sessions_.clear();
    lock_delays_.clear();
    nodes_.clear();
  }
  server_.disconnect();
}

void FakeConsul::raise_ttl(milliseconds ttl) {
  const MutexLock lock(mutex_);
  raised_ttl_ = ttl;
}

void FakeConsul::destroy_sessions() {
  const MutexLock lock(mutex_);
  while (!sessions_.empty()) end_session(sessions_.begin()->first);
}

void FakeConsul::remove(const std::string& key) {
  const MutexLock lock(mutex_);
  ++index_;
  entries_.erase(key);
}

FakeResponse FakeConsul::answer(const FakeRequest& request) {
  const auto token = request.headers.find("x-consul-token");
  if (!options_.token.empty() && (token == request.headers.end() || token->second != options_.token))
    return plain(403, "Permission denied: token lacks permission");
  if (!request.path.starts_with("/v1/")) return plain(404, "");
  const std::string path = request.path.substr(4);
  if (request.method == "GET" && path.starts_with("kv/")) return read_key(request, path.substr(3));
  const MutexLock lock(mutex_);
  expire();
  if (request.method != "PUT") return plain(405, "method not allowed");
  if (path.starts_with("kv/")) return release_key(request, path.substr(3));
  if (path.starts_with("session/")) return answer_session(request, path.substr(8));
  if (path == "txn") return transact(request.body);
  if (path == "catalog/register") {
    const json::object node = json::parse(request.body).as_object();
    if (text_of(node, "Node").empty() || text_of(node, "Address").empty())
      return plain(400, "Must provide node and address");
    nodes_.insert(text_of(node, "Node"));
    return plain(200, "true");
  }
  return plain(404, "");
}

FakeResponse FakeConsul::answer_session(const FakeRequest& request, const std::string& what) {
  if (what == "create") return create_session(request.body);
  const std::size_t slash = what.find('/');
  const std::string id = what.substr(slash + 1);
  const auto session = sessions_.find(id);
  if (what.starts_with("destroy/")) {
    if (session != sessions_.end()) end_session(id);
    return plain(200, "true");
  }
  if (!what.starts_with("renew/")) return plain(404, "");
  if (session == sessions_.end()) return plain(404, "Session id '" + id + "' not found");
  const milliseconds ttl = std::max(session->second.ttl, raised_ttl_);
  session->second.expires = end_of(ttl);
  const json::object entry = {
      {"ID", id}, {"TTL", std::to_string(ttl.count()) + "ms"}, {"Behavior", "release"}};
  return plain(200, json::serialize(json::array{json::value(entry)}));
}

FakeResponse FakeConsul::create_session(const std::string& body) {
  const json::object options = json::parse(body).as_object();
  Session session;
  session.ttl = parse_duration(text_of(options, "TTL"));
  session.lock_delay = parse_duration(text_of(options, "LockDelay"));
  if (session.ttl < options_.shortest_ttl || session.ttl > std::chrono::hours(24))
    return plain(400, "Invalid Session TTL, must be between [" +
                          std::to_string(options_.shortest_ttl.count()) + "ms=24h0m0s]");
  if (session.lock_delay <= milliseconds(0) || session.lock_delay > std::chrono::minutes(1))
    return plain(400, "Invalid LockDelay");
  if (text_of(options, "Behavior") != "release") return plain(400, "only behavior release is needed here");
  // Without this the session would depend on the health of the agent's node.
  const json::value* checks = options.if_contains("Checks");
  if (checks == nullptr || !checks->is_array() || !checks->as_array().empty())
    return plain(500, "Missing check 'serfHealth' registration");
  const std::string node = text_of(options, "Node");
  if (!node.empty() && !nodes_.contains(node)) return plain(500, "Missing node registration");
  session.expires = end_of(session.ttl);
  std::string id = std::to_string(++sessions_made_);
  id = "adf4238a-882b-9ddc-4a9d-" + std::string(12 - id.size(), '0') + id;
  sessions_[id] = session;
  return plain(200, json::serialize(json::object{{"ID", id}}));
}

FakeResponse FakeConsul::read_key(const FakeRequest& request, const std::string& key) {
  if (!request.query.contains("consistent")) return plain(400, "a lease needs consistent reads");
  std::uint64_t after = 0;
  Time until = now();
  if (const auto index = request.query.find("index"); index != request.query.end()) {
    after = std::stoull(index->second);
    const milliseconds wait = parse_duration(request.query.at("wait"));
    if (wait <= milliseconds(0)) return plain(400, "Invalid wait time");
    until += wait + wait / 16;
  }
  for (;; std::this_thread::sleep_for(milliseconds(2))) {
    const MutexLock lock(mutex_);
    expire();
    const auto found = entries_.find(key);
    // A missing key reports the global index.
    const std::uint64_t index = found == entries_.end() ? index_ : found->second.modified;
    if (index <= after && now() < until && request.alive()) continue;
    FakeResponse response;
    response.headers["X-Consul-Index"] = std::to_string(index);
    if (found == entries_.end()) {
      response.status = 404;
      return response;
    }
    const Entry& entry = found->second;
    json::object object = {{"Key", key},
                           {"Value", entry.value},
                           {"Flags", 0},
                           {"LockIndex", entry.locked},
                           {"CreateIndex", entry.created},
                           {"ModifyIndex", entry.modified}};
    if (entry.value.empty()) object["Value"] = nullptr;
    if (!entry.session.empty()) object["Session"] = entry.session;
    response.body = json::serialize(json::array{json::value(object)});
    return response;
  }
}

FakeResponse FakeConsul::release_key(const FakeRequest& request, const std::string& key) {
  const auto session = request.query.find("release");
  if (request.query.size() != 1 || session == request.query.end())
    return plain(400, "only release is needed here");
  const auto entry = entries_.find(key);
  if (entry == entries_.end() || entry->second.session != session->second) return plain(200, "false");
  entry->second.session.clear();
  entry->second.value.clear();  // discard the request body
  entry->second.modified = ++index_;
  return plain(200, "true");
}

FakeResponse FakeConsul::transact(const std::string& body) {
  const auto before = entries_;
  ++index_;
  json::array results;
  json::array errors;
  int place = 0;
  const json::value operations = json::parse(body);
  for (const json::value& each : operations.as_array()) {
    const json::object& operation = each.at("KV").as_object();
    const std::string verb = text_of(operation, "Verb");
    const std::string key = text_of(operation, "Key");
    const std::string value = text_of(operation, "Value");
    std::string error = "unknown KV verb";
    if (verb == "lock") error = lock(key, value, text_of(operation, "Session"));
    if (verb == "cas") error = compare_and_set(key, value, operation.at("Index").to_number<std::uint64_t>());
    if (!error.empty()) {
      errors.push_back(json::object{{"OpIndex", place}, {"What", error}});
    } else {
      const Entry& entry = entries_[key];
      const json::object result = {
          {"Key", key}, {"Value", nullptr}, {"CreateIndex", entry.created}, {"ModifyIndex", entry.modified}};
      results.push_back(json::object{{"KV", result}});
    }
    ++place;
  }
  if (errors.empty())
    return plain(200, json::serialize(json::object{{"Results", results}, {"Errors", nullptr}}));
  entries_ = before;
  return plain(409, json::serialize(json::object{{"Results", nullptr}, {"Errors", errors}}));
}

std::string FakeConsul::lock(const std::string& key, const std::string& value, const std::string& session) {
  if (const auto delay = lock_delays_.find(key); delay != lock_delays_.end() && now() < delay->second)
    return "failed to lock key " + quoted(key) + " due to lock delay";
  if (!sessions_.contains(session)) return "invalid session " + quoted(session);
  Entry& entry = entries_[key];
  if (!entry.session.empty() && entry.session != session)
    return "failed to lock key " + quoted(key) + ", lock is already held";
  if (entry.session.empty()) ++entry.locked;
  if (entry.created == 0) entry.created = index_;
  entry.session = session;
  entry.value = value;
  entry.modified = index_;
  return "";
}

std::string FakeConsul::compare_and_set(const std::string& key, const std::string& value,
                                        std::uint64_t modified) {
  const auto found = entries_.find(key);
  if ((found == entries_.end() ? 0 : found->second.modified) != modified)
    return "failed to set key " + quoted(key) + ", index is stale";
  Entry& entry = entries_[key];
  if (entry.created == 0) entry.created = index_;
  if (entry.modified != 0 && entry.value == value) return "";  // Consul skips an unchanged value
  entry.value = value;
  entry.modified = index_;
  return "";
}

void FakeConsul::expire() {
  for (auto session = sessions_.begin(); session != sessions_.end();) {
    const auto next = std::next(session);
    if (session->second.expires <= now()) end_session(session->first);
    session = next;
  }
}

void FakeConsul::end_session(const std::string& id) {
  const Session session = sessions_.at(id);
  for (auto& [key, entry] : entries_) {
    if (entry.session != id) continue;
    entry.session.clear();
    entry.modified = ++index_;
    lock_delays_[key] = now() + session.lock_delay;
  }
  sessions_.erase(std::string(id));
}

FakeConsul::Time FakeConsul::end_of(milliseconds ttl) {
  return now() + ttl * (1 + sessions_made_ % 2);
}

}  // namespace sluice::testing
