#include "tests/support/fake_s3.h"

#include <openssl/evp.h>
#include <openssl/hmac.h>

#include <array>
#include <cstdlib>
#include <ctime>
#include <sstream>
#include <string_view>
#include <utility>
#include <vector>

#include "base/check.h"

namespace sluice::testing {
namespace {

std::string hex(std::string_view bytes) {
  std::string text;
  for (const char c : bytes) {
    const auto byte = static_cast<unsigned char>(c);
    text += "0123456789abcdef"[byte >> 4];
    text += "0123456789abcdef"[byte & 15];
  }
  return text;
}

std::string digest(const EVP_MD* kind, const std::string& data) {
  std::array<unsigned char, EVP_MAX_MD_SIZE> out{};
  unsigned size = 0;
  CHECK(EVP_Digest(data.data(), data.size(), out.data(), &size, kind, nullptr) == 1);
  return hex({reinterpret_cast<const char*>(out.data()), size});
}

std::string hmac(const std::string& key, const std::string& data) {
  std::array<unsigned char, EVP_MAX_MD_SIZE> out{};
  unsigned size = 0;
  CHECK(HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()),
             reinterpret_cast<const unsigned char*>(data.data()), data.size(), out.data(), &size) != nullptr);
  return {reinterpret_cast<const char*>(out.data()), size};
}

std::string header(const FakeRequest& request, const std::string& name) {
  const auto found = request.headers.find(name);
  return found == request.headers.end() ? "" : found->second;
}

/// Returns the text between `before` and `after`, or up to the end.
std::string between(const std::string& text, const std::string& before, const std::string& after) {
  const std::size_t begin = text.find(before);
  if (begin == std::string::npos) return "";
  const std::size_t from = begin + before.size();
  return text.substr(from, text.find(after, from) - from);
}

FakeResponse s3_error(int status, const std::string& code, const std::string& message,
                      const std::string& more = "") {
  return {status,
          "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>" + code + "</Code><Message>" + message +
              "</Message>" + more + "<RequestId>1</RequestId></Error>",
          {{"Content-Type", "application/xml"}},
          {}};
}

std::string etag(const std::string& content) {
  return "\"" + digest(EVP_md5(), content) + "\"";
}

std::string canonical_request(const FakeRequest& request, const std::string& signed_headers) {
  std::string text = request.method + "\n" + request.path + "\n\n";
  std::istringstream names(signed_headers);
  for (std::string name; std::getline(names, name, ';');) text += name + ":" + header(request, name) + "\n";
  return text + "\n" + signed_headers + "\n" + header(request, "x-amz-content-sha256");
}

}  // namespace

FakeS3::FakeS3()
    : server_(
          std::make_unique<FakeHttpServer>([this](const FakeRequest& request) { return answer(request); })) {}

/// Verifies the signature and returns an error message, or "". Follows
/// docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html.
std::string FakeS3::fault_of_signature(const FakeRequest& request) const {
  const std::string authorization = header(request, "authorization");
  const std::string time = header(request, "x-amz-date");
  const std::string names = between(authorization, "SignedHeaders=", ",");
  const std::string all = ";" + names + ";";
  if (!authorization.starts_with("AWS4-HMAC-SHA256 ")) return "no signature";
  if (time.size() != 16 || all.find(";host;") == std::string::npos) return "host or date are missing";
  for (const auto& [name, value] : request.headers) {
    // Headers that affect the result must be signed.
    if ((name.starts_with("x-amz-") || name.starts_with("if-")) &&
        all.find(";" + name + ";") == std::string::npos)
      return name + " is not signed";
  }
  if (header(request, "x-amz-security-token") != session_token_) return "another session token";
  if (header(request, "x-amz-content-sha256") != digest(EVP_sha256(), request.body)) return "another body";
  std::tm utc{};
  if (::strptime(time.c_str(), "%Y%m%dT%H%M%SZ", &utc) == nullptr ||
      std::abs(::timegm(&utc) - std::time(nullptr)) > 900)
    return "the difference between the request time and the current time is too large";

  const std::string scope = time.substr(0, 8) + "/eu-test-1/s3/aws4_request";
  if (between(authorization, "Credential=", ",") != std::string(kKeyId) + "/" + scope)
    return "another credential";
  std::string key = "AWS4" + std::string(kSecret);
  for (const std::string& part :
       {time.substr(0, 8), std::string("eu-test-1"), std::string("s3"), std::string("aws4_request")})
    key = hmac(key, part);
  const std::string signature = hex(hmac(key, "AWS4-HMAC-SHA256\n" + time + "\n" + scope + "\n" +
                                                  digest(EVP_sha256(), canonical_request(request, names))));
  return between(authorization, "Signature=", ",") == signature ? "" : "the signature does not match";
}

