// The answer to GET /v1/contents: what a primary's mount has, described without reading the data.
#pragma once

#include "storage/tree/manifest/local_patterns.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice {

struct DatabaseContent {
  Pos pos{};  ///< in the change log; its TXID is 0 if the node cannot vouch for the content
  std::uint64_t bytes = 0;
  bool is_excluded = false;  ///< from the backup
};

struct NodeContents {
  /// The directories, links, files and databases. A file that the node cannot vouch for has no digest.
  storage::ManifestEntries entries{};
  std::map<std::string, DatabaseContent> databases{};
  storage::LocalPatterns local{};  ///< of the paths that `entries` leaves out
};

/// A complete manifest update, followed by the rest as JSON.
std::string encode_contents(NodeContents contents);
/// Errc::corrupt or Errc::protocol if `body` is malformed.
Result<NodeContents> decode_contents(std::string_view body);

}  // namespace sluice
