#include "net/http_client.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <malloc.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <atomic>
#include <climits>
#include <thread>

#include "base/fd.h"
#include "tests/support/fake_http_server.h"
#include "tests/support/timing.h"

namespace sluice::net {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;
using testing::FakeHttpServer;
using testing::FakeRequest;
using testing::FakeResponse;
using ::testing::HasSubstr;
using testing::HttpFault;
using ::testing::Not;

MonotonicTime in(Duration time) {
  return std::chrono::steady_clock::now() + time;
}

/// Echoes the request.
FakeResponse echo(const FakeRequest& request) {
  FakeResponse response;
  response.body = request.method + " " + request.path + "\n" + request.body;
  for (const auto& [name, value] : request.headers) response.headers["Echo-" + name] = value;
  return response;
}

std::unique_ptr<HttpClient> make_client() {
  HttpClientOptions options;
  options.max_body = 10000;
  return *HttpClient::create(options);
}

class HttpClientTest : public ::testing::Test {
 protected:
  std::atomic<int> carried_out_ = 0;
  std::function<FakeResponse(const FakeRequest&)> handler_;
  FakeHttpServer server_{[this](const FakeRequest& request) {
    ++carried_out_;
    return handler_ ? handler_(request) : echo(request);
  }};
  std::unique_ptr<HttpClient> client_ = make_client();

