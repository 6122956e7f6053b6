// A request as the proxy routes it, and the rewriting of request and response heads (RFC 9110, section 7.6).
// No I/O.
#pragma once

#include "net/proxy.h"
#include "net/proxy/message_parser.h"

namespace sluice::net {

/// On a response from another proxy: the request has not reached an application, and may be sent again.
inline constexpr std::string_view kNotExecutedField = "Sluice-Not-Executed";

/// The other end of an accepted connection.
struct RequestSource {
  bool is_tunnel = false;  ///< another node's proxy, whose Sluice-Forwarded field is trusted
  std::string address;     ///< of a client
  std::string id{};        ///< client_id() of a client
};

/// Names one client connection within the cluster. It is the proxy's entry in CDN-Loop.
std::string client_id(std::string_view proxy_id, std::uint64_t connection);

struct ProxyRequest {
  enum class Kind {
    read,
    write,
    passthrough,
    health,
  };

  /// `head` must outlive the request.
  ProxyRequest(const MessageHead& head, const RequestSource& source, const ProxyOptions& options);

  /// True if a second execution is harmless.
  bool is_repeatable() const;
  /// True if the request has passed through the proxy `proxy_id` or too many tunnels.
  bool is_looping(std::string_view proxy_id) const;

  const MessageHead& head;
  const RequestSource& source;
  Kind kind = Kind::read;
  bool wants_websocket = false;
  std::string_view client;            ///< client_id() at the first proxy
  std::optional<Watermark> position;  ///< Sluice-Position or its cookie: the client's last write
  unsigned hops = 0;                  ///< tunnels that the request has passed
  std::uint64_t sender_epoch = 0;     ///< ProxyNode::Upstream::epoch of the last proxy
};

/// Appends the head for the application or, with `tunnel_epoch`, for the upstream node's proxy. A chunked
/// request gets the Content-Length `body_bytes`, and its body must follow decoded.
void append_request_head(std::string& out, const ProxyRequest& request, std::uint64_t body_bytes,
                         std::optional<std::uint64_t> tunnel_epoch, bool keep_alive);

struct ResponseChanges {
  bool keep_alive = false;
  bool chunked = false;
  std::optional<Watermark> position{};  ///< sets the cookie and the header
};
void append_response_head(std::string& out, const MessageHead& response, const ResponseChanges& changes);

/// A response that the proxy makes itself.
struct ProxyReply {
  unsigned status = 0;
  std::string text;      ///< the body, without its final newline
  std::string fields{};  ///< complete lines
};
std::string format_reply(const ProxyReply& reply, bool keep_alive, bool has_body);

}  // namespace sluice::net
