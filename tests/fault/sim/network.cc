#include "tests/fault/sim/network.h"

#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <thread>

#include "base/check.h"
#include "tests/fault/powerloss/app_mount.h"

namespace sluice::sim {
namespace {

constexpr std::size_t kPacket = 64 * 1024;
constexpr Time kAgain = std::chrono::milliseconds(1);  // retry interval for a cut link or a full socket

/// A name that no file has.
std::pair<sockaddr_un, socklen_t> unix_address(const std::string& name) {
  sockaddr_un address{};
  address.sun_family = AF_UNIX;
  CHECK(name.size() + 1 < sizeof address.sun_path);
  std::memcpy(address.sun_path + 1, name.data(), name.size());
  return {address, static_cast<socklen_t>(offsetof(sockaddr_un, sun_path) + 1 + name.size())};
}

int call(long number, int fd, const std::string& name) {
  const auto [address, length] = unix_address(name);
  return static_cast<int>(system_call(number, fd, reinterpret_cast<long>(&address), length));
}

UniqueFd unix_socket() {
  return UniqueFd(static_cast<int>(system_call(SYS_socket, AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0)));
}

}  // namespace

Network& Network::instance() {
  static auto* const network = new Network;
  return *network;
}

void Network::begin(std::size_t machines) {
  machines_.resize(machines);
  cut_.assign(machines, std::vector<bool>(machines));
  listener_ = unix_socket();
  CHECK(call(SYS_bind, listener_.get(), name_of(machine_, 0)) == 0);
  CHECK(system_call(SYS_listen, listener_.get(), 16) == 0);
  Scheduler::instance().on_machine(machine_, [this] { std::thread([this] { run(); }).detach(); });
}

std::string Network::name_of(const Machine& machine, std::uint16_t port) const {
  return "sluice-sim." + std::to_string(::getpid()) + "." + machine.name + "." + std::to_string(port);
}

void Network::heal() {
  for (auto& row : cut_) std::fill(row.begin(), row.end(), false);
}

Time Network::latency() {
  return Scheduler::instance().random(latency_ / 10, latency_);
}

// Resets the connections to the previous boot of this machine.
void Network::attach(std::size_t number, Machine& machine) {
  machines_[number] = &machine;
  std::erase_if(links_, [&](const auto& link) {
    return link->lost && (link->machines[0] == number || link->machines[1] == number);
  });
  stir();
}

void Network::detach(std::size_t number, bool silently) {
  machines_[number] = nullptr;
  std::erase_if(links_, [&](const auto& link) {
    if (link->machines[0] != number && link->machines[1] != number) return false;
    link->lost = true;
    return !silently;
  });
  stir();
}

// Wakes all machines so that waiting threads notice closed connections.
void Network::stir() {
  for (Machine* const machine : machines_)
    if (machine != nullptr) ++machine->io;
  Scheduler::instance().wake(&machine_, true);
}

int Network::connect(int fd, const sockaddr_in& to) {
  Scheduler& scheduler = Scheduler::instance();
  const std::uint32_t number = (ntohl(to.sin_addr.s_addr) & 0xff) - 1;
  const auto self = std::find(machines_.begin(), machines_.end(), &scheduler.machine());
  if (number >= machines_.size() || self == machines_.end() ||
      call(SYS_connect, fd, name_of(machine_, 0)) != 0) {
    errno = ENETUNREACH;
    return -1;
  }
  auto link = std::make_unique<Link>();
  link->ends[0] = UniqueFd(static_cast<int>(system_call(SYS_accept4, listener_.get(), 0, 0, SOCK_CLOEXEC)));
  link->machines = {static_cast<std::size_t>(self - machines_.begin()), number};
  link->port = ntohs(to.sin_port);
  link->opens = scheduler.now() + latency();
  links_.push_back(std::move(link));
  scheduler.wake(&machine_, true);
  return 0;
}

void Network::run() {
  std::vector<pollfd> fds;
  for (;;) {
    Time next = kNever;
    for (const auto& link : links_) next = std::min(next, carry(*link));
    if (std::erase_if(links_, [](const auto& link) { return over(*link); }) != 0) stir();
    fds.clear();
    for (const auto& link : links_)
      for (std::size_t i = 0; i < 2; ++i)
        if (link->ends[i] && !link->pipes[i].ended && !link->lost)
          fds.push_back({link->ends[i].get(), POLLIN, 0});
    Scheduler::instance().wait_ready(fds.data(), fds.size(), next);
    readable_.clear();
    system_call(SYS_poll, reinterpret_cast<long>(fds.data()), static_cast<long>(fds.size()), 0);
    for (const pollfd& fd : fds)
      if (fd.revents != 0) readable_.insert(fd.fd);
  }
}

bool Network::over(const Link& link) {
  return std::all_of(link.pipes.begin(), link.pipes.end(),
                     [](const Pipe& pipe) { return pipe.ended && pipe.packets.empty(); });
}

Time Network::carry(Link& link) {
  if (link.lost) return kNever;
  const Time now = Scheduler::instance().now();
  take(link, 0);
  if (!link.open) {
    if (link.opens > now) return link.opens;
    if (cut_[link.machines[0]][link.machines[1]]) return now + kAgain;
    if (!open(link)) {
      for (Pipe& pipe : link.pipes) pipe = {{}, true};  // refused
      return kNever;
    }
  }
  take(link, 1);
  return std::min(give(link, 0), give(link, 1));
}

bool Network::open(Link& link) {
  Machine* const machine = machines_[link.machines[1]];
  link.open = true;
  link.ends[1] = unix_socket();
  if (machine == nullptr || call(SYS_connect, link.ends[1].get(), name_of(*machine, link.port)) != 0)
    return false;
  ++machine->io;
  return true;
}

Time Network::arrival(const Pipe& pipe) {
  const Time at = Scheduler::instance().now() + latency();
  return pipe.packets.empty() ? at : std::max(at, pipe.packets.back().first);
}

void Network::take(Link& link, std::size_t from) {
  Pipe& pipe = link.pipes[from];
  static Bytes buffer(kPacket);
  while (!pipe.ended && readable_.contains(link.ends[from].get())) {
    const long n = system_call(SYS_recvfrom, link.ends[from].get(), reinterpret_cast<long>(buffer.data()),
                               kPacket, MSG_DONTWAIT);
    if (n < 0 && errno == EAGAIN) return;
    Bytes packet(buffer.begin(), buffer.begin() + std::max(n, 0L));
    pipe.ended = packet.empty();
    pipe.packets.emplace_back(arrival(pipe), std::move(packet));
  }
}

// Returns when to try again.
Time Network::give(Link& link, std::size_t from) {
  Pipe& pipe = link.pipes[from];
  const int to = link.ends[1 - from].get();
  const Time now = Scheduler::instance().now();
  Machine* const receiver = machines_[link.machines[1 - from]];
  while (!pipe.packets.empty()) {
    auto& [due, packet] = pipe.packets.front();
    if (due > now) return due;
    if (cut_[link.machines[from]][link.machines[1 - from]]) return now + kAgain;
    if (receiver != nullptr) ++receiver->io;
    if (packet.empty()) {
      system_call(SYS_shutdown, to, SHUT_WR);
      pipe.packets.pop_front();
      continue;
    }
    const long n = system_call(SYS_sendto, to, reinterpret_cast<long>(packet.data()),
                               static_cast<long>(packet.size()), MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n < 0 && errno != EAGAIN) {  // the receiver has closed its socket
      system_call(SYS_shutdown, link.ends[from].get(), SHUT_RDWR);
      if (Machine* const sender = machines_[link.machines[from]]) ++sender->io;
      pipe = {{}, true};
      return kNever;
    }
    if (n < 0) return now + kAgain;
    packet.erase(packet.begin(), packet.begin() + n);
    if (packet.empty()) pipe.packets.pop_front();
  }
  return kNever;
}

}  // namespace sluice::sim

