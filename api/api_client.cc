#include "api/api_client.h"

#include <fcntl.h>
#include <sys/stat.h>

#include "base/fd.h"
#include "net/json_text.h"
#include "net/url/url.h"

namespace sluice {

Result<net::HttpResponse> ApiClient::send(const char* method, const std::string& target,
                                          net::HttpRequest request) const {
  using std::chrono::milliseconds;
  net::HttpClientOptions http;
  http.unix_socket = net::unix_socket_of(options_.url);
  TRY_ASSIGN(
      const net::HostPort node,
      net::node_address(http.unix_socket.empty() ? options_.url : "http://localhost", options_.credentials));
  http.max_body = options_.max_response_bytes;
  http.use_proxy = false;
  const auto tls = options_.credentials.tls_for(options_.url);
  http.tls = tls;
  http.connect_timeout = milliseconds(options_.connect_timeout_ms);
  http.response_timeout = milliseconds(options_.answer_timeout_ms);
  http.stall_timeout = milliseconds(options_.transfer_timeout_ms);
  if (options_.probe_timeout_ms != 0) {
    http.keep_waiting = [this] {
      if (options_.cancelled && options_.cancelled()) return false;
      ApiClientOptions probe = options_;
      probe.answer_timeout_ms = options_.probe_timeout_ms;
      probe.probe_timeout_ms = 0;
      return ApiClient(std::move(probe)).get("/v1/health").has_value();
    };
  }
  TRY_ASSIGN(const auto client, net::HttpClient::create(std::move(http)));

  request.method = method;
  request.url = (tls ? "https://" : "http://") + node.to_string() + target;
  if (!options_.instance.empty())
    request.url += (target.find('?') == std::string::npos ? "?instance=" : "&instance=") + options_.instance;
  request.headers.emplace_back("User-Agent: sluice/" SLUICE_VERSION);
  request.headers.emplace_back("Connection: close");
  if (const std::string& token = options_.credentials.token; !token.empty())
    request.headers.push_back("Authorization: Bearer " + token);
  auto response = client->send(request, MonotonicTime::max());
  if (response.has_error() && !net::unix_socket_of(options_.url).empty() &&
      response.error().code != Errc::too_large)
    return make_error(Errc::unavailable, "no node answers at " + options_.url);
  if (response.has_error() && response.error().code == Errc::deadline)
    return make_error(Errc::unavailable,
                      response.error().message + "; the node may be frozen or still starting");
  return response;
}

Result<net::HttpResponse> ApiClient::post_file(const std::string& target, const std::string& path,
                                               TransferProgress progress) const {
  const UniqueFd file(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (!file) return errno_error("open " + path, errno);
  struct stat st{};
  if (::fstat(file.get(), &st) != 0) return errno_error("stat " + path, errno);
  if (!S_ISREG(st.st_mode)) return make_error(Errc::invalid_argument, path + " is not a file");
  net::HttpRequest request;
  request.upload_fd = file.get();
  request.progress = std::move(progress);
  // Expect lets the node reject the request before the file is sent.
  request.headers = {"Content-Type: application/octet-stream", "Expect: 100-continue"};
  return send("POST", target, std::move(request));
}

Result<net::HttpResponse> ApiClient::download(const std::string& target, int fd,
                                              TransferProgress progress) const {
  net::HttpRequest request;
  request.download_fd = fd;
  request.progress = std::move(progress);
  return send("GET", target, std::move(request));
}

Result<net::HttpResponse> expect_ok(Result<net::HttpResponse> reply) {
  if (reply.has_error() || reply->status == 200) return reply;
  const boost::json::value body = net::parse_json(reply->body);
  std::string message = net::json_text(body, "/message");
  if (message.empty()) message = "the node answered with status " + std::to_string(reply->status);
  const bool is_in_use = net::json_text(body, "/code") == errc_name(Errc::in_use);
  Errc code = Errc::internal;
  if (reply->status == 400) code = Errc::invalid_argument;
  if (reply->status == 404) code = Errc::not_found;
  if (reply->status == 409) code = is_in_use ? Errc::in_use : Errc::exists;
  if (reply->status == 422) code = Errc::corrupt;
  if (reply->status == 503) code = Errc::unavailable;
  return make_error(code, message);
}

}  // namespace sluice
