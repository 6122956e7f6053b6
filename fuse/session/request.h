// One FUSE request that must be answered exactly once, from whichever thread.
#pragma once

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include <cstdint>
#include <optional>
#include <string>
#include <utility>

#include "base/bytes.h"
#include "fuse/files/inode_table.h"
#include "fuse/restart/in_flight.h"

struct fuse_req;

namespace sluice::fuse {

/// The reply to LOOKUP, MKDIR, CREATE and similar requests.
struct EntryReply {
  InodeId node;
  struct stat attr{};
  double entry_timeout_s = 0;
  double attr_timeout_s = 0;
};

struct OpenReply {
  std::uint64_t handle = 0;
  std::uint32_t flags = 0;  ///< protocol::kOpen…
  int backing_id = 0;

  /// Sends each read(2) to the mount with its own size. Also drops the cache, which sendfile(2) would use.
  void bypass_cache();
};

/// Must be constructed on the thread that read the request; may then be moved. The destructor replies EIO if
/// no reply was sent. The reply functions return false if the connection was aborted; the caller must then
/// release any handle or lookup count that the reply carried.
class Request {
 public:
  /// The session sets this for the request that the thread has just read.
  static inline thread_local bool is_next_statx = false;

  /// The number of requests that this process has answered with EROFS or EACCES. It grows before the caller
  /// sees that.
  static std::uint64_t refused_writes();

  /// `inode_mask`: see Session::create().
  Request(fuse_req* req, std::uint64_t inode_mask)
      : req_(req),
        inode_mask_(inode_mask),
        is_statx_(is_next_statx),
        flight_(std::exchange(restart::current_flight(), {})) {}
  ~Request();
  Request(Request&& other) noexcept
      : req_(std::exchange(other.req_, nullptr)),
        inode_mask_(other.inode_mask_),
        is_statx_(other.is_statx_),
        flight_(std::exchange(other.flight_, {})) {}
  Request& operator=(Request&&) = delete;

  /// The caller's thread id, in the mount's PID namespace, and its credentials.
  pid_t thread_id() const;
  uid_t uid() const;
  gid_t gid() const;
  /// True if /proc shows that the caller has this supplementary group.
  bool is_in_group(gid_t group) const;

  /// True if the caller has received a signal. Only a mount that serves locks learns of this.
  bool is_interrupted() const;
  /// True if /proc shows that such a signal is fatal. The caller cannot exit until it has the reply.
  bool is_being_killed() const;

  /// True if the caller asks for the file's creation time too.
  bool is_statx() const { return is_statx_; }

  /// The request's hot restart record.
  const restart::Flight& flight() const { return flight_; }

  /// The number that clients see for a file whose backing file has `inode`.
  std::uint64_t shown_inode(std::uint64_t inode) const { return inode ^ inode_mask_; }

  /// Replies with an errno, or with 0 for success without a body.
  void error(int err);
  bool entry(const EntryReply& reply);
  /// Replies that the name does not exist. The kernel may cache this for `timeout_s`.
  bool no_entry(double timeout_s);
  /// `born` is the creation time, or nullopt if the backing file system has none.
  bool attr(const struct stat& st, double timeout_s, const std::optional<timespec>& born);
  /// For a file without a backing file, whose only time is that of its last change.
  bool attr(const struct stat& st, double timeout_s) { return attr(st, timeout_s, st.st_mtim); }
  bool open(const OpenReply& reply);
  bool create(const EntryReply& entry, const OpenReply& open);
  bool data(ByteView bytes);
  bool written(std::size_t bytes);
  bool link(const std::string& target);
  bool statfs(const struct statvfs& st);
  bool lock(const struct flock& lock);
  /// For FORGET, which has no answer.
  void none();

 private:
  fuse_req* take() { return std::exchange(req_, nullptr); }
  bool answered(int rc) {
    flight_.finish();
    return rc == 0;
  }
  fuse_req* req_;
  const std::uint64_t inode_mask_;
  const bool is_statx_;
  restart::Flight flight_;
};

}  // namespace sluice::fuse
