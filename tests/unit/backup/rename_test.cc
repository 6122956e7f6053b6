// The backup has a renamed database under one of its names at all times (I17).
#include <gmock/gmock.h>

#include <random>

#include "backup/restore/selection.h"
#include "backup/upload_queue.h"
#include "base/log.h"
#include "storage/ltx/checksum.h"
#include "storage/tree/manifest/manifest.h"
#include "tests/unit/backup/fixtures.h"

namespace sluice::backup::testing {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using Names = std::vector<std::string>;

/// The content of one database, which its commit lock guards.
struct Pages final : storage::PageSource {
  Image image;
  ByteView page(Pgno pgno) const {
    return ByteView(image.bytes).subspan(std::size_t{pgno.value() - 1} * image.page_size, image.page_size);
  }
  Result<void> read_page(Pgno pgno, ByteSpan out) override {
    std::ranges::copy(page(pgno), out.begin());
    return {};
  }
};

/// A primary with an UploadQueue. An upload begins only with sync().
class BackupRename : public ::testing::Test {
 protected:
  BackupRename() {
    silence_logging();
    storage::StoreOptions options;
    options.data_dir = directory_.file("data");
    local_ = storage::Store::open(real_file_system(), clock_, options).value();
    renames_.emplace(*local_);
    context_.emplace(UploadContext{policy_,
                                   lineage_,
                                   *renames_,
                                   clock_,
                                   {local_->tmp_dir(), [this] { return on_copy(); }, false},
                                   [](const std::string&, const DatabasePoint&) { return Result<void>(); }});
    remote_.before_write = [this](const std::string& key) -> Result<void> {
      const std::string name = key.substr(0, key.rfind('/', key.rfind('/') - 1));
      MutexLock lock(mutex_);
      if (name == failing_) return make_error(Errc::unavailable, "injected fault");
      if (written_.empty() || written_.back() != name) written_.push_back(name);
      for (const DatabaseId identity : watched_) EXPECT_TRUE(is_in_latest_state(identity)) << key;
      return {};
    };
    begin_term();
  }
  ~BackupRename() override {
    queue_.reset();
    for (const auto& database : local_->list()) {
      MutexLock lock(database->commit_mutex());
      database->set_page_source(nullptr);
    }
  }

  void begin_term() {
    queue_.reset();
    lineage_.begin({lineage_.number().next(), 1, local_->node_id()}, local_->log_ends());
    if (!context_) FAIL() << "the fixture has no context";
    recorder_.emplace(*local_, *context_,
                      [this](std::int64_t, const Versions& all, const VersionRecord&, std::uint32_t) {
                        points_.push_back(all);
                      });
    queue_.emplace(*local_, remote_, *context_, *recorder_, board_,
                   UploadQueue::Hooks{[] { return Result<void>(); }, [](const std::string&) {},
                                      [](const std::string&) {}});
  }

  void commit(const std::string& name, const Image& image) {
    const auto database = local_->open_database(name).value();
    {
      MutexLock lock(database->commit_mutex());
      Pages& pages = pages_[name];
      pages.image = image;
      database->set_page_source(&pages);
      std::vector<Pgno> numbers;
      for (std::uint32_t number = 1; number <= image.pages(); ++number) numbers.emplace_back(number);
      const auto read = [&pages](Pgno pgno) -> Result<ByteView> { return pages.page(pgno); };
      const auto read_old = [](Pgno) -> Result<ByteView> { return make_error(Errc::not_found, "gone"); };
      ASSERT_TRUE(database
                      ->commit({image.page_size, image.pages(), numbers, read, read_old, {}},
                               lineage_.number(), NodeId(1))
                      .has_value());
    }
    ASSERT_TRUE(database->sync().has_value());
  }

  /// Changes or creates a database, and returns its identity.
  DatabaseId write(const std::string& name, std::uint32_t pages = 4) {
    clock_.advance(10);
    commit(name, changed(pages_[name].image, pages, ++sequence_));
    return local_->find(name)->identity();
  }

