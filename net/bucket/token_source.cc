#include "net/bucket/token_source.h"

#include <fmt/format.h>

#include "base/bytes.h"
#include "base/utf8.h"
#include "net/bucket/services.h"
#include "net/json_text.h"

namespace sluice::net {

HttpRequest form_request(std::string url, const HttpFields& fields) {
  return {"POST", std::move(url), {"Content-Type: application/x-www-form-urlencoded"}, query_text(fields)};
}

Result<std::unique_ptr<TokenSource>> TokenSource::create(Options options) {
  HttpClientOptions http;
  http.use_proxy = !options.is_link_local;
  http.connect_timeout = std::chrono::seconds(options.is_link_local ? 2 : 10);
  http.response_timeout = http.stall_timeout = std::chrono::seconds(10);
  TRY_ASSIGN(auto client, HttpClient::create(std::move(http)));
  return std::unique_ptr<TokenSource>(new TokenSource(std::move(options), std::move(client)));
}

// The error quotes no part of a body that could hold a secret.
Result<void> TokenSource::renew(MonotonicTime deadline) {
  TRY_ASSIGN(const HttpRequest request, options_.request());
  const std::int64_t began_ms = system_clock().wall_ms();
  TRY_ASSIGN(const HttpResponse response, http_->send(request, deadline));
  const boost::json::value answer = parse_json(response.body);
  const std::string token = json_text(answer, "/access_token");
  const auto seconds = parse_integer<std::uint32_t>(json_text(answer, "/expires_in"));
  if (response.status != 200 || !seconds || token.empty() || token.find_first_of("\r\n") != std::string::npos)
    return make_error(is_temporary_status(response.status) ? Errc::unavailable : Errc::invalid_argument,
                      fmt::format("{} answered {} {}", redact_url(request.url), response.status,
                                  clean_utf8(json_text(answer, "/error").substr(0, 100))));
  token_ = token;
  expires_ms_ = began_ms + std::int64_t{*seconds} * 1000;
  return {};
}

Result<std::string> TokenSource::authorization(MonotonicTime deadline) {
  MutexLock lock(mutex_);
  const std::int64_t now_ms = system_clock().wall_ms();
  if (now_ms < renew_ms_) return "Bearer " + token_;
  const Result<void> renewed = renew(deadline);
  if (renewed.has_error() && expires_ms_ <= now_ms)
    return make_error(renewed.error().code, fmt::format("cannot get an access token: {}; {}",
                                                        renewed.error().message, options_.remedy));
  renew_ms_ = now_ms + (expires_ms_ - now_ms) / 2;
  return "Bearer " + token_;
}

void TokenSource::invalidate() {
  MutexLock lock(mutex_);
  renew_ms_ = 0;
}

}  // namespace sluice::net
