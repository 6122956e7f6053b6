// The file DATA/cluster-urls, in which a replica with --primary-url remembers the members of its cluster.
#pragma once

#include "replication/chain.h"
#include "storage/store.h"

namespace sluice::server {

/// `configured` is the first URL of the setting. If two calls overlap, the file may be lost.
Result<void> save_cluster_urls(const storage::Store& store, const std::string& configured,
                               const replication::ClusterUrls& urls);
/// Empty if the setting has changed, because the operator may have chosen another cluster.
replication::ClusterUrls load_cluster_urls(const storage::Store& store, const std::string& configured);

}  // namespace sluice::server
