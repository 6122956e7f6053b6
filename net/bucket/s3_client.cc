// Amazon S3, and the stores that are compatible with it.
#include <fmt/format.h>

#include <algorithm>
#include <ranges>

#include "base/bytes.h"
#include "base/timestamp.h"
#include "base/utf8.h"
#include "net/bucket/services.h"
#include "net/bucket/signature.h"
#include "net/bucket/xml.h"

namespace sluice::net {
namespace {

/// A larger body is not hashed a second time. The signature covers its Content-MD5.
constexpr std::size_t kMaxHashedBody = 256 * 1024;
constexpr std::size_t kKeysPerDelete = 1000;

/// Fills in the options that are not set, as the AWS tools do.
void apply_s3_environment(BucketOptions& options) {
  const auto fall_back = [](std::string& option, std::initializer_list<const char*> variables) {
    for (const char* variable : variables)
      if (option.empty()) option = environment(variable);
  };
  fall_back(options.region, {"AWS_REGION", "AWS_DEFAULT_REGION"});
  fall_back(options.endpoint, {"AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"});
  fall_back(options.http.ca_file, {"AWS_CA_BUNDLE"});
  if (options.region.empty()) options.region = "us-east-1";
}

bool rejects_credentials(const std::string& code) {
  return code == "InvalidAccessKeyId" || code == "SignatureDoesNotMatch" || code == "ExpiredToken" ||
         code == "InvalidToken" || code == "InvalidTokenId";
}

HttpFields combined(HttpFields first, const HttpFields& second) {
  first.insert(second.begin(), second.end());
  return first;
}

/// XML has no form for U+FFFE and U+FFFF. The backup's keys have no control characters.
bool fits_into_xml(const std::string& key) {
  return key.find("\xef\xbf\xbe") == std::string::npos && key.find("\xef\xbf\xbf") == std::string::npos;
}

/// A store writes the characters that XML lacks as they are, as references, or as U+FFFD.
bool may_have_lost_characters(const std::string& listing) {
  constexpr std::array kSigns{"\xef\xbf\xbd", "&#xfff", "&#xFFF", "&#6553"};
  return !fits_into_xml(listing) || std::ranges::any_of(kSigns, [&](const char* sign) {
    return listing.find(sign) != std::string::npos;
  });
}

/// S3 writes a space as '+'.
Result<std::string> listed_key(std::string text, bool is_encoded) {
  if (!is_encoded) return text;
  std::ranges::replace(text, '+', ' ');
  return percent_decode(text);
}

Result<XmlElement> read_listing(BucketRequest request, std::string_view root, BucketClient::Send send) {
  TRY_ASSIGN(auto response, send(request));
  if (may_have_lost_characters(response.body)) {  // only then, because some stores encode keys wrongly
    request.query["encoding-type"] = "url";
    TRY_ASSIGN(response, send(std::move(request)));
  }
  XmlElement page = XmlElement::parse(response.body);
  if (page.name != root) return foreign_listing("an S3 store");
  return page;
}

/// Some stores ignore the request for that.
bool has_encoded_keys(const XmlElement& page) {
  return page.find("EncodingType") == "url";
}

class S3Client final : public BucketClient {
 public:
  S3Client(const BucketOptions& options, const Url& endpoint, bool path_style,
           std::unique_ptr<HttpClient> http, std::unique_ptr<CredentialProvider> credentials)
      : bucket_(options.bucket),
        region_(options.region),
        scheme_(endpoint.scheme),
        host_(path_style ? endpoint.authority : bucket_ + "." + endpoint.authority),
        bucket_path_(path_style ? endpoint.path + "/" + bucket_ : endpoint.path),
        http_(std::move(http)),
        credentials_(std::move(credentials)) {}

