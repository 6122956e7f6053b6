#include "net/bucket/credentials.h"

#include <fmt/format.h>
#include <pwd.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <boost/algorithm/string/trim.hpp>
#include <cstdlib>
#include <map>
#include <sstream>

#include "base/input_file.h"
#include "base/os.h"
#include "base/timestamp.h"
#include "net/bucket/token_source.h"
#include "net/bucket/xml.h"
#include "net/json_text.h"
#include "net/url/url.h"

namespace sluice::net {
namespace {

constexpr std::int64_t kRenewEarlyMs = 5 * 60'000;
constexpr std::int64_t kRereadMs = 60'000;
constexpr std::int64_t kShortestRenewalMs = 1000;
/// Outside EC2, the address of the metadata service does not answer.
constexpr auto kMetadataTimeout = std::chrono::seconds(1);

std::optional<AwsCredentials> from_environment() {
  AwsCredentials found{environment("AWS_ACCESS_KEY_ID"), environment("AWS_SECRET_ACCESS_KEY"),
                       environment("AWS_SESSION_TOKEN")};
  if (found.access_key_id.empty() || found.secret_access_key.empty()) return std::nullopt;
  found.source = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
  return found;
}

// systemd sets no HOME for a system service.
std::string home_directory() {
  if (std::string home = environment("HOME"); !home.empty()) return home;
  passwd entry{};
  passwd* found = nullptr;
  std::array<char, 4096> buffer{};
  ::getpwuid_r(::geteuid(), &entry, buffer.data(), buffer.size(), &found);
  return found != nullptr ? found->pw_dir : "";
}

std::optional<AwsCredentials> from_shared_file() {
  const std::string path =
      environment_or("AWS_SHARED_CREDENTIALS_FILE", home_directory() + "/.aws/credentials");
  const std::string wanted = "[" + environment_or("AWS_PROFILE", "default") + "]";
  const auto content = read_trimmed(path);
  if (content.has_error()) return std::nullopt;
  std::map<std::string, std::string> values;
  std::istringstream lines(*content);
  for (std::string line, section; std::getline(lines, line);) {
    boost::algorithm::trim(line);
    if (line.starts_with('[')) section = line;
    if (const std::size_t equals = line.find('='); section == wanted && equals != std::string::npos)
      values[boost::algorithm::trim_copy(line.substr(0, equals))] =
          boost::algorithm::trim_copy(line.substr(equals + 1));
  }
  AwsCredentials found{values["aws_access_key_id"], values["aws_secret_access_key"],
                       values["aws_session_token"]};
  if (found.access_key_id.empty() || found.secret_access_key.empty()) return std::nullopt;
  found.source = "the profile " + wanted + " in " + path;
  return found;
}

/// Returns the body of a 200 response. The error quotes no part of a body that could hold a secret.
Result<std::string> fetch_body(HttpClient& http, const HttpRequest& request, MonotonicTime deadline) {
  TRY_ASSIGN(HttpResponse response, http.send(request, deadline));
  if (response.status == 200) return std::move(response.body);
  return make_error(response.status >= 500 ? Errc::unavailable : Errc::invalid_argument,
                    fmt::format("cannot get credentials: {} answered {} {}", redact_url(request.url),
                                response.status, XmlElement::parse(response.body).find("Code")));
}

Result<AwsCredentials> temporary(AwsCredentials found, const std::string& expiration, std::string source) {
  const auto expires_ms = parse_timestamp_ms(expiration);
  if (found.access_key_id.empty() || found.secret_access_key.empty() || !expires_ms)
    return make_error(Errc::unavailable, "the credentials of " + source + " are incomplete");
  found.expires_ms = *expires_ms;
  found.source = std::move(source);
  return found;
}

/// The format of the container endpoint and of the instance metadata service.
Result<AwsCredentials> from_json(const std::string& body, std::string source) {
  const boost::json::value parsed = parse_json(body);
  return temporary(
      {json_text(parsed, "/AccessKeyId"), json_text(parsed, "/SecretAccessKey"), json_text(parsed, "/Token")},
      json_text(parsed, "/Expiration"), std::move(source));
}

Result<AwsCredentials> from_web_identity(HttpClient& http, const std::string& region,
                                         MonotonicTime deadline) {
  TRY_ASSIGN(const std::string token, read_trimmed(environment("AWS_WEB_IDENTITY_TOKEN_FILE")));
  HttpRequest request;
  request.method = "POST";
  request.url = environment_or("AWS_ENDPOINT_URL_STS", "https://sts." + region + ".amazonaws.com");
  request.headers = {"Content-Type: application/x-www-form-urlencoded"};
  request.body = fmt::format(
      "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={}&RoleSessionName={}&WebIdentityToken={}",
      percent_encode(environment("AWS_ROLE_ARN")),
      percent_encode(environment_or("AWS_ROLE_SESSION_NAME", "sluice")), percent_encode(token));
  TRY_ASSIGN(const std::string body, fetch_body(http, request, deadline));
  const XmlElement answer = XmlElement::parse(body);
  return temporary({answer.find("AccessKeyId"), answer.find("SecretAccessKey"), answer.find("SessionToken")},
                   answer.find("Expiration"), "the role " + environment("AWS_ROLE_ARN"));
}

std::string container_url() {
  const std::string relative = environment("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
  return relative.empty() ? environment("AWS_CONTAINER_CREDENTIALS_FULL_URI")
                          : "http://169.254.170.2" + relative;
}

Result<AwsCredentials> from_container(HttpClient& http, MonotonicTime deadline) {
  HttpRequest request;
  request.url = container_url();
  std::string token = environment("AWS_CONTAINER_AUTHORIZATION_TOKEN");
  if (const std::string file = environment("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"); !file.empty()) {
    TRY_ASSIGN(token, read_trimmed(file));
  }
  if (!token.empty()) request.headers = {"Authorization: " + token};
  TRY_ASSIGN(const std::string body, fetch_body(http, request, deadline));
  return from_json(body, "the container's role");
}

Result<AwsCredentials> from_instance(HttpClient& http, MonotonicTime deadline) {
  std::string base = environment_or("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://169.254.169.254");
  if (base.ends_with('/')) base.pop_back();
  HttpRequest request;
  request.method = "PUT";
  request.url = base + "/latest/api/token";
  request.headers = {"X-aws-ec2-metadata-token-ttl-seconds: 60"};
  TRY_ASSIGN(const std::string token,
             fetch_body(http, request, std::min(deadline, deadline_in(kMetadataTimeout))));
  request.method = "GET";
  request.url = base + "/latest/meta-data/iam/security-credentials/";
  request.headers = {"X-aws-ec2-metadata-token: " + token};
  TRY_ASSIGN(const std::string roles, fetch_body(http, request, deadline));
  const std::string role = roles.substr(0, roles.find('\n'));
  request.url += percent_encode(role);
  TRY_ASSIGN(const std::string body, fetch_body(http, request, deadline));
  return from_json(body, "the instance role " + role);
}

}  // namespace

std::string environment(const char* name) {
  const char* value = std::getenv(name);
  return value != nullptr ? value : "";
}

std::string environment_or(const char* name, std::string fallback) {
  std::string value = environment(name);
  return value.empty() ? std::move(fallback) : std::move(value);
}

Result<std::string> read_trimmed(const std::string& path) {
  TRY_ASSIGN(const std::string content, read_text_file(path));
  return boost::algorithm::trim_copy(content);
}

Result<std::unique_ptr<CredentialProvider>> CredentialProvider::create(std::string region) {
  HttpClientOptions options;
  options.use_proxy =
      !environment("AWS_WEB_IDENTITY_TOKEN_FILE").empty();  // the other services are link-local
  options.connect_timeout = options.response_timeout = options.stall_timeout = std::chrono::seconds(10);
  TRY_ASSIGN(auto http, HttpClient::create(std::move(options)));
  return std::unique_ptr<CredentialProvider>(new CredentialProvider(std::move(region), std::move(http)));
}

Result<AwsCredentials> CredentialProvider::search(MonotonicTime deadline) const {
  if (auto found = from_environment()) return std::move(*found);
  if (!environment("AWS_WEB_IDENTITY_TOKEN_FILE").empty())
    return from_web_identity(*http_, region_, deadline);
  if (auto found = from_shared_file()) return std::move(*found);
  if (!container_url().empty()) return from_container(*http_, deadline);
  if (environment("AWS_EC2_METADATA_DISABLED") != "true") {
    auto found = from_instance(*http_, deadline);
    if (found.has_value() || found.error().code == Errc::cancelled) return found;
  }
  return make_error(
      Errc::invalid_argument,
      "no S3 credentials were found; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or provide "
      "~/.aws/credentials, a web identity or an instance role");
}

Result<AwsCredentials> CredentialProvider::get(MonotonicTime deadline) {
  MutexLock lock(mutex_);
  const std::int64_t now_ms = system_clock().wall_ms();
  if (cached_ && now_ms < renew_ms_) return *cached_;
  auto found = search(deadline);
  if (found.has_value()) cached_ = std::move(*found);
  if (found.has_error() && (!cached_ || cached_->expires_ms <= now_ms)) return found;
  const bool expires = cached_->expires_ms != AwsCredentials().expires_ms;
  // Close to the expiry, try again after a tenth of the remaining time.
  const std::int64_t left_ms = cached_->expires_ms - now_ms;
  renew_ms_ =
      now_ms + (expires ? std::max({left_ms - kRenewEarlyMs, left_ms / 10, kShortestRenewalMs}) : kRereadMs);
  return *cached_;
}

void CredentialProvider::invalidate() {
  MutexLock lock(mutex_);
  renew_ms_ = 0;
}

}  // namespace sluice::net
