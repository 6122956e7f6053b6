#include "host/node_client.h"

#include <boost/json.hpp>

#include "host/local_node.h"
#include "net/json_text.h"
#include "net/url/url.h"

namespace sluice::host {
namespace {

/// Takes what the command line and the environment have not set from `node`. Its token goes only to the node
/// itself and to the primary that it names. A certificate reveals no secret, so it goes to any https URL.
Result<void> fill_in(NodeArguments& arguments, const LocalNode& node) {
  if (arguments.url.empty()) arguments.url = node.url;
  SecretFiles& files = arguments.secrets;
  if (files.has_tls()) return {};
  const bool is_own = node.has_url(arguments.url);
  if (is_own && !files.has_tokens() && node.secrets.has_tokens()) {
    TRY(node.check_listens());
    if (!net::is_https(arguments.url))
      arguments.url = node.url;  // a name may have addresses that the node has not bound
    files.token = node.secrets.token;
    files.token_text = node.secrets.token_text;
  }
  if (!is_own && !net::is_https(arguments.url)) return {};
  files.tls_authority = node.secrets.tls_authority;
  files.tls_certificate = node.secrets.tls_certificate;
  files.tls_key = node.secrets.tls_key;
  files.is_tls_optional = node.secrets.is_tls_optional;
  return {};
}

}  // namespace

Result<ApiClient> make_client(NodeArguments arguments) {
  SecretFiles& files = arguments.secrets;
  if (const char* token = std::getenv("SLUICE_TOKEN")) files.token_text = token;
  if (files.tls_certificate.empty() != files.tls_key.empty() || (!files.tls_key.empty() && !files.has_tls()))
    return make_error(Errc::invalid_argument,
                      "a client certificate needs all of --tls-cert, --tls-key and --tls-ca");
  TRY_ASSIGN(const auto local, find_local_node(arguments.url, arguments.instance));
  if (local && local->url.empty()) return make_error(Errc::invalid_argument, local->config_error);
  if (local && local->is_idle_volume && arguments.url.empty())
    return make_error(Errc::unavailable, "no container on this machine is using the volume " + local->name);
  if (local) TRY(fill_in(arguments, *local));
  TRY_ASSIGN(Secrets secrets, Secrets::load(files));
  ApiClientOptions options;
  options.url = arguments.url;
  if (options.url.empty())
    options.url = fmt::format("{}://127.0.0.1:{}", files.has_tls() ? "https" : "http", net::kDefaultNodePort);
  options.credentials = std::move(secrets.own);
  if (local && local->is_volume && local->url == options.url) options.instance = local->name;
  options.probe_timeout_ms = 10'000;
  return ApiClient(std::move(options));
}

Result<boost::json::object> get_status(const ApiClient& client) {
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(client.get("/v1/status")));
  const boost::json::value status = net::parse_json(reply.body);
  if (!status.is_object()) return make_error(Errc::protocol, "cannot parse the node's status");
  return status.get_object();
}

Result<ClusterStatus> get_cluster_status(const ApiClient& client) {
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(client.get("/v1/cluster")));
  return parse_cluster_status(reply.body);
}

Result<ApiClient> primary_client(const NodeArguments& arguments) {
  TRY_ASSIGN(ApiClient client, make_client(arguments));
  const Result<net::HttpResponse> reply = expect_ok(client.get("/v1/primary"));
  // A server that has lost its backup gets no primary by waiting.
  if (reply.has_error() && reply.error().code == Errc::unavailable)
    if (const auto status = get_status(client); status.has_value() && status->contains("overlap"))
      return make_error(Errc::position, net::json_text(*status, "/overlap"));
  TRY(reply);
  const boost::json::value primary = boost::json::parse(reply->body);
  if (primary.at("is_primary").as_bool()) return client;
  return client.with_url(std::string(primary.at("url").as_string()));
}

Result<void> check_outcomes(const std::vector<BackupOutcome>& outcomes) {
  for (const BackupOutcome& outcome : outcomes)
    if (!outcome.error.empty())
      return make_error(Errc::io,
                        fmt::format("the backup of {} has failed: {}",
                                    outcome.name.empty() ? "the files" : outcome.name, outcome.error));
  return {};
}

Result<std::vector<BackupOutcome>> post_backup_action(const ApiClient& client, const std::string& action,
                                                      const std::string& name, bool pin,
                                                      const std::string& point) {
  const std::string target = fmt::format("/v1/backup/{}?database={}&pin={:d}&name={}", action,
                                         net::percent_encode(name), pin, net::percent_encode(point));
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(client.post(target)));
  const boost::json::value body = boost::json::parse(reply.body);
  std::vector<BackupOutcome> outcomes;
  for (const boost::json::value& result : body.at("results").as_array()) {
    const auto field = [&result](std::string_view key) {
      const auto* value = result.as_object().if_contains(key);
      return value != nullptr ? std::string(value->as_string()) : std::string();
    };
    const bool is_excluded = result.as_object().contains("excluded");
    const bool is_deleted = !is_excluded && field("error").empty() && result.at("deleted").as_bool();
    outcomes.push_back(
        {field("url"), field("name"), field("timestamp"), is_deleted, is_excluded, field("error")});
  }
  return outcomes;
}

}  // namespace sluice::host
