#include "server/roles/cluster_urls.h"

#include <boost/algorithm/string.hpp>

namespace sluice::server {
namespace {

constexpr const char* kClusterUrlsFile = "/cluster-urls";

}  // namespace

// The lines have the configured URL, the one in use, and those of the members.
Result<void> save_cluster_urls(const storage::Store& store, const std::string& configured,
                               const replication::ClusterUrls& urls) {
  const std::string text = configured + "\n" + urls.primary + "\n" + boost::join(urls.members, "\n");
  return write_file_atomically(store.fs(), store.data_dir() + kClusterUrlsFile, as_bytes(text));
}

replication::ClusterUrls load_cluster_urls(const storage::Store& store, const std::string& configured) {
  constexpr std::size_t kMostBytes = 1u << 20;
  const Bytes text = value_or(read_file(store.fs(), store.data_dir() + kClusterUrlsFile, kMostBytes), {},
                              "it is only a hint");
  std::vector<std::string> lines;
  boost::split(lines, as_text(text), boost::is_any_of("\n"));
  if (lines.size() < 3 || lines[0] != configured) return {};
  return {{lines.begin() + 2, lines.end()}, lines[1]};
}

}  // namespace sluice::server
