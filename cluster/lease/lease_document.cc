#include "cluster/lease/lease_document.h"

#include <boost/json.hpp>

#include "base/utf8.h"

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

const json::value* member(const json::object& object, std::string_view name, json::kind kind) {
  const json::value* value = object.if_contains(name);
  return value != nullptr && value->kind() == kind ? value : nullptr;
}

bool read_number(const json::object& object, std::string_view name, std::uint64_t& number) {
  const json::value* value = object.if_contains(name);
  if (value == nullptr) return false;
  if (value->is_int64() && value->as_int64() >= 0)
    number = static_cast<std::uint64_t>(value->as_int64());
  else if (value->is_uint64())
    number = value->as_uint64();
  else
    return false;
  return true;
}

bool read_text(const json::object& object, std::string_view name, std::string& text) {
  const json::value* value = member(object, name, json::kind::string);
  if (value != nullptr) text = std::string(value->as_string());
  return value != nullptr;
}

}  // namespace

std::string encode_lease_document(const LeaseDocument& document) {
  return json::serialize(json::object{
      {"version", kVersion},
      {"epoch", document.epoch.value()},
      {"held", document.held},
      {"hostname", clean_utf8(document.hostname)},  // invalid JSON would lock out every node
      {"url", clean_utf8(document.url)},
      {"ttl_ms", std::chrono::duration_cast<milliseconds>(document.ttl).count()},
      {"nonce", document.nonce},
      {"change", document.change},
  });
}

Result<LeaseDocument> parse_lease_document(const std::string& text) {
  LeaseDocument document;
  if (text.empty()) return document;
  boost::system::error_code ec;
  const json::value root = json::parse(text, ec);
  if (ec || !root.is_object()) return unrecognized_value("not a JSON object");
  const json::object& object = root.as_object();
  std::uint64_t version = 0;
  if (!read_number(object, "version", version) || version == 0) return unrecognized_value("no version");
  if (version > kVersion)
    return make_error(Errc::protocol,
                      "the lease document in the store was written by a newer Sluice; update this node");

  std::uint64_t epoch = 0;
  std::uint64_t ttl_ms = 0;
  const json::value* held = member(object, "held", json::kind::bool_);
  if (held == nullptr || !read_number(object, "epoch", epoch) || !read_number(object, "ttl_ms", ttl_ms) ||
      !read_number(object, "change", document.change) || !read_text(object, "hostname", document.hostname) ||
      !read_text(object, "url", document.url) || !read_text(object, "nonce", document.nonce)) {
    return unrecognized_value("a field is missing");
  }
  if (ttl_ms == 0 || ttl_ms > kLongestTtlMs)
    return unrecognized_value("a TTL of " + std::to_string(ttl_ms) + " ms");
  if (epoch > kHighestDocumentEpoch) return unrecognized_value("epoch " + std::to_string(epoch));
  document.held = held->as_bool();
  document.epoch = Epoch(epoch);
  document.ttl = milliseconds(ttl_ms);
  return document;
}

}  // namespace sluice::cluster