  Result<HttpResponse> exchange(BucketRequest& request, MonotonicTime deadline) override {
    TRY_ASSIGN(const AwsCredentials credentials, credentials_->get(deadline));
    RequestToSign sign{request.method, bucket_path_, query_text(request.query), request.headers};
    if (!request.key.empty() || bucket_path_.empty()) sign.path += "/" + percent_encode(request.key, "/");
    sign.headers["host"] = host_;
    sign.headers["x-amz-content-sha256"] =
        request.body.size() > kMaxHashedBody ? "UNSIGNED-PAYLOAD" : sha256_hex(request.body);
    if (!request.body.empty()) sign.headers["content-md5"] = md5_base64(request.body);  // for Object Lock
    if (request.method == "PUT" || request.method == "POST")
      sign.headers.try_emplace("content-type", "application/octet-stream");
    sign_request(sign, credentials, region_, system_clock().wall_ms());
    // Without it, each region of a global bucket of Tigris answers from its own copy. Other stores ignore it.
    sign.headers["x-tigris-consistent"] = "true";
    auto response = send_to(*http_, fmt::format("{}://{}{}?{}", scheme_, host_, sign.path, sign.query),
                            sign.headers, request, deadline);
    if (response.has_value() && response->status >= 400 && rejects_credentials(error_code(*response)))
      credentials_->invalidate();
    return response;
  }

  bool confirms(const BucketRequest& request, const HttpResponse& response) const override {
    if (request.method == "PUT" && !request.key.empty()) return !field_of(response.headers, "etag").empty();
    if (request.method != "POST")
      return response.status == 204 || response.headers.contains("x-amz-request-id");
    // S3 sends the status and the headers first. If it then gives up, the body is empty or only a preamble.
    const XmlElement root = XmlElement::parse(response.body);
    if (root.name == "Error") return !root.find("Code").empty();
    if (request.query.contains("uploads")) return !root.find("UploadId").empty();
    // remove_batch() has another way if its answer is no result.
    return request.query.contains("delete") || root.name.starts_with("CompleteMultipartUpload");
  }

  std::string error_code(const HttpResponse& response) const override {
    const XmlElement root = XmlElement::parse(response.body);
    return root.name == "Error" ? root.find("Code") : std::string();
  }

  // Quotes only the code and the message, because the rest of the body can contain the session token.
  Error refusal(const HttpResponse& response) override {
    const int status = response.status;
    const std::string code = error_code(response);
    std::string message =
        describe_answer("S3", status, code, XmlElement::parse(response.body).find("Message"));
    if (status == 501) return make_error(Errc::unsupported, std::move(message));
    if (status == 200 || is_temporary_status(status) || code == "RequestTimeout" || code == "BadDigest" ||
        code == "NoSuchUpload")
      return make_error(Errc::unavailable, std::move(message));

    const std::string region = field_of(response.headers, "x-amz-bucket-region");
    if (rejects_credentials(code)) {
      const auto used = credentials_->get(monotonic_now());
      message += "; check " + (used.has_value() && !used->source.empty() ? used->source : "the credentials");
    } else if (code == "NoSuchBucket") {
      message += "; create the bucket " + bucket_ + ", or correct its name";
    } else if (code == "NoSuchKey") {  // the store has taken the bucket's name for the beginning of a key
      message += "; if the endpoint has the bucket's name in it, remove that";
    } else if (code == "RequestTimeTooSkewed") {
      message += "; set this machine's clock";
    } else if (!region.empty() && region != region_) {
      message += "; set the region to " + clean_utf8(region);
    } else if (code == "AccessDenied") {
      message +=
          "; the key needs s3:GetObject, s3:PutObject and s3:ListBucket, and s3:DeleteObject to expire "
          "backups";
    } else if (code.empty() || status < 400 || code == "AuthorizationHeaderMalformed") {
      message += "; check region and endpoint";
    }
    return make_error(Errc::invalid_argument, std::move(message));
  }

  void cancel() override {
    http_->cancel();
    credentials_->cancel();
  }

