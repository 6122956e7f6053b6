// Controls sqlite_actor processes.
//
// The test process never opens a database with SQLite. It also reads the files directly, and closing any
// descriptor of a file releases all POSIX locks that the process holds on that file.
#pragma once

#include <sys/types.h>

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/bytes.h"
#include "base/fd.h"
#include "tests/support/temp_dir.h"

namespace sluice::test {

Bytes read_bytes(const std::string& path);
void write_bytes(const std::string& path, ByteView bytes);
/// Copies from+suffix to to+suffix.
void copy_files(const std::string& from, const std::string& to, const std::vector<std::string>& suffixes);

/// One SQLite connection in its own process. Failures are reported to GoogleTest. Every wait has a deadline
/// of 30 s.
class SqliteProcess {
 public:
  explicit SqliteProcess(const std::string& database);
  ~SqliteProcess();
  SqliteProcess(const SqliteProcess&) = delete;
  SqliteProcess& operator=(const SqliteProcess&) = delete;

  /// Runs statements and returns the rows. An SQL error fails the test.
  std::vector<std::string> sql(const std::string& statements);
  /// Single value of a query.
  std::string value(const std::string& statement);
  /// Sends a line without waiting for the reply. Follow it with held().
  void send(const std::string& line);
  /// Waits until a deletion is held (.hold in sqlite_actor) and returns the file name.
  std::string held();
  /// SQLite's log messages so far.
  const std::vector<std::string>& log() const { return log_; }
  /// N of "recovered N frames/pages from …" in the log, 0 if there was none.
  std::uint32_t recovered() const;
  /// Closes the connection and waits for the process.
  void close();
  void kill();

 private:
  /// Reads up to a line "ok", "error ..." or "held ..." and returns that line.
  std::string read_answer(std::vector<std::string>& rows);
  bool read_line(std::string& line);
  void reap();

  pid_t pid_ = -1;
  UniqueFd to_;
  UniqueFd from_;
  std::string buffer_;
  std::vector<std::string> log_;
};

}  // namespace sluice::test
