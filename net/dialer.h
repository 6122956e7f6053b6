// Opens a replication stream to a node: name lookup, TCP connection, HTTP upgrade. Loop thread only.
#pragma once

#include <sys/socket.h>

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/async.h"
#include "base/errors.h"
#include "net/stream.h"
#include "net/url.h"

namespace sluice::net {

/// Checks that an untrusted HTTP response header grants the upgrade. Errc::unavailable if the node refuses;
/// Errc::protocol if the peer is not a Sluice node.
Result<void> check_upgrade_answer(std::string_view head);

class Dialer : public std::enable_shared_from_this<Dialer> {
 public:
  using Upgraded = std::unique_ptr<Stream>;
  using Done = std::function<void(Result<Upgraded>)>;

  struct Address {
    sockaddr_storage bytes;
    socklen_t size;
  };
  using Addresses = std::vector<Address>;
  /// Blocks; called on a thread of its own.
  using Resolve = std::function<Result<Addresses>(const HostPort&)>;

  /// `resolve` defaults to getaddrinfo.
  Dialer(EventLoop& loop, HostPort endpoint, std::string token, Resolve resolve = {});
  ~Dialer();

  /// Calls `done` once within `timeout`, unless cancelled. Tries the host's addresses in order and gives each
  /// an equal share of the remaining time.
  void start(Duration timeout, Done done);
  void cancel();

 private:
  struct Impl;
  void resolve();
  void connect(std::size_t index);
  void send_request();
  void read_answer();
  void handle_answer(std::size_t head_size);
  void finish(Result<Upgraded> result);

  std::unique_ptr<Impl> impl_;
};

}  // namespace sluice::net
