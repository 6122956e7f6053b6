#include "cluster/lease/key_value_text.h"

#include <openssl/evp.h>

#include <boost/json.hpp>
#include <climits>
#include <cstdint>

#include "base/bytes.h"
#include "base/check.h"

namespace sluice::cluster {
namespace {

namespace json = boost::json;

constexpr std::string_view kDigits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

Error unrecognized_value(const std::string& key, const std::string& what) {
  return make_error(Errc::corrupt, "the key " + key + " in the lease store was not written by Sluice (" +
                                       what + "); configure another key, or remove this one if it is unused");
}

}  // namespace

std::string to_base64(std::string_view bytes) {
  CHECK(bytes.size() <= INT_MAX / 2);
  std::string text((bytes.size() + 2) / 3 * 4 + 1, '\0');
  EVP_EncodeBlock(reinterpret_cast<unsigned char*>(text.data()),
                  reinterpret_cast<const unsigned char*>(bytes.data()), static_cast<int>(bytes.size()));
  text.pop_back();  // the terminator that OpenSSL writes
  return text;
}

std::optional<std::string> from_base64(std::string_view text) {
  if (text.empty()) return std::string();
  // OpenSSL accepts surrounding white space and misplaced padding, and decodes padding as zero bytes.
  const std::size_t padding = text.ends_with("==") ? 2U : text.ends_with('=') ? 1U : 0U;
  if (text.size() % 4 != 0 || text.size() > INT_MAX ||
      text.find_first_not_of(kDigits) < text.size() - padding)
    return std::nullopt;
  std::string bytes(text.size() / 4 * 3, '\0');
  const int decoded =
      EVP_DecodeBlock(reinterpret_cast<unsigned char*>(bytes.data()),
                      reinterpret_cast<const unsigned char*>(text.data()), static_cast<int>(text.size()));
  if (decoded < 0) return std::nullopt;
  bytes.resize(bytes.size() - padding);
  return bytes;
}

std::string encode_primary(const PrimaryInfo& info) {
  return json::serialize(
      json::object{{"hostname", info.hostname}, {"advertise-url", info.url}, {"epoch", info.epoch.value()}});
}

Result<PrimaryInfo> parse_primary(const std::string& key, const std::string& text) {
  boost::system::error_code ec;
  const json::value root = json::parse(text, ec);
  if (ec || !root.is_object()) return unrecognized_value(key, "not a JSON object");
  const json::object& object = root.as_object();
  const json::value* hostname = object.if_contains("hostname");
  const json::value* url = object.if_contains("advertise-url");
  const json::value* epoch = object.if_contains("epoch");
  if (hostname == nullptr || url == nullptr || !hostname->is_string() || !url->is_string())
    return unrecognized_value(key, "no hostname and advertise-url");
  if (epoch == nullptr || !epoch->is_int64() || epoch->as_int64() <= 0)
    return unrecognized_value(key, "no epoch: LiteFS writes such a key");
  return PrimaryInfo{std::string(hostname->as_string()), std::string(url->as_string()),
                     Epoch(static_cast<std::uint64_t>(epoch->as_int64()))};
}

std::string encode_epoch(Epoch epoch) {
  return std::to_string(epoch.value());
}

Result<Epoch> parse_epoch(const std::string& key, const std::string& text) {
  const auto value = parse_integer<std::uint64_t>(text);
  if (!value || Epoch(*value) > kHighestEpoch) return unrecognized_value(key, "no epoch");
  return Epoch(*value);
}

Result<void> check_record(const std::string& text) {
  if (text.size() <= kMaxRecordBytes) return {};
  return make_error(Errc::too_large, "the cluster record has " + std::to_string(text.size()) +
                                         " bytes; the limit is " + std::to_string(kMaxRecordBytes));
}

}  // namespace sluice::cluster
