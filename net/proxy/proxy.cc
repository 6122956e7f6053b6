#include "net/proxy.h"

#include <algorithm>
#include <random>
#include <set>
#include <thread>

#include "base/check.h"
#include "base/function_ref.h"
#include "base/log.h"
#include "net/proxy/client_session.h"
#include "net/socket/listener.h"

namespace sluice::net {
namespace {

// Names in the descriptor store.
constexpr const char* kListenerName = "proxy-listener";
constexpr const char* kClientPrefix = "proxy-client-";

/// For running requests, once the proxy refuses the waiting ones.
constexpr auto kGrace = std::chrono::seconds(3);

/// Polling is acceptable once, at the end of the process.
bool poll_until(MonotonicTime deadline, FunctionRef<bool()> is_done) {
  while (!is_done()) {
    if (monotonic_now() >= deadline) return false;
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
  return true;
}

class ProxyImpl final : public Proxy {
 public:
  ProxyImpl(ProxyOptions options, std::string spool_dir, DescriptorStore* descriptors)
      : options_(std::move(options)), descriptors_(descriptors), spool_{std::move(spool_dir)} {}
  ~ProxyImpl() override { stop(); }

  Result<void> listen() {
    Result<void> bound;
    UniqueFd inherited = descriptors_ != nullptr ? descriptors_->take(kListenerName) : UniqueFd();
    loop_.run([&] {
      bound = inherited ? listener_.adopt(std::move(inherited))
                        : listener_.bind(options_.listen, "--proxy-listen");
    });
    return bound;
  }

  void serve(ProxyNode& node) override {
    loop_.run([&] {
      router_.emplace(loop_, options_, node, connector_, barrier_);
      context_.emplace(Exchange::Context{loop_, options_, node, connector_, *router_, spool_, id_});
      listener_.start(
          [this](tcp::socket socket) { return begin_session(Socket(std::move(socket)), {}, clients_); });
    });
    if (descriptors_ == nullptr) return;
    keep(kListenerName, listening_socket());
    for (const std::string& name : descriptors_->list(kClientPrefix)) {
      Transport client{descriptors_->take(name)};
      descriptors_->drop(name);
      loop_.run([&] {
        spawn(loop_.context(), begin_session(Socket(loop_.context(), client), {}, clients_, false));
      });
    }
  }

  int listening_socket() override {
    int fd = -1;
    loop_.run([&] { fd = listener_.fd(); });
    return fd;
  }

  std::shared_ptr<void> admit_tunnel() override {
    MutexLock lock(admission_mutex_);
    return tunnel_admission_;
  }

  std::uint16_t port() const override { return listener_.port(); }

  void accept_tunnel(Transport transport, bool is_member) override {
    loop_.post([this, is_member, tunnel = std::make_shared<Transport>(std::move(transport))] {
      if (!router_) return;
      Socket socket(loop_.context(), *tunnel);
      ConnectionTable& table = is_member ? member_tunnels_ : other_tunnels_;
      spawn(loop_.context(), begin_session(std::move(socket), std::move(tunnel->unread), table));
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

  void finish_requests(MonotonicTime deadline) override {
    const MonotonicTime now = monotonic_now();
    const auto is_awaited = [now](const ClientSession* session) {
      return session->serves_request_begun_by(now);
    };
    poll_until(deadline, [&] { return !has_session(is_awaited); });
  }

  void probe_application() override {
    loop_.run([this] { connector_.begin_probing(); });
  }

  bool is_application_listening() const override { return connector_.is_application_listening(); }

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

  void hand_over(MonotonicTime deadline) override {
    CHECK(descriptors_ != nullptr);
    std::weak_ptr<void> admission;
    {
      MutexLock lock(admission_mutex_);
      admission = std::exchange(tunnel_admission_, nullptr);
    }
    loop_.run([this] {
      listener_.close();
      router_->prepare_restart();
      for (ClientSession* session : sessions_) session->notice_stop();
    });
    const auto is_done = [&] { return admission.expired() && !has_session(&ClientSession::delays_restart); };
    if (!poll_until(deadline, is_done)) {
      loop_.run([this] { router_->stop(); });
      if (!poll_until(deadline_in(kGrace), is_done))
        LOG_WARN("proxy: the upgrade interrupts running requests");
    }
    std::vector<UniqueFd> idle;
    loop_.run([&] { idle.swap(idle_clients_); });
    for (std::size_t i = 0; i < idle.size(); ++i) keep(kClientPrefix + std::to_string(i), idle[i].get());
  }

  void stop() override {
    if (stopped_.exchange(true)) return;
    bool has_served = false;
    loop_.run([&] {
      listener_.close();
      has_served = router_.has_value();
      if (router_) router_->stop();
      for (ClientSession* session : sessions_) session->notice_stop();
    });
    // After a failed hot restart, the connections wait for the next process.
    if (has_served && descriptors_ != nullptr) descriptors_->drop(kListenerName);
    poll_until(deadline_in(kGrace),
               [this] { return counts_.active == 0 && !has_session(&ClientSession::is_tunnel); });
    loop_.run([this] {
      for (ConnectionTable* table : {&clients_, &member_tunnels_, &other_tunnels_}) table->close_all();
    });
    loop_.stop();
    spool_.pool.stop();
  }

 private:
  // A coroutine starts only later, so this counts the connection until then.
  asio::awaitable<void> begin_session(Socket socket, Bytes unread, ConnectionTable& table,
                                      bool is_new = true) {
    ++starting_sessions_;
    return serve_client(std::move(socket), std::move(unread), table, is_new);
  }

  asio::awaitable<void> serve_client(Socket socket, Bytes unread, ConnectionTable& table, bool is_new) {
    --starting_sessions_;
    ClientSession session(*context_, counts_, table, std::move(socket), unread, &table != &clients_);
    const auto forget = [this](ClientSession* ended) { sessions_.erase(ended); };
    const std::unique_ptr<ClientSession, decltype(forget)> registration(&session, forget);
    sessions_.insert(&session);
    UniqueFd idle = co_await session.run(is_new);
    if (idle) idle_clients_.push_back(std::move(idle));
  }

  /// Also true while a session is starting.
  bool has_session(const std::function<bool(const ClientSession*)>& matches) {
    bool found = false;
    loop_.run([&] { found = starting_sessions_ != 0 || std::ranges::any_of(sessions_, matches); });
    return found;
  }

  void keep(const std::string& name, int socket) {
    if (const Result<void> kept = descriptors_->keep(name, socket); kept.has_error())
      LOG_WARN("proxy: a socket will not survive a hot restart: {}", kept.error().message);
  }

  const ProxyOptions options_;
  DescriptorStore* const descriptors_;
  const std::string id_ = fmt::format("sluice-{:08x}", std::random_device()());
  std::atomic<bool> stopped_{false};
  Mutex admission_mutex_{"Proxy.admission"};
  std::shared_ptr<void> tunnel_admission_ GUARDED_BY(admission_mutex_) = std::make_shared<char>();
  // The loop destroys the unfinished sessions, whose destructors use these.
  RequestCounts counts_;
  Spool spool_;
  WriteBarrier barrier_;
  ConnectionTable clients_{options_.max_connections};
  ConnectionTable member_tunnels_{options_.max_connections};
  ConnectionTable other_tunnels_{options_.max_connections};
  // Loop thread only.
  std::set<ClientSession*> sessions_;
  std::size_t starting_sessions_ = 0;
  std::vector<UniqueFd> idle_clients_;  ///< for the next process

  EventLoop loop_{"proxy"};
  Listener listener_{loop_.context()};
  Connector connector_{loop_, options_.target};
  std::optional<Router> router_;  ///< after serve()
  std::optional<Exchange::Context> context_;
};

}  // namespace

Result<std::unique_ptr<Proxy>> Proxy::bind(ProxyOptions options, std::string spool_dir,
                                           DescriptorStore* descriptors) {
  auto proxy = std::make_unique<ProxyImpl>(std::move(options), std::move(spool_dir), descriptors);
  TRY(proxy->listen());
  return std::unique_ptr<Proxy>(std::move(proxy));
}

}  // namespace sluice::net
