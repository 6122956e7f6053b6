// A primary without FUSE or an HTTP server. It has a temporary store, databases of generated pages, a
// publisher and a listener that accepts every upgrade.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "base/thread_pool.h"
#include "replication/sender/publisher.h"
#include "storage/store.h"
#include "tests/support/temp_dir.h"
#include "tests/support/wait.h"

namespace sluice::replication::testing {

using sluice::test::eventually;
using sluice::test::TempDir;

/// A loopback TCP listener on a free port; each connection is handed to `handle` on the listener's thread.
class Listener {
 public:
  explicit Listener(std::function<void(UniqueFd)> handle);
  ~Listener();
  Listener(const Listener&) = delete;
  Listener& operator=(const Listener&) = delete;
  std::uint16_t port() const { return port_; }
  std::string url() const { return "http://127.0.0.1:" + std::to_string(port_); }
  void stop();

 private:
  UniqueFd socket_;
  std::uint16_t port_ = 0;
  std::function<void(UniqueFd)> handle_;
  std::thread thread_;
};

/// Connects to a loopback port; invalid when refused.
UniqueFd connect_to(std::uint16_t port);

/// A database with modifiable in-memory content. It acts as its own page source.
class TestDatabase final : public storage::PageSource {
 public:
  TestDatabase(std::shared_ptr<storage::Database> database, std::uint32_t page_size);
  ~TestDatabase() override;

  /// Changes `changed` random pages (or all of a growing database) and commits; with `sync`, makes it
  /// durable.
  Pos commit(std::uint32_t pages, std::uint32_t changed, bool sync = true);
  /// Deletes the database.
  Pos commit_deletion();
  /// Resets the log at the current content, as an import does.
  Pos rebase();
  void sync();
  storage::Database& database() { return *database_; }
  std::map<std::uint32_t, Bytes> pages() const;

  Result<void> read_page(Pgno pgno, ByteSpan out) override;

 private:
  std::shared_ptr<storage::Database> database_;
  const std::uint32_t page_size_;
  std::map<std::uint32_t, Bytes> pages_;  // under the commit lock
  std::uint64_t seed_ = 1;
};

class TestPrimary {
 public:
  explicit TestPrimary(PublisherOptions options = {}, std::uint64_t segment_size = 64u << 20);
  ~TestPrimary();
  TestPrimary(const TestPrimary&) = delete;
  TestPrimary& operator=(const TestPrimary&) = delete;

  TestDatabase& database(const std::string& name, std::uint32_t page_size = 4096);
  Publisher& publisher() { return *publisher_; }
  storage::Store& store() { return *store_; }
  std::uint16_t port() const { return listener_->port(); }
  std::string url() const { return listener_->url(); }
  /// New publisher on the same store and port, as after a restart of the daemon.
  void restart();
  /// Like restart(), but also reopens the store. Invalidates references returned by database().
  void reopen();

  /// Given to each new connection. Change it only while no peer connects.
  ReplicaRights rights;

 private:
  void serve(UniqueFd socket);
  void open_store();
  void stop_publisher();
  void start_publisher();

  TempDir dir_{TempDir::memory_parent()};
  PublisherOptions options_;
  const std::uint64_t segment_size_;
  std::unique_ptr<storage::Store> store_;
  ThreadPool pool_{"primary", 3};
  Mutex mutex_;
  std::unique_ptr<Publisher> publisher_;
  std::map<std::string, std::unique_ptr<TestDatabase>> databases_;
  std::unique_ptr<Listener> listener_;
};

/// For PublisherOptions::relay: a replica that has never had a primary.
struct NoUpstream final : UpstreamSource {
  Upstream upstream() const override { return {}; }
};
inline const NoUpstream kNoUpstream{};

}  // namespace sluice::replication::testing
