// Google Cloud Storage, through its JSON API. Its XML API resembles S3's, but has no conditions for an upload
// in parts.
#include <fmt/format.h>

#include <algorithm>

#include "base/bytes.h"
#include "base/timestamp.h"
#include "net/bucket/services.h"
#include "net/bucket/signature.h"
#include "net/bucket/token_source.h"
#include "net/json_text.h"

namespace sluice::net {
namespace {

constexpr std::string_view kMetadataPrefix = "x-amz-meta-";
constexpr int kResumeIncomplete = 308;

/// The request for a token of the account in `path`, a file of application default credentials.
Result<HttpRequest> google_token_request(const std::string& path) {
  const auto text = read_trimmed(path);
  if (text.has_error()) return make_error(Errc::invalid_argument, text.error().message);
  const boost::json::value file = parse_json(*text);
  const std::string type = json_text(file, "/type");
  std::string url = json_text(file, "/token_uri");
  if (url.empty()) url = "https://oauth2.googleapis.com/token";
  if (type == "authorized_user")
    return form_request(url, {{"grant_type", "refresh_token"},
                              {"client_id", json_text(file, "/client_id")},
                              {"client_secret", json_text(file, "/client_secret")},
                              {"refresh_token", json_text(file, "/refresh_token")}});
  if (type != "service_account")
    return make_error(Errc::invalid_argument,
                      path + " is neither a service account's key nor a user's login");
  const std::int64_t now = system_clock().wall_ms() / 1000;
  const boost::json::object claims{{"iss", json_text(file, "/client_email")},
                                   {"scope", "https://www.googleapis.com/auth/devstorage.read_write"},
                                   {"aud", url},
                                   {"iat", now},
                                   {"exp", now + 3600}};
  TRY_ASSIGN(const std::string assertion,
             sign_jwt(boost::json::serialize(claims), json_text(file, "/private_key")));
  return form_request(
      url, {{"grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"}, {"assertion", assertion}});
}

/// Searches in the order of Google's libraries.
TokenSource::Options google_credentials() {
  constexpr std::size_t kLongestKeyPath = 1024;  // shorter than any key
  std::string path = environment("GOOGLE_APPLICATION_CREDENTIALS");
  const std::string login = environment("HOME") + "/.config/gcloud/application_default_credentials.json";
  if (path.empty() && read_trimmed(login).has_value()) path = login;
  // An error shows the path, so it must not be the key itself.
  if (path.size() > kLongestKeyPath || path.find_first_of("{\n") != std::string::npos)
    return {[]() -> Result<HttpRequest> {
              return make_error(Errc::invalid_argument, "GOOGLE_APPLICATION_CREDENTIALS is not a path");
            },
            false, "put the key into a file, and set the variable to that file's path"};
  if (!path.empty()) return {[path] { return google_token_request(path); }, false, "check " + path};
  const HttpRequest request{"GET",
                            "http://" + environment_or("GCE_METADATA_HOST", "169.254.169.254") +
                                "/computeMetadata/v1/instance/service-accounts/default/token",
                            {"Metadata-Flavor: Google"},
                            ""};
  return {[request] { return request; }, true,
          "outside Google Cloud, set GOOGLE_APPLICATION_CREDENTIALS to the file of a service account's key"};
}

/// The resource that describes a new object.
boost::json::object object_resource(const std::string& key, const HttpFields& headers) {
  boost::json::object resource{{"name", key}};
  boost::json::object metadata;
  for (const auto& [name, value] : headers) {
    if (name == "x-amz-storage-class") resource["storageClass"] = value;
    if (name.starts_with(kMetadataPrefix)) metadata[name.substr(kMetadataPrefix.size())] = value;
  }
  if (!metadata.empty()) resource["metadata"] = std::move(metadata);
  return resource;
}

/// An object's generation serves as its etag.
void add_generation_match(const HttpFields& headers, HttpFields& query) {
  if (headers.contains("if-none-match")) query["ifGenerationMatch"] = "0";
  if (std::string etag = field_of(headers, "if-match"); !etag.empty()) {
    std::erase(etag, '"');
    query["ifGenerationMatch"] = std::to_string(parse_integer<std::uint64_t>(etag).value_or(1));
  }
}

/// A request without a key belongs to a listing or, if it has an uploadType, to an upload.
class GcsClient final : public BucketClient {
 public:
  GcsClient(std::string bucket, const Url& endpoint, std::unique_ptr<HttpClient> http,
            std::unique_ptr<TokenSource> tokens)
      : bucket_(std::move(bucket)),
        endpoint_(endpoint.origin() + endpoint.path),
        http_(std::move(http)),
        tokens_(std::move(tokens)) {}