// ---- the machines' sockets ----

namespace sim = sluice::sim;
using sim::Network;
using sim::Scheduler;

namespace {

bool is_internet(const sockaddr* address) {
  return Scheduler::active() && address->sa_family == AF_INET;
}

int answer_address(sockaddr* address, socklen_t* length) {
  sockaddr_in internet{};
  internet.sin_family = AF_INET;
  internet.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  internet.sin_port = htons(20202);
  if (address != nullptr) {
    std::memcpy(address, &internet, std::min<std::size_t>(*length, sizeof internet));
    *length = sizeof internet;
  }
  return 0;
}

}  // namespace

extern "C" {

int socket(int family, int type, int protocol) noexcept {
  const bool internet = Scheduler::active() && family == AF_INET;
  return static_cast<int>(
      sim::system_call(SYS_socket, internet ? AF_UNIX : family, type, internet ? 0 : protocol));
}
int bind(int fd, const sockaddr* address, socklen_t length) noexcept {
  if (!is_internet(address))
    return static_cast<int>(sim::system_call(SYS_bind, fd, reinterpret_cast<long>(address), length));
  const std::uint16_t port = ntohs(reinterpret_cast<const sockaddr_in*>(address)->sin_port);
  return sim::call(SYS_bind, fd, Network::instance().name_of(Scheduler::instance().machine(), port));
}
int connect(int fd, const sockaddr* address, socklen_t length) {
  if (!is_internet(address))
    return static_cast<int>(sim::system_call(SYS_connect, fd, reinterpret_cast<long>(address), length));
  return Network::instance().connect(fd, *reinterpret_cast<const sockaddr_in*>(address));
}
int accept(int fd, sockaddr* address, socklen_t* length) {
  const int accepted = static_cast<int>(sim::system_call(SYS_accept4, fd, 0, 0, SOCK_CLOEXEC));
  if (accepted >= 0) answer_address(address, length);
  return accepted;
}
int getsockname(int, sockaddr* address, socklen_t* length) noexcept {
  return answer_address(address, length);
}
int getpeername(int, sockaddr* address, socklen_t* length) noexcept {
  return answer_address(address, length);
}
/// The options are TCP's.
int setsockopt(int, int, int, const void*, socklen_t) noexcept {
  return 0;
}

ssize_t sendmsg(int fd, const msghdr* message, int flags) {
  Network::instance().something_sent();
  return sim::system_call(SYS_sendmsg, fd, reinterpret_cast<long>(message), flags);
}
ssize_t send(int fd, const void* data, size_t size, int flags) {
  Network::instance().something_sent();
  return sim::system_call(SYS_sendto, fd, reinterpret_cast<long>(data), static_cast<long>(size), flags);
}
int shutdown(int fd, int how) noexcept {
  Network::instance().something_sent();
  return static_cast<int>(sim::system_call(SYS_shutdown, fd, how));
}
int close(int fd) {
  if (Scheduler::active()) {
    sluice::powerloss::AppMount::instance().closing(fd);
    Network::instance().something_sent();
  }
  return static_cast<int>(sim::system_call(SYS_close, fd));
}

}  // extern "C"
