// Constructs the configured lease store.
#include <algorithm>
#include <cstdlib>

#include "backup/store/bucket_store.h"
#include "backup/store/keys.h"
#include "base/input_file.h"
#include "base/os.h"
#include "cluster/lease/consul.h"
#include "cluster/lease/etcd.h"
#include "cluster/lease/kubernetes.h"
#include "cluster/lease/s3.h"
#include "config/config.h"

namespace sluice {
namespace {

using Store = Result<std::unique_ptr<cluster::Leaser>>;

// Copies the options that all stores share.
template <class Options>
void set_common(const LeaseConfig& config, Options& options) {
  options.ttl = config.ttl();
  options.margin = std::min<Duration>(options.margin, options.ttl / 10);
  if constexpr (requires { options.poll_interval; })
    options.poll_interval = std::min<Duration>(options.poll_interval, options.ttl / 2);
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
    TRY_ASSIGN(options.password, read_text_file(config.etcd_password_file));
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
  if (const char* token = std::getenv("CONSUL_HTTP_TOKEN")) options.token = token;
  return cluster::make_consul_leaser(std::move(options));
}

Store kubernetes(const Config& node) {
  const LeaseConfig& config = node.lease;
  cluster::KubernetesLeaseOptions options;
  set_common(config, options);
  options.outage_extends_lease = node.volume;
  set_certificate(config, options);
  if (!config.key.empty()) options.name = config.key;
  options.kube_namespace = config.kubernetes_namespace;
  options.primary_service = config.kubernetes_primary_service;
  return cluster::make_kubernetes_leaser(std::move(options));
}

// I16. A node signs with all its backup keys, so that it agrees with the members that lack the newest one.
// Only a node without such keys signs with its token, because a signature lets its reader test guesses.
// An ephemeral node does not: it trusts its bucket with all data anyway, and a new token must not stop a
// deploy.
cluster::DocumentKeys document_keys(const backup::Keys& backup_keys, const Secrets& secrets,
                                    bool is_ephemeral) {
  cluster::DocumentKeys keys;
  for (const backup::Key& key : backup_keys)
    keys.signing.emplace_back(as_text(key.derive({}, "sluice lease")));
  keys.accepted = keys.signing;
  const std::string& token = secrets.own.token;
  if (!backup_keys.empty() || token.empty() || is_ephemeral) return keys;
  keys.signing = {token};
  // Certificates identify the other nodes, which then need not know each other's tokens.
  if (secrets.own.tls && !secrets.own.is_tls_optional) return keys;
  keys.accepted = {token};
  for (const TokenGrant& other : secrets.accepted)
    if (other.grant.includes(AccessRole::member)) keys.accepted.push_back(other.token);
  return keys;
}

Store s3(const Config& node, const SecretSource& secrets) {
  const LeaseConfig& config = node.lease;
  cluster::S3LeaseOptions options;
  set_common(config, options);
  options.keys = [secrets, is_ephemeral = node.ephemeral,
                  keys = backup::read_key_file(node.backup.key_file)]() -> Result<cluster::DocumentKeys> {
    TRY(keys);  // after a hot restart, the mount goes on without the store
    return document_keys(*keys, *secrets(), is_ephemeral);
  };
  options.is_permanent = node.keeps_lease();
  options.has_conditional_writes = config.has_conditional_writes;
  options.outage_extends_lease = node.volume;
  if (config.backup) {
    TRY_ASSIGN(net::PartedUpload headers, backup::object_headers(*config.backup));
    options.bucket = backup::bucket_options(*config.backup);
    options.object_headers = std::move(headers.object);
    options.key_headers = std::move(headers.part);
  }
  options.bucket.bucket = config.s3_bucket;
  if (!config.s3_region.empty()) options.bucket.region = config.s3_region;
  if (!config.s3_endpoint.empty()) options.bucket.endpoint = config.s3_endpoint;
  if (!config.key.empty()) options.path = config.key;
  return cluster::make_s3_leaser(std::move(options));
}

}  // namespace

Result<std::unique_ptr<cluster::Leaser>> make_leaser(const Config& node, const SecretSource& secrets) {
  const LeaseConfig& config = node.lease;
  if (config.type == "etcd") return etcd(config);
  if (config.type == "consul") return consul(config);
  if (config.type == "kubernetes") return kubernetes(node);
  if (config.uses_bucket()) return s3(node, secrets);
  return make_error(Errc::invalid_argument, "lease type " + config.type + " has no store");
}

}  // namespace sluice
