// The lease in a bucket of S3, Google Cloud Storage or Azure, which net::BucketClient makes look alike.
// Requires conditional writes (PUT with If-None-Match and If-Match; on AWS since November
// 2024) and rejects a store without them before writing the lease.
//
// PATH/lease.json and PATH/record store the epoch and the members, and must not be deleted while the cluster
// is in use. Candidates write PATH/probe to test the store. The key needs s3:GetObject and s3:PutObject on
// these, and s3:ListBucket to distinguish missing objects from forbidden ones. Disable bucket versioning or
// expire old versions, because each renewal creates one.
//
// S3 has no watch, so nodes poll. With the defaults, in 30 days the primary sends 259,200 PUTs (1.30 USD at
// 0.005 per 1,000), and a node that watches the lease 2,592,000 GETs (1.04 USD at 0.0004 per 1,000). See
// ElectionOptions::quiet_read_interval for when it does not. A failed primary is replaced at most TTL +
// `poll_interval` after its last renewal.
#pragma once

#include <memory>
#include <optional>
#include <string>

#include "base/clock.h"
#include "cluster/lease/lease.h"
#include "cluster/lease/signed_store.h"
#include "net/bucket/bucket_client.h"

namespace sluice::cluster {

struct S3LeaseOptions {
  net::BucketOptions bucket;
  net::HttpFields object_headers;  ///< for each write, such as those of server-side encryption
  net::HttpFields key_headers;     ///< of SSE-C, for each read and write
  /// Object name prefix (letters, digits and "-_./"); unique per cluster within the bucket.
  std::string path = "sluice";
  std::string ca_file;  ///< if set, it replaces that of `bucket`
  DocumentKeySource keys = [] { return DocumentKeys(); };
  /// Time from the last renewal until a failed primary is replaced. The primary renews every TTL / 3.
  Duration ttl = std::chrono::seconds(30);
  /// A primary that cannot renew stops this long before the TTL.
  Duration margin = std::chrono::seconds(3);
  /// How often nodes check for a new primary; at most TTL / 2.
  Duration poll_interval = std::chrono::seconds(1);
  bool is_permanent = false;  ///< see DocumentLeaserOptions
  /// If false, each write follows a read that compares the version. Two nodes that write at the same moment
  /// may then both succeed, and the loser finds out at its next read.
  bool has_conditional_writes = true;
  bool outage_extends_lease = false;  ///< likewise
};

/// net::CredentialProvider finds and renews the credentials.
/// Errc::invalid_argument: an option is invalid or missing. Does not contact the store: the first acquire()
/// or write_record() tests conditional writes and returns Errc::unsupported if they do not work.
Result<std::unique_ptr<Leaser>> make_s3_leaser(S3LeaseOptions options);

}  // namespace sluice::cluster
