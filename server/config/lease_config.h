// What a node is told of the lease store that chooses the primary: the `lease` section but for what a static
// lease needs.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "base/errors.h"
#include "cluster/lease/lease.h"

namespace sluice::server {

struct Config;
struct ConfigKey;
struct ConfigError;

struct LeaseConfig {
  std::string type = "static";
  std::string key;  ///< one for each cluster: a key in etcd and Consul, a Lease's name, a path in a bucket;
                    ///< empty: "sluice"
  std::int64_t ttl_ms = 0;           ///< 0: the store's default
  std::vector<std::string> members;  ///< URLs of nodes that hold data; needed only until the store knows them
  std::string ca_file;               ///< of the store's certificate, PEM
  std::string cert_file;             ///< client certificate
  std::string key_file;
  std::vector<std::string> etcd_endpoints;
  std::string etcd_user;
  std::string etcd_password_file;
  std::string consul_url;
  std::int64_t consul_lock_delay_ms = 1000;
  std::string kubernetes_namespace;
  std::string s3_bucket;
  std::string s3_region;
  std::string s3_endpoint;

  /// The primary is elected, and changes.
  bool elects() const { return type != "static"; }
};

/// The settings that are about it; part of config_keys().
const std::vector<ConfigKey>& lease_keys();

/// Rules between settings where the primary is elected.
void finish_lease(Config& config, std::vector<ConfigError>& errors);

/// The store that `config` names; not for a static lease. Errc::invalid_argument says which setting is wrong.
Result<std::unique_ptr<cluster::Leaser>> make_leaser(const LeaseConfig& config);

}  // namespace sluice::server
