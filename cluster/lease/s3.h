// The lease in S3, or in any store that speaks S3 and has conditional writes (PUT with If-None-Match and
// If-Match; AWS since November 2024). A store without them is refused before the lease is written.
//
// Two objects, PATH/lease.json and PATH/record, which may not be deleted while the cluster is in use: they
// hold its epoch and who belongs to it; and PATH/probe, written when a node that may become primary starts.
// The key needs s3:GetObject and s3:PutObject for these, and s3:ListBucket, without which S3 does not tell a
// missing object from a forbidden one. Do not turn on versioning for the bucket, or let old versions expire:
// every renewal would be kept.
//
// S3 cannot tell of changes, so nodes look every `poll_interval`. With the defaults, in 30 days: the primary
// 259,200 PUT (1.30 USD where 1,000 cost 0.005), every other node 518,400 GET (0.21 USD where 1,000 cost
// 0.0004). A primary that vanished is replaced TTL + up to `poll_interval` after its last renewal.
#pragma once

#include <memory>
#include <optional>
#include <string>

#include "base/clock.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct S3LeaseOptions {
  std::string bucket;
  /// Before the names of the objects; letters, digits and "-_./". One for each Sluice cluster in a bucket.
  std::string path = "sluice";
  std::string region = "us-east-1";  ///< as the store wants it in signatures; most that are not AWS take any
  /// http://HOST[:PORT] or https://…, without the bucket. Empty: AWS, https://s3.REGION.amazonaws.com.
  std::string endpoint;
  /// true: ENDPOINT/BUCKET/PATH. false: BUCKET.ENDPOINT/PATH, as AWS wants it for new buckets; with TLS the
  /// bucket's name must have no dots. Not set: true if there is an `endpoint`.
  std::optional<bool> path_style;
  /// All three empty: from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN. Read once: a key
  /// that expires while the node runs (session tokens do) ends its lease.
  std::string access_key_id;
  std::string secret_access_key;
  std::string session_token;
  std::string ca_file;  ///< PEM; empty: the machine's certificate authorities
  /// How long after its last renewal a primary that vanished is replaced. It renews every third of that.
  Duration ttl = std::chrono::seconds(30);
  /// How much earlier than the TTL a primary that cannot renew stops by itself.
  Duration margin = std::chrono::seconds(3);
  /// How often the other nodes look whether the primary has changed. At most half of the TTL.
  Duration poll_interval = std::chrono::seconds(5);
};

/// Errc::invalid_argument: an option that is wrong or missing. Talks to nobody yet: whether the store has
/// conditional writes is found out by the first acquire() or write_record(), which answer Errc::unsupported
/// if not.
Result<std::unique_ptr<Leaser>> make_s3_leaser(S3LeaseOptions options);

}  // namespace sluice::cluster
