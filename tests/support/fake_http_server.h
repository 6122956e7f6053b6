// A small HTTP/1.1 server for fake lease stores. It can delay, hang, drop responses and refuse connections.
#pragma once

#include <chrono>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <thread>

#include "base/fd.h"
#include "base/mutex.h"

namespace sluice::testing {

struct FakeRequest {
  std::string method;
  std::string path;                            ///< without the query, percent-decoded
  std::map<std::string, std::string> query;    ///< decoded; "?acquire" has an empty value
  std::map<std::string, std::string> headers;  ///< names in lower case
  std::string body;
  /// Returns false once the client disconnects or the server stops. A blocking handler must poll it.
  std::function<bool()> alive;
};

struct FakeResponse {
  int status = 200;
  std::string body;
  std::map<std::string, std::string> headers;
  /// If set, the response is chunked: `body`, then each result until nullopt. May block while it polls
  /// alive().
  std::function<std::optional<std::string>()> more;
};

enum class HttpFault {
  none,
  hang,         ///< requests are neither executed nor answered
  lose_answer,  ///< requests are carried out, then the connection is closed
  refuse,       ///< connections are closed at once, requests are not carried out
};

/// Runs one thread per connection and calls the handler concurrently. Thread-safe.
class FakeHttpServer {
 public:
  using Handler = std::function<FakeResponse(const FakeRequest&)>;
  explicit FakeHttpServer(Handler handler);
  ~FakeHttpServer();
  FakeHttpServer(const FakeHttpServer&) = delete;
  FakeHttpServer& operator=(const FakeHttpServer&) = delete;

  /// Returns http://127.0.0.1:PORT. The port never changes.
  std::string url() const { return "http://127.0.0.1:" + std::to_string(port_); }
  /// Skips the next `skip` requests, then applies `fault` to `count` requests, or to all if `count` is 0.
  void set_fault(HttpFault fault, int count = 0, int skip = 0);
  /// Delays the execution of each request.
  void set_delay(std::chrono::milliseconds delay);
  /// Closes every connection.
  void disconnect();
  int connections() const;  ///< accepted so far
  int requests() const;     ///< arrived so far

 private:
  struct Connection {
    UniqueFd fd;
    std::thread thread;
    bool done = false;
  };
  void accept_all();
  void serve(int fd);
  bool answer(int fd, FakeRequest& request);
  HttpFault take_fault();
  bool alive(int fd) const;

  const Handler handler_;
  UniqueFd listener_;
  UniqueFd stop_;
  int port_ = 0;
  mutable Mutex mutex_;
  bool stopping_ GUARDED_BY(mutex_) = false;
  HttpFault fault_ GUARDED_BY(mutex_) = HttpFault::none;
  int faults_left_ GUARDED_BY(mutex_) = 0;
  std::chrono::milliseconds delay_ GUARDED_BY(mutex_){0};
  int faults_later_ GUARDED_BY(mutex_) = 0;
  int requests_ GUARDED_BY(mutex_) = 0;
  int accepted_ GUARDED_BY(mutex_) = 0;
  std::list<Connection> connections_ GUARDED_BY(mutex_);
  std::thread acceptor_;
};

}  // namespace sluice::testing
