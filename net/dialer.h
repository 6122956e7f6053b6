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

class Dialer : public std::enable_shared_from_this<Dialer> {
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
  ~Dialer();

  /// Calls `done` once within `timeout`, unless cancelled. Tries the host's addresses in order and gives each
  /// an equal share of the remaining time.
  void start(Duration timeout, Done done);
  void cancel();

 private:
  struct Impl;
  void resolve();
  void connect(std::size_t index);
  void handshake();
  void send_request();
  void read_answer();
  void handle_answer(std::size_t head_size);
  void fail(const std::string& cause);
  void finish(Result<Transport> result);

  std::unique_ptr<Impl> impl_;
};

}  // namespace sluice::net
