#include "cluster/lease/lease_document.h"

#include "base/utf8.h"
#include "net/json_text.h"

namespace sluice::cluster {
namespace {

namespace json = boost::json;
using std::chrono::milliseconds;

constexpr std::uint64_t kVersion = 1;
constexpr std::uint64_t kLongestTtlMs = 24 * 3600 * 1000;
constexpr std::uint64_t kHighestDocumentEpoch = std::uint64_t{1} << 62;  // the next epoch must not overflow

Error unrecognized_value(const std::string& what) {
  return make_error(Errc::corrupt, "the lease document in the store was not written by Sluice (" + what +
                                       "); configure another name, or remove the document if it is unused");
}

}  // namespace

std::string encode_lease_document(const LeaseDocument& document) {
  json::object object{
      {"version", kVersion},
      {"epoch", document.epoch.value()},
      {"held", document.held},
      {"hostname", clean_utf8(document.hostname)},  // invalid JSON would lock out every node
      {"url", clean_utf8(document.url)},
      {"ttl_ms", std::chrono::duration_cast<milliseconds>(document.ttl).count()},
      {"nonce", document.nonce},
      {"change", document.change},
  };
  if (document.is_permanent) object["permanent"] = true;
  return json::serialize(object);
}

Result<LeaseDocument> parse_lease_document(const std::string& text) {
  if (text.empty()) return LeaseDocument();
  const json::value root = net::parse_json(text);
  if (!root.is_object()) return unrecognized_value("not a JSON object");
  const auto number = [&root](std::string_view name) { return root.at(name).to_number<std::uint64_t>(); };
  try {
    if (!root.as_object().contains("version") || number("version") == 0)
      return unrecognized_value("no version");
    if (number("version") > kVersion)
      return make_error(Errc::protocol,
                        "the lease document in the store was written by a newer Sluice; update this node");
    const std::uint64_t epoch = number("epoch");
    const std::uint64_t ttl_ms = number("ttl_ms");
    if (ttl_ms == 0 || ttl_ms > kLongestTtlMs)
      return unrecognized_value("a TTL of " + std::to_string(ttl_ms) + " ms");
    if (epoch > kHighestDocumentEpoch) return unrecognized_value("epoch " + std::to_string(epoch));
    LeaseDocument document;
    document.epoch = Epoch(epoch);
    document.held = root.at("held").as_bool();
    document.hostname = root.at("hostname").as_string();
    document.url = root.at("url").as_string();
    document.ttl = milliseconds(ttl_ms);
    document.is_permanent = root.as_object().contains("permanent");
    document.nonce = root.at("nonce").as_string();
    document.change = number("change");
    return document;
  } catch (const std::exception&) {
    return unrecognized_value("a field is missing");
  }
}

}  // namespace sluice::cluster
