// The HTTP client for lease and object stores, other nodes and the command line. libcurl provides TLS and
// connection reuse.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/errors.h"
#include "net/tls/tls_context.h"

namespace sluice::net {

struct HttpClientOptions {
  std::string ca_file;    ///< PEM; empty selects the system's certificate authorities
  std::string cert_file;  ///< optional client certificate, PEM
  std::string key_file;
  std::shared_ptr<const TlsContext> tls;        ///< instead of the three files
  std::size_t max_body = std::size_t{1} << 20;  ///< bytes; a longer response is Errc::too_large
  bool use_proxy = true;                        ///< honour http_proxy and https_proxy, except for loopback
  std::string unix_socket;                      ///< if set, requests go there instead of to their URL's host

  // Limits for the phases of a request, in addition to its deadline.
  std::optional<Duration> connect_timeout;
  std::optional<Duration> response_timeout;  ///< from the end of the request to the start of the response
  std::optional<Duration> stall_timeout;     ///< without progress during an upload or a response
  /// If set, called after every three seconds without progress. False ends the request like a timeout.
  std::function<bool()> keep_waiting;
  /// If set, send() repeats a request on a new connection after this time without progress, and takes the
  /// first answer. The time grows with the body and with each repetition. The server may execute them all.
  std::optional<Duration> repeat_after;
};

struct HttpRequest {
  std::string method = "GET";
  std::string url;                   ///< http:// or https://
  std::vector<std::string> headers;  ///< "Name: value"; Content-Type defaults to application/json
  std::string body;
  int upload_fd = -1;    ///< a regular file to send instead of `body`
  int download_fd = -1;  ///< an empty regular file that receives the body of a 200 response
  /// Optional. Called with the bytes transferred from `upload_fd` or to `download_fd`; without either, with
  /// those of the response's body. `total` is 0 if unknown.
  std::function<void(std::uint64_t done, std::uint64_t total)> progress{};
  std::uint64_t upload_limit = 0;  ///< for the body, in bytes a second; 0: none
};

struct HttpResponse {
  int status = 0;
  std::map<std::string, std::string> headers;  ///< names in lower case
  std::string body;
};

/// Thread-safe. Calls block, and calls from different threads run concurrently.
class HttpClient {
 public:
  static Result<std::unique_ptr<HttpClient>> create(HttpClientOptions options);
  virtual ~HttpClient() = default;
  /// Any HTTP status is a success. After Errc::unavailable, Errc::deadline or Errc::cancelled the server may
  /// still have executed the request. The client follows no redirects. Without `repeat_after`, it retries
  /// only GET and HEAD.
  virtual Result<HttpResponse> send(const HttpRequest& request, MonotonicTime deadline) = 0;
  /// Passes each line of the response to `line` until it returns false, the response ends or the deadline
  /// passes; none of these is an error. A status other than 200 is Errc::unavailable.
  virtual Result<void> stream(const HttpRequest& request, MonotonicTime deadline,
                              const std::function<bool(std::string_view line)>& line) = 0;
  /// Fails pending and future calls with Errc::cancelled.
  virtual void cancel() = 0;
};

}  // namespace sluice::net
