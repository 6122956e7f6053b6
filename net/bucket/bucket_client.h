// The client of one bucket in Amazon S3, Google Cloud Storage or Azure Blob Storage (decision 0032).
#pragma once

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/function_ref.h"
#include "net/bucket/credentials.h"
#include "net/http_client.h"

namespace sluice::net {

using HttpFields = std::map<std::string, std::string>;

struct BucketOptions {
  std::string service = "s3";  ///< the scheme of the bucket's URL: s3, gs or abs
  std::string bucket;          ///< Azure calls it a container
  std::string account;         ///< Azure's storage account
  /// [http[s]://]HOST[:PORT][/PATH]. The default is the service's public one, or else AWS_ENDPOINT_URL_S3,
  /// AWS_ENDPOINT_URL or STORAGE_EMULATOR_HOST.
  std::string endpoint;
  HttpClientOptions http;

  // Only for S3.
  std::string region;  ///< the default is AWS_REGION, AWS_DEFAULT_REGION or us-east-1
  /// True selects ENDPOINT/BUCKET/KEY, and false BUCKET.ENDPOINT/KEY. The default is true if `endpoint` is
  /// set or the bucket's name has a dot.
  std::optional<bool> path_style;
};

/// True if the bucket is in Backblaze B2.
bool is_backblaze(BucketOptions options);

struct BucketRequest {
  std::string method = "GET";
  std::string key{};  ///< not encoded; empty for a request to the bucket
  HttpFields query{};
  HttpFields headers{};  ///< names in lower case
  std::string body{};
  decltype(HttpRequest::progress) progress{};
  std::uint64_t upload_limit = 0;  ///< see HttpRequest
};

struct ListQuery {
  std::string prefix;
  std::string after{};        ///< a hint: the listing may include this key and earlier ones
  bool is_delimited = false;  ///< list the next level of prefixes instead of the objects below them
  std::string page{};         ///< Listing::next_page
};

struct Listing {
  struct Object {
    std::string key;
    std::uint64_t size = 0;
    std::optional<std::int64_t> modified_ms;
    bool is_archived = false;  ///< its class allows no read until somebody asks the store for it
  };
  std::vector<Object> objects;
  std::vector<std::string> prefixes;  ///< each ends in '/'
  std::string next_page;              ///< empty on the last page
};

/// One entry of a bucket that keeps former versions.
struct ObjectVersion {
  std::string key{};
  std::string id{};
  std::optional<std::int64_t> modified_ms{};
  bool is_latest = false;
  bool is_deletion = false;
};

/// The pages are in the order of the keys, and have the later versions of a key first.
struct VersionListing {
  std::vector<ObjectVersion> versions;  ///< in no order
  std::optional<ObjectVersion> last;    ///< the next page begins after its key and ID
};

/// An object that is uploaded in parts.
struct PartedUpload {
  std::string key;
  HttpFields object{};     ///< headers that describe the object
  HttpFields part{};       ///< headers for every request with content
  HttpFields condition{};  ///< the header if-none-match, if the object must not exist
  std::string id{};        ///< from BucketClient::begin_upload()
};

/// Every client accepts the GET, PUT and DELETE of one object as S3 defines them, and answers with S3's
/// statuses and an etag. GET accepts the header range. PUT accepts if-none-match, if-match, x-amz-meta-* and
/// x-amz-storage-class. The services differ too much in the other operations, so the client composes those.
/// Thread-safe.
class BucketClient {
 public:
  /// Sends a request, and returns only a successful response.
  using Send = FunctionRef<Result<HttpResponse>(BucketRequest)>;

  /// Errc::invalid_argument if an option is malformed. Does not contact the store.
  static Result<std::unique_ptr<BucketClient>> create(BucketOptions options);
  virtual ~BucketClient() = default;

  /// Makes one attempt. Borrows the body, so that a retry needs no copy. Returns a response of any status,
  /// but one of 2xx only if it shows that the store has executed the request, or has an error_code(). A proxy
  /// can send that status too, and S3 sends it before it knows the outcome. No error says anything about the
  /// object: the only codes are unavailable, deadline, cancelled, unsupported and invalid_argument.
  Result<HttpResponse> send(BucketRequest& request, MonotonicTime deadline);
  /// True if `response` is the store's own statement that the object of `request` does not exist. A missing
  /// bucket, a wrong endpoint and a proxy give status 404 too.
  bool says_missing(const BucketRequest& request, const HttpResponse& response) const;
  /// S3's code for the error in `response`, such as NoSuchKey. Empty if it is none.
  virtual std::string error_code(const HttpResponse& response) const = 0;
  /// Describes a failed response, with the remedy. Errc::unavailable if a retry may succeed,
  /// Errc::unsupported if the store lacks a feature, otherwise Errc::invalid_argument.
  virtual Error refusal(const HttpResponse& response) = 0;
  /// Fails pending and future calls with Errc::cancelled.
  virtual void cancel() = 0;

  virtual Result<Listing> list(const ListQuery& query, Send send) const = 0;
  /// Deletes many objects with few requests. Errc::unsupported if the store needs one request for each.
  virtual Result<void> remove_batch(const std::vector<std::string>& /*keys*/, Send) const {
    return make_error(Errc::unsupported, "the store deletes only single objects");
  }

  /// Only S3 has these two.
  virtual Result<VersionListing> list_versions(const std::string& /*prefix*/, const ObjectVersion& /*after*/,
                                               Send) const {
    return make_error(Errc::unsupported, "the store lists no versions");
  }
  virtual Result<void> remove_versions(const std::vector<ObjectVersion>& /*versions*/, Send) const {
    return make_error(Errc::unsupported, "the store removes no versions");
  }

  /// Returns PartedUpload::id.
  virtual Result<std::string> begin_upload(const PartedUpload& upload, Send send) const = 0;
  /// True if each part has to wait for its predecessor. The last part then goes with last_request().
  virtual bool uploads_in_order() const { return false; }
  /// `index` counts from 0. All parts but the last have the same size, a multiple of 1 MiB.
  virtual BucketRequest part_request(const PartedUpload& upload, std::size_t index, std::uint64_t offset,
                                     std::string body) const = 0;
  /// The request that makes the object appear. `etags` has one element for each earlier part, and `rest` the
  /// bytes from `offset` on.
  virtual BucketRequest last_request(const PartedUpload& upload, const std::vector<std::string>& etags,
                                     std::uint64_t offset, std::string rest) const = 0;
  /// Frees the parts, unless the store does that by itself.
  virtual void abort_upload(const PartedUpload& /*upload*/, Send) const {}

 private:
  /// send() without its checks.
  virtual Result<HttpResponse> exchange(BucketRequest& request, MonotonicTime deadline) = 0;
  /// True if `response`, which has a status of 2xx, has what only the store's answer to `request` would have.
  /// `request` is no GET.
  virtual bool confirms(const BucketRequest& request, const HttpResponse& response) const = 0;
};

}  // namespace sluice::net
