// Emulates the mount inside the test process. SQLite's system calls on files below a prefix are redirected to
// a directory and passed to a fuse::Observer, as in the real file system. The observer sees all syncs,
// truncations and removals and all writes to databases and journals. Writes to -wal and -shm files bypass it
// (passthrough).
//
// SQLite's POSIX locks are converted to open file description locks because SQLite and the node share a
// process. A database may therefore have at most one connection at a time. A LockServer can take the requests
// instead.
#pragma once

#include <fcntl.h>
#include <sqlite3.h>

#include <functional>
#include <string>

#include "base/errors.h"
#include "fuse/observer.h"

namespace sluice::powerloss {

struct Served;

/// A descriptor of a file in a mount.
struct AppFile {
  const Served* mount = nullptr;
  int fd = -1;
  fuse::FileKind kind{};
  std::string path;
  std::string database;
  bool write_access = false;
  bool write_only = false;
  bool own = false;                 ///< see AppMount::adopt()
  bool asked_wal = false;           ///< a -wal whose writes all go through the observer
  bool fenced = false;              ///< see AppMount::fence()
  std::uint32_t shown_counter = 0;  ///< see AppMount::advance_change_counter()
};

/// Receives the applications' POSIX lock requests, as a mount that serves locks does.
class LockServer {
 public:
  virtual ~LockServer() = default;
  /// F_SETLK and F_GETLK. Both return 0 or an errno.
  virtual int set(const AppFile& file, const struct flock& wanted) = 0;
  virtual int test(const AppFile& file, struct flock& lock) = 0;
  /// Releases the locks on a file that is being closed or has just been fenced.
  virtual void release(const AppFile& file) = 0;
};

class AppMount {
 public:
  static AppMount& instance();
  /// Call once, before SQLite is used.
  void install();
  /// Maps `prefix` to `directory`. `observer` may be null. Several prefixes can be served at once.
  void serve(const std::string& prefix, const std::string& directory, fuse::Observer* observer);
  /// Sends the lock requests below `prefix` to `locks`, or to the kernel if it is null.
  void serve_locks(const std::string& prefix, LockServer* locks);
  /// Makes `fd` a descriptor that the node has opened through its own mount, so that the observer sees the
  /// node's writes, syncs and removals. `path` is empty for the root. Only one thread may run at a time from
  /// then on, and close(2) must call closing().
  void adopt(const std::string& prefix, const std::string& path, int flags, int fd);
  void closing(int fd);
  /// Emulates ftruncate(2) of an adopted descriptor.
  int truncate(int fd, off_t size);
  /// Sets a hook that runs before a file below `prefix` is opened. A nonzero result fails the open.
  void before_open(const std::string& prefix, std::function<int(const fuse::Op&)> hook);
  /// Makes fstat and writes fail on the open files of `database`, as the mount does when it is replaced
  /// (I11).
  void fence(const std::string& prefix, const std::string& database);
  /// Emulates MountAccess::advance_change_counter().
  Result<void> advance_change_counter(const std::string& prefix, const std::string& database,
                                      FunctionRef<Result<void>()> change);
  /// Emulates the death of the process that is connected to the database at `path`: closes its files, and
  /// keeps later connections from sharing SQLite's state with it. The caller must leak the connection.
  void kill_client(const std::string& path);
  /// Visits each open file below `prefix` with the Op that was reported to the observer.
  void for_each_open(const std::string& prefix, const std::function<void(const fuse::Op&)>& visit);
  /// Sets a hook that runs before each observed operation, except for nested ones.
  void before_operation(std::function<void()> hook);
  /// Emulates unlink(2) by an application.
  int remove(const std::string& path);
  /// Emulate cp and mv. Both return 0 on success and -1 on failure.
  int copy_in(const std::string& from, const std::string& path);
  int rename(const std::string& from, const std::string& to);
};

/// A connection; closes on destruction. Functions return SQLite's code.
class Connection {
 public:
  Connection(const std::string& path, bool create);
  ~Connection();
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;
  int open_code() const { return code_; }
  int run(const std::string& sql) { return sqlite3_exec(db_, sql.c_str(), nullptr, nullptr, nullptr); }
  /// Returns the first column of the first row, or "" if there is no row or the query fails (see `code`).
  std::string value(const std::string& sql, int* code = nullptr);
  int error_code() const { return sqlite3_errcode(db_); }
  std::string message() const { return sqlite3_errmsg(db_); }

 private:
  sqlite3* db_ = nullptr;
  int code_ = 0;
};

}  // namespace sluice::powerloss
