// Tests the hot restart of a replica with connected clients. The new process inherits the descriptors without
// waiting for clients, and clients see only committed states.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <array>
#include <filesystem>
#include <fstream>
#include <map>
#include <set>

#include "storage/recovery/replica_recovery.h"
#include "storage/snapshot/snapshot_files.h"
#include "storage/sqlite/wal_format.h"
#include "storage/sqlite/wal_index.h"
#include "tests/unit/apply/support.h"

namespace sluice::storage::apply_test {
namespace {

/// Stores descriptors, as the supervisor does.
class KeptDescriptors final : public DescriptorStore {
 public:
  bool has(const std::string& name) const override { return !dead && left_.contains(name); }
  UniqueFd take(const std::string& name) override {
    const auto it = left_.find(name);
    if (it == left_.end()) return {};
    UniqueFd taken(::fcntl(it->second.get(), F_DUPFD_CLOEXEC, 0));
    kept_[name] = std::move(it->second);
    left_.erase(it);
    return taken;
  }
  Result<void> keep(const std::string& name, int fd) override {
    kept_[name] = UniqueFd(::fcntl(fd, F_DUPFD_CLOEXEC, 0));
    return {};
  }
  /// Simulates a process that died before it stored its descriptors.
  void lose() { kept_.clear(); }
  void drop(const std::string& name) override {
    if (!dead) kept_.erase(name);
  }
  /// Passes the stored descriptors to `next`.
  void leave_to(KeptDescriptors& next) {
    dead = true;
    next.left_ = std::move(kept_);
    kept_.clear();
  }

 private:
  bool dead = false;
  std::map<std::string, UniqueFd> kept_;
  std::map<std::string, UniqueFd> left_;
};

/// A node's process. One that was killed stays as it is, with its locks, until the end of the test.
struct Process {
  KeptDescriptors kept;
  std::unique_ptr<ThreadPool> pool;
  std::unique_ptr<Store> store;
  std::unique_ptr<PlainDirAccess> access;
  std::unique_ptr<Replica> replica;

  Process(const std::string& data, KeptDescriptors* before, const std::set<std::string>& missing) {
    if (before != nullptr) before->leave_to(kept);
    store = open_store(data);
    access = std::make_unique<PlainDirAccess>(store->fs_dir());
    access->kept = &kept;
    access->missing = missing;
    pool = std::make_unique<ThreadPool>("disk", 2);
    ReplicaOptions options;
    options.resume = before != nullptr;
    options.start_idle = true;
    options.idle_checkpoint_ms = 600'000;
    options.start_wal_index_process = start_wal_index_process;
    auto opened = Replica::open(*store, *access, *pool, options);
    if (opened.has_error()) throw std::runtime_error(opened.error().to_string());
    replica = std::move(*opened);
  }
  ~Process() {
    replica->stop();
    pool->stop();
    replica.reset();
  }
  static std::unique_ptr<Store> open_store(const std::string& data) {
    StoreOptions options;
    options.data_dir = data;
    auto store = Store::open(real_file_system(), system_clock(), options);
    if (store.has_error()) throw std::runtime_error(store.error().to_string());
    return std::move(*store);
  }
};

class ApplyHotRestart : public testing::Test {
 protected:
  void SetUp() override {
    create_accounts(source.sql(), 300);
    source.sql().exec("CREATE TABLE big(b); INSERT INTO big VALUES(randomblob(400000))");
    start();
    ASSERT_TRUE(apply_to(*database(), source.next()).has_value());
    client_ = UniqueFd(::open(path().c_str(), O_RDWR | O_CLOEXEC));
    ASSERT_TRUE(ofd_lock(client_.get(), F_RDLCK, sqlite::kSharedFirst, sqlite::kSharedSize).has_value());
  }

  /// Those that were killed write nothing more that counts.
  void TearDown() override {
    if (!processes_.empty()) processes_.pop_back();
    std::filesystem::remove_all(data_);
  }

