// Does for each system call on an ordinary file what fuse/ops does. No other part of the simulator knows how
// files replicate. It has no kernel caches, and looks each path up in the backing tree.
#pragma once

#include <map>
#include <string>
#include <thread>

#include "fuse/mount/mount.h"
#include "fuse/observer_switch.h"
#include "storage/tree/content/file_table.h"
#include "tests/fault/sim/file_call.h"

namespace sluice::sim {

/// An int result is 0 or an errno.
class FileClient {
 public:
  FileClient(const fuse::MountOptions& options, fuse::ObserverSwitch& observers, const bool& holds_back);
  ~FileClient() { stop(); }
  void stop();

  /// Makes an application's call.
  int call(FileCall& call);
  /// Makes a call of the node itself, which changes a name through its own mount for a replica.
  int own_call(FileCall call);
  /// The client whose backing tree is the directory `fd`, or nullptr.
  static FileClient* of_root(int fd);

  bool is_open(const std::string& path) const;
  /// Describes a file that the node has yet to publish or has a problem with, or returns "".
  std::string unfinished() const;
  /// The files that `sluice status` reports.
  std::vector<std::string> reported_files() const;

 private:
  using Use = fuse::ObserverSwitch::Use;
  struct Handle {
    UniqueFd fd;
    storage::FilePtr file;
  };

  int change_name(FileCall& call, bool is_own);
  int change_here(const Use& observer, FileCall& call);
  int move_here(const Use& observer, const FileCall& call);
  int chmod_here(const Use& observer, const FileCall& call);
  int open_here(const Use& observer, FileCall& call, bool creates);
  int change_content(const FileCall& call);
  int close(int fd);

  int publish(const storage::FilePtr& file, fuse::Publication occasion);
  int publish_now(const storage::FilePtr& file, fuse::Publication occasion);
  void publish_changed_files();
  void finish_if_no_writer(const storage::FilePtr& file);
  bool is_published(const storage::FilePtr& file) const;
  bool may_write(const storage::FilePtr& file) const;
  int descriptor_of(const storage::FilePtr& file) const;
  /// Repeats `attempt` while it returns ENOTCONN. Returns `err` once writes have waited for too long.
  int wait_for_primary(int err, FunctionRef<int()> attempt) const;
  confined::Path locate(const std::string& path) const;

  storage::Store& store_;
  storage::FileTable& table_;
  fuse::ObserverSwitch& observers_;
  const bool forwards_;
  const Duration write_wait_;
  const bool& holds_back_;
  std::map<int, Handle> handles_;
  bool is_stopped_ = false;
  std::thread publisher_;
};

}  // namespace sluice::sim
