#include "net/http_server.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/socket.h>

#include <filesystem>
#include <fstream>
#include <future>
#include <vector>

#include "base/mutex.h"
#include "net/stream.h"
#include "tests/support/wait.h"

namespace sluice::net {
namespace {

using ::testing::HasSubstr;
using ::testing::StartsWith;

// A feed whose output the test supplies.
class FakeFeed final : public HttpFeed {
 public:
  void start(std::function<void()> wake) override {
    MutexLock lock(mutex_);
    wake_ = std::move(wake);
  }
  std::optional<std::string> read() override {
    MutexLock lock(mutex_);
    if (ended_ && text_.empty()) return std::nullopt;
    return std::exchange(text_, {});
  }
  void say(const std::string& text, bool end = false) {
    std::function<void()> wake;
    {
      MutexLock lock(mutex_);
      text_ += text;
      ended_ = end;
      wake = wake_;
    }
    if (wake) wake();
  }

 private:
  Mutex mutex_;
  std::function<void()> wake_ GUARDED_BY(mutex_);
  std::string text_ GUARDED_BY(mutex_);
  bool ended_ GUARDED_BY(mutex_) = false;
};

class FakeHandler final : public HttpHandler {
 public:
  Route route(const ServerRequest& request) override {
    if (request.path.size() != 1) return {RouteKind::reply, error_response(404, "not found", "nothing here")};
    const std::string& name = request.path[0];
    if (name == "throw-in-route") throw std::runtime_error("a bug");
    Route route{RouteKind::quick, {}, [this](const ServerRequest& complete) { return handle(complete); }};
    if (name == "upload") route.kind = RouteKind::upload;
    if (name == "slow" || name == "endless") route.kind = RouteKind::slow;
    if (name == "probe") route.kind = RouteKind::probe;
    if (name == "control") route.kind = RouteKind::control;
    if (name == "up") {
      route.kind = RouteKind::reply;
      route.response.upgrade = [this](Transport t) { handed_over.set_value(make_stream(std::move(t))); };
    }
    route.is_still_allowed = [this, is_revocable = request.query.contains("revocable")] {
      return !is_revocable || !is_revoked;
    };
    if (request.query.contains("counted"))
      route.handle = [counted = counted](const ServerRequest&) { return ServerResponse{}; };
    return route;
  }
  ServerResponse handle(const ServerRequest& request) {
    if (request.path[0] == "throw") throw std::runtime_error("a bug");
    if (request.path[0] == "endless") {
      ++endless;
      EXPECT_TRUE(test::eventually(request.cancelled));
      --endless;
    }
    ServerResponse response;
    response.body = request.method + " " + request.path[0];
    for (const auto& [key, value] : request.query) response.body += " " + key + "=" + value;
    if (!request.upload_path.empty()) {
      std::ifstream in(request.upload_path);
      std::string content((std::istreambuf_iterator<char>(in)), {});
      response.body += " " + std::to_string(content.size()) + ":" + content.substr(0, 5);
      uploaded = request.upload_path;
    }
    if (request.path[0] == "slow" || request.path[0] == "stalled") slow_may_end.wait();
    if (request.peer.local_user) response.body += " user " + std::to_string(*request.peer.local_user);
    if (request.path[0] == "feed") response.feed = feed;
    if (request.path[0] == "stream") {
      response.stream = HttpStream{1 << 20, [](std::uint64_t offset, ByteSpan out) -> Result<void> {
                                     for (std::size_t i = 0; i < out.size(); ++i)
                                       out[i] = static_cast<std::byte>((offset + i) % 251);
                                     return {};
                                   }};
    }
    return response;
  }
  std::string uploaded;
  std::atomic<int> endless{0};  ///< running handlers that end only when they are cancelled
  std::atomic<bool> is_revoked{false};
  const std::shared_ptr<int> counted = std::make_shared<int>();  ///< shared by the requests with ?counted
  std::shared_ptr<FakeFeed> feed = std::make_shared<FakeFeed>();
  std::promise<std::unique_ptr<Stream>> handed_over;
  std::promise<void> end_slow;
  const std::shared_future<void> slow_may_end = end_slow.get_future().share();
};

class HttpServerTest : public ::testing::Test {
 protected:
  void SetUp() override {
    std::string dir = std::filesystem::temp_directory_path() / "sluice-http-XXXXXX";
    ASSERT_NE(::mkdtemp(dir.data()), nullptr);
    dir_ = dir;
    start({});
  }
  void TearDown() override {
    server_.reset();
    std::filesystem::remove_all(dir_);
  }
  void start(HttpServerOptions options) {
    options.listen = {"127.0.0.1", 0};
    options.upload_dir = dir_;
    auto server = HttpServer::bind(std::move(options));
    ASSERT_TRUE(server) << server.error().message;
    server_ = std::move(*server);
    server_->serve(handler_);
  }