  void start(const std::set<std::string>& missing = {}) {
    std::filesystem::remove(data_ + "/lock");  // the killed one has it still
    KeptDescriptors* const before = processes_.empty() ? nullptr : &processes_.back()->kept;
    processes_.push_back(std::make_unique<Process>(data_, before, missing));
  }
  std::shared_ptr<ReplicaDatabase> database() {
    auto found = processes_.back()->replica->database("app.db");
    if (found.has_error()) throw std::runtime_error(found.error().to_string());
    return *found;
  }
  std::string path() const { return data_ + "/fs/app.db"; }
  std::string install() const { return data_ + "/install"; }

  /// Shrinks the source and simulates a process that was killed while it installed the result as a snapshot.
  void mark_next(bool logged) {
    before_ = source.content();
    source.sql().exec("DROP TABLE big; VACUUM");
    transfer(source.sql(), 1);
    source.next();
    ASSERT_LT(source.content().size(), before_.size());
    auto files =
        SnapshotFiles::create(real_file_system(), install(), escape_name("app.db"), source.page_size());
    ASSERT_TRUE(files.has_value());
    for (std::uint32_t p = 1; p <= source.pages(); ++p) {
      const std::size_t size = source.page_size();
      ASSERT_TRUE(
          (*files)->add(Pgno(p), ByteView(source.content()).subspan((p - 1) * size, size)).has_value());
    }
    ASSERT_TRUE((*files)->mark(source.end()).has_value());
    if (!logged) return;
    std::filesystem::remove(data_ + "/lock");
    const auto store = Process::open_store(data_);
    const DatabaseState end = source.end();
    RecordInfo base;
    base.epoch = end.epoch;
    base.pos = end.pos;
    base.page_size = end.page_size;
    base.commit = end.commit;
    base.base = true;
    const auto opened = store->open_database("app.db");
    ASSERT_TRUE(opened.has_value());
    MutexLock lock((*opened)->commit_mutex());
    ASSERT_TRUE((*opened)->rebase(base, [&](Pgno pgno) { return (*files)->sum(pgno); }).has_value());
  }

  void expect_current() {
    EXPECT_EQ(database()->logged(), source.pos());
    EXPECT_EQ(database()->applied(), source.pos());
    EXPECT_EQ(difference(path(), source.content()), "");
  }
  /// Checks that replication continues, also after another restart.
  void expect_good() {
    expect_current();
    transfer(source.sql(), 2);
    const auto applied = apply_to(*database(), source.next());
    ASSERT_TRUE(applied.has_value()) << applied.error().to_string();
    expect_current();
    start();
    expect_current();
  }
  void expect_healed_by_snapshot() {
    const auto sent = send_differences(*database(), source.content(), source.end());
    ASSERT_TRUE(sent.has_value()) << sent.error().to_string();
    expect_good();
  }

