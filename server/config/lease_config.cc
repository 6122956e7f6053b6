#include "server/config/lease_config.h"

#include <algorithm>
#include <chrono>

#include "base/os.h"
#include "cluster/lease/consul.h"
#include "cluster/lease/etcd.h"
#include "cluster/lease/kubernetes.h"
#include "cluster/lease/s3.h"
#include "net/url.h"
#include "server/config/config.h"

namespace sluice::server {
namespace {

using Message = std::optional<std::string>;
using Store = Result<std::unique_ptr<cluster::Leaser>>;

Message set_type(Config& c, const std::string& v) {
  constexpr std::string_view kTypes[] = {"static", "etcd", "consul", "kubernetes", "s3"};
  if (std::find(std::begin(kTypes), std::end(kTypes), v) == std::end(kTypes))
    return "'" + v + "' is not static, etcd, consul, kubernetes or s3";
  c.lease.type = v;
  return std::nullopt;
}

template <std::string LeaseConfig::*field>
Message set_text(Config& c, const std::string& v) {
  c.lease.*field = v;
  return std::nullopt;
}

template <std::int64_t LeaseConfig::*field>
Message set_time(Config& c, const std::string& v) {
  const auto parsed = parse_duration_ms(v);
  if (!parsed || *parsed < 0) return "'" + v + "' is not a duration such as 10s";
  c.lease.*field = *parsed;
  return std::nullopt;
}

template <std::vector<std::string> LeaseConfig::*field>
Message set_list(Config& c, const std::string& v) {
  std::vector<std::string>& list = c.lease.*field;
  list.clear();
  for (std::size_t at = 0; at <= v.size();) {
    const std::size_t end = std::min(v.find(',', at), v.size());
    std::string one = v.substr(at, end - at);
    one.erase(0, one.find_first_not_of(' '));
    if (!net::parse_url(one)) return "'" + one + "' is not an http:// or https:// URL";
    list.push_back(std::move(one));
    at = end + 1;
  }
  return std::nullopt;
}

// Copies the options that all stores share.
template <class Options>
void set_common(const LeaseConfig& config, Options& options) {
  if (config.ttl_ms > 0) {
    options.ttl = std::chrono::milliseconds(config.ttl_ms);
    options.margin = std::min<Duration>(options.margin, options.ttl / 10);
  }
  options.ca_file = config.ca_file;
}

template <class Options>
void set_certificate(const LeaseConfig& config, Options& options) {
  options.cert_file = config.cert_file;
  options.key_file = config.key_file;
}

Store etcd(const LeaseConfig& config) {
  cluster::EtcdLeaseOptions options;
  set_common(config, options);
  set_certificate(config, options);
  if (!config.etcd_endpoints.empty()) options.endpoints = config.etcd_endpoints;
  if (!config.key.empty()) options.key = config.key;
  options.user = config.etcd_user;
  if (!config.etcd_password_file.empty()) {
    TRY_ASSIGN(const Bytes content, read_file(real_file_system(), config.etcd_password_file, 4096));
    options.password = as_text(content);
    while (!options.password.empty() && (options.password.back() == '\n' || options.password.back() == '\r'))
      options.password.pop_back();
  }
  return cluster::make_etcd_leaser(std::move(options));
}

Store consul(const LeaseConfig& config) {
  cluster::ConsulLeaseOptions options;
  set_common(config, options);
  set_certificate(config, options);
  if (!config.consul_url.empty()) options.url = config.consul_url;
  if (!config.key.empty()) options.key = config.key;
  options.lock_delay = std::chrono::milliseconds(config.consul_lock_delay_ms);
  return cluster::make_consul_leaser(std::move(options));
}

Store kubernetes(const LeaseConfig& config) {
  cluster::KubernetesLeaseOptions options;
  set_common(config, options);
  set_certificate(config, options);
  if (!config.key.empty()) options.name = config.key;
  options.kube_namespace = config.kubernetes_namespace;
  return cluster::make_kubernetes_leaser(std::move(options));
}

Store s3(const LeaseConfig& config) {
  cluster::S3LeaseOptions options;
  set_common(config, options);
  options.bucket = config.s3_bucket;
  if (!config.key.empty()) options.path = config.key;
  if (!config.s3_region.empty()) options.region = config.s3_region;
  options.endpoint = config.s3_endpoint;
  options.poll_interval = std::min<Duration>(options.poll_interval, options.ttl / 2);
  return cluster::make_s3_leaser(std::move(options));
}

}  // namespace

const std::vector<ConfigKey>& lease_keys() {
  static const std::vector<ConfigKey> keys = {
      {"lease.type", "--lease", "static|etcd|consul|kubernetes|s3",
       "lease store that elects the primary; static (default) uses a fixed primary", set_type},
      {"lease.key", "--lease-key", "NAME", "name of the lease; unique per cluster",
       set_text<&LeaseConfig::key>},
      {"lease.ttl", "--lease-ttl", "DURATION",
       "time after its last lease renewal at which a primary is replaced (default 10s; s3: 30s)",
       set_time<&LeaseConfig::ttl_ms>},
      {"lease.members", "--members", "URL,…", "other nodes of the cluster; needed only for the first start",
       set_list<&LeaseConfig::members>},
      {"lease.ca-file", "--lease-ca-file", "FILE", "certificate authority of the store, PEM",
       set_text<&LeaseConfig::ca_file>},
      {"lease.cert-file", "--lease-cert-file", "FILE", "client certificate for the store, PEM",
       set_text<&LeaseConfig::cert_file>},
      {"lease.key-file", "--lease-key-file", "FILE", "client private key, PEM",
       set_text<&LeaseConfig::key_file>},
      {"lease.etcd.endpoints", "--etcd", "URL,…",
       "members of the etcd cluster (default http://127.0.0.1:2379)", set_list<&LeaseConfig::etcd_endpoints>},
      {"lease.etcd.user", "--etcd-user", "NAME", "etcd user name", set_text<&LeaseConfig::etcd_user>},
      {"lease.etcd.password-file", "--etcd-password-file", "FILE", "file with the etcd password",
       set_text<&LeaseConfig::etcd_password_file>},
      {"lease.consul.url", "--consul", "URL", "Consul agent; pass a token as http://:TOKEN@HOST:8500",
       set_text<&LeaseConfig::consul_url>},
      {"lease.consul.lock-delay", "--consul-lock-delay", "DURATION", "Consul lock delay (default 1s)",
       set_time<&LeaseConfig::consul_lock_delay_ms>},
      {"lease.kubernetes.namespace", "--kubernetes-namespace", "NAME", "Lease namespace (default: the pod's)",
       set_text<&LeaseConfig::kubernetes_namespace>},
      {"lease.s3.bucket", "--s3-bucket", "NAME",
       "S3 bucket; credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
       set_text<&LeaseConfig::s3_bucket>},
      {"lease.s3.region", "--s3-region", "NAME", "S3 region (default us-east-1)",
       set_text<&LeaseConfig::s3_region>},
      {"lease.s3.endpoint", "--s3-endpoint", "URL", "endpoint of an S3-compatible store",
       set_text<&LeaseConfig::s3_endpoint>},
  };
  return keys;
}

void finish_lease(Config& config, std::vector<ConfigError>& errors) {
  const auto wrong = [&errors](const char* key, std::string message) {
    errors.push_back({0, key, std::move(message)});
  };
  if (!config.primary_url.empty())
    wrong("lease.primary-url",
          "the primary is elected, through lease.type " + config.lease.type + ": remove it");
  if (config.lease.type == "s3" && config.lease.s3_bucket.empty())
    wrong("lease.s3.bucket", "is missing (--s3-bucket)");
  // systemd's descriptor store may drop the locks that keep a former primary's clients from writing.
  if (config.hot_restart == HotRestartMode::systemd)
    wrong("hot-restart", "systemd is supported only with a static lease; use true");
  const auto listen = net::parse_host_port(config.listen);
  if (!config.advertise_url.empty() || listen.has_error()) return;
  if (listen->host.empty() || listen->port == 0) {
    wrong("lease.advertise-url",
          "is missing: other nodes must know where to reach this one (--advertise-url)");
  } else {
    config.advertise_url = "http://" + config.listen;
  }
}

Result<std::unique_ptr<cluster::Leaser>> make_leaser(const LeaseConfig& config) {
  if (config.type == "etcd") return etcd(config);
  if (config.type == "consul") return consul(config);
  if (config.type == "kubernetes") return kubernetes(config);
  if (config.type == "s3") return s3(config);
  return make_error(Errc::invalid_argument, "lease type " + config.type + " has no store");
}

}  // namespace sluice::server
