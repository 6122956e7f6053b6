// Sends the heartbeat, and runs the alert command (decision 0056).
#pragma once

#include <functional>

#include "api/alert_rules.h"
#include "base/scheduler.h"
#include "config/alert_config.h"
#include "net/http_client.h"

namespace sluice {

/// The request for Uptime Kuma if `url` is a push URL of that, and otherwise for Healthchecks. A success is
/// Litestream's plain GET.
net::HttpRequest heartbeat_request(const std::string& url, AlertRules::Signal signal,
                                   const std::string& report);

/// Requests `url` once, as a success. Blocks. The error has only its host.
Result<void> try_heartbeat(const std::string& url);
/// Runs `command`, unless it is empty, with a test message. Blocks.
Result<void> try_alert_command(const std::string& command);

/// Looks at the status every ten seconds, on a thread of its own. If the status hangs, the heartbeat ends.
/// Thread-safe.
class Alerter {
 public:
  struct Observation {
    std::vector<ClusterStatus> instances;
    bool is_responsible = true;  ///< false if another node reports on the same problems
  };

  /// `subject` names the sender in the reports. `state_file` remembers what the command has been told, so
  /// that it also hears of a recovery by a restart. `observe` may block.
  Alerter(AlertConfig config, std::string subject, std::string state_file,
          std::function<Observation()> observe);
  /// Does nothing if `config` has no receiver.
  void start();
  /// Cancels a delivery, and waits for the thread.
  void stop();
  /// The deliveries that are failing.
  std::vector<Problem> problems() const EXCLUDES(mutex_);

 private:
  void look();
  void note_delivery(const std::string& receiver, const Result<void>& outcome) EXCLUDES(mutex_);

  const AlertConfig config_;
  const std::string subject_;
  const std::string state_file_;
  const std::function<Observation()> observe_;
  const Result<std::unique_ptr<net::HttpClient>> client_ = net::HttpClient::create({});
  std::atomic<bool> is_stopping_{false};
  // Only the thread uses these.
  ProblemKeys told_;  ///< to the command
  AlertRules rules_;
  MonotonicTime command_at_{};  ///< the earliest time to repeat a command that has failed

  mutable Mutex mutex_{"Alerter"};
  std::map<std::string, std::string> errors_ GUARDED_BY(mutex_);  ///< by receiver
  Scheduler scheduler_{"alerts", 1, [this](const std::string&) { look(); }};
};

}  // namespace sluice