  /// Takes the steps of decision 0024, for all pairs in one update of the manifest.
  void rename_all(const std::map<std::string, std::string>& pairs) {
    clock_.advance(10);
    storage::ManifestUpdate update{{lineage_.number(), ++sequence_}};
    for (const auto& [from, to] : pairs) {
      const DatabaseState source = local_->find(from)->state();
      DatabaseState first = source;
      first.pos.txid = std::max(local_->open_database(to).value()->pos().txid.next(), source.pos.txid);
      first.epoch = lineage_.number();
      first.timestamp_ms = clock_.wall_ms();
      update.renames.push_back({sequence_, from, source.pos.txid, to, first});
    }
    local_->manifest().apply(update);
    for (const storage::Rename& one : update.renames) {
      const auto target = local_->find(one.to);
      {
        MutexLock lock(target->commit_mutex());
        Pages& pages = pages_[one.to];
        pages.image = pages_[one.from].image;
        target->set_page_source(&pages);
        const auto sum_of = [&pages](Pgno pgno) { return ltx::page_checksum(pgno, pages.page(pgno)); };
        ASSERT_TRUE(target->rebase(storage::base_record(one.first), sum_of).has_value());
      }
      commit(one.from, {});
    }
  }
  void rename(const std::string& from, const std::string& to) { rename_all({{from, to}}); }

  Result<void> try_sync(const std::string& name, const UploadRequest& request = {}) {
    TRY(queue_->await(name, queue_->request(name, request), [] { return false; }));
    return {};
  }
  /// Returns the databases that were written to, in order.
  Names sync(const Names& names) {
    for (const std::string& name : names) {
      const Result<void> done = try_sync(name);
      EXPECT_TRUE(done.has_value()) << done.error().message;
    }
    MutexLock lock(mutex_);
    return std::exchange(written_, {});
  }
  void fail_writes(const std::string& name) {
    MutexLock lock(mutex_);
    failing_ = name;
  }
  /// From now on, the latest state of the backup must always have these databases.
  void watch(std::vector<DatabaseId> identities) {
    MutexLock lock(mutex_);
    watched_ = std::move(identities);
  }

  /// The names under which a restore of all databases has this one.
  Names names_of(DatabaseId identity, Target target = Latest{}) {
    Names names;
    for (const auto& database : local_->list()) {
      const auto plan = RestorePlanner(Archive(remote_, database->name()), target).plan();
      if (plan.has_value() && !plan->point.is_deletion() &&
          plan->point.origin->attributes.identity == identity)
        names.push_back(database->name());
    }
    return names;
  }
  /// Other uploads continue meanwhile, so this reads the names in the order in which a database gets them.
  bool is_in_latest_state(DatabaseId identity) {
    for (std::size_t known = 0; known != local_->list().size();) {
      known = local_->list().size();
      if (!names_of(identity).empty()) return true;
    }
    return false;
  }
  void expect_at_all_times(DatabaseId identity, std::int64_t from_ms) {
    for (std::int64_t ms = from_ms; ms <= clock_.wall_ms() + 10; ++ms)
      ASSERT_THAT(names_of(identity, AtTime{ms}), ::testing::Not(IsEmpty())) << ms - from_ms << " ms";
  }
  Image restored(const std::string& name) {
    ImageConsumer consumer;
    const auto replayed = replay(Archive(remote_, name), {}, consumer);
    return replayed.has_value() && !replayed->point.is_deletion() ? consumer.image : Image{};
  }
  void expect_current() {
    for (const auto& [name, pages] : pages_) EXPECT_TRUE(restored(name) == pages.image) << name;
  }

  bool on_copy() {
    if (has_during_copy_.exchange(false)) during_copy_();
    return false;
  }

