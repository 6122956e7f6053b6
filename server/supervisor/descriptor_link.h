// The worker's connection to the supervisor, which stores its descriptors and receives its status. The
// messages follow sd_notify(3) and sd_pid_notify_with_fds(3).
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
  /// Reads and unsets kSupervisorVariable; null in the supervisor itself. Call before other threads start.
  static std::unique_ptr<DescriptorLink> from_environment();

  /// Closes and drops every inherited descriptor that has not been taken.
  void drop_unclaimed() EXCLUDES(mutex_);

  bool has(const std::string& name) const override EXCLUDES(mutex_);
  std::vector<std::string> list(const std::string& prefix) const override EXCLUDES(mutex_);
  UniqueFd take(const std::string& name) override EXCLUDES(mutex_);
  Result<void> keep(const std::string& name, int fd) override EXCLUDES(mutex_);
  void drop(const std::string& name) override;

  /// Sends a status such as READY=1, and logs a failure.
  void notify(const std::string& text) const;
  /// From then on, keep() and notify() do nothing, and succeed.
  bool has_supervisor_died() const;

 private:
  Result<void> send(const std::string& text, int fd) const;
  void take_list(int list_fd);

  UniqueFd socket_;
  mutable Mutex mutex_{"DescriptorLink"};
  std::map<std::string, UniqueFd> unclaimed_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
