// The kernel's side of one FUSE connection, after fs/fuse/ and fs/namei.c of Linux 6.9. It speaks the real
// protocol with libfuse and the node's handlers, and knows nothing about replication.
//
// It caches names and attributes, locks directories, repeats a call once after ESTALE, and sends RELEASE and
// FORGET in the background. It has no page cache and no signals, follows no symbolic link, and refuses
// nothing to its callers, which all are root.
#pragma once

#include <fcntl.h>
#include <linux/fuse.h>
#include <sys/stat.h>

#include <deque>
#include <map>
#include <memory>
#include <string>

#include "base/fd.h"
#include "base/function_ref.h"
#include "tests/fault/sim/scheduler.h"

namespace sluice::sim {

/// An int result is 0 or an errno. Paths are relative to the mount. A kernel is never destroyed, because
/// killed threads may still refer to it.
class Kernel {
 public:
  struct Inode;
  using InodePtr = std::shared_ptr<Inode>;
  /// An open file description. Its destruction sends RELEASE.
  struct File {
    InodePtr inode;
    int flags = 0;
    std::uint64_t handle = 0;
    std::uint32_t open_flags = 0;  ///< of the reply to OPEN
    UniqueFd backing{};            ///< with passthrough
    UniqueFd locks{};              ///< has the locks that the kernel manages itself

    ino_t inode_number() const;
  };
  using FilePtr = std::shared_ptr<File>;

  /// The process ID in the calling thread's requests. With 0, the thread is one of the node's own.
  static thread_local pid_t client;

  /// Queues INIT. Files have the number `device`.
  explicit Kernel(dev_t device);

  // ---- the node's side: /dev/fuse ----
  /// Waits for a request. Returns "" once the connection has ended.
  std::string next_request();
  /// Takes a reply or a notification.
  int deliver(const std::string& message);
  /// Returns the ID under which a reply to OPEN can name `fd` for passthrough.
  int add_backing_file(int fd);
  void remove_backing_file(int id) { backing_files_.erase(id); }
  bool has_open_files() const { return open_files_ != 0; }
  /// Fails all present and future requests.
  void abort();

  // ---- the callers' side ----
  int open(const std::string& path, int flags, mode_t mode, FilePtr& file);
  int stat(const std::string& path, struct stat& st);
  int mknod(const std::string& path, mode_t mode);
  int mkdir(const std::string& path, mode_t mode);
  int symlink(const std::string& target, const std::string& path);
  int link(const std::string& from, const std::string& to);
  int rename(const std::string& from, const std::string& to, unsigned flags = 0);
  int remove(const std::string& path, bool is_directory);
  int setattr(const std::string& path, const fuse_setattr_in& change);

  int read(const File& file, std::uint64_t offset, std::size_t size, std::string& data);
  int write(const File& file, std::uint64_t offset, std::string_view data);
  int stat(const File& file, struct stat& st);
  int setattr(const File& file, fuse_setattr_in change);
  int fsync(const File& file);
  /// F_SETLK or F_GETLK. A thread of the node may also use the F_OFD_ commands.
  int lock(const File& file, int command, struct flock& lock);
  /// What close(2) does for each descriptor of `file`.
  int flush(const File& file);

  /// Forgets the names that nothing uses, as under memory pressure.
  void shrink_cache() { shrink(*root_); }

 private:
  struct Reply {
    int error = 0;
    std::string body{};
    bool has_arrived = false;
    InodePtr held{};  ///< a RELEASE delays the FORGET
  };
  /// Where the last component of a path is.
  struct Place {
    InodePtr directory;
    std::string name;
  };
  class DirectoryLock;

  std::shared_ptr<Reply> send(fuse_opcode opcode, std::uint64_t node, const std::string& body);
  Reply ask(fuse_opcode opcode, const Inode& inode, const std::string& body);
  int notify(int code, const std::string& body);

  InodePtr inode_for(const fuse_entry_out& entry, std::uint64_t asked_at);
  InodePtr enter(const Place& place, const fuse_entry_out& entry, std::uint64_t asked_at);
  void invalidate_attributes(Inode& inode);
  int refresh(Inode& inode, const File* file = nullptr, fuse_attr* fresh = nullptr);
  int stat(Inode& inode, struct stat& st);
  int setattr(Inode& inode, const fuse_setattr_in& change);
  void shrink(Inode& directory);

  int look_up(const Place& place, bool revalidates, bool is_locked, InodePtr& found);
  int find_place(const std::string& path, bool revalidates, Place& place);
  int find(const std::string& path, bool revalidates, InodePtr& found);
  int add_name(const std::string& path, bool revalidates, fuse_opcode opcode, const std::string& before_name,
               const std::string& after_name = {});
  int open_existing(const InodePtr& inode, int flags, FilePtr& file);
  FilePtr make_file(const InodePtr& inode, int flags, const fuse_open_out& opened);

  const dev_t device_;
  std::uint32_t features_ = 0;  ///< the flags of the reply to INIT
  bool is_aborted_ = false;
  std::uint64_t unique_ = 0;
  std::uint64_t version_ = 0;  ///< orders the changes of cached attributes
  std::deque<std::string> requests_;
  std::map<std::uint64_t, std::shared_ptr<Reply>> awaited_;
  std::map<std::uint64_t, std::weak_ptr<Inode>> inodes_;
  InodePtr root_;
  std::map<int, UniqueFd> backing_files_;
  int backing_ids_ = 0;
  unsigned open_files_ = 0;
};

}  // namespace sluice::sim
