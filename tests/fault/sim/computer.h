// One member of the simulated cluster: a disk, and on it, while there is power, a node (server::Node) with
// its applications.
#pragma once

#include <memory>
#include <optional>
#include <random>
#include <string>
#include <vector>

#include "server/node.h"
#include "tests/fault/powerloss/trace.h"
#include "tests/fault/sim/ledger.h"
#include "tests/fault/sim/options.h"
#include "tests/fault/sim/scheduler.h"

namespace sluice::sim {

inline constexpr std::size_t kNodes = 3;

/// How a node ends.
enum class End {
  power,   ///< what was not synced may be lost
  killed,  ///< SIGKILL, with its applications
  wiped,   ///< … and its disk is replaced
};

class Computer {
 public:
  Computer(std::size_t number, const Options& options, Ledger& ledger);

  void start();
  void end(End how);
  /// At the disk's operation number `operations` from now.
  void end_at(std::uint64_t operations) { operations_left_ = operations; }
  /// SIGTERM; returns when it has ended.
  void stop();
  void pause(Time duration);

  bool on() const { return machine_ != nullptr && !machine_->dead; }
  bool serves() const { return on() && node_ != nullptr; }
  /// An application is in a transaction, or promote() has no answer yet.
  bool busy() const { return on() && machine_->busy != 0; }
  Machine& machine() { return *machine_; }
  server::Node& node() { return *node_; }
  static std::string url(std::size_t number);
  /// `sluice promote` begins there.
  void promote();
  /// Asks its API; what it answers, or why it does not.
  std::string post(const std::string& target);

  /// The lines of a database as applications see them here.
  std::string content(const std::string& database);
  /// The same of each copy that was kept in lost+found.
  std::vector<std::string> quarantine(const std::string& database) const;

 private:
  struct Booted : Machine {
    Booted(std::string called, Computer& computer) : Machine(std::move(called)), owner(computer) {}
    Computer& owner;
    powerloss::Recorder recorder;
    std::uint64_t boot = 0;
    int busy = 0;
    void enter() override;
    void exit() override { owner.end(End::killed); }
  };

  void run();
  void operation_done();
  void make_disk();
  server::Config config() const;

  const std::size_t number_;
  const Options& options_;
  Ledger& ledger_;
  Booted* machine_ = nullptr;  ///< never freed: who was killed may have it still
  server::Node* node_ = nullptr;
  std::string data_;
  std::vector<powerloss::Op> trace_;  ///< of the last power that it had
  unsigned boots_ = 0;
  std::uint64_t boot_ = 0;
  End end_ = End::wiped;
  std::uint64_t operations_left_ = 0;
  bool stopping_ = false;
};

/// Files are recorded as the machine's whose turn it is. Once, before there are any.
void install_disks();

}  // namespace sluice::sim