  ManualClock clock_;
  MemoryStore remote_{clock_};
  const Policy policy_{};
  StatusBoard board_{"memory:", clock_};
  test::TempDir directory_{test::TempDir::memory_parent()};
  std::map<std::string, Pages> pages_;
  std::unique_ptr<storage::Store> local_;
  storage::Lineage lineage_{1};
  std::uint64_t sequence_ = 0;
  std::function<void()> during_copy_;
  std::atomic<bool> has_during_copy_{false};
  Mutex mutex_;
  std::string failing_ GUARDED_BY(mutex_);
  Names written_ GUARDED_BY(mutex_);
  std::vector<DatabaseId> watched_ GUARDED_BY(mutex_);
  std::optional<RenameIndex> renames_;
  std::optional<UploadContext> context_;
  std::vector<Versions> points_;
  std::optional<PointRecorder> recorder_;
  std::optional<UploadQueue> queue_;
};

TEST_F(BackupRename, UploadDuringARenameHasThePermissionsOfItsDatabase) {
  write("a.db");
  const DatabaseState state = local_->find("a.db")->state();
  ASSERT_TRUE(local_->open_database("b.db").has_value());
  storage::ManifestUpdate update{{lineage_.number(), ++sequence_}};
  update.entries["b.db"] = {storage::EntryType::database, 7, 8, 0640};
  update.renames.push_back({sequence_, "a.db", state.pos.txid, "b.db", state});
  local_->manifest().apply(update);
  sync({"a.db"});
  const Archive archive(remote_, "a.db");
  const DatabasePoint first = archive.read_point(archive.list().value().points().front()).value();
  ASSERT_FALSE(first.is_deletion());
  EXPECT_EQ(first.origin->attributes.uid, 7u);
  EXPECT_EQ(first.origin->attributes.mode, 0640u);
}

TEST_F(BackupRename, SourceGetsItsLastCommitsAndThenWaitsForTheTarget) {
  write("a");
  sync({"a"});
  const DatabaseId identity = write("a");
  const Image last = pages_["a"].image;
  const std::int64_t began_ms = clock_.wall_ms();
  rename("a", "b");
  write("b");
  write("a");
  fail_writes("b");
  const Result<void> failed = try_sync("a");
  ASSERT_TRUE(failed.has_error());
  EXPECT_THAT(failed.error().message, HasSubstr("it was renamed to b"));
  EXPECT_TRUE(restored("a") == last);
  fail_writes("");
  EXPECT_THAT(sync({"a"}), ElementsAre("a", "b", "a"));
  expect_current();
  expect_at_all_times(identity, began_ms);
}

TEST_F(BackupRename, SourceWaitsForTheEndOfAChain) {
  const DatabaseId identity = write("a");
  const std::int64_t began_ms = clock_.wall_ms();
  sync({"a"});
  rename("a", "b");
  rename("b", "c");
  write("c");
  EXPECT_THAT(sync({"a"}), ElementsAre("c", "a"));
  EXPECT_THAT(sync({"b", "c"}), IsEmpty());
  expect_current();
  expect_at_all_times(identity, began_ms);
}

TEST_F(BackupRename, SourceStaysUntilTheDeletionOfATargetThatWasNeverUploaded) {
  const DatabaseId identity = write("a");
  sync({"a"});
  rename("a", "b");
  clock_.advance(10);
  commit("b", {});
  EXPECT_THAT(sync({"a", "b"}), ElementsAre("a"));
  EXPECT_THAT(names_of(identity, AtTime{clock_.wall_ms() - 1}), ElementsAre("a"));
  expect_current();
}

TEST_F(BackupRename, DeploymentUploadsInOrderWithoutADownload) {
  const DatabaseId old_version = write("app", 400);
  const DatabaseId new_version = write("new");
  sync({"app", "new"});
  rename("app", "bak");
  rename("new", "app");
  const std::uint64_t read_before = remote_.bytes_read();
  EXPECT_THAT(sync({"new"}), ElementsAre("bak", "app", "new"));
  EXPECT_LT(remote_.bytes_read() - read_before, 1000u);
  expect_current();
  EXPECT_THAT(names_of(old_version), ElementsAre("bak"));
  EXPECT_THAT(names_of(new_version), ElementsAre("app"));
}

TEST_F(BackupRename, CompactionKeepsTheFirstPointOfAReplacedTarget) {
  write("b");
  const DatabaseId identity = write("a");
  const std::int64_t began_ms = clock_.wall_ms();
  sync({"a", "b"});
  rename("a", "b");
  sync({"a"});
  for (int i = 0; i < 3; ++i) {
    write("b");
    sync({"b"});
  }
  const std::int64_t ended_ms = clock_.wall_ms();
  for (int pass = 0; pass < 2; ++pass) {
    clock_.advance(6 * Policy::kMinute);
    const auto needs_nothing = [](const DatabasePoint& head) {
      return Needs{.known = head.txid.value(), .retention_ms = Policy::kDay};
    };
    ASSERT_TRUE(Maintainer(Archive(remote_, "b"), policy_, clock_, needs_nothing).run().has_value());
  }
  ASSERT_EQ(Archive(remote_, "b").list()->level(1).size(), 1u);
  for (std::int64_t ms = began_ms; ms <= ended_ms; ++ms) ASSERT_EQ(names_of(identity, AtTime{ms}).size(), 1u);
}

TEST_F(BackupRename, RenameDuringACopyOfTheFilesHoldsTheCopyBack) {
  write("a");
  sync({"a"});
  during_copy_ = [this] {
    rename("a", "b");
    write("a");
  };
  has_during_copy_ = true;
  ASSERT_TRUE(try_sync("a", {.snapshot = true}).has_value());
  EXPECT_THAT(sync({}), ElementsAre("b", "a"));
  expect_current();
}

TEST_F(BackupRename, ExchangeOfNamesEndsAndHasBothDatabasesAtAllTimes) {
  const DatabaseId first = write("a");
  const DatabaseId second = write("b");
  const std::int64_t began_ms = clock_.wall_ms();
  sync({"a", "b"});
  rename("a", "tmp");
  rename("b", "a");
  rename("tmp", "b");
  EXPECT_THAT(sync({"a", "b", "tmp"}), ElementsAre("b", "a"));
  expect_current();
  expect_at_all_times(first, began_ms);
  expect_at_all_times(second, began_ms);
}

TEST_F(BackupRename, CutWithOnlyOneOfTheNamesIsNoRestorePoint) {
  write("a");
  const auto cut = [this](const Names& changed) {
    for (const std::string& name : changed) recorder_->changed(name);
    recorder_->cut(std::nullopt);
  };
  recorder_->reached_files(0, 0);
  cut({"a"});
  sync({"a"});
  rename("a", "b");
  recorder_->reached_files(local_->manifest().end(), 0);
  cut({"a"});
  sync({"a"});
  EXPECT_EQ(points_.size(), 1u);
  cut({"b"});
  sync({"a", "b"});
  ASSERT_EQ(points_.size(), 2u);
  EXPECT_TRUE(!points_[1].at("a").has_content() && points_[1].at("b").has_content());
}

TEST_F(BackupRename, RefusedTargetKeepsTheSource) {
  TestNode stranger(remote_, clock_, policy_);
  stranger.lead(Epoch(1));
  stranger.commit(changed({}, 3, 99));
  ASSERT_TRUE(stranger.upload().has_value());
  const DatabaseId identity = write("a");
  sync({"a"});
  rename("a", TestNode::kName);
  const Result<void> refused = try_sync("a");
  ASSERT_TRUE(refused.has_error());
  EXPECT_THAT(refused.error().message, HasSubstr("sluice repair backup app.db"));
  EXPECT_THAT(names_of(identity), ElementsAre("a"));
  ASSERT_TRUE(try_sync(TestNode::kName, {.take_over = true}).has_value());
  sync({"a"});
  expect_current();
}

TEST_F(BackupRename, NextPrimaryCompletesARenameAndIgnoresThoseThatTheBackupHas) {
  write("a", 400);
  write("c");
  sync({"a", "c"});
  rename("a", "b");
  write("a");
  sync({"a"});
  rename("c", "d");
  begin_term();
  fail_writes("b");
  write("a");
  write("b", 400);
  const std::uint64_t read_before = remote_.bytes_read();
  EXPECT_THAT(sync({"a", "c"}), ElementsAre("a", "d", "c"));
  EXPECT_LT(remote_.bytes_read() - read_before, 1000u);
}

/// Runs a function once, before a listing of one database's objects. `skipped` listings pass first.
class InterruptedStore final : public ObjectStore {
 public:
  InterruptedStore(ObjectStore& store, const std::string& name, std::function<void()> interrupt,
                   int skipped = 0)
      : store_(store), directory_(name + "/"), interrupt_(std::move(interrupt)), skipped_(skipped) {}

  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override {
    if (directory == directory_ && skipped_-- == 0) interrupt_();
    return store_.list(directory, after);
  }
  const std::string& url() const override { return store_.url(); }
  std::string level_directory(int level) const override { return store_.level_directory(level); }
  Result<void> prepare_for_writing() override { return {}; }
  Result<std::vector<std::string>> list_directories(const std::string& directory) override {
    return store_.list_directories(directory);
  }
  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override {
    return store_.read_some(key, offset, out);
  }
  Result<std::unique_ptr<ObjectWriter>> create(const std::string&, std::int64_t, IfExists) override {
    return make_error(Errc::unsupported, "a restore must not write");
  }
  Result<void> remove(const std::vector<std::string>&) override {
    return make_error(Errc::unsupported, "a restore must not write");
  }
  void cancel() override {}
  std::uint64_t requests() const override { return store_.requests(); }