  Result<HttpResponse> send(const std::string& method, const std::string& path, Duration time = seconds(20)) {
    HttpRequest request;
    request.method = method;
    request.url = server_.url() + path;
    return client_->send(request, in(time));
  }
};

TEST_F(HttpClientTest, SendsMethodHeadersAndBody) {
  HttpRequest request;
  request.method = "PUT";
  request.url = server_.url() + "/a/b?c=d";
  request.headers = {"X-Consul-Token: secret", "Content-Type: text/plain"};
  request.body = std::string("with\0zero", 9);
  const auto response = client_->send(request, in(seconds(20)));
  ASSERT_TRUE(response.has_value()) << response.error().message;
  EXPECT_EQ(response->status, 200);
  EXPECT_EQ(response->body, std::string("PUT /a/b\nwith\0zero", 18));
  EXPECT_EQ(response->headers.at("echo-x-consul-token"), "secret");
  EXPECT_EQ(response->headers.at("echo-content-type"), "text/plain");
}

TEST_F(HttpClientTest, EmptyBodiesAndEveryStatus) {
  for (const std::string method : {"GET", "POST", "PUT", "DELETE", "HEAD"}) {
    const auto response = send(method, "/x");
    ASSERT_TRUE(response.has_value()) << response.error().message;
    EXPECT_EQ(response->body, method == "HEAD" ? "" : method + " /x\n");
  }
  handler_ = [](const FakeRequest&) { return FakeResponse{302, "elsewhere", {{"Location", "/y"}}, {}}; };
  const auto response = send("GET", "/x");
  ASSERT_TRUE(response.has_value());
  EXPECT_EQ(response->status, 302) << "redirects are not followed";
  EXPECT_EQ(response->headers.at("location"), "/y");
}

TEST_F(HttpClientTest, ReusesConnections) {
  for (int i = 0; i < 20; ++i) ASSERT_TRUE(send("POST", "/").has_value());
  EXPECT_EQ(server_.connections(), 1);
}

TEST_F(HttpClientTest, ConnectionsAreNotInherited) {
  ASSERT_TRUE(send("GET", "/").has_value());
  const int port = std::stoi(server_.url().substr(server_.url().rfind(':') + 1));
  int found = 0;
  for (int fd = 0; fd < 1024; ++fd) {
    sockaddr_in peer{};
    socklen_t size = sizeof peer;
    if (::getpeername(fd, reinterpret_cast<sockaddr*>(&peer), &size) != 0 || ntohs(peer.sin_port) != port)
      continue;
    ++found;
    EXPECT_NE(::fcntl(fd, F_GETFD) & FD_CLOEXEC, 0);
  }
  EXPECT_EQ(found, 1);
}

TEST_F(HttpClientTest, RunsConcurrentRequests) {
  std::atomic<int> present = 0;
  handler_ = [&](const FakeRequest& request) {
    // Respond only after all requests have arrived.
    for (++present; present < 8 && request.alive();) std::this_thread::sleep_for(milliseconds(1));
    return echo(request);
  };
  std::vector<std::thread> threads;
  for (int i = 0; i < 8; ++i) {
    threads.emplace_back([this, i] {
      const auto response = send("GET", "/" + std::to_string(i));
      ASSERT_TRUE(response.has_value()) << response.error().message;
      EXPECT_EQ(response->body, "GET /" + std::to_string(i) + "\n");
    });
  }
  for (std::thread& thread : threads) thread.join();
}

TEST_F(HttpClientTest, ReturnsAtTheDeadline) {
  server_.set_fault(HttpFault::hang);
  const MonotonicTime begin = std::chrono::steady_clock::now();
  const auto response = send("GET", "/", milliseconds(100));
  ASSERT_TRUE(response.has_error());
  EXPECT_EQ(response.error().code, Errc::deadline);
  EXPECT_GE(std::chrono::steady_clock::now() - begin, milliseconds(100));
  EXPECT_ELAPSED_LT(std::chrono::steady_clock::now() - begin, seconds(10));
  const auto passed = send("GET", "/", milliseconds(-5));
  ASSERT_TRUE(passed.has_error());
  EXPECT_EQ(passed.error().code, Errc::deadline);
}

TEST_F(HttpClientTest, CancelAbortsCurrentAndFutureCalls) {
  std::atomic<int> arrived = 0;
  handler_ = [&](const FakeRequest& request) {
    for (++arrived; request.alive();) std::this_thread::sleep_for(milliseconds(1));
    return FakeResponse{};
  };
  std::vector<std::thread> threads;
  for (int i = 0; i < 4; ++i) {
    threads.emplace_back([this] {
      const auto response = send("POST", "/", std::chrono::hours(1));
      ASSERT_TRUE(response.has_error());
      EXPECT_EQ(response.error().code, Errc::cancelled);
    });
  }
  while (arrived < 4) std::this_thread::sleep_for(milliseconds(1));
  client_->cancel();
  for (std::thread& thread : threads) thread.join();
  const auto later = send("GET", "/");
  ASSERT_TRUE(later.has_error());
  EXPECT_EQ(later.error().code, Errc::cancelled);
}

TEST_F(HttpClientTest, ErrorsNameTheAddressWithoutItsSecrets) {
  server_.set_fault(HttpFault::refuse);
  HttpRequest request;
  request.url = "http://user:hidden@" + server_.url().substr(7) + "/v1/kv?token=hidden";
  for (const std::string method : {"GET", "POST"}) {
    request.method = method;
    const auto response = client_->send(request, in(seconds(20)));
    ASSERT_TRUE(response.has_error());
    EXPECT_EQ(response.error().code, Errc::unavailable);
    EXPECT_THAT(response.error().message, HasSubstr(server_.url() + "/v1/kv"));
    EXPECT_THAT(response.error().message, Not(HasSubstr("hidden")));
  }
  for (const std::string url : {"", "nonsense hidden", "ftp://hidden/", "file:///etc/hidden"}) {
    request.url = url;
    const auto response = client_->send(request, in(seconds(20)));
    ASSERT_TRUE(response.has_error());
    EXPECT_EQ(response.error().code, Errc::invalid_argument) << url;
    EXPECT_THAT(response.error().message, Not(HasSubstr("hidden")));
  }
}

TEST_F(HttpClientTest, ReportsConnectionFailure) {
  // A port that is bound but not listening.
  const UniqueFd port(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t size = sizeof address;
  ASSERT_EQ(::bind(port.get(), reinterpret_cast<sockaddr*>(&address), size), 0);
  ASSERT_EQ(::getsockname(port.get(), reinterpret_cast<sockaddr*>(&address), &size), 0);
  HttpRequest request;
  request.url = "http://127.0.0.1:" + std::to_string(ntohs(address.sin_port));
  const auto response = client_->send(request, in(seconds(20)));
  ASSERT_TRUE(response.has_error());
  EXPECT_EQ(response.error().code, Errc::unavailable);
  EXPECT_THAT(response.error().message, HasSubstr("no connection was made"));
}

// A kept connection that closes instead of answering looks like a stale one; libcurl alone would send the
// request again.
TEST_F(HttpClientTest, DoesNotRetryPossiblyExecutedWrite) {
  ASSERT_TRUE(send("POST", "/").has_value());
  carried_out_ = 0;
  server_.set_fault(HttpFault::lose_answer, 1);
  const auto lost = send("POST", "/");
  ASSERT_TRUE(lost.has_error());
  EXPECT_EQ(lost.error().code, Errc::unavailable);
  EXPECT_THAT(lost.error().message, Not(HasSubstr("no connection was made")));
  EXPECT_EQ(carried_out_, 1);

  ASSERT_TRUE(send("GET", "/").has_value());
  server_.set_fault(HttpFault::lose_answer, 1);
  EXPECT_TRUE(send("GET", "/").has_value()) << "reading again does no harm";
}

// The sanitizers do not see what libcurl reads.
class RepeatingHttpClientTest : public HttpClientTest {
 protected:
  RepeatingHttpClientTest() {
    HttpClientOptions options;
    options.repeat_after = milliseconds(20);
    client_ = *HttpClient::create(options);
  }
  /// Blocks a handler until the server has seen `count` requests.
  void await_requests(const FakeRequest& request, int count) const {
    while (request.alive() && server_.requests() < count) std::this_thread::sleep_for(milliseconds(1));
  }
  std::atomic<int> arrivals_ = 0;
};

TEST_F(RepeatingHttpClientTest, RepeatsUnansweredRequests) {
  for (const std::string method : {"GET", "PUT", "POST", "DELETE"}) {
    server_.set_fault(HttpFault::hang, 2);
    const HttpResponse response = send(method, "/a").value();
    EXPECT_EQ(response.status, 200);
    EXPECT_EQ(response.body, method + " /a\n");
  }
}

TEST_F(RepeatingHttpClientTest, RepeatsRequestWhoseResponseStalls) {
  handler_ = [this](const FakeRequest& request) {
    if (++arrivals_ > 1) return echo(request);
    FakeResponse response{200, "the beginning", {}, {}};
    response.more = [this, request] {
      await_requests(request, INT_MAX);
      return std::optional<std::string>();
    };
    return response;
  };
  EXPECT_EQ(send("GET", "/a").value().body, "GET /a\n");
}

TEST_F(RepeatingHttpClientTest, SlowAnswerToTheFirstRequestCounts) {
  handler_ = [this](const FakeRequest& request) {
    await_requests(request, ++arrivals_ == 1 ? 3 : INT_MAX);
    return echo(request);
  };
  EXPECT_EQ(send("PUT", "/a").value().status, 200);
}

TEST_F(RepeatingHttpClientTest, RefusedRepetitionDoesNotEndTheFirstRequest) {
  for (const auto& [method, status] : {std::pair("POST", 404), std::pair("PUT", 503)}) {
    FakeHttpServer server([this, refusal = status, began = arrivals_.load()](const FakeRequest& request) {
      if (++arrivals_ > began + 1) return FakeResponse{refusal, "", {}, {}};
      while (request.alive() && arrivals_ < began + 3) std::this_thread::sleep_for(milliseconds(1));
      return echo(request);
    });
    EXPECT_EQ(client_->send({method, server.url(), {}, {}}, in(seconds(20))).value().status, 200) << method;
  }
}

TEST_F(RepeatingHttpClientTest, RepetitionsEndAtTheTimeout) {
  HttpClientOptions options;
  options.repeat_after = milliseconds(20);
  options.response_timeout = milliseconds(200);
  client_ = *HttpClient::create(options);
  server_.set_fault(HttpFault::hang);
  EXPECT_EQ(send("GET", "/", std::chrono::hours(1)).error().code, Errc::deadline);
  EXPECT_LE(server_.requests(), 4);
}

TEST_F(RepeatingHttpClientTest, LargeBodyThatAProxyHasTakenIsNeitherRepeatedNorGivenUp) {
  HttpClientOptions options;
  options.repeat_after = milliseconds(20);
  options.response_timeout = milliseconds(500);
  client_ = *HttpClient::create(options);
  handler_ = [](const FakeRequest&) {
    std::this_thread::sleep_for(milliseconds(2500));  // it passes the body on
    return FakeResponse{200, "", {}, {}};
  };
  EXPECT_TRUE(client_->send({"PUT", server_.url(), {"Expect:"}, std::string(4 << 20, 'x')}, in(seconds(60)))
                  .has_value());
  EXPECT_EQ(server_.requests(), 1);
}

TEST_F(HttpClientTest, DoesNotReadTheStatusFromFreedMemory) {
  handler_ = [](const FakeRequest&) { return FakeResponse{412, "", {}, {}}; };
  ::mallopt(M_PERTURB, 0x55);
  const auto response = send("GET", "/");
  ::mallopt(M_PERTURB, 0);
  ASSERT_TRUE(response.has_value());
  EXPECT_EQ(response->status, 412);
}

TEST_F(HttpClientTest, RejectsOversizedResponses) {
  handler_ = [](const FakeRequest&) { return FakeResponse{200, std::string(10001, 'x'), {}, {}}; };
  const auto response = send("GET", "/");
  ASSERT_TRUE(response.has_error());
  EXPECT_EQ(response.error().code, Errc::too_large);
}

TEST_F(HttpClientTest, StreamDeliversLinesAsTheyArrive) {
  const auto seen = std::make_shared<std::atomic<int>>(0);  // the server's thread can outlive the test
  handler_ = [seen](const FakeRequest& request) {
    FakeResponse response;
    response.body = "one\r\ntw";
    response.more = [seen, &request, n = 0]() mutable -> std::optional<std::string> {
      // The rest is sent only when the first line has arrived.
      while (*seen == 0 && request.alive()) std::this_thread::sleep_for(milliseconds(1));
      if (++n == 1) return "o\n\nlast";
      return std::nullopt;
    };
    return response;
  };
  HttpRequest request;
  request.url = server_.url();
  std::vector<std::string> lines;
  const auto collect = [&](std::string_view line) {
    lines.emplace_back(line);
    ++*seen;
    return true;
  };
  const auto all = client_->stream(request, in(seconds(20)), collect);
  ASSERT_TRUE(all.has_value()) << all.error().message;
  EXPECT_THAT(lines, ::testing::ElementsAre("one", "two", "", "last"));

  lines.clear();
  EXPECT_TRUE(client_
                  ->stream(request, in(seconds(20)),
                           [&](std::string_view line) {
                             lines.emplace_back(line);
                             ++*seen;
                             return lines.size() < 2;
                           })
                  .has_value());
  EXPECT_EQ(lines.size(), 2U);
}

TEST_F(HttpClientTest, StreamEndsAtTheDeadlineAndOnErrors) {
  handler_ = [](const FakeRequest& request) {
    FakeResponse response;
    response.body = "one\n";
    response.more = [&request]() -> std::optional<std::string> {
      std::this_thread::sleep_for(milliseconds(1));
      return request.alive() ? std::optional<std::string>("") : std::nullopt;
    };
    return response;
  };
  HttpRequest request;
  request.url = server_.url();
  EXPECT_TRUE(
      client_->stream(request, in(milliseconds(100)), [](std::string_view) { return true; }).has_value());

  handler_ = [](const FakeRequest&) { return FakeResponse{410, "gone\n", {}, {}}; };
  const auto refused = client_->stream(request, in(seconds(20)), [](std::string_view) {
    ADD_FAILURE() << "an error is no line";
    return true;
  });
  ASSERT_TRUE(refused.has_error());
  EXPECT_EQ(refused.error().code, Errc::unavailable);
  EXPECT_THAT(refused.error().message, HasSubstr("410: gone"));

  handler_ = nullptr;
  server_.set_fault(HttpFault::refuse);
  const auto away = client_->stream(request, in(seconds(20)), [](std::string_view) { return true; });
  ASSERT_TRUE(away.has_error());
  EXPECT_EQ(away.error().code, Errc::unavailable);
}

}  // namespace
}  // namespace sluice::net
