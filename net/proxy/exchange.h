#pragma once

#include "net/proxy/router.h"

namespace sluice::net {

/// Relays one request to its destination and the response back, in constant memory. Loop thread only.
///
/// run() handles the response. A second coroutine reads from the client meanwhile: the rest of a long body,
/// WebSocket frames, or the end of the connection during an open-ended response.
class Exchange {
 public:
  enum class Outcome {
    reusable,      ///< the response is sent, and the client may send another request
    close,         ///< the response is sent, or broke off; the client's connection must end
    not_executed,  ///< nothing was sent to the client, and the request may be routed again
    failed,        ///< nothing was sent to the client; see failure()
  };

  struct Context {
    EventLoop& loop;
    const ProxyOptions& options;
    ProxyNode& node;
    Connector& connector;
    Router& router;
    const std::string& proxy_id;
  };

  /// `request_parser` has parsed the head of `request`, and as much of its body as the caller has buffered.
  /// All references must outlive run().
  Exchange(const Context& context, HttpConnection& client, const ProxyRequest& request,
           MessageParser& request_parser, MessageParser& response_parser, Destination& destination);

  /// `output` holds the head and the buffered body. It is reused for the response. With `may_repeat`, a
  /// connection that ends without any response gives Outcome::not_executed.
  asio::awaitable<Outcome> run(std::string& output, bool may_repeat);
  const ProxyReply& failure() const { return failure_; }

 private:
  enum class Phase { awaiting_response, relaying_response, finished };

  asio::awaitable<std::optional<Outcome>> read_response_head(std::string& output, bool may_repeat);
  asio::awaitable<Outcome> relay_response(std::string& output);
  asio::awaitable<Outcome> relay_websocket(std::string& output);
  asio::awaitable<void> copy_until_closed(HttpConnection& from, HttpConnection& to);
  std::optional<Watermark> end_write();
  Outcome fail(unsigned status, const std::string& cause);

  void start_reader(asio::awaitable<void> reader);
  asio::awaitable<void> run_reader(asio::awaitable<void> reader);
  asio::awaitable<void> relay_request_body();
  asio::awaitable<void> watch_client();

  const Context& context_;
  const ProxyOptions& options_;
  HttpConnection& client_;
  HttpConnection& backend_;
  const ProxyRequest& request_;
  MessageParser& request_parser_;
  MessageParser& response_parser_;
  Destination& destination_;
  const bool is_buffered_;  ///< `output` holds the whole request, so it can be sent again
  bool is_sent_ = false;    ///< the destination has accepted the whole request
  Phase phase_ = Phase::awaiting_response;
  ProxyReply failure_;
  std::optional<asio::steady_timer> reader_finished_;  ///< exists until the second coroutine ends
};

/// The reply to a request whose body is malformed or too long, or nullopt.
std::optional<ProxyReply> check_request_body(const MessageParser& parser, const Result<std::size_t>& parsed,
                                             const ProxyOptions& options);

}  // namespace sluice::net
