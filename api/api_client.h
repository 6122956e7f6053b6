// Calls a node's HTTP API. The command line and elections use it.
#pragma once

#include <string>

#include "net/credentials.h"
#include "net/http_client.h"

namespace sluice {

struct ApiClientOptions {
  std::string url = "http://127.0.0.1:20202";
  net::Credentials credentials;
  int connect_timeout_ms = 5'000;
  int transfer_timeout_ms = 60'000;       ///< without progress
  int answer_timeout_ms = 6 * 3'600'000;  ///< until the response starts; a large export takes long
  /// If not 0, a slow request fails once the node does not answer a health probe within this time.
  int probe_timeout_ms = 0;
  /// If set, it is asked before each such probe, and can end the request.
  std::function<bool()> cancelled{};
  std::size_t max_response_bytes = 256u << 20;  ///< except for download()
  /// If set, a node with another name refuses the requests. It must need no percent-encoding.
  std::string instance{};
};

/// Thread-safe. Each call blocks and opens its own connection. `target` is a percent-encoded path with an
/// optional query. Any HTTP status is a success; a network failure or timeout is Errc::unavailable.
class ApiClient {
 public:
  using TransferProgress = decltype(net::HttpRequest::progress);

  explicit ApiClient(ApiClientOptions options) : options_(std::move(options)) {}

  Result<net::HttpResponse> get(const std::string& target) const { return send("GET", target); }
  Result<net::HttpResponse> post(const std::string& target) const { return send("POST", target); }
  Result<net::HttpResponse> remove(const std::string& target) const { return send("DELETE", target); }
  /// Sends the file at `path` as the body.
  Result<net::HttpResponse> post_file(const std::string& target, const std::string& path,
                                      TransferProgress progress = {}) const;
  /// Writes the body of a 200 response to the empty file `fd`.
  Result<net::HttpResponse> download(const std::string& target, int fd, TransferProgress progress = {}) const;

  const ApiClientOptions& options() const { return options_; }
  const std::string& url() const { return options_.url; }
  /// A client with the same credentials and limits for another node.
  ApiClient with_url(std::string other) const {
    ApiClientOptions options = options_;
    options.url = std::move(other);
    return ApiClient(std::move(options));
  }

 private:
  Result<net::HttpResponse> send(const char* method, const std::string& target,
                                 net::HttpRequest request = {}) const;
  ApiClientOptions options_;
};

/// Turns a status other than 200 into an Error with the node's message.
Result<net::HttpResponse> expect_ok(Result<net::HttpResponse> reply);

}  // namespace sluice
