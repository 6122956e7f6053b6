#include "net/bucket/signature.h"

#include <fmt/format.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/pem.h>

#include <algorithm>
#include <array>
#include <climits>

#include "base/check.h"
#include "base/owned.h"

namespace sluice::net {
namespace {

using Digest = std::array<unsigned char, EVP_MAX_MD_SIZE>;

const unsigned char* unsigned_chars(std::string_view text) {
  return reinterpret_cast<const unsigned char*>(text.data());
}

std::string digest(const EVP_MD* algorithm, std::string_view data) {
  Digest out{};
  unsigned size = 0;
  CHECK(EVP_Digest(data.data(), data.size(), out.data(), &size, algorithm, nullptr) == 1);
  return {out.begin(), out.begin() + size};
}

std::string hex(std::string_view bytes) {
  return fmt::format("{:02x}", fmt::join(unsigned_chars(bytes), unsigned_chars(bytes) + bytes.size(), ""));
}

std::string base64_url(std::string_view data) {
  std::string text = base64(data);
  std::erase(text, '=');
  std::ranges::replace(text, '+', '-');
  std::ranges::replace(text, '/', '_');
  return text;
}

}  // namespace

std::string hmac_sha256(std::string_view key, std::string_view data) {
  Digest out{};
  unsigned size = 0;
  CHECK(HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()), unsigned_chars(data), data.size(),
             out.data(), &size) != nullptr);
  return {out.begin(), out.begin() + size};
}

std::string sha256_hex(std::string_view data) {
  return hex(digest(EVP_sha256(), data));
}

std::string base64(std::string_view data) {
  CHECK(data.size() <= INT_MAX / 2);
  std::string text((data.size() + 2) / 3 * 4 + 1, '\0');
  EVP_EncodeBlock(reinterpret_cast<unsigned char*>(text.data()), unsigned_chars(data),
                  static_cast<int>(data.size()));
  text.pop_back();  // the terminator that OpenSSL writes
  return text;
}

std::optional<std::string> from_base64(std::string_view text) {
  constexpr std::string_view kDigits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
  if (text.empty()) return std::string();
  // OpenSSL accepts surrounding white space and misplaced padding, and decodes padding as zero bytes.
  const std::size_t padding = text.ends_with("==") ? 2U : text.ends_with('=') ? 1U : 0U;
  if (text.size() % 4 != 0 || text.size() > INT_MAX ||
      text.find_first_not_of(kDigits) < text.size() - padding)
    return std::nullopt;
  std::string bytes(text.size() / 4 * 3, '\0');
  const int decoded = EVP_DecodeBlock(reinterpret_cast<unsigned char*>(bytes.data()), unsigned_chars(text),
                                      static_cast<int>(text.size()));
  if (decoded < 0) return std::nullopt;
  bytes.resize(bytes.size() - padding);
  return bytes;
}

Result<std::string> sign_jwt(std::string_view claims, const std::string& private_key) {
  const std::string text = base64_url(R"({"alg":"RS256","typ":"JWT"})") + "." + base64_url(claims);
  const Owned<BIO, BIO_free> pem(BIO_new_mem_buf(private_key.c_str(), -1));
  char no_password[] = "";
  const Owned<EVP_PKEY, EVP_PKEY_free> key(PEM_read_bio_PrivateKey(pem.get(), nullptr, nullptr, no_password));
  if (key == nullptr || EVP_PKEY_is_a(key.get(), "RSA") != 1)
    return make_error(Errc::invalid_argument, "the private key is not an RSA key in PEM form");
  const Owned<EVP_MD_CTX, EVP_MD_CTX_free> context(EVP_MD_CTX_new());
  std::string signature(static_cast<std::size_t>(EVP_PKEY_get_size(key.get())), '\0');
  std::size_t size = signature.size();
  if (EVP_DigestSignInit(context.get(), nullptr, EVP_sha256(), nullptr, key.get()) != 1 ||
      EVP_DigestSign(context.get(), reinterpret_cast<unsigned char*>(signature.data()), &size,
                     unsigned_chars(text), text.size()) != 1)
    return make_error(Errc::invalid_argument, "the private key cannot sign");
  return text + "." + base64_url(signature.substr(0, size));
}

std::string md5_base64(std::string_view data) {
  return base64(digest(EVP_md5(), data));
}

void sign_request(RequestToSign& request, const AwsCredentials& credentials, const std::string& region,
                  std::int64_t wall_ms) {
  std::string time = format_utc(wall_ms);
  time = time.substr(0, time.find('.')) + "Z";
  std::erase_if(time, [](char c) { return c == '-' || c == ':'; });
  const std::string date = time.substr(0, time.find('T'));
  request.headers["x-amz-date"] = time;
  if (!credentials.session_token.empty()) request.headers["x-amz-security-token"] = credentials.session_token;

  std::string lines;
  std::string names;
  for (const auto& [name, value] : request.headers) {
    lines += fmt::format("{}:{}\n", name, value);
    names += (names.empty() ? "" : ";") + name;
  }
  const std::string canonical =
      fmt::format("{}\n{}\n{}\n{}\n{}\n{}", request.method, request.path, request.query, lines, names,
                  request.headers["x-amz-content-sha256"]);
  const std::string scope = fmt::format("{}/{}/s3/aws4_request", date, region);
  const std::string key = hmac_sha256(
      hmac_sha256(hmac_sha256(hmac_sha256("AWS4" + credentials.secret_access_key, date), region), "s3"),
      "aws4_request");
  const std::string signature =
      hmac_sha256(key, fmt::format("AWS4-HMAC-SHA256\n{}\n{}\n{}", time, scope, sha256_hex(canonical)));
  request.headers["authorization"] =
      fmt::format("AWS4-HMAC-SHA256 Credential={}/{}, SignedHeaders={}, Signature={}",
                  credentials.access_key_id, scope, names, hex(signature));
}

}  // namespace sluice::net