  Result<Listing> list(const ListQuery& query, Send send) const override {
    BucketRequest request{"GET", "", {{"list-type", "2"}, {"prefix", query.prefix}}};
    if (!query.after.empty()) request.query["start-after"] = query.after;
    if (query.is_delimited) request.query["delimiter"] = "/";
    if (!query.page.empty()) request.query["continuation-token"] = query.page;
    TRY_ASSIGN(const XmlElement page, read_listing(std::move(request), "ListBucketResult", send));
    const bool is_encoded = has_encoded_keys(page);
    Listing listing;
    for (const XmlElement& entry : page.children) {
      if (entry.name == "CommonPrefixes") {
        TRY_ASSIGN(listing.prefixes.emplace_back(), listed_key(entry.find("Prefix"), is_encoded));
      } else if (entry.name == "Contents") {
        TRY_ASSIGN(std::string key, listed_key(entry.find("Key"), is_encoded));
        TRY(add_listed_object(listing, std::move(key), entry.find("Size"),
                              parse_timestamp_ms(entry.find("LastModified"))));
        const std::string tier = entry.find("StorageClass");
        listing.objects.back().is_archived = tier == "GLACIER" || tier == "DEEP_ARCHIVE";
      }
    }
    if (page.find("IsTruncated") != "true") return listing;
    listing.next_page = page.find("NextContinuationToken");
    if (listing.next_page.empty())
      return make_error(Errc::unavailable, "the store did not continue a listing");
    return listing;
  }

  Result<VersionListing> list_versions(const std::string& prefix, const ObjectVersion& after,
                                       Send send) const override {
    BucketRequest request{"GET", "", {{"versions", ""}, {"prefix", prefix}}};
    if (!after.key.empty()) request.query["key-marker"] = after.key;
    if (!after.id.empty()) request.query["version-id-marker"] = after.id;
    TRY_ASSIGN(const XmlElement page, read_listing(std::move(request), "ListVersionsResult", send));
    VersionListing listing;
    for (const XmlElement& entry : page.children) {
      if (entry.name != "Version" && entry.name != "DeleteMarker") continue;
      TRY_ASSIGN(std::string key, listed_key(entry.find("Key"), has_encoded_keys(page)));
      const std::string is_latest = entry.find("IsLatest");
      if (entry.find("VersionId").empty() || (is_latest != "true" && is_latest != "false"))
        return foreign_listing("an S3 store");
      listing.versions.push_back({std::move(key), entry.find("VersionId"),
                                  parse_timestamp_ms(entry.find("LastModified")), is_latest == "true",
                                  entry.name == "DeleteMarker"});
    }
    if (page.find("IsTruncated") == "false") return listing;
    TRY_ASSIGN(std::string key, listed_key(page.find("NextKeyMarker"), has_encoded_keys(page)));
    listing.last = ObjectVersion{std::move(key), page.find("NextVersionIdMarker")};
    if (listing.last->key.empty() || (listing.last->key == after.key && listing.last->id == after.id))
      return make_error(Errc::unavailable, "the store did not continue a listing");
    return listing;
  }

  Result<void> remove_batch(const std::vector<std::string>& keys, Send send) const override {
    std::vector<ObjectVersion> latest;
    for (const std::string& key : keys) latest.push_back({key});
    return remove_versions(latest, send);
  }

  // Without an ID, it deletes the object, and a bucket with versioning keeps its content.
  Result<void> remove_versions(const std::vector<ObjectVersion>& all, Send send) const override {
    std::vector<std::string> elements;
    for (const ObjectVersion& version : all) {
      if (!fits_into_xml(version.key)) {
        const HttpFields query = version.id.empty() ? HttpFields() : HttpFields{{"versionId", version.id}};
        TRY(empty_if_missing(send({"DELETE", version.key, query})));
        continue;
      }
      elements.push_back(
          fmt::format("<Object><Key>{}</Key>{}</Object>", xml_escape(version.key),
                      version.id.empty() ? "" : "<VersionId>" + xml_escape(version.id) + "</VersionId>"));
    }
    for (const auto batch : std::views::chunk(elements, kKeysPerDelete)) {
      std::string body = "<Delete><Quiet>true</Quiet>";
      for (const std::string& element : batch) body += element;
      body += "</Delete>";
      const auto response =
          send({"POST", "", {{"delete", ""}}, {{"content-type", "application/xml"}}, std::move(body)});
      // Stores without this operation refuse it in various ways. A single DELETE reports any other cause.
      if (response.has_error() && response.error().code == Errc::invalid_argument)
        return make_error(Errc::unsupported, response.error().message);
      TRY(response);
      const XmlElement result = XmlElement::parse(response->body);
      if (result.name != "DeleteResult")
        return make_error(Errc::unsupported, "the store confirms no deletion");
      for (const XmlElement& entry : result.children) {
        if (entry.name != "Error" || entry.find("Code") == "NoSuchKey") continue;
        return make_error(
            Errc::io,
            fmt::format(
                "the S3 store did not delete {}: {}; allow s3:DeleteObject, or set --backup-retention 0",
                entry.find("Key"), entry.find("Code")));
      }
    }
    return {};
  }

