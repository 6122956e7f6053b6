// The network between the simulated machines, and their sockets: socket, connect, bind … of everything that
// is linked into this program. A socket is one of the kernel's for local connections; what is sent through it
// comes to this side first, and arrives when the network lets it. Like TCP it neither loses nor reorders what
// is sent through one connection: what is cut off is late.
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
  /// Without a word (no power), or as the kernel closes the connections of a process that was killed.
  void detach(std::size_t number, bool silently);
  /// Nothing goes from one to the other until it is mended.
  void cut(std::size_t from, std::size_t to, bool cut) { cut_[from][to] = cut; }
  void mend();
  /// How long packets take.
  void set_latency(Time most) { latency_ = most; }
  Time latency();

  // the machines' calls
  int connect(int fd, const sockaddr_in& to);
  std::string name_of(const Machine& machine, std::uint16_t port) const;
  void something_sent() { ++machine_.io; }

 private:
  struct Pipe {
    std::deque<std::pair<Time, Bytes>> packets;  ///< and when they arrive; an empty one is the end
    bool ended = false;
  };
  /// pipes[0] goes from ends[0], who called, to ends[1].
  struct Link {
    std::array<UniqueFd, 2> ends;
    std::array<std::size_t, 2> machines{};
    std::array<Pipe, 2> pipes;
    std::uint16_t port = 0;
    Time opens{};
    bool open = false;
    bool lost = false;  ///< one of the machines is gone without a word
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
  std::set<int> readable_;  ///< of their ends
  UniqueFd listener_;
  Time latency_ = std::chrono::microseconds(500);
};

}  // namespace sluice::sim