  Result<HttpResponse> exchange(BucketRequest& request, MonotonicTime deadline) override {
    if (request.method == "PUT" && !request.key.empty()) return put(request, deadline);
    std::string url = fmt::format("{}{}/storage/v1/b/{}/o", endpoint_,
                                  request.query.contains("uploadType") ? "/upload" : "", bucket_);
    if (!request.key.empty()) url += "/" + percent_encode(request.key);
    url += request.method == "GET" && !request.key.empty() ? "?alt=media" : "?" + query_text(request.query);
    HttpFields headers = request.headers;
    if (tokens_ != nullptr) {
      TRY_ASSIGN(headers["authorization"], tokens_->authorization(deadline));
    }
    TRY_ASSIGN(HttpResponse response, send_to(*http_, url, headers, request, deadline));
    if (response.status == 401 && tokens_ != nullptr) tokens_->invalidate();
    response.headers["etag"] = field_of(response.headers, "x-goog-generation");
    // The store may have kept only the beginning of a part. It skips those bytes when they arrive again.
    if (response.status == kResumeIncomplete) {
      const std::string sent = field_of(headers, "content-range");
      const std::string kept = field_of(response.headers, "range");
      response.status =
          sent.ends_with(kept.substr(std::min(kept.size(), kept.find('-'))) + "/*") && !kept.empty() ? 200
                                                                                                     : 503;
    }
    if (response.status == 404) {
      TRY_ASSIGN(response.headers[kCode], what_is_missing(request, response, deadline));
    }
    return response;
  }

  bool confirms(const BucketRequest& request, const HttpResponse& response) const override {
    if (request.method == "DELETE")
      return response.status == 204 ||
             field_of(response.headers, "content-type").starts_with("application/json");
    if (request.method == "POST") return response.headers.contains("location");
    if (field_of(request.headers, "content-range").ends_with("/*")) return response.headers.contains("range");
    return !json_text(parse_json(response.body), "/generation").empty();
  }

  std::string error_code(const HttpResponse& response) const override {
    return response.status == 404 ? field_of(response.headers, kCode) : "";
  }

  Error refusal(const HttpResponse& response) override {
    const int status = response.status;
    const boost::json::value body = parse_json(response.body);
    const std::string code = error_code(response);
    std::string message =
        describe_answer("GCS", status, code.empty() ? json_text(body, "/error/errors/0/reason") : code,
                        json_text(body, "/error/message"));
    if (is_temporary_status(status) || status == 410 || code == "NoSuchUpload")
      return make_error(Errc::unavailable, std::move(message));
    if (code == "NoSuchBucket") message += "; create the bucket " + bucket_ + ", or correct its name";
    if (status == 401) message += "; check GOOGLE_APPLICATION_CREDENTIALS";
    if (status == 403) message += "; the account needs the role roles/storage.objectUser on the bucket";
    return make_error(Errc::invalid_argument, std::move(message));
  }

  void cancel() override {
    http_->cancel();
    if (tokens_ != nullptr) tokens_->cancel();
  }

  Result<Listing> list(const ListQuery& query, Send send) const override {
    BucketRequest request{
        "GET",
        "",
        {{"prefix", query.prefix}, {"fields", "kind,nextPageToken,prefixes,items(name,size,timeCreated)"}}};
    if (!query.after.empty()) request.query["startOffset"] = query.after;
    if (query.is_delimited) request.query["delimiter"] = "/";
    if (!query.page.empty()) request.query["pageToken"] = query.page;
    TRY_ASSIGN(const auto response, send(std::move(request)));
    const boost::json::value page = parse_json(response.body);
    if (json_text(page, "/kind") != "storage#objects") return foreign_listing("Google Cloud Storage");
    Listing listing{{}, {}, json_text(page, "/nextPageToken")};
    for (const auto& [name, elements] : page.get_object()) {
      if (!elements.is_array()) continue;
      for (const boost::json::value& element : elements.get_array()) {
        if (name == "prefixes") listing.prefixes.push_back(json_text(element, ""));
        if (name == "items")
          TRY(add_listed_object(listing, json_text(element, "/name"), json_text(element, "/size"),
                                parse_timestamp_ms(json_text(element, "/timeCreated"))));
      }
    }
    return listing;
  }

  // The store checks the condition again when the last part arrives. It discards an unfinished upload after
  // a week.
  Result<std::string> begin_upload(const PartedUpload& upload, Send send) const override {
    BucketRequest request{"POST", "", {{"uploadType", "resumable"}, {"name", upload.key}}};
    add_generation_match(upload.condition, request.query);
    request.body = boost::json::serialize(object_resource(upload.key, upload.object));
    TRY_ASSIGN(const auto begun, send(std::move(request)));
    constexpr std::string_view kParameter = "upload_id=";
    const std::string session = field_of(begun.headers, "location");
    if (session.find(kParameter) == std::string::npos) return std::string();
    const std::size_t at = session.find(kParameter) + kParameter.size();
    return percent_decode(session.substr(at, session.find('&', at) - at));
  }

