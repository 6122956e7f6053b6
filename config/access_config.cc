#include "config/access_config.h"

#include "config/setters.h"

namespace sluice {
namespace {

Message set_databases(Config& c, const std::string& v) {
  c.databases.patterns = split_list(v, ",\n");
  if (c.databases.patterns.size() > replication::DatabaseFilter::kMaxPatterns) return "has too many patterns";
  for (const std::string& pattern : c.databases.patterns) {
    if (pattern.starts_with('/') || pattern.ends_with('/') || pattern.size() > 1024)
      return "'" + pattern + "' is not a pattern for names relative to the mount, such as tenants/*";
  }
  return std::nullopt;
}

}  // namespace

const std::vector<ConfigKey>& access_keys() {
  static const std::vector<ConfigKey> keys = {
      {"http.token-file", "--token-file", "FILE",
       "file with the token that this node sends to others, and accepts as an administrator's",
       set_text<&Config::secrets, &SecretFiles::token>},
      {"http.access-file", "--access-file", "FILE",
       "file with further tokens to accept, one per line: monitor|replica|member|admin TOKEN [PATTERN...]",
       set_text<&Config::secrets, &SecretFiles::access>},
      {"http.tls-cert", "--tls-cert", "FILE",
       "this node's certificate, PEM; turns on mutual TLS (see `sluice cluster cert`)",
       set_text<&Config::secrets, &SecretFiles::tls_certificate>},
      {"http.tls-key", "--tls-key", "FILE", "the certificate's private key, PEM",
       set_text<&Config::secrets, &SecretFiles::tls_key>},
      {"http.tls-ca", "--tls-ca", "FILE",
       "the authorities that sign the certificates of nodes and clients, PEM",
       set_text<&Config::secrets, &SecretFiles::tls_authority>},
      {"http.tls-optional", "--tls-optional", "",
       "also talk to nodes without TLS, while a cluster changes to TLS one node at a time",
       set_bool<&Config::secrets, &SecretFiles::is_tls_optional>},
      {"lease.databases", "--databases", "PATTERN,…",
       "replicate only these databases; such a replica never becomes the primary; repeatable", set_databases,
       true},
  };
  return keys;
}

void finish_access(Config& config, std::vector<ConfigError>& errors) {
  const SecretFiles& files = config.secrets;
  const bool has_tls = files.has_tls() || !files.tls_certificate.empty() || !files.tls_key.empty();
  if (has_tls && (!files.has_tls() || files.tls_certificate.empty() || files.tls_key.empty()))
    errors.push_back({0, "http.tls-cert", "TLS needs all of --tls-cert, --tls-key and --tls-ca"});
  if (files.is_tls_optional) {
    if (!has_tls || (!files.has_tokens() && !config.insecure))
      errors.push_back(
          {0, "http.tls-optional",
           "needs the TLS settings, and the token or http.insecure that the nodes without TLS use"});
    config.warnings.emplace_back(
        "http.tls-optional admits clients without TLS or a certificate; remove it once every node has a "
        "certificate");
  }
  const auto check_scheme = [&](const char* key, const std::string& url) {
    if (url.empty() || files.is_tls_optional || net::is_https(url) == has_tls) return;
    errors.push_back({0, key,
                      url + (has_tls ? " must start with https://, because this node uses TLS"
                                     : " needs TLS: set --tls-cert, --tls-key and --tls-ca")});
  };
  check_scheme("lease.primary-url", config.primary_url);
  for (const std::string& url : config.other_primary_urls) check_scheme("lease.primary-url", url);
  check_scheme("lease.advertise-url", config.advertise_url);
  for (const std::string& url : config.lease.members) check_scheme("lease.members", url);

  const auto address = net::parse_host_port(config.listen);
  if (address && !address->loopback() && files.empty() && !config.insecure) {
    errors.push_back(
        {0, "http.addr",
         "'" + config.listen +
             "' can be reached from other machines: set up TLS (--tls-cert), set http.token-file "
             "(--token-file) or SLUICE_TOKEN, or set http.insecure (--insecure, SLUICE_INSECURE=true) on a "
             "network you trust"});
  }
  if (!config.databases.is_partial()) return;
  if (config.lease.elects() && !config.candidate) config.candidate = false;
  if (config.is_candidate())
    errors.push_back({0, "lease.databases", "is only for a replica that cannot become the primary"});
}

std::optional<std::string> host_missing_from_certificate(const Config& config, const net::Credentials& own) {
  if (!own.tls || !config.is_candidate() || !net::is_https(config.advertise_url)) return std::nullopt;
  const auto advertised = net::parse_node_url(config.advertise_url);
  if (advertised.has_error() || own.tls->certificate().names_host(advertised->host)) return std::nullopt;
  return advertised->host;
}

}  // namespace sluice
