#include "backup/store/bucket_store.h"

#include <algorithm>

#include "backup/store/bucket_writer.h"
#include "backup/store/former_versions.h"
#include "backup/store/store_errors.h"
#include "base/function_ref.h"
#include "base/input_file.h"
#include "base/os.h"
#include "base/parallel.h"
#include "base/utf8.h"
#include "net/bucket/signature.h"
#include "storage/tree/manifest/manifest_format.h"
#include "storage/types/ids.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kCustomerKeyBytes = 32;

/// Other stores keep former versions only if their user has asked for that.
bool removes_former_versions(const Location& location) {
  const std::string option = location.option("remove-former-versions");
  return option.empty() ? net::is_backblaze(bucket_options(location)) : option == "true";
}

class BucketStore final : public ObjectStore {
 public:
  BucketStore(const Location& location, std::unique_ptr<net::BucketClient> client, int attempts,
              net::PartedUpload headers)
      : url_(location.url()),
        is_s3_(location.scheme == "s3"),
        removes_former_versions_(removes_former_versions(location)),
        prefix_(location.path.empty() ? "" : key_of_name(location.path) + "/"),
        headers_(std::move(headers)),
        connection_(std::move(client), attempts, location.upload_limit()) {}

  const std::string& url() const override { return url_; }
  std::string level_directory(int level) const override {
    return is_s3_ ? fmt::format("{:04x}/", level) : fmt::format("ltx/{}/", level);
  }

  bool has_conditional_writes() const override { return !headers_.condition.empty(); }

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
                      (written.has_error() ? written.error().message : "the store ignores If-None-Match") +
                          "; if it lacks conditional writes and only one node ever writes this backup, add "
                          "conditional-writes=false to the URL");
  }

  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override {
    const net::ListQuery query{prefix_ + directory, after.empty() ? "" : prefix_ + after};
    std::vector<ObjectInfo> objects;
    TRY(list_pages(query, [&](const net::Listing& page) {
      // Without a valid time the object counts as new, so that retention keeps it.
      for (const auto& [key, size, modified_ms, is_archived] : page.objects)
        if (key > query.after)
          objects.push_back({key.substr(prefix_.size()), size, modified_ms.value_or(system_clock().wall_ms()),
                             is_archived});
    }));
    return objects;
  }

  Result<std::vector<std::string>> list_directories(const std::string& directory) override {
    const std::string parent = prefix_ + directory;
    std::vector<std::string> names;
    TRY(list_pages({parent, "", true}, [&](const net::Listing& page) {
      for (const std::string& path : page.prefixes)
        if (path.size() > parent.size() + 1)
          names.push_back(path.substr(parent.size(), path.size() - parent.size() - 1));
    }));
    return names;
  }

  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override {
    if (out.empty()) return out.size();
    net::BucketRequest request{"GET", prefix_ + key, {}, headers_.part};
    request.headers["range"] = fmt::format("bytes={}-{}", offset, offset + out.size() - 1);
    TRY_ASSIGN(const auto response, connection_.send(std::move(request)));
    const std::size_t size = std::min(response.body.size(), out.size());
    std::memcpy(out.data(), response.body.data(), size);
    return size;
  }

  Result<std::unique_ptr<ObjectWriter>> create(const std::string& key, std::int64_t timestamp_ms,
                                               IfExists if_exists) override {
    net::PartedUpload upload = headers_;
    upload.key = prefix_ + key;
    upload.object["x-amz-meta-litestream-timestamp"] = format_utc(timestamp_ms);
    using Order = BucketWriter::Order;
    // Any version of the probe will do.
    const Order order = has_conditional_writes() || key == kInternalDirectory + "probe" ? Order::by_store
                        : if_exists == IfExists::fail                                   ? Order::first_stays
                                                                                        : Order::last_stays;
    if (if_exists == IfExists::replace) upload.condition.clear();
    return std::unique_ptr<ObjectWriter>(
        std::make_unique<BucketWriter>(connection_, std::move(upload), order));
  }

  Result<void> remove(const std::vector<std::string>& keys) override {
    std::vector<std::string> full;
    for (const std::string& key : keys) connection_.forget(full.emplace_back(prefix_ + key));
    if (has_batch_delete_) {
      const Result<void> removed = connection_.client().remove_batch(full, connection_);
      if (removed.has_value() || removed.error().code != Errc::unsupported) return removed;
    }
    TRY(for_each_in_parallel(full.size(), [&](std::size_t i) {
      const auto removed = connection_.send({"DELETE", full[i]});
      return removed.has_value() || removed.error().code == Errc::not_found ? Result<void>()
                                                                            : removed.error();
    }));
    has_batch_delete_ = false;
    return {};
  }

  Result<void> remove_former_versions(std::int64_t age_ms) override {
    if (!removes_former_versions_) return {};
    TRY_ASSIGN(const auto recent, list(kInternalDirectory, ""));
    if (recent.empty()) return {};
    const std::int64_t store_time_ms = std::ranges::max(recent, {}, &ObjectInfo::stored_ms).stored_ms;
    std::map<std::string, bool> has_other_backup;
    const auto is_own = [&](const std::string& full_key) -> Result<bool> {
      const std::string key = full_key.substr(prefix_.size());
      if (key.starts_with(kInternalDirectory) || key.starts_with(kTreeDirectory)) return true;
      if (!key.ends_with(".ltx")) return false;
      // The key is DIRECTORY/DATABASE/LEVEL/OBJECT.
      for (const std::string& directory :
           storage::directories_above(storage::manifest_parent(storage::manifest_parent(key)))) {
        if (directory.empty()) continue;
        if (!has_other_backup.contains(directory)) {
          TRY_ASSIGN(const auto internal, list(directory + "/" + kInternalDirectory, ""));
          has_other_backup[directory] = !internal.empty();
        }
        if (has_other_backup.at(directory)) return false;
      }
      return true;
    };
    return backup::remove_former_versions(connection_.client(), connection_,
                                          {prefix_, is_own, store_time_ms - age_ms});
  }

  // An old version of the probe is worthless, and enabling the versioning again changes nothing.
  Result<std::string> find_way_to_destroy() override {
    if (!is_s3_) return std::string("Sluice can test that only for s3://");
    TRY_ASSIGN(auto written,
               connection_.send(
                   {"PUT", prefix_ + kInternalDirectory + "probe", {}, headers_.object, random_nonce()}));
    const std::string version = written.headers["x-amz-version-id"];
    if (version.empty() || version == "null") return std::string("the bucket keeps no former versions");
    const std::string enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    const std::pair<net::BucketRequest, const char*> attempts[] = {
        {{"DELETE", prefix_ + kInternalDirectory + "probe", {{"versionId", version}}},
         "it may delete former versions"},
        {{"PUT", "", {{"versioning", ""}}, {}, enabled}, "it may change the bucket's versioning"}};
    for (const auto& [request, way] : attempts) {
      const auto answer = connection_.send(request);
      if (answer.has_value()) return std::string(way);
      if (!is_denial(answer.error()) && answer.error().code != Errc::unsupported) return answer.error();
    }
    return std::string();
  }

  void cancel() override { connection_.cancel(); }
  std::uint64_t requests() const override { return connection_.requests(); }
  std::uint64_t activity() const override { return connection_.activity(); }
  void on_answer(const std::function<void()>& listener) override { connection_.on_answer(listener); }

 private:
  Result<void> list_pages(net::ListQuery query, FunctionRef<void(const net::Listing&)> visit) {
    for (;;) {
      TRY_ASSIGN(const net::Listing page, connection_.client().list(query, connection_));
      // Skipping a name that the store has changed would hide its objects.
      const auto check_name = [&query](const std::string& name) -> Result<void> {
        if (name.starts_with(query.prefix)) return {};
        return make_error(Errc::unavailable, fmt::format("the store lists '{}' as if it were below '{}'",
                                                         printable(name), printable(query.prefix)));
      };
      for (const net::Listing::Object& object : page.objects) TRY(check_name(object.key));
      for (const std::string& prefix : page.prefixes) TRY(check_name(prefix));
      visit(page);
      if (page.next_page.empty()) return {};
      if (std::exchange(query.page, page.next_page) == page.next_page)
        return make_error(Errc::unavailable, "the store did not continue a listing");
    }
  }

  const std::string url_;
  const bool is_s3_;
  const bool removes_former_versions_;
  const std::string prefix_;
  const net::PartedUpload headers_;  ///< those that every object gets
  BucketConnection connection_;
  std::atomic<bool> has_batch_delete_{true};  ///< until the store refuses one
};

}  // namespace