 private:
  ObjectStore& store_;
  const std::string directory_;
  const std::function<void()> interrupt_;
  std::atomic<int> skipped_;
};

TEST_F(BackupRename, RestoreFindsADatabaseThatIsRenamedWhileItReadsTheNames) {
  const DatabaseId identity = write("a");
  sync({"a"});
  InterruptedStore store(remote_, "a", [this] {
    rename("a", "b");
    sync({"a"});
  });
  const Selection selection = select_points(store, Latest{}).value();
  EXPECT_TRUE(selection.at("a")->is_deletion());
  ASSERT_TRUE(selection.contains("b") && selection.at("b"));
  EXPECT_EQ(selection.at("b")->origin->attributes.identity, identity);
}

// The second pass has listed the names when "a" gets another database. Only a third one finds the first.
TEST_F(BackupRename, RestoreFindsADatabaseThatItsSecondPassDisplaces) {
  const DatabaseId first = write("a");
  sync({"a"});
  DatabaseId second;
  // Each pass lists a database twice: to recognise it, and to read its points.
  InterruptedStore store(
      remote_, "a",
      [&] {
        rename("a", "b");
        second = write("a");
        sync({"a"});
      },
      2);
  const Selection selection = select_points(store, Latest{}).value();
  EXPECT_EQ(selection.at("a")->origin->attributes.identity, second);
  ASSERT_TRUE(selection.contains("b") && selection.at("b"));
  EXPECT_EQ(selection.at("b")->origin->attributes.identity, first);
}

// No database returns to an earlier name, so no names are exchanged.
TEST_F(BackupRename, ConcurrentUploadsNeverLackADatabase) {
  constexpr int kDatabases = 4;
  const auto name_of = [](int database, int version) {
    return fmt::format("{:02}/{}.db", version, database);
  };
  std::vector<DatabaseId> identities;
  std::array<int, kDatabases> versions{};
  for (int i = 0; i < kDatabases; ++i) {
    identities.push_back(write(name_of(i, 0)));
    sync({name_of(i, 0)});
  }
  const std::int64_t began_ms = clock_.wall_ms();
  watch(identities);
  std::mt19937 random(1);
  for (int step = 0; step < 40; ++step) {
    std::map<std::string, std::string> pairs;
    Names touched;
    for (int i = 0; i < kDatabases; ++i) {
      int& version = versions.at(static_cast<std::size_t>(i));
      touched.push_back(name_of(i, version));
      if (random() % 2 == 0) write(name_of(i, version));
      if (random() % 8 != 0) continue;
      if (random() % 2 == 0) write(name_of(i, version + 1));  // the rename replaces a database
      pairs[name_of(i, version)] = name_of(i, version + 1);
      touched.push_back(name_of(i, ++version));
    }
    rename_all(pairs);
    for (const auto& [from, to] : pairs)
      if (random() % 2 == 0) write(from);
    for (const std::string& name : touched)
      if (random() % 2 == 0) queue_->request(name, {});
    if (step == 20) begin_term();
  }
  for (const auto& [name, pages] : pages_) sync({name});
  expect_current();
  for (const DatabaseId identity : identities)
    for (std::int64_t ms = began_ms; ms <= clock_.wall_ms(); ms += 10)
      ASSERT_THAT(names_of(identity, AtTime{ms}), ::testing::Not(IsEmpty())) << ms - began_ms << " ms";
}

}  // namespace
}  // namespace sluice::backup::testing
