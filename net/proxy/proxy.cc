#include "net/proxy.h"

#include <random>
#include <set>
#include <thread>

#include "base/log.h"
#include "net/proxy/client_session.h"
#include "net/socket/listener.h"

namespace sluice::net {
namespace {

class ProxyImpl final : public Proxy {
 public:
  ProxyImpl(ProxyOptions options, std::string spool_dir)
      : options_(std::move(options)), spool_{std::move(spool_dir)} {}
  ~ProxyImpl() override { stop(); }

  Result<void> listen() {
    Result<void> bound;
    loop_.run([&] { bound = listener_.bind(options_.listen, "--proxy-listen"); });
    return bound;
  }

  void serve(ProxyNode& node) override {
    loop_.run([&] {
      router_.emplace(loop_, options_, node, connector_, barrier_);
      context_.emplace(Exchange::Context{loop_, options_, node, connector_, *router_, spool_, id_});
      listener_.start(
          [this](tcp::socket socket) { return serve_client(Socket(std::move(socket)), {}, clients_); });
    });
  }

  std::uint16_t port() const override { return listener_.port(); }

  void accept_tunnel(Transport transport, bool is_member) override {
    loop_.post([this, is_member, tunnel = std::make_shared<Transport>(std::move(transport))] {
      if (!router_) return;
      Socket socket(loop_.context(), *tunnel);
      ConnectionTable& table = is_member ? member_tunnels_ : other_tunnels_;
      spawn(loop_.context(), serve_client(std::move(socket), std::move(tunnel->unread), table));
    });
  }

  void node_changed() override {
    loop_.post([this] {
      if (router_) router_->wake();
    });
  }

  void pause_writes(MonotonicTime deadline) override {
    if (const std::size_t running = barrier_.close(deadline); running != 0)
      LOG_WARN("proxy: the application is still executing {} writes, which may fail", running);
  }

  void resume_writes() override {
    barrier_.open();
    node_changed();
  }

  ProxyStatus status() const override {
    return {{{"local", counts_.local},
             {"forwarded", counts_.forwarded},
             {"replayed", counts_.replayed},
             {"rejected", counts_.rejected},
             {"failed", counts_.failed}},
            counts_.waiting,
            counts_.waits.counts(),
            connector_.application_failure()};
  }

  void stop() override {
    constexpr auto kGrace = std::chrono::seconds(3);
    if (stopped_.exchange(true)) return;
    loop_.run([this] {
      listener_.close();
      if (router_) router_->stop();
      for (ClientSession* tunnel : tunnels_) tunnel->notice_stop();
    });
    // Polling is acceptable once, at shutdown.
    for (const MonotonicTime end = deadline_in(kGrace); is_busy() && monotonic_now() < end;)
      std::this_thread::sleep_for(std::chrono::milliseconds(5));
    loop_.run([this] {
      for (ConnectionTable* table : {&clients_, &member_tunnels_, &other_tunnels_}) table->close_all();
    });
    loop_.stop();
    spool_.pool.stop();
  }

 private:
  asio::awaitable<void> serve_client(Socket socket, Bytes unread, ConnectionTable& table) {
    const bool is_tunnel = &table != &clients_;
    ClientSession session(*context_, counts_, table, std::move(socket), unread, is_tunnel);
    const auto forget = [this](ClientSession* tunnel) { tunnels_.erase(tunnel); };
    const std::unique_ptr<ClientSession, decltype(forget)> registration(&session, forget);
    if (is_tunnel) tunnels_.insert(&session);
    co_await session.run();
  }

  bool is_busy() {
    bool busy = false;
    loop_.run([&] { busy = counts_.active != 0 || !tunnels_.empty(); });
    return busy;
  }

  const ProxyOptions options_;
  const std::string id_ = fmt::format("sluice-{:08x}", std::random_device()());
  std::atomic<bool> stopped_{false};
  // The loop destroys the unfinished sessions, whose destructors use these.
  RequestCounts counts_;
  Spool spool_;
  WriteBarrier barrier_;
  ConnectionTable clients_{options_.max_connections};
  ConnectionTable member_tunnels_{options_.max_connections};
  ConnectionTable other_tunnels_{options_.max_connections};
  std::set<ClientSession*> tunnels_;  ///< loop thread only

  EventLoop loop_{"proxy"};
  Listener listener_{loop_.context()};
  Connector connector_{loop_, options_.target};
  std::optional<Router> router_;  ///< after serve()
  std::optional<Exchange::Context> context_;
};

}  // namespace

Result<std::unique_ptr<Proxy>> Proxy::bind(ProxyOptions options, std::string spool_dir) {
  auto proxy = std::make_unique<ProxyImpl>(std::move(options), std::move(spool_dir));
  TRY(proxy->listen());
  return std::unique_ptr<Proxy>(std::move(proxy));
}

}  // namespace sluice::net