  Result<std::string> begin_upload(const PartedUpload& upload, Send send) const override {
    TRY_ASSIGN(const auto begun,
               send({"POST", upload.key, {{"uploads", ""}}, combined(upload.object, upload.part)}));
    return XmlElement::parse(begun.body).find("UploadId");
  }

  BucketRequest part_request(const PartedUpload& upload, std::size_t index, std::uint64_t,
                             std::string body) const override {
    const HttpFields query{{"partNumber", std::to_string(index + 1)}, {"uploadId", upload.id}};
    return {"PUT", upload.key, query, upload.part, std::move(body)};
  }

  BucketRequest last_request(const PartedUpload& upload, const std::vector<std::string>& etags, std::uint64_t,
                             std::string) const override {
    std::string body = "<CompleteMultipartUpload>";
    for (std::size_t i = 0; i < etags.size(); ++i)
      body +=
          fmt::format("<Part><PartNumber>{}</PartNumber><ETag>{}</ETag></Part>", i + 1, xml_escape(etags[i]));
    body += "</CompleteMultipartUpload>";
    HttpFields headers = combined(upload.part, upload.condition);
    headers["content-type"] = "application/xml";
    return {"POST", upload.key, {{"uploadId", upload.id}}, std::move(headers), std::move(body)};
  }

  void abort_upload(const PartedUpload& upload, Send send) const override {
    ignore_error(send({"DELETE", upload.key, {{"uploadId", upload.id}}}),
                 "an abandoned upload only wastes space");
  }

 private:
  const std::string bucket_;
  const std::string region_;
  const std::string scheme_;
  const std::string host_;
  const std::string bucket_path_;  ///< the endpoint's path, and "/BUCKET" unless the host names the bucket
  const std::unique_ptr<HttpClient> http_;
  const std::unique_ptr<CredentialProvider> credentials_;
};

}  // namespace

bool is_backblaze(BucketOptions options) {
  apply_s3_environment(options);
  const Result<Url> endpoint = parse_endpoint(options.endpoint);
  return options.service == "s3" && endpoint.has_value() &&
         endpoint->address.host.ends_with(".backblazeb2.com");
}

Result<std::unique_ptr<BucketClient>> create_s3_client(BucketOptions options) {
  apply_s3_environment(options);
  if (!is_plain_name(options.bucket) || !is_plain_name(options.region))
    return make_error(Errc::invalid_argument,
                      "S3 needs the names of a bucket and of its region, in letters, digits and \"-._\"");
  TRY_ASSIGN(const Url endpoint,
             parse_endpoint(options.endpoint.empty() ? "s3." + options.region + ".amazonaws.com"
                                                     : options.endpoint));
  if (endpoint.path == "/" + options.bucket)
    return make_error(Errc::invalid_argument,
                      "the endpoint ends with the bucket's name; remove " + endpoint.path + " from it");
  // A wildcard certificate does not cover a bucket with a dot in its name.
  const bool path_style =
      options.path_style.value_or(!options.endpoint.empty() || options.bucket.find('.') != std::string::npos);
  TRY_ASSIGN(auto http, HttpClient::create(options.http));
  TRY_ASSIGN(auto credentials, CredentialProvider::create(options.region));
  return std::unique_ptr<BucketClient>(
      std::make_unique<S3Client>(options, endpoint, path_style, std::move(http), std::move(credentials)));
}

}  // namespace sluice::net
