#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/errors.h"

namespace sluice::net {

inline constexpr std::size_t kMaxHeadBytes = 64 * 1024;

/// Compares ASCII text without regard to case.
bool equals_ignoring_case(std::string_view a, std::string_view b);

/// The start line and header fields of a message. The views point into its parser.
struct MessageHead {
  struct Field {
    std::string_view name;
    std::string_view value;
  };

  std::string_view method;  ///< request
  std::string_view target;  ///< request
  unsigned status = 0;      ///< response
  std::string_view reason;  ///< response
  bool is_http11 = true;    ///< otherwise HTTP/1.0
  std::vector<Field> fields;
  bool keep_alive = false;
  bool chunked = false;
  std::optional<std::uint64_t> content_length;

  /// The value of the first field with this name, or empty.
  std::string_view find(std::string_view name) const;
  std::size_t count(std::string_view name) const;
  /// True if a Connection field lists `option`.
  bool has_connection_option(std::string_view option) const;
};

/// Parses HTTP/1.x messages (RFC 9112) from untrusted bytes, on Beast, without I/O. It rejects every message
/// whose end another parser could place elsewhere. Errors are Errc::invalid_argument, or Errc::too_large for
/// a long head; the connection is unusable after one. Not thread-safe.
class MessageParser {
 public:
  enum class Kind { request, response, response_to_head };
  /// How parse_body() encodes its output.
  enum class Encoding { identity, chunked };

  MessageParser();
  ~MessageParser();

  /// Starts a message. Returns the bytes of `input` that its head occupies, or 0 if it is incomplete.
  Result<std::size_t> parse_head(Kind kind, std::string_view input);
  /// Valid until the next parse_head().
  const MessageHead& head() const;
  /// Appends the available part of the body to `out`, without chunk extensions and trailers. Returns the
  /// bytes consumed; pass the rest again with more input.
  Result<std::size_t> parse_body(std::string_view input, Encoding encoding, std::string& out);
  /// Call when the peer has closed the connection. Fails unless that ends the body.
  Result<void> parse_end(Encoding encoding, std::string& out);
  bool is_done() const;
  /// Decoded bytes so far.
  std::uint64_t body_bytes() const;

 private:
  struct Impl;
  std::unique_ptr<Impl> impl_;
};

}  // namespace sluice::net