net::BucketOptions bucket_options(const Location& location) {
  net::BucketOptions options;
  options.service = location.scheme;
  options.bucket = location.bucket;
  options.account = location.account;
  options.region = location.option("region");
  options.endpoint = location.option("endpoint");
  if (const std::string style = location.option("force-path-style"); !style.empty())
    options.path_style = style == "true";
  options.http.ca_file = location.option("ca-file");
  return options;
}

Result<net::PartedUpload> object_headers(const Location& location) {
  const std::string sse = "x-amz-server-side-encryption";
  net::PartedUpload headers;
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
  const auto key = read_input_file(key_file);
  if (key.has_error() || key->size() != kCustomerKeyBytes)
    return make_error(Errc::invalid_argument,
                      fmt::format("sse-customer-key-file must be a file of 32 random bytes: {}",
                                  key.has_error() ? key.error().message : key_file + " has another size"));
  headers.part = {{sse + "-customer-algorithm", "AES256"},
                  {sse + "-customer-key", net::base64(*key)},
                  {sse + "-customer-key-md5", net::md5_base64(*key)}};
  return headers;
}

Result<std::unique_ptr<ObjectStore>> open_bucket_store(const Location& location, int attempts) {
  TRY_ASSIGN(auto headers, object_headers(location));
  net::BucketOptions options = bucket_options(location);
  options.http.max_body = ObjectStore::kMaxReadBytes;
  options.http.connect_timeout = std::chrono::seconds(5);
  options.http.response_timeout = options.http.stall_timeout = std::chrono::seconds(30);
  options.http.repeat_after = std::chrono::seconds(2);  // a commit waits for five by default
  TRY_ASSIGN(auto client, net::BucketClient::create(std::move(options)));
  return std::unique_ptr<ObjectStore>(
      std::make_unique<BucketStore>(location, std::move(client), attempts, std::move(headers)));
}

}  // namespace sluice::backup