FakeResponse FakeS3::answer(const FakeRequest& request) {
  const MutexLock lock(mutex_);
  const std::string fault = fault_of_signature(request);
  if (!fault.empty()) {
    // Like S3, echo all signed data, including the session token.
    return s3_error(
        403, "SignatureDoesNotMatch", fault,
        "<CanonicalRequest>" +
            canonical_request(request, between(header(request, "authorization"), "SignedHeaders=", ",")) +
            "</CanonicalRequest>");
  }
  const bool by_host = header(request, "host").starts_with("bucket.");
  if (!by_host && !request.path.starts_with("/bucket/"))
    return s3_error(404, "NoSuchBucket", "The specified bucket does not exist");
  const std::string key = request.path.substr(by_host ? 1 : 8);
  if (request.method == "PUT") return put(key, request);
  if (request.method != "GET")
    return s3_error(405, "MethodNotAllowed", "The specified method is not allowed");
  const auto found = objects_.find(key);
  if (found == objects_.end()) return s3_error(404, "NoSuchKey", "The specified key does not exist.");
  return {200, found->second, {{"ETag", etag(found->second)}}, {}};
}

FakeResponse FakeS3::put(const std::string& key, const FakeRequest& request) {
  const std::string if_new = header(request, "if-none-match");
  const std::string if_match = header(request, "if-match");
  const auto found = objects_.find(key);
  if (if_new.empty() == if_match.empty()) return s3_error(403, "AccessDenied", "a write without a condition");
  if (conditions_ == Conditions::refused || (!if_new.empty() && if_new != "*"))
    return s3_error(501, "NotImplemented",
                    "A header you provided implies functionality that is not implemented");
  if (conflicts_ > 0) {
    --conflicts_;
    return s3_error(409, "ConditionalRequestConflict",
                    "The conditional request cannot succeed due to a conflicting operation");
  }
  if (conditions_ != Conditions::none && !if_new.empty() && found != objects_.end())
    return s3_error(412, "PreconditionFailed",
                    "At least one of the pre-conditions you specified did not hold");
  if ((conditions_ == Conditions::all || conditions_ == Conditions::no_match) && !if_match.empty()) {
    if (found == objects_.end()) return s3_error(404, "NoSuchKey", "The specified key does not exist.");
    if (etag(found->second) != if_match || conditions_ == Conditions::no_match)
      return s3_error(412, "PreconditionFailed",
                      "At least one of the pre-conditions you specified did not hold");
  }
  objects_[key] = request.body;
  return {200, "", {{"ETag", etag(request.body)}}, {}};
}

void FakeS3::set_conditions(Conditions conditions) {
  const MutexLock lock(mutex_);
  conditions_ = conditions;
}

void FakeS3::set_session_token(std::string token) {
  const MutexLock lock(mutex_);
  session_token_ = std::move(token);
}

void FakeS3::conflict_next(int count) {
  const MutexLock lock(mutex_);
  conflicts_ = count;
}

void FakeS3::remove_all() {
  const MutexLock lock(mutex_);
  objects_.clear();
}

std::string FakeS3::content(const std::string& key) const {
  const MutexLock lock(mutex_);
  const auto found = objects_.find(key);
  return found == objects_.end() ? "" : found->second;
}

}  // namespace sluice::testing
