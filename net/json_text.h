// Reads JSON from other servers without exceptions. Thread-safe.
#pragma once

#include <boost/json.hpp>
#include <string>
#include <string_view>

namespace sluice::net {

/// Null if `text` is malformed.
inline boost::json::value parse_json(std::string_view text) {
  boost::system::error_code ignored;
  return boost::json::parse(text, ignored);
}

/// The string or integer at the JSON pointer `path` (RFC 6901), as text; empty if there is none.
inline std::string json_text(const boost::json::value& value, std::string_view path) {
  boost::system::error_code ignored;
  const boost::json::value* const found = value.find_pointer(path, ignored);
  if (found != nullptr && found->is_int64()) return std::to_string(found->get_int64());
  return found != nullptr && found->is_string() ? std::string(found->get_string()) : std::string();
}

}  // namespace sluice::net
