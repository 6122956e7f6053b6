#include "cluster/lease/key_value_text.h"

#include <cstdint>

#include "base/bytes.h"
#include "net/json_text.h"

namespace sluice::cluster {
namespace {

namespace json = boost::json;

Error unrecognized_value(const std::string& key, const std::string& what) {
  return make_error(Errc::corrupt, "the key " + key + " in the lease store was not written by Sluice (" +
                                       what + "); configure another key, or remove this one if it is unused");
}

}  // namespace

std::string encode_primary(const PrimaryInfo& info) {
  return json::serialize(
      json::object{{"hostname", info.hostname}, {"advertise-url", info.url}, {"epoch", info.epoch.value()}});
}

Result<PrimaryInfo> parse_primary(const std::string& key, const std::string& text) {
  const json::value root = net::parse_json(text);
  if (!root.is_object()) return unrecognized_value(key, "not a JSON object");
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
