#include "cluster/lease/consul_client.h"

#include <algorithm>
#include <boost/json.hpp>
#include <charconv>
#include <optional>
#include <utility>

#include "cluster/lease/key_value_text.h"
#include "net/url.h"

namespace sluice::cluster {
namespace {

namespace json = boost::json;
using std::chrono::milliseconds;
using std::chrono::seconds;

/// Duration of a blocking query. Consul adds up to a sixteenth.
constexpr auto kWaitTime = seconds(10);

std::string in_path(std::string_view key) {
  return net::percent_encode(key, "/");
}

std::string text_of(const json::object& object, std::string_view name) {
  const json::value* value = object.if_contains(name);
  return value != nullptr && value->is_string() ? std::string(value->as_string()) : "";
}

std::uint64_t number_of(const json::object& object, std::string_view name) {
  const json::value* value = object.if_contains(name);
  return value != nullptr && value->is_int64() ? static_cast<std::uint64_t>(value->as_int64()) : 0;
}

/// Parses a Go duration such as "1m30s" or "1500ms".
std::optional<Duration> parse_duration(std::string_view text) {
  Duration sum{};
  if (text.empty()) return std::nullopt;
  while (!text.empty()) {
    double amount = 0;
    const auto [end, ec] = std::from_chars(text.data(), text.data() + text.size(), amount);
    if (ec != std::errc() || amount < 0 || amount > 1e9) return std::nullopt;
    text.remove_prefix(static_cast<std::size_t>(end - text.data()));
    const std::string_view unit = text.substr(0, text.find_first_of("0123456789."));
    text.remove_prefix(unit.size());
    const double unit_s = unit == "h" ? 3600 : unit == "m" ? 60 : unit == "s" ? 1 : unit == "ms" ? 1e-3 : 0;
    if (unit_s == 0) return std::nullopt;
    sum += std::chrono::duration_cast<Duration>(std::chrono::duration<double>(amount * unit_s));
  }
  return sum;
}

std::string to_text(Duration duration) {
  return std::to_string(std::chrono::duration_cast<milliseconds>(duration).count()) + "ms";
}

/// The first object of an answer like [{…}].
json::object first_of(const std::string& body) {
  boost::system::error_code ec;
  const json::value root = json::parse(body, ec);
  if (ec || !root.is_array() || root.as_array().empty() || !root.as_array()[0].is_object()) return {};
  return root.as_array()[0].as_object();
}

json::object object_of(const std::string& body) {
  boost::system::error_code ec;
  const json::value root = json::parse(body, ec);
  return !ec && root.is_object() ? root.as_object() : json::object();
}

}  // namespace

Result<std::shared_ptr<ConsulClient>> ConsulClient::create(const ConsulLeaseOptions& options) {
  std::shared_ptr<ConsulClient> client(new ConsulClient);
  const auto url = net::parse_url(options.url);
  if (!url) return with_context("the Consul URL", url.error());
  if (options.url.find_first_of("?#") != std::string::npos)
    return make_error(Errc::invalid_argument, "the Consul URL has a query or fragment; remove it");
  if (const std::size_t last = url->path.find_last_not_of('/'); last != std::string::npos)
    client->prefix_ = url->path.substr(1, last) + '/';
  TRY_ASSIGN(client->token_, net::percent_decode(url->password));
  if (!options.token.empty()) client->token_ = options.token;
  client->url_ = url->origin();
  client->key_ = client->prefix_ + options.key;
  net::HttpClientOptions http;
  http.ca_file = options.ca_file;
  http.cert_file = options.cert_file;
  http.key_file = options.key_file;
  TRY_ASSIGN(client->http_, net::HttpClient::create(std::move(http)));
  return client;
}

Result<net::HttpResponse> ConsulClient::ask(const std::string& method, const std::string& path,
                                            const std::string& body, MonotonicTime deadline) {
  net::HttpRequest request;
  request.method = method;
  request.url = url_ + "/v1/" + path;
  request.body = body;
  if (!token_.empty()) request.headers.push_back("X-Consul-Token: " + token_);
  TRY_ASSIGN(net::HttpResponse response, http_->send(request, deadline));
  if (response.status == 200 || response.status == 404 || response.status == 409) return response;
  const std::string what = "Consul at " + url_ + " answers " + std::to_string(response.status) + ": " +
                           response.body.substr(0, 300);
  if (response.status == 403) return not_allowed(what);
  return make_error(response.status == 400 ? Errc::invalid_argument : Errc::unavailable, what);
}

Error ConsulClient::not_allowed(const std::string& what) const {
  return make_error(Errc::invalid_argument, what + "; the token needs key:write on the prefix " + key_ +
                                                ", session:write, and with a path in the URL node:write");
}

Result<ConsulKey> ConsulClient::get(const std::string& key, std::uint64_t after, MonotonicTime deadline) {
  std::string path = "kv/" + in_path(key) + "?consistent";
  if (after > 0) {
    const auto left = std::chrono::duration_cast<milliseconds>(deadline - monotonic_now());
    path += "&index=" + std::to_string(after) +
            "&wait=" + to_text(std::clamp<milliseconds>(left, milliseconds(1), kWaitTime));
    deadline = std::min(deadline, monotonic_now() + kWaitTime * 2);
  }
  TRY_ASSIGN(const net::HttpResponse response, ask("GET", path, "", deadline));
  ConsulKey result;
  if (const auto index = response.headers.find("x-consul-index"); index != response.headers.end())
    std::from_chars(index->second.data(), index->second.data() + index->second.size(), result.index);
  if (response.status == 404) return result;
  const json::object entry = first_of(response.body);
  result.modified = number_of(entry, "ModifyIndex");
  result.session = text_of(entry, "Session");
  const std::optional<std::string> value = from_base64(text_of(entry, "Value"));
  if (result.modified == 0 || !value.has_value())
    return make_error(Errc::protocol, url_ + " sent an invalid Consul key response; check the URL");
  result.value = *value;
  return result;
}

Result<std::uint64_t> ConsulClient::write(const std::vector<ConsulWrite>& writes, MonotonicTime deadline) {
  json::array operations;
  for (const ConsulWrite& write : writes) {
    json::object operation = {{"Key", write.key}, {"Value", to_base64(write.value)}};
    if (write.session.empty()) {
      operation["Verb"] = "cas";
      operation["Index"] = write.modified;
    } else {
      operation["Verb"] = "lock";
      operation["Session"] = write.session;
    }
    operations.push_back(json::object{{"KV", std::move(operation)}});
  }
  TRY_ASSIGN(const net::HttpResponse response, ask("PUT", "txn", json::serialize(operations), deadline));
  const json::object answer = object_of(response.body);
  const char* const list = response.status == 200 ? "Results" : "Errors";
  const json::value* entries = answer.if_contains(list);
  if (entries == nullptr || !entries->is_array() || entries->as_array().empty() ||
      !entries->as_array().back().is_object())
    return make_error(Errc::protocol, url_ + " sent an invalid Consul transaction response; check the URL");
  if (response.status != 200) {
    const json::value& first = entries->as_array()[0];
    const std::string what = first.is_object() ? text_of(first.as_object(), "What") : "";
    if (what.find("Permission denied") != std::string::npos) return not_allowed(what);
    return make_error(Errc::busy, what);
  }
  const json::value* key = entries->as_array().back().as_object().if_contains("KV");
  return key != nullptr && key->is_object() ? number_of(key->as_object(), "ModifyIndex") : 0;
}

Result<std::string> ConsulClient::create_session(Duration ttl, Duration lock_delay, MonotonicTime deadline) {
  // No health checks: they would end the session before its TTL.
  json::object session = {{"Name", "sluice"},
                          {"TTL", to_text(ttl)},
                          {"LockDelay", to_text(lock_delay)},
                          {"Behavior", "release"},
                          {"Checks", json::array()}};
  if (!prefix_.empty()) {
    const std::string node = prefix_ + "sluice";
    const json::object registration = {{"Node", node}, {"Address", "localhost"}};  // the address is not used
    TRY(ask("PUT", "catalog/register", json::serialize(registration), deadline));
    session["Node"] = node;
  }
  TRY_ASSIGN(const net::HttpResponse response,
             ask("PUT", "session/create", json::serialize(session), deadline));
  std::string id = text_of(object_of(response.body), "ID");
  if (id.empty()) return make_error(Errc::protocol, url_ + " returned no Consul session id; check the URL");
  return id;
}

Result<Duration> ConsulClient::renew_session(const std::string& session, MonotonicTime deadline) {
  TRY_ASSIGN(const net::HttpResponse response, ask("PUT", "session/renew/" + session, "", deadline));
  if (response.status == 404) return make_error(Errc::not_found, "Consul has ended the session");
  const std::optional<Duration> ttl = parse_duration(text_of(first_of(response.body), "TTL"));
  if (!ttl.has_value()) return make_error(Errc::protocol, url_ + " returned no valid Consul session TTL");
  return *ttl;
}

Result<void> ConsulClient::unlock(const std::string& key, const std::string& session,
                                  MonotonicTime deadline) {
  TRY(ask("PUT", "kv/" + in_path(key) + "?release=" + session, "", deadline));
  return {};
}

Result<void> ConsulClient::destroy_session(const std::string& session, MonotonicTime deadline) {
  TRY(ask("PUT", "session/destroy/" + session, "", deadline));
  return {};
}

void ConsulClient::cancel() {
  http_->cancel();
  pause_.cancel();
}

}  // namespace sluice::cluster
