#pragma once

#include "replication/chain.h"

namespace sluice::replication {

/// Chooses the node to which a replica connects. It prefers the primary, and otherwise tries the configured
/// nodes and the cluster's members in turn. Not thread-safe.
class UpstreamChoice {
 public:
  /// `configured` is not empty. `known` is from an earlier run.
  UpstreamChoice(std::vector<std::string> configured, ClusterUrls known);

  const std::string& url() const { return url_; }
  /// False if only the cluster has named url(). Another cluster may have that address by now.
  bool is_configured() const;
  /// For the next run, which begins with url().
  ClusterUrls known() const { return {known_.members, url_}; }

  /// Takes what the node at url() has said.
  void learn(ClusterUrls urls);
  /// True if the primary is elsewhere, and is worth an attempt.
  bool prefers_primary() const { return !known_.primary.empty() && known_.primary != tried_primary_; }
  bool has_alternative() const { return candidates().size() > 1; }
  /// Call when the connection to url() has worked.
  void note_success();
  /// Call when an attempt or a connection has ended. Moves on, and returns false once all have failed in a
  /// row.
  bool advance();

 private:
  std::vector<std::string> candidates() const;

  const std::vector<std::string> configured_;
  ClusterUrls known_;
  std::string url_;
  std::string tried_primary_;  ///< the replica may be unable to reach it, so it gets only one extra attempt
  std::string last_reached_;
  std::size_t failures_ = 0;
};

}  // namespace sluice::replication
