#include "cluster/lease/s3.h"

#include <algorithm>
#include <atomic>
#include <utility>

#include "cluster/lease/document_leaser.h"
#include "net/bucket/bucket_client.h"
#include "net/bucket/services.h"

namespace sluice::cluster {
namespace {

constexpr int kProbes = 20;

using Condition = std::pair<const std::string, std::string>;

/// The header that makes a PUT replace only the object with `etag`, or no object if it is empty.
Condition if_version(const std::string& etag) {
  return etag.empty() ? Condition("if-none-match", "*") : Condition("if-match", etag);
}

class S3Store final : public DocumentStore {
 public:
  S3Store(std::string prefix, std::unique_ptr<net::BucketClient> client, const S3LeaseOptions& options)
      : prefix_(std::move(prefix)),
        client_(std::move(client)),
        object_headers_(options.object_headers),
        key_headers_(options.key_headers),
        has_conditional_writes_(options.has_conditional_writes) {}

  // All nodes probe the same object, so another node may write between two steps. A distant store may
  // not answer all steps within one deadline, so the next call continues after those that have passed.
  Result<void> check(MonotonicTime deadline) override {
    if (!has_conditional_writes_) return {};
    if (!has_passed_new_) TRY(check_new(deadline));
    has_passed_new_ = true;
    if (!has_passed_other_) TRY(check_other(deadline));
    has_passed_other_ = true;
    return check_match(deadline);
  }

  Result<Document> read(DocumentName name, MonotonicTime deadline) override {
    return get(object_name(name), deadline);
  }

  Result<std::string> write(DocumentName name, const Document& document, const LeaseView*,
                            MonotonicTime deadline) override {
    if (!has_conditional_writes_) {
      TRY_ASSIGN(const Document there, read(name, deadline));
      if (there.version != document.version)
        return make_error(Errc::busy, "the object was changed by another node");
    }
    net::BucketRequest request = put_request(object_name(name), document.text, if_version(document.version));
    TRY_ASSIGN(const net::HttpResponse response, client_->send(request, deadline));
    // 412: the condition failed. 409: a concurrent operation conflicted.
    if (response.status == 412 || response.status == 409 || client_->says_missing(request, response))
      return make_error(Errc::busy, "the object was changed by another node");
    if (response.status != 200) return refusal(response);
    return net::field_of(response.headers, "etag");
  }

  void cancel() override { client_->cancel(); }

 private:
  static Error cannot(const std::string& what) {
    return make_error(Errc::unsupported,
                      "this store " + what +
                          ", so two nodes could be the primary at once; the lease needs a store with "
                          "conditional writes (If-None-Match and If-Match)");
  }

  /// Checks that If-None-Match protects an existing object.
  Result<void> check_new(MonotonicTime deadline) {
    bool is_there = false;
    for (int probe = 0; probe < kProbes; ++probe) {
      TRY_ASSIGN(const net::HttpResponse response, put_probe(if_version(""), deadline));
      if (response.status == 412) return {};
      if (response.status == 501) return cannot("does not support If-None-Match");
      if (response.status != 200 && response.status != 409) return refusal(response);
      if (response.status == 200 && is_there) return cannot("replaces an object in spite of If-None-Match");
      is_there = is_there || response.status == 200;
    }
    return too_busy();
  }

  /// Checks that If-Match rejects a wrong ETag.
  Result<void> check_other(MonotonicTime deadline) {
    for (int probe = 0; probe < kProbes; ++probe) {
      TRY_ASSIGN(const net::HttpResponse response,
                 put_probe(if_version("\"00000000000000000000000000000001\""), deadline));
      if (response.status == 412) return {};
      if (response.status == 200) return cannot("replaces an object in spite of If-Match");
      if (response.status == 501) return cannot("does not support If-Match");
      if (response.status != 409) return refusal(response);
    }
    return too_busy();
  }

  /// Checks that If-Match accepts the current ETag.
  Result<void> check_match(MonotonicTime deadline) {
    std::string refused;
    for (int probe = 0; probe < kProbes; ++probe) {
      TRY_ASSIGN(const Document there, get("probe", deadline));
      if (there.version.empty()) return too_busy();  // removed just now
      if (there.version == refused) return cannot("does not recognise its own ETag in If-Match");
      TRY_ASSIGN(const net::HttpResponse response, put_probe(if_version(there.version), deadline));
      if (response.status == 200) return {};
      if (response.status == 412)
        refused = there.version;
      else if (response.status != 409)
        return refusal(response);
    }
    return too_busy();
  }

