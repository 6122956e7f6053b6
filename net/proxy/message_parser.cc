#include "net/proxy/message_parser.h"

#include <fmt/format.h>

#include <algorithm>
#include <boost/beast/http/basic_parser.hpp>
#include <boost/beast/http/rfc7230.hpp>
#include <limits>

namespace sluice::net {
namespace {

namespace beast = boost::beast;
namespace http = beast::http;

Error malformed(std::string cause) {
  return make_error(Errc::invalid_argument, std::move(cause));
}

/// The results of Beast's callbacks.
struct Parsed {
  void append(std::string_view data) {
    if (data.empty()) return;
    body_bytes += data.size();
    if (encoding == MessageParser::Encoding::identity) return void(*out += data);
    fmt::format_to(std::back_inserter(*out), "{:x}\r\n", data.size());
    out->append(data).append("\r\n");
  }
  void finish() const {
    if (out != nullptr && encoding == MessageParser::Encoding::chunked) *out += "0\r\n\r\n";
  }

  MessageHead head;
  std::string* out = nullptr;  ///< nullptr while the head is parsed
  MessageParser::Encoding encoding = MessageParser::Encoding::identity;
  std::uint64_t body_bytes = 0;
};

template <bool is_request>
class BeastParser final : public http::basic_parser<is_request> {
 public:
  explicit BeastParser(Parsed& parsed) : parsed_(parsed) {
    this->header_limit(2 * kMaxHeadBytes);  // head_size() enforces the limit
    this->body_limit(std::numeric_limits<std::uint64_t>::max());
  }

 private:
  using Text = beast::string_view;
  using Failure = beast::error_code;

  void on_request_impl(http::verb, Text method, Text target, int version, Failure&) override {
    parsed_.head.method = method;
    parsed_.head.target = target;
    parsed_.head.is_http11 = version == 11;
  }
  void on_response_impl(int status, Text reason, int version, Failure&) override {
    parsed_.head.status = static_cast<unsigned>(status);
    parsed_.head.reason = reason;
    parsed_.head.is_http11 = version == 11;
  }
  void on_field_impl(http::field, Text name, Text value, Failure&) override {
    if (parsed_.out == nullptr) parsed_.head.fields.push_back({name, value});
  }
  void on_header_impl(Failure&) override {}
  void on_body_init_impl(const boost::optional<std::uint64_t>&, Failure&) override {}
  std::size_t on_body_impl(Text body, Failure&) override {
    parsed_.append(body);
    return body.size();
  }
  void on_chunk_header_impl(std::uint64_t, Text, Failure&) override {}
  std::size_t on_chunk_body_impl(std::uint64_t, Text body, Failure& failure) override {
    return on_body_impl(body, failure);
  }
  void on_finish_impl(Failure&) override { parsed_.finish(); }

  Parsed& parsed_;
};

/// Returns the size of the head at the start of `input`, or 0 if it is incomplete.
Result<std::size_t> head_size(std::string_view input) {
  const std::string_view allowed = input.substr(0, kMaxHeadBytes);
  for (std::size_t begin = 0, end = 0; (end = allowed.find('\n', begin)) != std::string_view::npos;) {
    if (end == begin || allowed[end - 1] != '\r') return malformed("a line ends without a carriage return");
    if (allowed[begin] == ' ' || allowed[begin] == '\t') return malformed("a header field is folded");
    if (end == begin + 1 && begin != 0) return end + 1;
    begin = end + 1;
  }
  if (input.size() < kMaxHeadBytes) return std::size_t{0};
  return make_error(Errc::too_large, fmt::format("the header is longer than {} bytes", kMaxHeadBytes));
}

// RFC 9112, section 6.3. Beast is more lenient.
Result<void> check_framing(const MessageHead& head) {
  const std::size_t lengths = head.count("Content-Length");
  const std::size_t encodings = head.count("Transfer-Encoding");
  if (lengths + encodings > 1) return malformed("several fields give the length of the body");
  if (encodings == 1 && (!head.is_http11 || !equals_ignoring_case(head.find("Transfer-Encoding"), "chunked")))
    return malformed("the only supported Transfer-Encoding is chunked, in HTTP/1.1");
  if (head.find("Content-Length").find_first_not_of("0123456789") != std::string_view::npos)
    return malformed("Content-Length is not a number");
  return {};
}

Result<void> check_request(const MessageHead& head) {
  const std::size_t hosts = head.count("Host");
  if (hosts > 1 || (hosts == 0 && head.is_http11)) return malformed("a request needs exactly one Host field");
  if (!head.target.starts_with('/') && (head.target != "*" || head.method != "OPTIONS"))
    return malformed("the request target is not a path");
  return {};
}

}  // namespace

bool equals_ignoring_case(std::string_view a, std::string_view b) {
  return a.size() == b.size() && beast::iequals(a, b);
}

std::string_view MessageHead::find(std::string_view name) const {
  for (const Field& field : fields)
    if (equals_ignoring_case(field.name, name)) return field.value;
  return {};
}

std::size_t MessageHead::count(std::string_view name) const {
  return static_cast<std::size_t>(std::count_if(
      fields.begin(), fields.end(), [name](const Field& f) { return equals_ignoring_case(f.name, name); }));
}

bool MessageHead::has_connection_option(std::string_view option) const {
  return std::any_of(fields.begin(), fields.end(), [option](const Field& field) {
    return equals_ignoring_case(field.name, "Connection") && http::token_list(field.value).exists(option);
  });
}

struct MessageParser::Impl {
  /// Calls `use` with the parser of the current message.
  template <class F>
  auto visit(F use) {
    return request ? use(*request) : use(response.value());
  }

