#include "storage/store.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <chrono>
#include <filesystem>
#include <thread>

#include "base/parallel.h"
#include "storage/boot.h"
#include "storage/log/change_log_format.h"
#include "tests/support/meeting.h"
#include "tests/unit/storage/log_support.h"

namespace sluice::storage::test {
namespace {

using testing::HasSubstr;

class StoreTest : public testing::Test {
 protected:
  std::string data() const { return temp_.file("some/data"); }
  Result<std::unique_ptr<Store>> try_open() {
    StoreOptions options;
    options.data_dir = data();
    return Store::open(fs_, system_clock(), options);
  }
  std::unique_ptr<Store> open() {
    auto store = try_open();
    EXPECT_TRUE(store.has_value()) << store.error().to_string();
    return store.has_value() ? std::move(*store) : nullptr;
  }
  void write_identity(const std::string& text) {
    ASSERT_OK(write_file_atomically(real_file_system(), data() + "/node.json", as_bytes(text)));
  }
  /// A database with one change set in its log.
  static void fill(Database& database) {
    MutexLock lock(database.commit_mutex());
    ASSERT_OK(database.rebase(info_of(5), [](Pgno pgno) { return pos_at(pgno.value()).checksum; }));
  }
  TempDir temp_;
  FaultFileSystem fs_;
};

TEST_F(StoreTest, NewDirectoryGetsItsLayoutAndAnIdentity) {
  NodeId id;
  {
    const auto store = open();
    id = store->node_id();
    EXPECT_NE(id, NodeId(0));
    EXPECT_FALSE(store->last_role().has_value());
    EXPECT_TRUE(store->list().empty());
    for (const char* dir : {"fs", "log", "checksums", "install", "state", "tmp", "lost+found"}) {
      EXPECT_TRUE(std::filesystem::is_directory(data() + "/" + dir)) << dir;
    }
    EXPECT_EQ(store->backing_path("a/b.db"), data() + "/fs/a/b.db");
  }
  EXPECT_EQ(open()->node_id(), id);
}

TEST_F(StoreTest, SyncsDirectoryOnlyAfterCreatingEntries) {
  open();
  const int before = fs_.count(FileOp::sync_directory);
  open();
  EXPECT_EQ(fs_.count(FileOp::sync_directory), before);
  std::filesystem::remove(data() + "/install");
  open();
  EXPECT_EQ(fs_.count(FileOp::sync_directory), before + 1);
}

TEST_F(StoreTest, ChangeSetsThatAnEpochDiscardedAreNotPartOfItsEnd) {
  const auto store = open();
  fill(*store->open_database("a.db").value());  // TXID 5, in epoch 1
  const LogKey key = log_key("a.db");
  Lineage lineage{7, {{Epoch(1)}}};
  ASSERT_OK(store->epochs().follow(lineage, EpochStore::Follower::member));
  EXPECT_EQ(store->log_ends().at(key), Txid(5));
  lineage.begin({Epoch(2)}, {{key, Txid(3)}});
  ASSERT_OK(store->epochs().follow(lineage, EpochStore::Follower::member));
  EXPECT_EQ(store->log_ends().at(key), Txid(3));
}

TEST_F(StoreTest, RemembersTheLastRole) {
  for (const Role role : {Role::primary, Role::replica, Role::replica}) {
    ASSERT_OK(open()->set_last_role(role));
    EXPECT_EQ(open()->last_role(), role);
  }
}

TEST_F(StoreTest, FailedRoleChangeChangesNothing) {
  const auto store = open();
  ASSERT_OK(store->set_last_role(Role::primary));
  fs_.fail(FileOp::write, 1, ENOSPC);
  EXPECT_EQ(store->set_last_role(Role::replica).error().code, Errc::no_space);
  EXPECT_EQ(store->last_role(), Role::primary);
}

TEST_F(StoreTest, SecondOpenFailsAndNamesTheHolder) {
  auto first = open();
  const auto second = try_open();
  ASSERT_TRUE(second.has_error());
  EXPECT_EQ(second.error().code, Errc::in_use);
  EXPECT_THAT(second.error().message, HasSubstr("in use by process " + std::to_string(::getpid()) + ";"));
  first = nullptr;
  EXPECT_NE(open(), nullptr);
}

// A node that was killed a moment ago: its last threads still have its files.
TEST_F(StoreTest, WaitsForExitingProcess) {
  open();
  const pid_t dead = ::fork();
  if (dead == 0) ::_exit(0);
  siginfo_t info{};
  ASSERT_EQ(::waitid(P_PID, static_cast<id_t>(dead), &info, WEXITED | WNOWAIT), 0);
  UniqueFd held(::open((data() + "/lock").c_str(), O_RDWR | O_CLOEXEC));
  struct flock lock{};
  lock.l_type = F_WRLCK;
  ASSERT_EQ(::fcntl(held.get(), F_OFD_SETLK, &lock), 0);
  const std::string text = std::to_string(dead) + "\n-\n";
  ASSERT_EQ(::pwrite(held.get(), text.data(), text.size(), 0), static_cast<ssize_t>(text.size()));
  std::thread ends([&held] {
    std::this_thread::sleep_for(std::chrono::milliseconds(600));  // longer than a living one is waited for
    held.reset();
  });
  const auto store = try_open();
  ends.join();
  EXPECT_TRUE(store.has_value()) << store.error().to_string();
  ::waitpid(dead, nullptr, 0);
}

TEST_F(StoreTest, DamagedIdentityIsRefusedWithAdvice) {
  open();
  for (const char* text :
       {"", "{", "[]", "{}", R"({"format":"1","node_id":"0000000000000001"})", R"({"format":2})",
        R"({"format":2,"node_id":"xyz"})", R"({"format":2,"node_id":"0000000000000000"})",
        R"({"format":2,"node_id":"0000000000000001","last_role":"king"})"}) {
    write_identity(text);
    const auto store = try_open();
    ASSERT_TRUE(store.has_error()) << text;
    EXPECT_EQ(store.error().code, Errc::corrupt) << text;
    EXPECT_THAT(store.error().message, HasSubstr("node.json"));
    EXPECT_THAT(store.error().message, HasSubstr("restore the file from a backup"));
  }
  write_identity(std::string(100'000, ' '));
  EXPECT_EQ(try_open().error().code, Errc::corrupt);
}

TEST_F(StoreTest, NewerFormatIsRefusedWithAdvice) {
  open();
  write_identity(R"({"format":4,"node_id":"0000000000000001"})");
  const auto store = try_open();
  ASSERT_TRUE(store.has_error());
  EXPECT_EQ(store.error().code, Errc::unsupported);
  EXPECT_THAT(store.error().message, HasSubstr("has format 4"));
  EXPECT_THAT(store.error().message, HasSubstr("another --data directory"));
}

TEST_F(StoreTest, FormerFormatOpensAndIsClosedToItsProgram) {
  open();
  write_identity(R"({"format":2,"node_id":"0000000000000007","last_role":"primary"})");
  EXPECT_EQ(open()->node_id(), NodeId(7));
  EXPECT_EQ(open()->last_role(), Role::primary);
  const auto identity = read_file(real_file_system(), data() + "/node.json", 4096);
  EXPECT_THAT(std::string(as_text(identity.value())), HasSubstr(R"("format":3)"));
}

TEST_F(StoreTest, MissingIdentityIsNotReplacedWhenThereAreDatabases) {
  fill(**open()->open_database("app.db"));
  std::filesystem::remove(data() + "/node.json");
  EXPECT_EQ(try_open().error().code, Errc::corrupt);
}

TEST_F(StoreTest, ReopensDatabasesThatHaveALog) {
  {
    const auto store = open();
    for (const char* name : {"b.db", "a.db", "tenants/7%/x.db"}) fill(**store->open_database(name));
    ASSERT_OK(store->open_database("never-committed.db"));
    std::filesystem::create_directory(data() + "/log/%zz");
  }
  const auto store = open();
  std::vector<std::string> names;
  for (const auto& database : store->list()) names.push_back(database->name());
  EXPECT_THAT(names, testing::ElementsAre("a.db", "b.db", "tenants/7%/x.db"));
  EXPECT_EQ(store->find("a.db")->pos(), pos_at(5));
  EXPECT_EQ(store->find("c.db"), nullptr);
  EXPECT_EQ(*store->open_database("a.db"), store->find("a.db"));
}

// Each new one waits for several syncs, and there can be thousands.
TEST_F(StoreTest, OpensDatabasesConcurrentlyAndOnceEach) {
  const auto store = open();
  sluice::test::Meeting meeting;
  fs_.on_sync([&] { meeting.enter(); });
  std::vector<std::shared_ptr<Database>> opened(64);
  ASSERT_OK(for_each_in_parallel(opened.size(), [&](std::size_t i) -> Result<void> {
    TRY_ASSIGN(opened[i], store->open_database(std::to_string(i / 2)));
    return {};
  }));
  EXPECT_TRUE(meeting.took_place());
  for (std::size_t i = 0; i < opened.size(); i += 2) EXPECT_EQ(opened[i], opened[i + 1]);
  EXPECT_EQ(store->list().size(), opened.size() / 2);
}

TEST_F(StoreTest, RemovingADatabaseLeavesItsFileAlone) {
  const auto store = open();
  fill(**store->open_database("dir/app.db"));
  std::filesystem::create_directory(store->fs_dir() + "/dir");
  ASSERT_OK(
      write_file_atomically(real_file_system(), store->backing_path("dir/app.db"), as_bytes("content")));
  ASSERT_OK(store->remove_database("dir/app.db"));
  EXPECT_EQ(store->find("dir/app.db"), nullptr);
  EXPECT_FALSE(std::filesystem::exists(data() + "/log/dir%2Fapp.db"));
  EXPECT_FALSE(std::filesystem::exists(data() + "/checksums/dir%2Fapp.db"));
  EXPECT_TRUE(std::filesystem::exists(store->backing_path("dir/app.db")));
  EXPECT_EQ(store->remove_database("dir/app.db").error().code, Errc::not_found);
  ASSERT_OK(store->open_database("dir/app.db"));
  EXPECT_EQ(store->find("dir/app.db")->pos(), Pos{});
}

TEST_F(StoreTest, TemporaryFilesOfADeadDaemonAreRemoved) {
  open();
  ASSERT_OK(write_file_atomically(real_file_system(), data() + "/tmp/left", as_bytes("content")));
  const std::string note = data() + "/state/rescan-app.db";
  ASSERT_OK(write_file_atomically(real_file_system(), note, as_bytes("content")));
  open();
  EXPECT_FALSE(std::filesystem::exists(data() + "/tmp/left"));
  EXPECT_TRUE(std::filesystem::exists(note)) << "capture has to learn that it did not see everything";
}

class CountingObserver : public DatabaseObserver {
 public:
  void on_appended(Database&) override { ++appended; }
  void on_durable(Database&) override {}
  int appended = 0;
};

TEST_F(StoreTest, ObserverReachesOldAndNewDatabases) {
  const auto store = open();
  const auto before = *store->open_database("before.db");
  CountingObserver observer;
  store->set_observer(&observer);
  const auto after = *store->open_database("after.db");
  fill(*before);
  fill(*after);
  EXPECT_EQ(observer.appended, 2);
}

TEST(DatabaseName, OnlyCleanRelativePaths) {
  for (const char* good : {"a", "app.db", "a/b/c.db", ".hidden", "..a", "ünï/köde", "with space", "100%"}) {
    EXPECT_TRUE(check_database_name(good).has_value()) << good;
  }
  EXPECT_TRUE(check_database_name(std::string(1024, 'x')).has_value());
  for (const char* bad : {"", "/", "/a", "a/", "a//b", ".", "..", "a/../b", "../a", "./a", "a/."}) {
    const auto checked = check_database_name(bad);
    ASSERT_TRUE(checked.has_error()) << bad;
    EXPECT_EQ(checked.error().code, Errc::invalid_argument);
  }
  EXPECT_TRUE(check_database_name(std::string(1025, 'x')).has_error());
  EXPECT_TRUE(check_database_name(std::string_view("a\0b", 3)).has_error());
}

TEST(DatabaseName, EscapingIsReversible) {
  EXPECT_EQ(escape_name("tenants/42.db"), "tenants%2F42.db");
  EXPECT_EQ(escape_name("100%"), "100%25");
  for (const char* name : {"a", "a/b%2Fc", "%", "%25", "///", "%/%"}) {
    const auto back = unescape_name(escape_name(name));
    ASSERT_OK(back);
    EXPECT_EQ(*back, name);
  }
  for (const char* bad : {"%", "%2", "%2f", "a%zz", "%20"})
    EXPECT_TRUE(unescape_name(bad).has_error()) << bad;
}

TEST_F(StoreTest, RejectsInvalidOrOverlongNames) {
  const auto store = open();
  EXPECT_EQ(store->open_database("../x").error().code, Errc::invalid_argument);
  EXPECT_EQ(store->open_database(std::string(300, 'x')).error().code, Errc::too_large);
  EXPECT_EQ(store->open_database(std::string(252, 'x')).error().code, Errc::too_large);
  ASSERT_OK(store->open_database(std::string(251, 'x')));
}

TEST_F(StoreTest, RemembersAbbreviatedNames) {
  EXPECT_EQ(escape_name(std::string(220, 'x')), std::string(220, 'x'));
  const std::string name = std::string(200, '%') + "/a";
  const std::string escaped = escape_name(name);
  EXPECT_LE(escaped.size(), 220u);
  EXPECT_NE(escaped, escape_name(name + "b"));
  EXPECT_TRUE(open()->names().find(escaped).has_error());
  EXPECT_TRUE(open()->open_database(name).has_value());
  EXPECT_EQ(open()->names().find(escaped).value(), name);
}

TEST_F(StoreTest, DetectsRebootSinceLastCompletedRecovery) {
  EXPECT_TRUE(open()->machine_restarted());
  EXPECT_TRUE(open()->machine_restarted()) << "recovery was not complete";
  ASSERT_OK(open()->note_recovered());
  EXPECT_FALSE(open()->machine_restarted());
  EXPECT_FALSE(open()->machine_restarted());
  set_boot_number_for_tests(5);
  EXPECT_TRUE(open()->machine_restarted());
  set_boot_number_for_tests(0);
  std::filesystem::remove(data() + "/lock");
  EXPECT_TRUE(open()->machine_restarted());
}

TEST_F(StoreTest, KeepsSyncFailureMarkers) {
  (void)open();
  const std::string note = data() + "/state/sync-failed-a.db";
  ASSERT_OK(write_file_atomically(real_file_system(), note, {}));
  (void)open();
  EXPECT_TRUE(std::filesystem::exists(note));
}

TEST_F(StoreTest, DamagedLogExcludesOnlyItsDatabase) {
  {
    const auto store = open();
    for (const char* name : {"a.db", "b.db"}) {
      const auto database = store->open_database(name);
      ASSERT_OK(database);
      fill(**database);
    }
  }
  const std::string log = data() + "/log/a.db";
  for (const auto& entry : std::filesystem::directory_iterator(log))
    std::filesystem::resize_file(entry.path(), 100);
  {
    const auto store = open();
    ASSERT_EQ(store->list().size(), 1u);
    EXPECT_EQ(store->list()[0]->name(), "b.db");
    ASSERT_TRUE(store->is_damaged("a.db"));
    EXPECT_THAT(store->damaged().at("a.db").message, HasSubstr(log));
    // The store must not create an empty database in its place.
    EXPECT_EQ(store->open_database("a.db").error().code, Errc::corrupt);
    EXPECT_EQ(store->find("a.db"), nullptr);
  }
  const auto store = open();
  const auto moved = store->quarantine_log("a.db");
  ASSERT_OK(moved);
  EXPECT_TRUE(std::filesystem::exists(*moved + "/" + log_format::segment_name(Txid(5))));
  EXPECT_FALSE(store->is_damaged("a.db"));
  ASSERT_NE(store->find("a.db"), nullptr);
  EXPECT_EQ(store->find("a.db")->pos(), Pos{});
}

// Interrupts the expiry and the next use of the name at each change of a file.
TEST_F(StoreTest, DeletedDatabaseKeepsItsPositionThroughAnyPowerLoss) {
  const DatabaseState deleted{{Txid(6)}, Epoch(2), 4096};
  const auto unknown = [](Pgno) { return Checksum{}; };
  const Bytes page(512, std::byte{1});
  const auto read = [&page](Pgno) -> Result<ByteView> { return ByteView(page); };
  std::mt19937_64 random(1);
  for (int step = 1, finished = 0; finished == 0; ++step) {
    auto store = open();
    auto database = store->open_database("a.db").value();
    {
      MutexLock lock(database->commit_mutex());
      ASSERT_OK(database->rebase(base_record(deleted), unknown));
    }
    fs_.fail_changes_from(step);
    const auto reuse = [&]() -> Result<void> {
      TRY(store->expire_deleted());
      EXPECT_FALSE(std::filesystem::exists(data() + "/log/a.db"));
      {
        MutexLock lock(database->commit_mutex());
        TRY(database->commit({512, 1, {}, read, read, {}}, Epoch(2), NodeId(1)));
      }
      TRY(database->sync());
      return store->expire_deleted();
    };
    finished = reuse().has_value() ? 1 : 0;
    database.reset();
    store.reset();
    fs_.heal();
    fs_.power_loss(random);
    store = open();
    database = store->find("a.db");
    ASSERT_NE(database, nullptr) << step;
    EXPECT_EQ(database->pos().txid, database->deleted() ? Txid(6) : Txid(7)) << step;
    EXPECT_EQ(database->epoch(), Epoch(2)) << step;
    EXPECT_FALSE(finished != 0 && database->deleted());
  }
}

TEST_F(StoreTest, DamagedTombstonesStopTheStart) {
  ASSERT_OK(open()->add_tombstones({{"a.db", {Txid(6), Epoch(2)}}}));
  EXPECT_EQ(open()->find("a.db")->pos(), Pos{Txid(6)});
  std::filesystem::resize_file(data() + "/deleted", 20);
  EXPECT_EQ(try_open().error().code, Errc::corrupt);
}

// The error is not specific to one database, so the node must not start with some databases missing.
TEST_F(StoreTest, OtherErrorsStopTheStart) {
  {
    const auto store = open();
    const auto database = store->open_database("a.db");
    ASSERT_OK(database);
    fill(**database);
  }
  fs_.fail(FileOp::open, 2, EMFILE, true);
  EXPECT_TRUE(try_open().has_error());
  fs_.heal();
  EXPECT_TRUE(open()->damaged().empty());
}

}  // namespace
}  // namespace sluice::storage::test
