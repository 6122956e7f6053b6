// The simulated network. It replaces socket, connect, bind and related calls for the whole program. Each
// socket is a Unix socket whose data passes through the simulator, which decides when to deliver it. As with
// TCP, a connection neither loses nor reorders data, and a partition only delays it.
#pragma once

#include <netinet/in.h>

#include <array>
#include <cstdint>
#include <deque>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/bytes.h"
#include "base/fd.h"
#include "tests/fault/sim/scheduler.h"

namespace sluice::sim {

/// Machine number N has the address 10.0.0.N+1.
class Network {
 public:
  static Network& instance();

  void begin(std::size_t machines);
  void attach(std::size_t number, Machine& machine);
  /// Removes a machine, either `silently` (power loss) or by closing its connections (process kill).
  void detach(std::size_t number, bool silently);
  /// Blocks or unblocks traffic in one direction.
  void cut(std::size_t from, std::size_t to, bool cut) { cut_[from][to] = cut; }
  void heal();
  /// Sets the maximum packet latency.
  void set_latency(Time most) { latency_ = most; }
  Time latency();

  // Socket calls of the machines.
  int connect(int fd, const sockaddr_in& to);
  std::string name_of(const Machine& machine, std::uint16_t port) const;
  void something_sent() { ++machine_.io; }

 private:
  struct Pipe {
    std::deque<std::pair<Time, Bytes>> packets;  ///< with arrival times; an empty packet means EOF
    bool ended = false;
  };
  /// pipes[0] leads from ends[0], the connecting side, to ends[1].
  struct Link {
    std::array<UniqueFd, 2> ends;
    std::array<std::size_t, 2> machines{};
    std::array<Pipe, 2> pipes;
    std::uint16_t port = 0;
    Time opens{};
    bool open = false;
    bool lost = false;  ///< one machine disappeared without closing the connection
  };

  void run();
  void stir();
  Time carry(Link& link);
  bool open(Link& link);
  void take(Link& link, std::size_t from);
  Time give(Link& link, std::size_t from);
  static bool over(const Link& link);
  Time arrival(const Pipe& pipe);

  Machine machine_{"network"};
  std::vector<Machine*> machines_;
  std::vector<std::vector<bool>> cut_;
  std::vector<std::unique_ptr<Link>> links_;
  std::set<int> readable_;  ///< descriptors of link ends
  UniqueFd listener_;
  Time latency_ = std::chrono::microseconds(500);
};

}  // namespace sluice::sim