  static Error too_busy() {
    return make_error(Errc::unavailable,
                      "concurrent writers prevented the test of the store's conditional writes");
  }

  static std::string object_name(DocumentName name) {
    return name == DocumentName::lease ? "lease.json" : "record";
  }

  Error refusal(const net::HttpResponse& response) { return client_->refusal(response); }

  net::BucketRequest put_request(const std::string& object, const std::string& text,
                                 const Condition& condition) const {
    net::BucketRequest request{"PUT", prefix_ + object, {}, {{"content-type", "application/json"}}, text};
    request.headers.insert(object_headers_.begin(), object_headers_.end());
    request.headers.insert(key_headers_.begin(), key_headers_.end());
    if (has_conditional_writes_) request.headers.insert(condition);
    return request;
  }

  /// MinIO closes the connection after a 412 without announcing it, which can fail the next request. A probe
  /// may be executed twice, so it is sent again.
  Result<net::HttpResponse> put_probe(const Condition& condition, MonotonicTime deadline) {
    net::BucketRequest request = put_request("probe", random_nonce(), condition);
    auto response = client_->send(request, deadline);
    if (response.has_value() || response.error().code != Errc::unavailable) return response;
    request.body = random_nonce();
    return client_->send(request, deadline);
  }

  Result<Document> get(const std::string& object, MonotonicTime deadline) {
    net::BucketRequest request{"GET", prefix_ + object, {}, key_headers_};
    TRY_ASSIGN(net::HttpResponse response, client_->send(request, deadline));
    // Version 0.3 stored the lease without SSE-C, and S3 refuses a key for such an object.
    if (response.status == 400 && !key_headers_.empty()) {
      request.headers.clear();
      TRY_ASSIGN(response, client_->send(request, deadline));
    }
    if (client_->says_missing(request, response)) return Document{};
    if (response.status != 200) return refusal(response);
    return Document{std::move(response.body), net::field_of(response.headers, "etag")};
  }

  const std::string prefix_;  ///< of the objects' keys
  const std::unique_ptr<net::BucketClient> client_;
  const net::HttpFields object_headers_;
  const net::HttpFields key_headers_;
  const bool has_conditional_writes_;
  std::atomic<bool> has_passed_new_{false};
  std::atomic<bool> has_passed_other_{false};
};

/// True if `text` needs no escaping in a URL or a signature.
bool is_plain(const std::string& text, std::string_view others) {
  return !text.empty() && std::all_of(text.begin(), text.end(), [others](char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') ||
           others.find(c) != std::string_view::npos;
  });
}

std::string object_prefix(std::string path) {
  while (path.ends_with('/')) path.pop_back();
  while (path.starts_with('/')) path.erase(0, 1);
  return path.empty() ? "" : path + "/";
}

}  // namespace

Result<std::unique_ptr<Leaser>> make_s3_leaser(S3LeaseOptions options) {
  if (!options.ca_file.empty()) options.bucket.http.ca_file = options.ca_file;
  const std::string framed = "/" + options.path + "/";
  if (!is_plain(framed, "-_./") || framed.find("/./") != std::string::npos ||
      framed.find("/../") != std::string::npos)
    return make_error(
        Errc::invalid_argument,
        "the lease's path in the bucket may have letters, digits and \"-_./\" only; set --lease-key");
  const DocumentLeaserOptions timing{options.ttl, options.margin, options.poll_interval, options.is_permanent,
                                     options.outage_extends_lease};
  const auto connect = [&]() -> Result<std::unique_ptr<DocumentStore>> {
    TRY_ASSIGN(auto client, net::BucketClient::create(options.bucket));
    const std::string prefix = object_prefix(options.path);
    return with_signatures(std::make_unique<S3Store>(prefix, std::move(client), options),
                           options.bucket.bucket + "/" + prefix, options.keys);
  };
  return make_document_leaser(connect, timing);
}

}  // namespace sluice::cluster
