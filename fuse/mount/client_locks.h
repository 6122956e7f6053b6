// The node's access to its own mount. It opens files like a client, so its locks conflict with SQLite's.
#pragma once

#include <string>

#include "fuse/io_path.h"
#include "fuse/ops/connection_fence.h"
#include "storage/mount_access.h"

namespace sluice::fuse {

/// Thread-safe. See storage::MountAccess for the contract of each call.
class ClientLocks : public storage::MountAccess {
 public:
  ClientLocks(const OperationParts& parts, ConnectionFence& fence,
              std::function<void(const std::string&)> on_file_changed)
      : p_(parts), fence_(fence), on_file_changed_(std::move(on_file_changed)) {}

  /// Sets the mount's location and I/O path. Call before opening files through it.
  void set_mount(std::string mountpoint, dev_t device, std::uint64_t inode_mask, IoPath path);
  void set_descriptors(DescriptorStore* descriptors) { descriptors_ = descriptors; }

  Result<UniqueFd> open_root() override;
  bool serves_locks() const override { return p_.serves_locks; }
  Result<UniqueFd> open(const std::string& path, int flags, unsigned mode) override;
  Result<UniqueFd> open_directly(const std::string& path, int flags) override;
  Result<UniqueFd> open_for_request(const std::string& path, int flags) override;
  Result<UniqueFd> open_backing(const std::string& path, int flags, unsigned mode) override;
  Result<void> truncate(int mount_fd, std::uint64_t size) override;
  void invalidate(const std::string& path, std::uint64_t offset, std::uint64_t length) override;
  Result<void> displace(const std::string& path, FunctionRef<Result<void>()> change) override;
  void moved(const std::string& from, const std::string& to) override;
  void share(const std::string& path) override;
  void file_changed(const std::string& path) override;
  Result<void> touch(const std::string& path) override;
  Result<void> supersede(const std::string& name, FunctionRef<Result<void>()> change) override {
    return fence_.supersede(name, change);
  }
  void fence_empty_predecessors(const std::string& name) override { fence_.fence_empty_predecessors(name); }
  Result<void> advance_change_counter(const std::string& name, FunctionRef<Result<void>()> change) override;
  bool clients_have_rights(const std::string& name, const struct stat* former) override {
    return fence_.clients_have_rights(name, former);
  }
  void mark_database(const std::string& name) override;
  void invalidate_entry(const std::string& path) override { invalidate_except(path, std::nullopt); }
  void invalidate_displaced(const std::string& path) override;
  void directory_created(const std::string& path) override;
  void directory_found(const std::string& path) override;
  storage::FileUse file_use(const std::string& path) const override;
  bool has_clients(const std::string& path) const override;
  bool has_writers(const std::string& path) const override;
  bool is_being_written(const std::string& path) const override;
  bool shows_pending_file(const std::string& name) const override;
  std::string backing_path(const std::string& path) const override;
  bool passthrough() const override { return path_ == IoPath::native; }
  bool is_same_file(std::uint64_t shown, std::uint64_t inode) const override;
  DescriptorStore* descriptors() override { return descriptors_; }
  storage::BackingGuard* guard() override { return p_.guard(); }

 private:
  void invalidate_except(const std::string& path, std::optional<ino_t> kept);

  Result<UniqueFd> open_mount_point() const;

  const OperationParts& p_;
  ConnectionFence& fence_;
  const std::function<void(const std::string&)> on_file_changed_;
  std::string mountpoint_;
  dev_t device_ = 0;
  std::uint64_t inode_mask_ = 0;
  IoPath path_ = IoPath::native;
  DescriptorStore* descriptors_ = nullptr;
};

}  // namespace sluice::fuse