  UniqueFd connect() {
    UniqueFd fd(::socket(AF_INET, SOCK_STREAM, 0));
    sockaddr_in address{};
    address.sin_family = AF_INET;
    address.sin_port = htons(server_->port());
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    EXPECT_EQ(::connect(fd.get(), reinterpret_cast<sockaddr*>(&address), sizeof address), 0);
    return fd;
  }
  static void send_text(int fd, std::string_view text) {
    ASSERT_EQ(::send(fd, text.data(), text.size(), MSG_NOSIGNAL), static_cast<ssize_t>(text.size()));
  }
  // Reads until `stop` is in it, the peer closes, or 10 s pass.
  static std::string receive(int fd, const std::string& stop = "") {
    std::string text;
    for (;;) {
      pollfd wait{fd, POLLIN, 0};
      if (::poll(&wait, 1, 10'000) <= 0) return text + "<timeout>";
      char buffer[4096];
      const ssize_t n = ::recv(fd, buffer, sizeof buffer, 0);
      if (n <= 0) return text;
      text.append(buffer, static_cast<std::size_t>(n));
      if (!stop.empty() && text.find(stop) != std::string::npos) return text;
    }
  }
  std::string ask(std::string_view request) {
    const UniqueFd fd = connect();
    send_text(fd.get(), request);
    return receive(fd.get());
  }

  std::string dir_;
  FakeHandler handler_;
  std::unique_ptr<HttpServer> server_;
};

TEST_F(HttpServerTest, AnswersAndDecodesPathAndQuery) {
  const std::string reply = ask("GET /a%2Fb?x=1%202&y HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n");
  EXPECT_THAT(reply, StartsWith("HTTP/1.1 200 OK"));
  EXPECT_THAT(reply, HasSubstr("GET a/b x=1 2 y="));
}

TEST_F(HttpServerTest, KeepsTheConnectionAlive) {
  const UniqueFd fd = connect();
  send_text(fd.get(), "GET /one HTTP/1.1\r\nHost: h\r\n\r\n");
  EXPECT_THAT(receive(fd.get(), "GET one"), HasSubstr("200 OK"));
  send_text(fd.get(), "GET /two HTTP/1.1\r\nHost: h\r\n\r\n");
  EXPECT_THAT(receive(fd.get(), "GET two"), HasSubstr("200 OK"));
}

TEST_F(HttpServerTest, FeedSendsEventsAsTheyArrive) {
  const UniqueFd fd = connect();
  handler_.feed->say("one\n");
  send_text(fd.get(), "GET /feed HTTP/1.1\r\nHost: h\r\n\r\n");
  EXPECT_THAT(receive(fd.get(), "one\n"), HasSubstr("Transfer-Encoding: chunked"));
  for (int i = 0; i < 50; ++i) {
    const std::string line = "line " + std::to_string(i) + "\n";
    handler_.feed->say(line);
    EXPECT_THAT(receive(fd.get(), line), HasSubstr(line));
  }
  handler_.feed->say("last\n", true);
  EXPECT_THAT(receive(fd.get()), HasSubstr("last\n\r\n0\r\n\r\n"));
}

TEST_F(HttpServerTest, IdleFeedSendsKeepalives) {
  server_.reset();
  HttpServerOptions options;
  options.feed_beat_ms = 20;
  start(options);
  const UniqueFd fd = connect();
  send_text(fd.get(), "GET /feed HTTP/1.1\r\nHost: h\r\n\r\n");
  EXPECT_THAT(receive(fd.get(), "1\r\n\n\r\n1\r\n\n\r\n"), HasSubstr("1\r\n\n\r\n"));
  server_->stop();  // with a feed open
}

TEST_F(HttpServerTest, ProbesAndControlRequestsDoNotWaitForFileIo) {
  std::vector<UniqueFd> blocked;
  for (int i = 0; i < 20; ++i) {
    blocked.push_back(connect());
    send_text(blocked.back().get(),
              i % 2 == 0 ? "GET /slow HTTP/1.0\r\n\r\n" : "GET /stalled HTTP/1.0\r\n\r\n");
  }
  EXPECT_THAT(ask("GET /probe HTTP/1.0\r\n\r\n"), HasSubstr("GET probe"));
  EXPECT_THAT(ask("GET /control HTTP/1.0\r\n\r\n"), HasSubstr("GET control"));
  handler_.end_slow.set_value();
  for (const UniqueFd& fd : blocked) EXPECT_THAT(receive(fd.get()), HasSubstr("200 OK"));
}

TEST_F(HttpServerTest, RunningRequestIsCancelledWhenItsClientLeaves) {
  UniqueFd fd = connect();
  send_text(fd.get(), "GET /endless HTTP/1.1\r\nHost: h\r\n\r\n");
  ASSERT_TRUE(test::eventually([&] { return handler_.endless == 1; }));
  send_text(fd.get(), "GET /pipelined HT");
  fd.reset();
  EXPECT_TRUE(test::eventually([&] { return handler_.endless == 0; }));
}

// Otherwise a stalled disk would let abandoned requests fill the memory.
TEST_F(HttpServerTest, WaitingRequestIsForgottenWhenItsClientLeaves) {
  std::vector<UniqueFd> running;
  for (int i = 0; i < 3; ++i) {
    running.push_back(connect());
    send_text(running.back().get(), "GET /endless HTTP/1.0\r\n\r\n");
  }
  ASSERT_TRUE(test::eventually([&] { return handler_.endless == 3; }));
  UniqueFd waiting = connect();
  send_text(waiting.get(), "GET /slow?counted HTTP/1.0\r\n\r\n");
  ASSERT_TRUE(test::eventually([&] { return handler_.counted.use_count() > 1; }));
  waiting.reset();
  EXPECT_TRUE(test::eventually([&] { return handler_.counted.use_count() == 1; }));
  EXPECT_EQ(handler_.endless, 3);
}

TEST_F(HttpServerTest, FeedEndsWhenItsClientLeavesOrTheServerStops) {
  server_.reset();
  HttpServerOptions options;
  options.feed_beat_ms = 3'600'000;
  start(options);
  for (const bool client_leaves : {true, false}) {
    UniqueFd fd = connect();
    send_text(fd.get(), "GET /feed HTTP/1.1\r\nHost: h\r\n\r\n");
    EXPECT_THAT(receive(fd.get(), "\r\n\r\n"), HasSubstr("200 OK"));
    if (client_leaves) {
      fd.reset();
      EXPECT_TRUE(test::eventually([&] { return handler_.feed.use_count() == 1; }));
    } else {
      server_->stop();
      EXPECT_EQ(handler_.feed.use_count(), 1) << "the objects that a feed uses may be destroyed next";
    }
  }
}

TEST_F(HttpServerTest, ExceptionGets500) {
  EXPECT_THAT(ask("GET /throw HTTP/1.0\r\n\r\n"), StartsWith("HTTP/1.1 500"));
  EXPECT_THAT(ask("GET /throw-in-route HTTP/1.0\r\n\r\n"), StartsWith("HTTP/1.1 500"));
}

TEST_F(HttpServerTest, EndlessChunkHeaderOrTrailerGets400) {
  for (const std::string start : {"1;", "1\r\na\r\n0\r\nTrailer: "}) {
    const std::string head = " HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n" + start;
    EXPECT_THAT(ask("GET /probe" + head + std::string(70'000, 'a')), StartsWith("HTTP/1.1 400"));
    EXPECT_THAT(ask("POST /upload" + head + std::string(70'000, 'a')), StartsWith("HTTP/1.1 400"));
  }
}

TEST_F(HttpServerTest, RecheckEndsOnlyTheConnectionsThatLostTheirRights) {
  const UniqueFd upgraded = connect();
  send_text(upgraded.get(),
            "GET /up?revocable HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: sluice\r\n\r\n");
  const auto stream = handler_.handed_over.get_future().get();
  const UniqueFd running = connect();
  send_text(running.get(), "GET /endless?revocable HTTP/1.0\r\n\r\n");
  const UniqueFd other = connect();
  send_text(other.get(), "GET /feed HTTP/1.1\r\nHost: h\r\n\r\n");
  EXPECT_THAT(receive(other.get(), "\r\n\r\n"), HasSubstr("200 OK"));
  ASSERT_TRUE(test::eventually([&] { return handler_.endless == 1; }));
  handler_.is_revoked = true;
  server_->recheck_access();
  EXPECT_THAT(receive(upgraded.get()), ::testing::EndsWith("\r\n\r\n"));
  EXPECT_EQ(receive(running.get()), "");
  EXPECT_TRUE(test::eventually([&] { return handler_.endless == 0; }));
  handler_.feed->say("still open");
  EXPECT_THAT(receive(other.get(), "open"), HasSubstr("still open"));
}

TEST_F(HttpServerTest, HeadHasNoBody) {
  const std::string reply = ask("HEAD /abc HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n");
  EXPECT_THAT(reply, HasSubstr("Content-Length: 7"));
  EXPECT_TRUE(reply.ends_with("\r\n\r\n"));
}

TEST_F(HttpServerTest, GarbageGets400AndClose) {
  EXPECT_THAT(ask("\x16\x03\x01 this is not HTTP\r\n\r\n"), StartsWith("HTTP/1.1 400"));
  EXPECT_THAT(ask(std::string(100, '\0') + "\r\n\r\n"), StartsWith("HTTP/1.1 400"));
}

TEST_F(HttpServerTest, OversizedHeaderGets431) {
  EXPECT_THAT(ask("GET /a HTTP/1.1\r\nX: " + std::string(17'000, 'x')), StartsWith("HTTP/1.1 431"));
}

TEST_F(HttpServerTest, OversizedBodyGets413) {
  EXPECT_THAT(ask("POST /a HTTP/1.1\r\nHost: h\r\nContent-Length: 70000\r\n\r\n"),
              StartsWith("HTTP/1.1 413"));
}

TEST_F(HttpServerTest, BadTargetGets400) {
  EXPECT_THAT(ask("GET /%zz HTTP/1.1\r\nHost: h\r\n\r\n"), StartsWith("HTTP/1.1 400"));
}

TEST_F(HttpServerTest, UnknownAddressGetsJson404) {
  const std::string reply = ask("GET /a/b HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n");
  EXPECT_THAT(reply, StartsWith("HTTP/1.1 404"));
  EXPECT_THAT(reply, HasSubstr(R"({"code":"not found","message":"nothing here"})"));
}

TEST_F(HttpServerTest, SlowHeaderTimesOut) {
  server_.reset();
  HttpServerOptions options;
  options.header_timeout_ms = 50;
  start(options);
  const UniqueFd fd = connect();
  send_text(fd.get(), "GET /a HT");
  EXPECT_EQ(receive(fd.get()), "");
}

TEST_F(HttpServerTest, UploadUsesTemporaryFile) {
  std::string body(1'000'000, 'b');
  body.replace(0, 5, "begin");
  const std::string reply =
      ask("POST /upload HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: 1000000\r\n\r\n" + body);
  EXPECT_THAT(reply, HasSubstr("POST upload 1000000:begin"));
  EXPECT_THAT(handler_.uploaded, StartsWith(dir_));
  EXPECT_TRUE(std::filesystem::is_empty(dir_));
}

TEST_F(HttpServerTest, ChunkedUploadWithExpect) {
  const UniqueFd fd = connect();
  send_text(fd.get(),
            "POST /upload HTTP/1.1\r\nHost: h\r\nConnection: close\r\nExpect: "
            "100-continue\r\nTransfer-Encoding: chunked\r\n\r\n");
  EXPECT_THAT(receive(fd.get(), "\r\n\r\n"), StartsWith("HTTP/1.1 100 Continue"));
  send_text(fd.get(), "5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n");
  EXPECT_THAT(receive(fd.get()), HasSubstr("POST upload 11:hello"));
}

TEST_F(HttpServerTest, AbortedUploadLeavesNoFile) {
  {
    const UniqueFd fd = connect();
    send_text(fd.get(), "POST /upload HTTP/1.1\r\nHost: h\r\nContent-Length: 1000\r\n\r\nabc");
    ::shutdown(fd.get(), SHUT_WR);
    EXPECT_EQ(receive(fd.get()), "");
  }
  server_->stop();
  EXPECT_TRUE(std::filesystem::is_empty(dir_));
}

TEST_F(HttpServerTest, StreamsLargeBodies) {
  const std::string reply = ask("GET /stream HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n");
  const std::size_t body = reply.find("\r\n\r\n") + 4;
  ASSERT_EQ(reply.size() - body, 1u << 20);
  for (std::size_t i = 0; i < (1u << 20); i += 4099) {
    ASSERT_EQ(static_cast<unsigned char>(reply[body + i]), i % 251);
  }
}

TEST_F(HttpServerTest, HandsUpgradedConnectionsOverWithEarlyBytes) {
  const UniqueFd fd = connect();
  send_text(fd.get(), "GET /up HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: sluice\r\n\r\nearly");
  EventLoop loop("owner");
  const auto stream = handler_.handed_over.get_future().get();
  EXPECT_THAT(receive(fd.get(), "\r\n\r\n"), StartsWith("HTTP/1.1 101"));
  Bytes buffer(16);
  std::promise<std::size_t> received;
  const ByteView reply[] = {as_bytes("from the new owner")};
  loop.run([&] {
    stream->attach(loop);
    stream->read_some(buffer, [&](Result<std::size_t> bytes) { received.set_value(bytes.value()); });
    stream->write(reply, [] {}, [](const Result<std::size_t>& bytes) { EXPECT_TRUE(bytes); });
  });
  buffer.resize(received.get_future().get());
  loop.stop();
  EXPECT_EQ(as_text(buffer), "early");
  EXPECT_THAT(receive(fd.get(), "owner"), HasSubstr("from the new owner"));
}

TEST_F(HttpServerTest, UpgradeAddressWithoutUpgradeGets426) {
  EXPECT_THAT(ask("GET /up HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"), StartsWith("HTTP/1.1 426"));
}

TEST_F(HttpServerTest, NewConnectionReplacesAnIdleOneButNotABusyOne) {
  server_.reset();
  HttpServerOptions options;
  options.max_connections = 1;
  start(options);
  const UniqueFd idle = connect();
  const UniqueFd busy = connect();
  send_text(busy.get(), "GET /feed HTTP/1.1\r\nHost: h\r\n\r\n");
  EXPECT_THAT(receive(busy.get(), "\r\n\r\n"), HasSubstr("200 OK"));
  EXPECT_EQ(receive(idle.get()), "");
  const UniqueFd refused = connect();
  EXPECT_EQ(receive(refused.get()), "");
  handler_.feed->say("still open");
  EXPECT_THAT(receive(busy.get(), "open"), HasSubstr("still open"));
}

TEST_F(HttpServerTest, IdentifiesTheUserOfALoopbackClient) {
  server_.reset();
  HttpServerOptions options;
  options.identifies_local_users = true;
  start(options);
  EXPECT_THAT(ask("GET /me HTTP/1.0\r\n\r\n"), HasSubstr("GET me user " + std::to_string(::geteuid())));
}

TEST_F(HttpServerTest, PortConflictErrorNamesThePort) {
  HttpServerOptions options;
  options.listen = {"127.0.0.1", server_->port()};
  const auto second = HttpServer::bind(options);
  ASSERT_TRUE(second.has_error());
  EXPECT_EQ(second.error().code, Errc::in_use);
  EXPECT_THAT(second.error().message, HasSubstr("127.0.0.1:" + std::to_string(server_->port())));
}

// At boot, the address may appear later. A service manager would not retry after a configuration error.
TEST_F(HttpServerTest, NonlocalAddressIsUnavailable) {
  HttpServerOptions options;
  options.listen = {"192.0.2.1", 1};  // reserved for documentation
  const auto bound = HttpServer::bind(options);
  ASSERT_TRUE(bound.has_error());
  EXPECT_EQ(bound.error().code, Errc::unavailable);
  EXPECT_THAT(bound.error().message, HasSubstr("192.0.2.1:1"));
}

TEST_F(HttpServerTest, StopsWithConnectionsOpen) {
  const UniqueFd fd = connect();
  send_text(fd.get(), "GET /one HTTP/1.1\r\nHost: h\r\n\r\n");
  EXPECT_THAT(receive(fd.get(), "GET one"), HasSubstr("200 OK"));
  server_.reset();
  EXPECT_EQ(receive(fd.get()), "");
}

}  // namespace
}  // namespace sluice::net
