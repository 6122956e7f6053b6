#include "backup/store/s3_store.h"

#include <algorithm>

#include "backup/store/s3_writer.h"
#include "base/function_ref.h"
#include "base/os.h"
#include "base/timestamp.h"
#include "net/s3/signature.h"
#include "net/s3/xml.h"
#include "storage/types/ids.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kKeysPerDelete = 1000;
constexpr std::size_t kCustomerKeyBytes = 32;

class S3Store final : public ObjectStore {
 public:
  S3Store(const Location& location, std::unique_ptr<net::S3Client> client, int attempts,
          S3Writer::Headers headers)
      : url_(location.url()),
        prefix_(location.path.empty() ? "" : key_of_name(location.path) + "/"),
        headers_(std::move(headers)),
        connection_(std::move(client), attempts) {}

  const std::string& url() const override { return url_; }
  std::string level_directory(int level) const override { return fmt::format("{:04x}/", level); }

  Result<void> prepare_for_writing() override {
    const auto probe = [this] {
      return put(kInternalDirectory + "probe", as_bytes(random_nonce()), system_clock().wall_ms(),
                 headers_.condition.empty() ? IfExists::replace : IfExists::fail);
    };
    Result<void> written = probe();
    if (headers_.condition.empty()) return written;
    if (written.has_value()) written = probe();
    if (written.has_error() && written.error().code == Errc::exists) return {};
    if (written.has_error() && written.error().code != Errc::unsupported) return written;
    return make_error(Errc::unsupported,
                      (written.has_error() ? written.error().message : "the S3 store ignores If-None-Match") +
                          "; if it lacks conditional writes and only one node ever writes this backup, add "
                          "conditional-writes=false to the URL");
  }

  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override {
    S3Writer::Fields query{{"prefix", prefix_ + directory}};
    if (!after.empty()) query["start-after"] = prefix_ + after;
    std::vector<ObjectInfo> objects;
    TRY(list_pages(std::move(query), [&](const net::XmlElement& entry) {
      const std::string key = entry.find("Key");
      if (entry.name != "Contents" || !key.starts_with(prefix_ + directory)) return;
      // Without a valid time the object counts as new, so that retention keeps it.
      objects.push_back({key.substr(prefix_.size()),
                         parse_integer<std::uint64_t>(entry.find("Size")).value_or(0),
                         parse_timestamp_ms(entry.find("LastModified")).value_or(system_clock().wall_ms())});
    }));
    return objects;
  }

  Result<std::vector<std::string>> list_directories(const std::string& directory) override {
    const std::string parent = prefix_ + directory;
    std::vector<std::string> names;
    TRY(list_pages({{"prefix", parent}, {"delimiter", "/"}}, [&](const net::XmlElement& entry) {
      const std::string path = entry.find("Prefix");
      if (entry.name == "CommonPrefixes" && path.size() > parent.size() + 1)
        names.push_back(path.substr(parent.size(), path.size() - parent.size() - 1));
    }));
    return names;
  }

  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override {
    if (out.empty()) return out.size();
    net::S3Request request{"GET", prefix_ + key, {}, headers_.part};
    request.headers["range"] = fmt::format("bytes={}-{}", offset, offset + out.size() - 1);
    TRY_ASSIGN(const auto response, connection_.send(std::move(request)));
    if (response.status != 206 && offset != 0)
      return make_error(Errc::unsupported, "the S3 store ignores the Range header");
    const std::size_t size = std::min(response.body.size(), out.size());
    std::memcpy(out.data(), response.body.data(), size);
    return size;
  }

  Result<std::unique_ptr<ObjectWriter>> create(const std::string& key, std::int64_t timestamp_ms,
                                               IfExists if_exists) override {
    S3Writer::Headers headers = headers_;
    headers.object["x-amz-meta-litestream-timestamp"] = format_utc(timestamp_ms);
    headers.emulates_condition = if_exists == IfExists::fail && headers.condition.empty();
    if (if_exists == IfExists::replace) headers.condition.clear();
    return std::unique_ptr<ObjectWriter>(
        std::make_unique<S3Writer>(connection_, prefix_ + key, std::move(headers)));
  }

  Result<void> remove(const std::vector<std::string>& keys) override {
    for (const std::string& key : keys) connection_.forget(prefix_ + key);
    if (has_batch_delete_) {
      const Result<void> removed = remove_in_batches(keys);
      if (removed.has_value() || removed.error().code != Errc::unsupported) return removed;
      has_batch_delete_ = false;
    }
    for (const std::string& key : keys) {  // in order, like the batches
      const auto removed = connection_.send({"DELETE", prefix_ + key});
      if (removed.has_error() && removed.error().code != Errc::not_found) return removed.error();
    }
    return {};
  }