  TempDir dir_;
  const std::string data_ = dir_.path() + "/data";
  Source source{dir_.path() + "/source.db", 4096, "WAL"};
  std::vector<std::unique_ptr<Process>> processes_;
  UniqueFd client_;  ///< connected all the time, as by SQLite's SHARED lock
  Bytes before_;
};

TEST_F(ApplyHotRestart, ResumesApplying) {
  start();
  expect_good();
}

// Clients looked up the database before it existed, and the process died before invalidating that lookup.
TEST_F(ApplyHotRestart, InvalidatesNegativeDirectoryEntries) {
  for (const char* missing : {"tenants", "tenants/1.db"}) {
    const auto made = processes_.back()->replica->database("tenants/1.db");
    ASSERT_TRUE(made.has_value());
    if ((*made)->logged().txid == Txid(0)) {
      Source tenant{dir_.path() + "/tenant.db", 4096, "WAL"};
      create_accounts(tenant.sql(), 10);
      ASSERT_TRUE(apply_to(**made, tenant.next()).has_value());
    }
    const Pos pos = (*made)->applied();
    processes_.back()->kept.lose();
    client_.reset();
    start({missing});
    const auto found = processes_.back()->replica->database("tenants/1.db");
    ASSERT_TRUE(found.has_value());
    EXPECT_EQ((*found)->applied(), pos);
    EXPECT_TRUE(processes_.back()->access->missing.empty());
  }
}

TEST_F(ApplyHotRestart, InstallsMarkedSnapshot) {
  mark_next(false);
  start();
  expect_good();
}

TEST_F(ApplyHotRestart, InstallsLoggedSnapshot) {
  mark_next(true);
  start();
  expect_good();
}

TEST_F(ApplyHotRestart, CheckpointsInstalledSnapshot) {
  source.sql().exec("DROP TABLE big; VACUUM");
  source.next();
  ASSERT_TRUE(send_differences(*database(), source.content(), source.end()).has_value());
  ASSERT_TRUE(exists(install() + "/app.db.install"));
  // It can be large: no page of it is compared with these any more.
  for (const auto& entry : std::filesystem::directory_iterator(install())) {
    if (entry.path().extension() != ".sums") continue;
    auto sums = PageChecksums::open(real_file_system(), entry.path());
    ASSERT_TRUE(sums.has_value() && (*sums)->set(Pgno(2), kEmptyChecksum).has_value());
  }
  start();
  EXPECT_TRUE(exists(install() + "/app.db.install"));
  expect_good();
  client_.reset();
  processes_.pop_back();
  EXPECT_TRUE(std::filesystem::is_empty(install()));
  EXPECT_EQ(file_content(path()), source.content());
}

// The log has reached the snapshot, but the files cannot. Clients keep reading the previous state.
TEST_F(ApplyHotRestart, KeepsPreviousStateWhenSnapshotCannotComplete) {
  mark_next(true);
  for (const auto& entry : std::filesystem::directory_iterator(install())) {
    if (entry.path().extension() == ".pages") std::filesystem::resize_file(entry.path(), 5000);
  }
  start();
  EXPECT_EQ(database()->logged(), Pos{});
  EXPECT_EQ(difference(path(), before_), "");
  expect_healed_by_snapshot();
}

TEST_F(ApplyHotRestart, CompletesPartialReplacement) {
  mark_next(true);
  // As Replacement::write() begins.
  std::fstream(path() + "-shm", std::ios::binary | std::ios::in | std::ios::out) << std::string(96, '\0');
  std::filesystem::resize_file(path() + "-wal", sqlite::kWalHeaderSize);
  std::fstream(path(), std::ios::binary | std::ios::in | std::ios::out)
      .write(reinterpret_cast<const char*>(source.content().data()), 3 * 4096);
  start();
  expect_good();
}

TEST_F(ApplyHotRestart, PartialReplacementBlocksReaders) {
  mark_next(true);
  std::filesystem::remove_all(install());
  std::fstream(path() + "-shm", std::ios::binary | std::ios::in | std::ios::out) << std::string(96, '\0');
  std::filesystem::resize_file(path() + "-wal", sqlite::kWalHeaderSize);
  std::fstream(path(), std::ios::binary | std::ios::in | std::ios::out)
      .write(reinterpret_cast<const char*>(source.content().data()), 3 * 4096);
  start();
  EXPECT_EQ(database()->logged(), Pos{});
  {
    Connection reader(path(), SQLITE_OPEN_READONLY);
    sqlite3_busy_timeout(reader.handle(), 0);
    EXPECT_EQ(reader.try_exec("SELECT SUM(v) FROM account"), SQLITE_BUSY);
  }
  expect_healed_by_snapshot();
}

// The file looks intact to the next process because the page cache holds the data that the disk rejected.
TEST_F(ApplyHotRestart, FailedSyncIsRemembered) {
  const std::string note = data_ + "/state/sync-failed-app.db";
  std::ofstream(note).close();
  start();
  EXPECT_EQ(database()->logged(), Pos{});
  EXPECT_EQ(difference(path(), source.content()), "") << "readers go on";
  expect_healed_by_snapshot();
  EXPECT_FALSE(exists(note));
}

TEST_F(ApplyHotRestart, IdleDatabaseStaysIdle) {
  client_.reset();
  processes_.clear();  // stopped
  start();
  ASSERT_EQ(difference(path(), source.content()), "");
  client_ = UniqueFd(::open(path().c_str(), O_RDWR | O_CLOEXEC));
  ASSERT_TRUE(ofd_lock(client_.get(), F_RDLCK, sqlite::kSharedFirst, sqlite::kSharedSize).has_value());
  start();
  // The kernel may have pages from before a recovery that the killed process had just finished.
  EXPECT_EQ(processes_.back()->access->invalidations, 1);
  expect_good();
}

}  // namespace
}  // namespace sluice::storage::apply_test
