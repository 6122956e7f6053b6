#include "net/proxy/exchange.h"

#include <fmt/format.h>

#include "net/socket/listener.h"

namespace sluice::net {
namespace {

constexpr Duration kNoTimeout = Duration::zero();

}  // namespace

std::optional<ProxyReply> check_request_body(const MessageParser& parser, const Result<std::size_t>& parsed,
                                             const ProxyOptions& options) {
  if (parsed.has_error()) return ProxyReply{400, parsed.error().message};
  const std::uint64_t size = parser.head().content_length.value_or(parser.body_bytes());
  if (options.max_body_bytes == 0 || size <= options.max_body_bytes) return std::nullopt;
  return ProxyReply{413, fmt::format("the body is longer than {} bytes", options.max_body_bytes)};
}

Exchange::Exchange(const Context& context, HttpConnection& client, const ProxyRequest& request,
                   MessageParser& request_parser, MessageParser& response_parser, Destination& destination)
    : context_(context),
      options_(context.options),
      client_(client),
      backend_(*destination.backend.connection),
      request_(request),
      request_parser_(request_parser),
      response_parser_(response_parser),
      destination_(destination),
      is_buffered_(request_parser.is_done()) {}

asio::awaitable<Exchange::Outcome> Exchange::run(std::string& output, bool may_repeat) {
  // After a failed write there may still be a response, which says why the server stopped reading.
  const error_code write_error = co_await backend_.write(output, options_.write_timeout);
  is_sent_ = !write_error && is_buffered_;
  if (!write_error && !is_buffered_) start_reader(relay_request_body());

  std::optional<Outcome> outcome = co_await read_response_head(output, may_repeat);
  phase_ = Phase::relaying_response;
  if (!outcome && response_parser_.head().status == 101) outcome = co_await relay_websocket(output);
  if (!outcome)
    outcome = co_await relay_response(output);
  else
    backend_.socket().close();
  phase_ = Phase::finished;

  const bool is_idle = backend_.socket().is_open() && is_sent_ && response_parser_.is_done() &&
                       response_parser_.head().keep_alive && backend_.input().empty();
  if (!is_idle) backend_.socket().close();
  if (reader_finished_) {
    client_.socket().cancel();
    co_await reader_finished_->async_wait(kUseTuple);
  }
  if (is_idle) context_.connector.give_back(std::move(destination_.backend));
  co_return *outcome;
}

/// Returns nullopt once response_parser_ has the final head.
asio::awaitable<std::optional<Exchange::Outcome>> Exchange::read_response_head(std::string& output,
                                                                               bool may_repeat) {
  using Kind = MessageParser::Kind;
  const Kind kind = request_.head.method == "HEAD" ? Kind::response_to_head : Kind::response;
  for (bool has_answered = false;;) {
    const Result<std::size_t> size = response_parser_.parse_head(kind, backend_.input());
    if (size.has_error()) co_return fail(502, "the response is malformed: " + size.error().message);
    if (*size == 0) {
      // relay_request_body() starts the timeout when it has sent the body.
      const bool is_uploading = reader_finished_ && !is_sent_;
      const error_code error = co_await backend_.read(is_uploading ? kNoTimeout : options_.response_timeout);
      has_answered = has_answered || !error;
      if (!error) continue;
      if (failure_.status != 0) co_return Outcome::failed;  // the client's fault
      if (backend_.timed_out()) co_return fail(504, "no response arrived in time (--proxy-response-timeout)");
      context_.connector.discard_idle(destination_.backend);
      // The server may have closed the connection before it saw the request, or after it executed it.
      if (may_repeat && !has_answered && is_buffered_) co_return Outcome::not_executed;
      co_return fail(502, backend_.socket().describe(error) + " before the response");
    }
    backend_.consume(*size);
    const MessageHead& head = response_parser_.head();
    if (destination_.tunnel_epoch && is_buffered_ && head.count(kNotExecutedField) != 0)
      co_return Outcome::not_executed;
    if (head.status < 100 || (head.status == 101 && !request_.wants_websocket))
      co_return fail(502, fmt::format("the response has the unexpected status {}", head.status));
    if (head.status >= 200 || head.status == 101) co_return std::nullopt;
    if (head.status == 100 || !request_.head.is_http11) continue;  // the proxy answers Expect itself
    output.clear();
    append_response_head(output, head, ResponseChanges{});
    const error_code write_error = co_await client_.write(output, options_.write_timeout);
    if (write_error) co_return Outcome::close;
  }
}

Exchange::Outcome Exchange::fail(unsigned status, const std::string& cause) {
  const std::string& url = destination_.backend.tunnel_url;
  context_.router.log_failure((url.empty() ? "the application at " + options_.target.to_string() : url) +
                              ": " + cause);
  failure_ = {status, "the application did not respond properly; it may have executed the request"};
  return Outcome::failed;
}

/// An application commits before it responds. Returns the position for the response, if it needs one.
std::optional<Watermark> Exchange::end_write() {
  std::optional<Watermark> position;
  if (destination_.issues_position) position = context_.node.issue_watermark();
  destination_.ticket.reset();
  return position;
}

asio::awaitable<Exchange::Outcome> Exchange::relay_response(std::string& output) {
  const MessageHead& head = response_parser_.head();
  const bool is_open_ended = !response_parser_.is_done() && !head.content_length;
  ResponseChanges changes;
  changes.chunked = is_open_ended && request_.head.is_http11;
  changes.keep_alive = request_.head.keep_alive && request_parser_.is_done() &&
                       (changes.chunked || !is_open_ended) && !context_.router.is_stopping();
  changes.position = end_write();
  const auto encoding =
      changes.chunked ? MessageParser::Encoding::chunked : MessageParser::Encoding::identity;
  output.clear();
  append_response_head(output, head, changes);
  for (;;) {
    const Result<std::size_t> used = response_parser_.parse_body(backend_.input(), encoding, output);
    if (used.has_error()) co_return Outcome::close;
    backend_.consume(*used);
    const error_code write_error = co_await client_.write(output, options_.write_timeout);
    if (write_error) co_return Outcome::close;
    if (response_parser_.is_done()) co_return changes.keep_alive ? Outcome::reusable : Outcome::close;
    output.clear();
    // An event stream may be silent for any time, so it ends only when one side leaves.
    if (is_open_ended && !reader_finished_ && client_.input().empty()) start_reader(watch_client());
    const error_code error = co_await backend_.read(is_open_ended ? kNoTimeout : options_.read_timeout);
    // A truncated body gets no last chunk, so that the client notices.
    if (error && (error != asio::error::eof || response_parser_.parse_end(encoding, output).has_error()))
      co_return Outcome::close;
  }
}

asio::awaitable<Exchange::Outcome> Exchange::relay_websocket(std::string& output) {
  ResponseChanges changes;
  changes.position = end_write();
  output.clear();
  append_response_head(output, response_parser_.head(), changes);
  const error_code write_error = co_await client_.write(output, options_.write_timeout);
  if (write_error) co_return Outcome::close;
  client_.detect_lost_peer();
  start_reader(copy_until_closed(client_, backend_));
  co_await copy_until_closed(backend_, client_);
  co_return Outcome::close;
}

asio::awaitable<void> Exchange::copy_until_closed(HttpConnection& from, HttpConnection& to) {
  for (error_code error; !error;) {
    error = co_await to.write(from.input(), options_.write_timeout);
    from.consume(from.input().size());
    if (phase_ == Phase::finished) co_return;
    if (!error) error = co_await from.read(kNoTimeout);
  }
  backend_.socket().close();  // a WebSocket has no half-closed state
}

void Exchange::start_reader(asio::awaitable<void> reader) {
  reader_finished_.emplace(context_.loop.context(), MonotonicTime::max());
  spawn(context_.loop.context(), run_reader(std::move(reader)));
}

asio::awaitable<void> Exchange::run_reader(asio::awaitable<void> reader) {
  if (phase_ != Phase::finished) co_await std::move(reader);
  reader_finished_.reset();  // wakes run()
}

asio::awaitable<void> Exchange::relay_request_body() {
  const auto encoding =
      request_.head.chunked ? MessageParser::Encoding::chunked : MessageParser::Encoding::identity;
  std::string piece;
  while (!request_parser_.is_done()) {
    const error_code error = co_await client_.read(options_.read_timeout);
    if (phase_ == Phase::finished) co_return;
    piece.clear();
    const Result<std::size_t> used = error ? make_error(Errc::invalid_argument, "the body is incomplete")
                                           : request_parser_.parse_body(client_.input(), encoding, piece);
    if (auto reply = check_request_body(request_parser_, used, options_)) {
      failure_ = std::move(*reply);
      co_return backend_.socket().close();  // the application sees an incomplete request
    }
    client_.consume(*used);
    const error_code write_error = co_await backend_.write(piece, options_.write_timeout);
    if (write_error || phase_ == Phase::finished) co_return;
  }
  is_sent_ = true;
  if (phase_ == Phase::awaiting_response) backend_.limit_read(options_.response_timeout);
}

asio::awaitable<void> Exchange::watch_client() {
  client_.detect_lost_peer();
  const error_code error = co_await client_.read(kNoTimeout);
  if (error && phase_ != Phase::finished) backend_.socket().close();
}

}  // namespace sluice::net
