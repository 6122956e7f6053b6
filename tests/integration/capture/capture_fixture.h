// A primary without a network. The store, capture and the mount run in the test process. SQLite runs in child
// processes because POSIX locks are per process.
#pragma once

#include <gtest/gtest.h>
#include <sys/types.h>

#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "fuse/capture/capture.h"
#include "fuse/mount/mount.h"
#include "storage/capture/counters.h"

namespace sluice::fuse {

class CaptureFixture : public ::testing::Test {
 protected:
  void SetUp() override;
  void TearDown() override;

  void start_node();
  void stop_node();
  std::string path(const std::string& name) const { return mountpoint_ + "/" + name; }
  std::string backing(const std::string& name) const { return data_ + "/fs/" + name; }

  /// Runs the sqlite3 shell on a mounted database and returns its standard output.
  std::string sql(const std::string& database, const std::string& statements, bool expect_success = true);
  int shell(const std::string& command, std::string* output = nullptr);
  /// A long-running sqlite3 shell that reads statements from its standard input.
  class Session {
   public:
    Session(const std::string& database_path);
    ~Session();
    /// Sends statements and waits until they ran.
    std::string run(const std::string& statements);
    void kill();
    /// Closes its connection and waits until it has ended.
    void quit();
    pid_t pid() const { return pid_; }

   private:
    pid_t pid_ = -1;
    int in_ = -1;
    int out_ = -1;
  };

  /// Builds a database directly in the backing tree, so that its log lacks the content.
  void sql_uncaptured(const std::string& database, const std::string& statements);
  Txid txid(const std::string& name);
  /// Builds a replica's image by applying the logged change sets up to `last` to an empty database.
  Bytes replica_image(const std::string& name, Txid last = Txid(UINT64_MAX));
  /// Runs `statements` on `image` and returns the output of the sqlite3 shell.
  std::string ask_image(const Bytes& image, const std::string& statements);
  /// Captures, then compares replica_image() with the fully checkpointed backing file. Also runs
  /// integrity_check on the image.
  void expect_same(const std::string& name);

  /// Hook that runs before each operation that capture allows. A nonzero errno fails the operation.
  /// Thread-safe.
  using Before = std::function<int(const Op&)>;
  void before_operation(Before before) EXCLUDES(before_mutex_);
  Before before_operation() EXCLUDES(before_mutex_);

  std::function<void()> before_start_;  ///< runs after mounting and before the tail starts
  Mutex before_mutex_;
  Before before_ GUARDED_BY(before_mutex_);
  FileSystem* fs_ = &real_file_system();  ///< start_node() passes it to the store
  std::string dir_;
  std::string data_;
  std::string mountpoint_;
  std::unique_ptr<storage::Store> store_;
  std::unique_ptr<ThreadPool> pool_;
  std::unique_ptr<Capture> capture_;
  std::unique_ptr<Observer> observer_;
  std::unique_ptr<VirtualFiles> virtual_files_;
  std::unique_ptr<Mount> mount_;
  CaptureOptions options_;
};

}  // namespace sluice::fuse
