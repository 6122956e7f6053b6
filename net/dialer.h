// Opens an upgraded connection to a node: name lookup, TCP connection, TLS handshake, HTTP upgrade. Loop
// thread only.
#pragma once

#include <sys/socket.h>

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/async.h"
#include "base/errors.h"
#include "net/credentials.h"
#include "net/tls/transport.h"

namespace sluice::net {

/// Checks that an untrusted HTTP response header grants the upgrade. Errc::unavailable, with the node's
/// reason, if it refuses; Errc::protocol if the peer is not a Sluice node.
Result<void> check_upgrade_answer(std::string_view head);

class Dialer {
 public:
  using Done = std::function<void(Result<Transport>)>;

  struct Address {
    sockaddr_storage bytes;
    socklen_t size;
  };
  using Addresses = std::vector<Address>;
  /// Blocks; called on a thread of its own.
  using Resolve = std::function<Result<Addresses>(const HostPort&)>;

  /// `url` is the node's, and `path` that of the endpoint to upgrade. `resolve` defaults to getaddrinfo.
  Dialer(EventLoop& loop, std::string url, std::string path, Credentials credentials, Resolve resolve = {});
  /// Cancels the attempt. It must run before the loop is destroyed, and may run inside `done`.
  ~Dialer();

  /// Calls `done` once within `timeout`, and never inside this call. Tries the host's addresses in order and
  /// gives each an equal share of the remaining time.
  void start(Duration timeout, Done done);

 private:
  struct Attempt;
  const std::shared_ptr<Attempt> attempt_;  ///< shared with its coroutine
};

}  // namespace sluice::net
