// The implementations of BucketClient, and the code that they share.
#pragma once

#include "net/bucket/bucket_client.h"
#include "net/url/url.h"

namespace sluice::net {

Result<std::unique_ptr<BucketClient>> create_s3_client(BucketOptions options);
Result<std::unique_ptr<BucketClient>> create_gcs_client(BucketOptions options);
Result<std::unique_ptr<BucketClient>> create_azure_client(const BucketOptions& options);

/// True if `text` is not empty, and needs no escaping in a URL.
bool is_plain_name(const std::string& text);
/// Parses BucketOptions::endpoint. The result's path is empty, or has no slash at its end.
Result<Url> parse_endpoint(std::string endpoint);
/// NAME=VALUE pairs, percent-encoded and sorted by name.
std::string query_text(const HttpFields& query);
/// The value of a header or parameter; empty if it is missing.
std::string field_of(const HttpFields& fields, const std::string& name);
/// Sends `request` to `url` with `headers` in place of its own, and borrows its body.
Result<HttpResponse> send_to(HttpClient& http, const std::string& url, const HttpFields& headers,
                             BucketRequest& request, MonotonicTime deadline);

/// "the STORE answered STATUS CODE: REASON". Shortens the last two, which come from the store.
std::string describe_answer(std::string_view store, int status, std::string code, std::string reason);
/// True for the statuses after which a retry may succeed.
bool is_temporary_status(int status);
/// Fails if a field is missing, because an object of size 0 would count as damaged.
Result<void> add_listed_object(Listing& listing, std::string key, const std::string& size,
                               std::optional<std::int64_t> modified_ms);
/// The error for a listing that cannot be parsed.
Error foreign_listing(std::string_view store);

}  // namespace sluice::net
