// A member of the simulated cluster: a disk and, while powered on, a server::Node with its applications.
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

struct KernelMount;

inline constexpr std::size_t kNodes = 3;

/// How a node ends.
enum class End {
  power,   ///< unsynced data may be lost
  killed,  ///< the node and its applications receive SIGKILL
  wiped,   ///< like `killed`, and the disk is replaced
};

class Computer {
 public:
  Computer(std::size_t number, const Options& options, Ledger& ledger);

  void start();
  void end(End how);
  /// Schedules a crash after `operations` further disk operations.
  void end_at(std::uint64_t operations, End how = End::power) {
    operations_left_ = operations;
    scheduled_end_ = how;
  }
  /// Simulates SIGTERM and waits until the node has exited.
  void stop();
  void pause(Time duration);

  /// The number of times that the node has lost its power.
  unsigned power_failures() const { return power_failures_; }
  bool on() const { return machine_ != nullptr && !machine_->dead; }
  bool serves() const { return on() && node_ != nullptr; }
  /// An application is in a transaction, or promote() has no answer yet.
  bool busy() const { return on() && machine_->busy != 0; }
  Machine& machine() { return *machine_; }
  server::Node& node() { return *node_; }
  static std::string url(std::size_t number);
  /// Starts the equivalent of `sluice cluster promote` on this node.
  void promote();
  /// Sends a POST request to the node's API. Returns the response or an error message.
  std::string post(const std::string& target) { return ask("POST", target); }
  std::string get(const std::string& target) { return ask("GET", target); }

  /// The mount, or nullptr unless applications run. Only with `--files`.
  KernelMount* files() const;
  /// Runs `body` as an application, and waits for it. Returns false if the node has ended before it.
  bool run_application(const std::function<void()>& body);
  /// The directory with the files that applications see.
  std::string tree() const { return data_ + "/fs"; }

  /// Returns the rows of a database as this node's applications see them.
  std::string content(const std::string& database);
  /// Runs sim::audit() on this node.
  std::string audit(const std::string& database);
  bool has_journal(const std::string& database) const;
  /// Returns the rows of each copy in lost+found.
  std::vector<std::string> quarantine(const std::string& database) const;

 private:
  std::string ask(std::string_view method, const std::string& target);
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
  Config config() const;

  const std::size_t number_;
  const Options& options_;
  Ledger& ledger_;
  Booted* machine_ = nullptr;  ///< never freed because killed threads may still refer to it
  server::Node* node_ = nullptr;
  std::string data_;
  std::vector<powerloss::Op> trace_;  ///< file operations of the last boot
  unsigned boots_ = 0;
  unsigned power_failures_ = 0;
  std::uint64_t boot_ = 0;
  End end_ = End::wiped;
  End scheduled_end_ = End::power;
  std::uint64_t operations_left_ = 0;
  bool stopping_ = false;
};

/// Attributes file operations to the running machine. Call once, before any machine is created.
void install_disks(bool has_real_mounts);

}  // namespace sluice::sim
