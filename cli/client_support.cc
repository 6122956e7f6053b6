#include "cli/client_support.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <cstdlib>

#include "base/fd.h"
#include "base/os.h"
#include "host/local_node.h"
#include "net/json_text.h"

namespace sluice::cli {
namespace {

/// Takes what the command line and the environment have not set from `node`. Its token goes only to the node
/// itself and to the primary that it names. A certificate reveals no secret, so it goes to any https URL.
Result<void> fill_in(NodeArguments& arguments, const host::LocalNode& node) {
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

void add_node_options(CLI::App* command, NodeArguments& arguments) {
  const auto add = [command](const char* flag, std::string& value, const char* help, const char* variable) {
    return command->add_option(flag, value, fmt::format("{} (variable {})", help, variable))
        ->envname(variable)
        ->type_name("FILE")
        ->group("Credentials");
  };
  SecretFiles& files = arguments.secrets;
  add("-i,--instance", arguments.instance, "the name of an instance on this machine, or a path in it",
      "SLUICE_INSTANCE")
      ->type_name("NAME")
      ->group("Options");
  add("--url", arguments.url, "the node's URL; by default, the node on this machine", "SLUICE_URL")
      ->type_name("URL")
      ->group("Options");
  add("--token-file", files.token, "file with a token that the node accepts; or set SLUICE_TOKEN",
      "SLUICE_TOKEN_FILE");
  add("--tls-ca", files.tls_authority, "the authority of the node's certificate, PEM", "SLUICE_TLS_CA");
  add("--tls-cert", files.tls_certificate, "client certificate, PEM", "SLUICE_TLS_CERT");
  add("--tls-key", files.tls_key, "the client certificate's private key, PEM", "SLUICE_TLS_KEY");
}

void add_instance_argument(CLI::App* command, NodeArguments& arguments) {
  command->add_option("INSTANCE", arguments.instance, "the same as --instance");
}

Result<ApiClient> make_client(NodeArguments arguments) {
  SecretFiles& files = arguments.secrets;
  if (const char* token = std::getenv("SLUICE_TOKEN")) files.token_text = token;
  if (files.tls_certificate.empty() != files.tls_key.empty() || (!files.tls_key.empty() && !files.has_tls()))
    return make_error(Errc::invalid_argument,
                      "a client certificate needs all of --tls-cert, --tls-key and --tls-ca");
  TRY_ASSIGN(const auto local, host::find_local_node(arguments.url, arguments.instance));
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

void when_selected(CLI::App* command, Command& selected, Command run) {
  command->callback([&selected, run = std::move(run)] { selected = run; });
}

int report_failure(const Error& error) {
  print_error(error.message);
  return error.code == Errc::unavailable ? kExitUnreachable : kExitFailure;
}

}  // namespace sluice::cli
