#pragma once

#include <memory>

#include "base/bytes.h"
#include "base/fd.h"

struct ssl_st;

namespace sluice::net {

struct FreeTlsSession {
  void operator()(ssl_st* session) const;
};
/// OpenSSL writes to the session's socket itself, so the process must ignore SIGPIPE.
using TlsSession = std::unique_ptr<ssl_st, FreeTlsSession>;

/// An established connection that belongs to no event loop, so that it can move between threads.
struct Transport {
  UniqueFd socket;
  Bytes unread{};    ///< received, and to be read first
  TlsSession tls{};  ///< nullptr without TLS
  /// Lets the accepting server revoke the connection, and keeps it open. Release it when closing the socket.
  std::shared_ptr<void> admission{};
};

}  // namespace sluice::net
