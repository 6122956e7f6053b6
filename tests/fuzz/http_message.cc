// Passes arbitrary bytes through the proxy's parser and rewriting. The output must parse as exactly one
// message with the same body; otherwise a client could smuggle a request past the routing.
#include "base/check.h"
#include "net/proxy/proxy_request.h"
#include "tests/fuzz/fuzz_input.h"

using namespace sluice;
using namespace sluice::net;

namespace {

using Encoding = MessageParser::Encoding;
using Kind = MessageParser::Kind;

/// Reads the body as if it arrived in pieces of `step` bytes. Returns nullopt if it is incomplete or
/// malformed.
std::optional<std::string> read_body(MessageParser& parser, std::string_view& input, std::size_t step,
                                     Encoding encoding) {
  std::string body;
  for (std::size_t arrived = step; !parser.is_done(); arrived += step) {
    const bool is_last = arrived >= input.size();
    const Result<std::size_t> used = parser.parse_body(input.substr(0, arrived), encoding, body);
    if (used.has_error()) return std::nullopt;
    input.remove_prefix(*used);
    arrived -= *used;
    if (is_last && !parser.is_done() && parser.parse_end(encoding, body).has_error()) return std::nullopt;
  }
  return body;
}

std::optional<std::string> read_message(MessageParser& parser, Kind kind, std::string_view& input,
                                        std::size_t step, bool keeps_chunks) {
  const Result<std::size_t> size = parser.parse_head(kind, input);
  if (size.has_error() || *size == 0) return std::nullopt;
  input.remove_prefix(*size);
  return read_body(parser, input, step,
                   keeps_chunks && parser.head().chunked ? Encoding::chunked : Encoding::identity);
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  fuzz::Input in(data, size);
  const std::uint8_t choice = in.byte();
  const Kind kind = choice % 2 == 0 ? Kind::request : Kind::response;
  const std::size_t step = 1 + in.byte();
  const std::string_view original = as_text(in.rest());
  std::string_view input = original;
  MessageParser parser;
  const auto body = read_message(parser, kind, input, step, kind == Kind::response);
  // The fields that the proxy adds could exceed a limit.
  if (!body || parser.head().fields.size() > 150 || original.size() > kMaxHeadBytes / 4) return 0;

  std::string output;
  if (kind == Kind::request) {
    ProxyOptions options;
    options.passthrough = {"*.png"};
    const RequestSource source{choice % 4 == 2, "192.0.2.7", "sluice-1"};
    const ProxyRequest request(parser.head(), source, options);
    if (source.is_tunnel && parser.head().count("Host") == 0) return 0;  // the first proxy adds it
    request.is_looping("sluice-1");
    append_request_head(output, request, body->size(), 7, true);
  } else {
    if (parser.head().status < 100) return 0;
    append_response_head(output, parser.head(),
                         {true, parser.head().chunked && !body->empty(), Watermark{1, 2}});
  }
  output += *body;

  input = original;
  const auto expected = read_message(parser, kind, input, original.size(), false);
  input = output;
  CHECK(read_message(parser, kind, input, output.size(), false) == expected && input.empty());
  return 0;
}
