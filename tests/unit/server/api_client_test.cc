#include "api/api_client.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <stdlib.h>
#include <unistd.h>

#include <filesystem>

#include "net/http_server.h"

namespace sluice::server {
namespace {

using ::testing::HasSubstr;

class Echo final : public net::HttpHandler {
 public:
  net::Route route(const net::ServerRequest& request) override {
    if (request.path[0] == "refuse")
      return {net::RouteKind::reply, net::error_response(409, "exists", "it is there already")};
    return {request.path[0] == "upload" ? net::RouteKind::upload : net::RouteKind::quick, {}, handle};
  }
  static net::ServerResponse handle(const net::ServerRequest& request) {
    net::ServerResponse response;
    response.headers["Sluice-Txid"] = "7";
    response.body = request.method + " " + request.authorization;
    if (!request.upload_path.empty()) {
      response.body += std::to_string(std::filesystem::file_size(request.upload_path));
    }
    return response;
  }
};

class ApiClientTest : public ::testing::Test {
 protected:
  void SetUp() override {
    std::string dir = std::filesystem::temp_directory_path() / "sluice-client-XXXXXX";
    ASSERT_NE(::mkdtemp(dir.data()), nullptr);
    dir_ = dir;
    net::HttpServerOptions options;
    options.listen = {"127.0.0.1", 0};
    options.upload_dir = dir_;
    server_ = std::move(*net::HttpServer::bind(options));
    server_->serve(echo_);
    options_.url = "http://127.0.0.1:" + std::to_string(server_->port());
  }
  void TearDown() override {
    server_.reset();
    std::filesystem::remove_all(dir_);
  }
  std::string dir_;
  Echo echo_;
  std::unique_ptr<net::HttpServer> server_;
  ApiClientOptions options_;
};

TEST_F(ApiClientTest, GetsAndSendsTheToken) {
  options_.credentials.token = "abc";
  const auto reply = ApiClient(options_).get("/x");
  ASSERT_TRUE(reply) << reply.error().message;
  EXPECT_EQ(reply->status, 200);
  EXPECT_EQ(reply->body, "GET Bearer abc");
  EXPECT_EQ(reply->headers.at("sluice-txid"), "7");
}

TEST_F(ApiClientTest, UploadsAFile) {
  const std::string path = dir_ + "/big";
  {
    UniqueFd fd(::open(path.c_str(), O_WRONLY | O_CREAT, 0600));
    ASSERT_EQ(::ftruncate(fd.get(), 3'000'000), 0);
  }
  const auto reply = ApiClient(options_).post_file("/upload", path);
  ASSERT_TRUE(reply) << reply.error().message;
  EXPECT_EQ(reply->body, "POST 3000000");
}

TEST_F(ApiClientTest, DownloadsIntoAFile) {
  const UniqueFd fd(::open((dir_ + "/out").c_str(), O_RDWR | O_CREAT, 0600));
  const auto reply = ApiClient(options_).download("/x", fd.get());
  ASSERT_TRUE(reply) << reply.error().message;
  EXPECT_EQ(reply->body, "");
  EXPECT_EQ(std::filesystem::file_size(dir_ + "/out"), 4u);
}

TEST_F(ApiClientTest, ExpectOkReturnsServerMessage) {
  const auto reply = expect_ok(ApiClient(options_).get("/refuse"));
  ASSERT_TRUE(reply.has_error());
  EXPECT_EQ(reply.error().code, Errc::exists);
  EXPECT_EQ(reply.error().message, "it is there already");
}

TEST_F(ApiClientTest, ReportsUnreachableServer) {
  server_.reset();
  const auto reply = ApiClient(options_).get("/x");
  ASSERT_TRUE(reply.has_error());
  EXPECT_EQ(reply.error().code, Errc::unavailable);
  EXPECT_THAT(reply.error().message, HasSubstr(options_.url));
}

TEST_F(ApiClientTest, RejectedUploadReturnsTheServersMessage) {
  const UniqueFd fd(::open((dir_ + "/big").c_str(), O_WRONLY | O_CREAT, 0600));
  ASSERT_EQ(::ftruncate(fd.get(), 300'000'000), 0);
  EXPECT_EQ(expect_ok(ApiClient(options_).post_file("/refuse", dir_ + "/big")).error().code, Errc::exists);
}

TEST_F(ApiClientTest, DownloadReportsAFullDisk) {
  const UniqueFd full(::open("/dev/full", O_WRONLY));
  EXPECT_EQ(ApiClient(options_).download("/x", full.get()).error().code, Errc::no_space);
}

TEST_F(ApiClientTest, SilentNodeTimesOut) {
  net::HttpServerOptions options;
  options.listen = {"127.0.0.1", 0};
  const auto silent = net::HttpServer::bind(options).value();  // listens, but never serves
  options_.url = "http://127.0.0.1:" + std::to_string(silent->port());
  options_.answer_timeout_ms = 50;
  const Error error = ApiClient(options_).post("/x").error();
  EXPECT_EQ(error.code, Errc::unavailable);
  EXPECT_THAT(error.message, HasSubstr("did not answer in time"));
}

}  // namespace
}  // namespace sluice::server
