// The worker's side of who starts it again: its supervisor (server/supervisor/supervisor.h) or systemd, which
// keeps descriptors for it and is told how it is doing. The messages are those of systemd's descriptor store
// (sd_notify(3), sd_pid_notify_with_fds(3)).
#pragma once

#include <map>
#include <memory>
#include <string>

#include "base/descriptor_store.h"
#include "base/mutex.h"

namespace sluice::server {

/// Environment of a worker: "SOCKET:LIST", numbers of two descriptors. LIST has a line "FD NAME" for each
/// kept descriptor.
inline constexpr const char* kSupervisorVariable = "SLUICE_SUPERVISOR";

class DescriptorLink : public DescriptorStore {
 public:
  /// From the environment, which is cleared of it; nullptr: this process has no supervisor. Before other
  /// threads.
  static std::unique_ptr<DescriptorLink> from_environment();
  /// The same for a service manager: NOTIFY_SOCKET, LISTEN_PID, LISTEN_FDS, LISTEN_FDNAMES.
  /// Errc::invalid_argument: none started us.
  static Result<std::unique_ptr<DescriptorLink>> to_service_manager();

  bool is_service_manager() const { return service_manager_; }
  /// What take() would return, without taking it; -1: nothing.
  int peek(const std::string& name) const EXCLUDES(mutex_);
  /// Closes and drops all that the process before left and nobody took.
  void drop_left() EXCLUDES(mutex_);

  bool has(const std::string& name) const override EXCLUDES(mutex_);
  UniqueFd take(const std::string& name) override EXCLUDES(mutex_);
  Result<void> keep(const std::string& name, int fd) override EXCLUDES(mutex_);
  void drop(const std::string& name) override;

  /// "READY=1", "STOPPING=1"; to the supervisor "SYNCED=1", "UPGRADE=1"; to a service manager "WATCHDOG=1".
  Result<void> tell(const std::string& text) const;
  /// Hung up when the supervisor has died. Of a service manager: nothing to be learned.
  int supervisor_fd() const { return socket_.get(); }

 private:
  Result<void> send(const std::string& text, int fd) const;
  void take_list(int list_fd);
  void take_passed() EXCLUDES(mutex_);

  UniqueFd socket_;
  bool service_manager_ = false;
  mutable Mutex mutex_;
  std::map<std::string, UniqueFd> left_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
