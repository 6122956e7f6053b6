#include "cluster/lease/key_value_text.h"

#include <array>
#include <boost/json.hpp>
#include <charconv>
#include <cstdint>

namespace sluice::cluster {
namespace {

namespace json = boost::json;

constexpr std::string_view kDigits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

Error foreign(const std::string& key, const std::string& what) {
  return make_error(Errc::corrupt, "the key " + key + " in the lease store was not written by Sluice (" +
                                       what + "); configure another key, or remove this one if it is unused");
}

}  // namespace

std::string to_base64(std::string_view bytes) {
  std::string text;
  text.reserve((bytes.size() + 2) / 3 * 4);
  for (std::size_t i = 0; i < bytes.size(); i += 3) {
    const std::string_view group = bytes.substr(i, 3);
    std::uint32_t value = 0;
    for (std::size_t n = 0; n < 3; ++n)
      value = value << 8 | (n < group.size() ? static_cast<unsigned char>(group[n]) : 0U);
    for (std::size_t n = 0; n < 4; ++n) text += n <= group.size() ? kDigits[value >> (18 - 6 * n) & 63] : '=';
  }
  return text;
}

std::optional<std::string> from_base64(std::string_view text) {
  if (text.size() % 4 != 0) return std::nullopt;
  std::size_t padding = 0;
  while (padding < 2 && text.ends_with('=')) {
    text.remove_suffix(1);
    ++padding;
  }
  std::string bytes;
  bytes.reserve(text.size() / 4 * 3 + 2);
  std::uint32_t value = 0;
  int bits = 0;
  for (const char digit : text) {
    const std::size_t place = kDigits.find(digit);
    if (place == std::string_view::npos) return std::nullopt;
    value = value << 6 | static_cast<std::uint32_t>(place);
    bits += 6;
    if (bits < 8) continue;
    bits -= 8;
    bytes += static_cast<char>(value >> bits & 255);
  }
  return bytes;
}

std::string encode_primary(const PrimaryInfo& info) {
  return json::serialize(
      json::object{{"hostname", info.hostname}, {"advertise-url", info.url}, {"epoch", info.epoch.value()}});
}

Result<PrimaryInfo> parse_primary(const std::string& key, const std::string& text) {
  boost::system::error_code ec;
  const json::value root = json::parse(text, ec);
  if (ec || !root.is_object()) return foreign(key, "not a JSON object");
  const json::object& object = root.as_object();
  const json::value* hostname = object.if_contains("hostname");
  const json::value* url = object.if_contains("advertise-url");
  const json::value* epoch = object.if_contains("epoch");
  if (hostname == nullptr || url == nullptr || !hostname->is_string() || !url->is_string())
    return foreign(key, "no hostname and advertise-url");
  if (epoch == nullptr || !epoch->is_int64() || epoch->as_int64() <= 0)
    return foreign(key, "no epoch: LiteFS writes such a key");
  return PrimaryInfo{std::string(hostname->as_string()), std::string(url->as_string()),
                     Epoch(static_cast<std::uint64_t>(epoch->as_int64()))};
}

std::string encode_epoch(Epoch epoch) {
  return std::to_string(epoch.value());
}

Result<Epoch> parse_epoch(const std::string& key, const std::string& text) {
  std::uint64_t value = 0;
  const auto [end, ec] = std::from_chars(text.data(), text.data() + text.size(), value);
  if (ec != std::errc() || end != text.data() + text.size() || Epoch(value) > kHighestEpoch)
    return foreign(key, "no epoch");
  return Epoch(value);
}

Result<void> check_record(const std::string& text) {
  if (text.size() <= kMaxRecordBytes) return {};
  return make_error(Errc::too_large, "the cluster record has " + std::to_string(text.size()) +
                                         " bytes; the limit is " + std::to_string(kMaxRecordBytes));
}

}  // namespace sluice::cluster
