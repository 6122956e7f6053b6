// Emulates the mount inside the test process. SQLite's system calls on files below a prefix are redirected to
// a directory and passed to a fuse::Observer, as in the real file system. The observer sees all syncs,
// truncations and removals and all writes to databases and journals. Writes to -wal and -shm files bypass it
// (passthrough).
//
// SQLite's POSIX locks are converted to open file description locks because SQLite and the node share a
// process. A database may therefore have at most one connection at a time.
#pragma once

#include <sqlite3.h>

#include <functional>
#include <string>

#include "fuse/observer.h"

namespace sluice::powerloss {

class AppMount {
 public:
  static AppMount& instance();
  /// Call once, before SQLite is used.
  void install();
  /// Maps `prefix` to `directory`. `observer` may be null. Several prefixes can be served at once.
  void serve(const std::string& prefix, const std::string& directory, fuse::Observer* observer);
  /// Sets a hook that runs before a file below `prefix` is opened. A nonzero result fails the open.
  void before_open(const std::string& prefix, std::function<int(const fuse::Op&)> hook);
  /// Makes fstat and writes fail on the open files of `database`, as the mount does when it is replaced
  /// (I11).
  void fence(const std::string& prefix, const std::string& database);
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
  std::string message() const { return sqlite3_errmsg(db_); }

 private:
  sqlite3* db_ = nullptr;
  int code_ = 0;
};

}  // namespace sluice::powerloss
