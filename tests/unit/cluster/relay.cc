#include "tests/unit/cluster/relay.h"

#include <condition_variable>
#include <deque>
#include <future>
#include <mutex>
#include <thread>

#include "net/url/url.h"

namespace sluice::cluster {
namespace {

/// Passes the lines of a streaming response from one thread to another.
class PassedStream {
 public:
  PassedStream(std::unique_ptr<net::HttpClient> client, const net::HttpRequest& request,
               std::function<bool()> alive)
      : alive_(std::move(alive)), client_(std::move(client)) {
    thread_ = std::thread([this, request] {
      const auto ended = client_->stream(request, MonotonicTime::max(), [this](std::string_view line) {
        const std::lock_guard lock(mutex_);
        lines_.emplace_back(line);
        changed_.notify_one();
        return true;
      });
      const std::lock_guard lock(mutex_);
      ended_ = true;
      changed_.notify_one();
    });
  }
  ~PassedStream() {
    client_->cancel();
    thread_.join();
  }

  std::optional<std::string> next() {
    std::unique_lock lock(mutex_);
    while (lines_.empty()) {
      if (ended_ || !alive_()) return std::nullopt;
      changed_.wait_for(lock, std::chrono::milliseconds(5));
    }
    std::string line = lines_.front() + "\n";
    lines_.pop_front();
    return line;
  }

 private:
  const std::function<bool()> alive_;
  const std::unique_ptr<net::HttpClient> client_;
  std::mutex mutex_;
  std::condition_variable changed_;
  std::deque<std::string> lines_;
  bool ended_ = false;
  std::thread thread_;
};

}  // namespace

testing::FakeResponse relay(const testing::FakeRequest& request, const std::string& url, bool is_watch,
                            const net::HttpClientOptions& options) {
  net::HttpRequest passed{request.method, url + request.path, {}, request.body};
  char separator = '?';
  for (const auto& [name, value] : request.query)
    passed.url += std::exchange(separator, '&') + name + "=" + net::percent_encode(value);
  for (const auto& [name, value] : request.headers)
    if (name != "content-length" && name != "expect") passed.headers.push_back(name + ": " + value);
  auto client = net::HttpClient::create(options).value();
  if (is_watch) {
    const auto stream = std::make_shared<PassedStream>(std::move(client), passed, request.alive);
    return {200, "", {}, [stream] { return stream->next(); }};
  }
  auto pending = std::async(std::launch::async,
                            [&] { return client->send(passed, deadline_in(std::chrono::seconds(60))); });
  // Only a read may be abandoned: a write must take effect although its response is lost.
  while (pending.wait_for(std::chrono::milliseconds(5)) != std::future_status::ready)
    if (request.method == "GET" && !request.alive()) client->cancel();
  auto response = pending.get();
  if (response.has_error()) return {503, "", {}, {}};
  std::erase_if(response->headers,
                [](const auto& field) { return field.first != "etag" && field.first != "x-consul-index"; });
  return {response->status, response->body, response->headers, {}};
}

}  // namespace sluice::cluster