  std::string text;  ///< a copy of the head, so that the views outlive the input
  Parsed parsed;
  std::optional<BeastParser<true>> request;
  std::optional<BeastParser<false>> response;
};

MessageParser::MessageParser() : impl_(std::make_unique<Impl>()) {}
MessageParser::~MessageParser() = default;

Result<std::size_t> MessageParser::parse_head(Kind kind, std::string_view input) {
  constexpr std::size_t kMaxFields = 200;
  TRY_ASSIGN(const std::size_t size, head_size(input));
  if (size == 0) return size;
  // Some clients send an empty line after a body.
  impl_->text = input.substr(0, size).substr(input.starts_with("\r\n") ? 2 : 0);
  MessageHead& head = impl_->parsed.head;
  auto fields = std::move(head.fields);  // keeps the allocation
  fields.clear();
  impl_->parsed = {};
  head.fields = std::move(fields);
  impl_->request.reset();
  if (kind == Kind::request)
    impl_->request.emplace(impl_->parsed);
  else
    impl_->response.emplace(impl_->parsed).skip(kind == Kind::response_to_head);
  TRY(impl_->visit([this, &head](auto& parser) -> Result<void> {
    beast::error_code error;
    parser.put(boost::asio::const_buffer(impl_->text.data(), impl_->text.size()), error);
    if (error || !parser.is_header_done()) return malformed(error.message());
    head.keep_alive = parser.keep_alive();
    head.chunked = parser.chunked();
    if (const auto length = parser.content_length()) head.content_length = *length;
    return {};
  }));
  if (head.fields.size() > kMaxFields)
    return make_error(Errc::too_large, fmt::format("the header has more than {} fields", kMaxFields));
  TRY(check_framing(head));
  if (kind == Kind::request) TRY(check_request(head));
  return size;
}

const MessageHead& MessageParser::head() const {
  return impl_->parsed.head;
}

Result<std::size_t> MessageParser::parse_body(std::string_view input, Encoding encoding, std::string& out) {
  impl_->parsed.out = &out;
  impl_->parsed.encoding = encoding;
  // Beast 1.81 fails an assertion if an empty chunked body arrives in very short pieces.
  constexpr std::string_view kEmptyBody = "0\r\n\r\n";
  if (head().chunked && body_bytes() == 0 && input.starts_with('0') && input.size() < kEmptyBody.size())
    return std::size_t{0};
  return impl_->visit([input](auto& parser) -> Result<std::size_t> {
    std::size_t used = 0;
    beast::error_code error;
    while (!error && !parser.is_done() && used < input.size())
      used += parser.put(boost::asio::const_buffer(input.data() + used, input.size() - used), error);
    if (error && error != http::error::need_more) return malformed(error.message());
    if (error && input.size() - used >= kMaxHeadBytes) return malformed("a chunk header is too long");
    return used;
  });
}

Result<void> MessageParser::parse_end(Encoding encoding, std::string& out) {
  impl_->parsed.out = &out;
  impl_->parsed.encoding = encoding;
  beast::error_code error;
  impl_->visit([&error](auto& parser) { parser.put_eof(error); });
  if (error) return malformed("the body is incomplete");
  return {};
}

bool MessageParser::is_done() const {
  return impl_->visit([](const auto& parser) { return parser.is_done(); });
}

std::uint64_t MessageParser::body_bytes() const {
  return impl_->parsed.body_bytes;
}

}  // namespace sluice::net
