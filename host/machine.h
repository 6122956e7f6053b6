#pragma once

#include "backup/archive/settings.h"
#include "host/node_api.h"
#include "host/protect_plan.h"
#include "process/systemd.h"

namespace sluice::host {

/// All that `protect` and `unprotect` use of the machine and the network, apart from files. The functions
/// block.
class Machine {
 public:
  virtual ~Machine() = default;
  /// See Instance::root.
  virtual std::string root() const = 0;
  virtual Systemd& systemd() = 0;
  virtual Result<std::unique_ptr<NodeApi>> connect(const Instance& instance) = 0;
  /// Is called before each step. An error fails the step.
  virtual Result<void> announce(Step step, const Config& config) = 0;

  /// These two run the checks of `sluice doctor`, print its warnings, and return its first error. The second
  /// one has those that need the bucket or another node.
  virtual Result<void> check_node(const Config& config) = 0;
  virtual Result<void> check_network(const Config& config) = 0;
  /// True if the first backup of `config` has data.
  virtual Result<bool> has_backup(const Config& config) = 0;
  /// Fails if the owner of that backup is running. Waits until that is known.
  virtual Result<void> check_owner_has_ended(const Config& config) = 0;
  /// The time of that backup's last restore point, if it has later uploads.
  virtual Result<std::optional<std::int64_t>> point_before_later_uploads(const Config& config) = 0;
  /// The application's latest settings in that backup.
  virtual Result<backup::Settings> stored_settings(const Config& config) = 0;
  /// Asks the member at `url` for the "UID:GID" of its service, with the secrets of `config`.
  virtual Result<std::string> service_user_of(const std::string& url, const Config& config) = 0;
};

/// This machine, except for the two checks, which need the node's code.
class LocalMachine : public Machine {
 public:
  std::string root() const override { return ""; }
  Systemd& systemd() override { return *systemd_; }
  Result<std::unique_ptr<NodeApi>> connect(const Instance& instance) override;
  Result<void> announce(Step step, const Config& config) override;
  Result<bool> has_backup(const Config& config) override;
  Result<void> check_owner_has_ended(const Config& config) override;
  Result<std::optional<std::int64_t>> point_before_later_uploads(const Config& config) override;
  Result<backup::Settings> stored_settings(const Config& config) override;
  Result<std::string> service_user_of(const std::string& url, const Config& config) override;

 private:
  const std::unique_ptr<Systemd> systemd_ = real_systemd();
};

}  // namespace sluice::host
