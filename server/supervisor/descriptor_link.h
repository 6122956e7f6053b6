// The worker's connection to the supervisor or systemd, which stores its descriptors and receives its status.
// Both speak systemd's protocol: sd_notify(3), sd_pid_notify_with_fds(3).
#pragma once

#include <map>
#include <memory>
#include <string>

#include "base/descriptor_store.h"
#include "base/mutex.h"

namespace sluice::server {

/// Set for a worker to "SOCKET:LIST", two descriptor numbers. LIST has one "FD NAME" line per stored
/// descriptor.
inline constexpr const char* kSupervisorVariable = "SLUICE_SUPERVISOR";

class DescriptorLink : public DescriptorStore {
 public:
  /// Reads and unsets kSupervisorVariable; null without a supervisor. Call before other threads start.
  static std::unique_ptr<DescriptorLink> from_environment();
  /// Likewise for NOTIFY_SOCKET, LISTEN_PID, LISTEN_FDS and LISTEN_FDNAMES. Errc::invalid_argument: this
  /// process was not started by a service manager.
  static Result<std::unique_ptr<DescriptorLink>> to_service_manager();

  bool is_service_manager() const { return service_manager_; }
  /// The descriptor that take() would return, or -1. The link keeps ownership.
  int peek(const std::string& name) const EXCLUDES(mutex_);
  /// Closes and drops every inherited descriptor that has not been taken.
  void drop_unclaimed() EXCLUDES(mutex_);

  bool has(const std::string& name) const override EXCLUDES(mutex_);
  std::vector<std::string> list(const std::string& prefix) const override EXCLUDES(mutex_);
  UniqueFd take(const std::string& name) override EXCLUDES(mutex_);
  Result<void> keep(const std::string& name, int fd) override EXCLUDES(mutex_);
  void drop(const std::string& name) override;

  /// Sends READY=1, STOPPING=1, SYNCED=1 or UPGRADE=1 (supervisor only), or WATCHDOG=1 (systemd only).
  Result<void> notify(const std::string& text) const;
  /// Reports POLLHUP when the supervisor has died. Meaningless under a service manager.
  int supervisor_fd() const { return socket_.get(); }

 private:
  Result<void> send(const std::string& text, int fd) const;
  void take_list(int list_fd);
  void take_passed() EXCLUDES(mutex_);

  UniqueFd socket_;
  bool service_manager_ = false;
  mutable Mutex mutex_;
  std::map<std::string, UniqueFd> unclaimed_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