  bool uploads_in_order() const override { return true; }

  BucketRequest part_request(const PartedUpload& upload, std::size_t, std::uint64_t offset,
                             std::string body) const override {
    return range_request(upload, offset, std::move(body), "*");
  }

  BucketRequest last_request(const PartedUpload& upload, const std::vector<std::string>&,
                             std::uint64_t offset, std::string rest) const override {
    const std::string total = std::to_string(offset + rest.size());
    return range_request(upload, offset, std::move(rest), total);
  }

 private:
  /// A header that exchange() adds to a response with status 404.
  static constexpr const char* kCode = "error code";

  /// S3's code for a response with status 404. GCS has no such codes, and does not promise its texts.
  Result<std::string> what_is_missing(const BucketRequest& request, const HttpResponse& response,
                                      MonotonicTime deadline) {
    if (request.query.contains("upload_id")) return std::string("NoSuchUpload");
    if (request.key.empty()) return std::string("NoSuchBucket");
    if (response.body.find("No such object: ") != std::string::npos) return std::string("NoSuchKey");
    // A key is the first one in the listing of its own prefix.
    const auto send_once = [&](BucketRequest listing) -> Result<HttpResponse> {
      TRY_ASSIGN(HttpResponse answer, send(listing, deadline));
      if (answer.status != 200) return refusal(answer);
      return answer;
    };
    TRY_ASSIGN(const Listing listing, list({request.key}, send_once));
    if (std::ranges::count(listing.objects, request.key, &Listing::Object::key) == 0 &&
        (!listing.objects.empty() || listing.next_page.empty()))
      return std::string("NoSuchKey");
    return make_error(Errc::unavailable, "the GCS store answered 404 for an object that may exist");
  }

  static BucketRequest range_request(const PartedUpload& upload, std::uint64_t offset, std::string body,
                                     const std::string& total) {
    const HttpFields headers{
        {"content-type", "application/octet-stream"},
        {"content-range", fmt::format("bytes {}-{}/{}", offset, offset + body.size() - 1, total)}};
    return {"PUT",
            "",
            {{"uploadType", "resumable"}, {"name", upload.key}, {"upload_id", upload.id}},
            headers,
            std::move(body)};
  }

  Result<HttpResponse> put(const BucketRequest& request, MonotonicTime deadline) {
    boost::json::object resource = object_resource(request.key, request.headers);
    resource["md5Hash"] = md5_base64(request.body);
    const std::string boundary =
        sha256_hex(resource["md5Hash"].get_string());  // a body cannot contain a hash of itself
    BucketRequest upload{"POST",
                         "",
                         {{"uploadType", "multipart"}, {"name", request.key}},
                         {{"content-type", "multipart/related; boundary=" + boundary}}};
    add_generation_match(request.headers, upload.query);
    upload.body = fmt::format(
        "--{0}\r\nContent-Type: application/json\r\n\r\n{1}\r\n"
        "--{0}\r\nContent-Type: application/octet-stream\r\n\r\n{2}\r\n--{0}--\r\n",
        boundary, boost::json::serialize(resource), request.body);
    TRY_ASSIGN(HttpResponse response, exchange(upload, deadline));
    response.headers["etag"] = json_text(parse_json(response.body), "/generation");
    return response;
  }

  const std::string bucket_;
  const std::string endpoint_;
  const std::unique_ptr<HttpClient> http_;
  const std::unique_ptr<TokenSource> tokens_;  ///< nullptr for an emulator
};

}  // namespace

Result<std::unique_ptr<BucketClient>> create_gcs_client(BucketOptions options) {
  if (!is_plain_name(options.bucket))
    return make_error(Errc::invalid_argument, "a bucket's name has only letters, digits and \"-._\"");
  const std::string emulator = environment("STORAGE_EMULATOR_HOST");
  if (options.endpoint.empty()) options.endpoint = emulator.empty() ? "storage.googleapis.com" : emulator;
  TRY_ASSIGN(const Url endpoint, parse_endpoint(options.endpoint));
  TRY_ASSIGN(auto http, HttpClient::create(std::move(options.http)));
  std::unique_ptr<TokenSource> tokens;
  if (emulator.empty()) {
    TRY_ASSIGN(tokens, TokenSource::create(google_credentials()));
  }
  return std::unique_ptr<BucketClient>(
      std::make_unique<GcsClient>(options.bucket, endpoint, std::move(http), std::move(tokens)));
}

}  // namespace sluice::net