  void cancel() override { connection_.cancel(); }
  std::uint64_t requests() const override { return connection_.requests(); }
  std::uint64_t activity() const override { return connection_.activity(); }

 private:
  Result<void> remove_in_batches(const std::vector<std::string>& keys) {
    for (std::size_t first = 0; first < keys.size(); first += kKeysPerDelete) {
      std::string body = "<Delete><Quiet>true</Quiet>";
      for (std::size_t i = first; i < std::min(keys.size(), first + kKeysPerDelete); ++i)
        body += "<Object><Key>" + net::xml_escape(prefix_ + keys[i]) + "</Key></Object>";
      body += "</Delete>";
      TRY_ASSIGN(const auto response,
                 connection_.send(
                     {"POST", "", {{"delete", ""}}, {{"content-type", "application/xml"}}, std::move(body)}));
      const net::XmlElement result = net::XmlElement::parse(response.body);
      for (const net::XmlElement& entry : result.children) {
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

  /// Calls `visit` for each element of each page of a ListObjectsV2 result.
  Result<void> list_pages(S3Writer::Fields query, FunctionRef<void(const net::XmlElement&)> visit) {
    query["list-type"] = "2";
    for (;;) {
      TRY_ASSIGN(const auto response, connection_.send({"GET", "", query}));
      const net::XmlElement page = net::XmlElement::parse(response.body);
      if (page.name != "ListBucketResult")
        return make_error(Errc::unavailable,
                          "the answer to a listing does not come from an S3 store; check the endpoint");
      for (const net::XmlElement& entry : page.children) visit(entry);
      if (page.find("IsTruncated") != "true") return {};
      const std::string token = page.find("NextContinuationToken");
      if (token.empty() || std::exchange(query["continuation-token"], token) == token)
        return make_error(Errc::unavailable, "the S3 store did not continue a listing");
    }
  }

  const std::string url_;
  const std::string prefix_;
  const S3Writer::Headers headers_;
  S3Connection connection_;
  std::atomic<bool> has_batch_delete_{true};  ///< until the store refuses one
};

net::S3Options client_options(const Location& location) {
  net::S3Options options;
  options.bucket = location.bucket;
  options.region = location.option("region");
  options.endpoint = location.option("endpoint");
  if (const std::string style = location.option("force-path-style"); !style.empty())
    options.path_style = style == "true";
  options.http.ca_file = location.option("ca-file");
  options.http.max_body = ObjectStore::kMaxReadBytes;
  options.http.connect_timeout = std::chrono::seconds(5);
  options.http.response_timeout = options.http.stall_timeout = std::chrono::seconds(30);
  return options;
}

Result<S3Writer::Headers> object_headers(const Location& location) {
  const std::string sse = "x-amz-server-side-encryption";
  S3Writer::Headers headers;
  if (location.option("conditional-writes") != "false") headers.condition["if-none-match"] = "*";
  if (const std::string value = location.option("storage-class"); !value.empty())
    headers.object["x-amz-storage-class"] = value;
  if (const std::string value = location.option("sse"); !value.empty()) headers.object[sse] = value;
  if (const std::string value = location.option("sse-kms-key-id"); !value.empty()) {
    headers.object.try_emplace(sse, "aws:kms");
    headers.object[sse + "-aws-kms-key-id"] = value;
  }
  const std::string key_file = location.option("sse-customer-key-file");
  if (key_file.empty()) return headers;
  const auto key = read_file(real_file_system(), key_file, kCustomerKeyBytes);
  if (key.has_error() || key->size() != kCustomerKeyBytes)
    return make_error(Errc::invalid_argument,
                      fmt::format("sse-customer-key-file must be a file of 32 random bytes: {}",
                                  key.has_error() ? key.error().message : key_file + " is shorter"));
  headers.part = {{sse + "-customer-algorithm", "AES256"},
                  {sse + "-customer-key", net::base64(as_text(*key))},
                  {sse + "-customer-key-md5", net::md5_base64(as_text(*key))}};
  return headers;
}

}  // namespace

Result<std::unique_ptr<ObjectStore>> open_s3_store(const Location& location, int attempts) {
  TRY_ASSIGN(auto headers, object_headers(location));
  TRY_ASSIGN(auto client, net::S3Client::create(client_options(location)));
  return std::unique_ptr<ObjectStore>(
      std::make_unique<S3Store>(location, std::move(client), attempts, std::move(headers)));
}

}  // namespace sluice::backup
