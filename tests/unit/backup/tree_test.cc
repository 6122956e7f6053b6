// Uploads, compacts, expires and restores ordinary files in simulated time.
#include <gmock/gmock.h>

#include <random>

#include "backup/archive/pack_reader.h"
#include "backup/maintenance/tree_maintainer.h"
#include "backup/upload/tree_uploader.h"
#include "base/log.h"
#include "tests/unit/backup/fixtures.h"
#include "tests/unit/backup/published_files.h"

namespace sluice::backup::testing {
namespace {

using FileModel = std::map<std::string, Bytes>;
using Fault = MemoryStore::Fault;

/// One term of a primary.
struct TreeTerm {
  TreeTerm(storage::Store& local, ObjectStore& remote, const Policy& policy, storage::Lineage own,
           std::optional<TestHistory>& points)
      : lineage(std::move(own)),
        renames(local),
        context{policy, lineage, renames, local.clock(), {local.tmp_dir(), [] { return false; }, false}, {}},
        history(points),
        recorder(local, context, {}),
        uploader(context, local, remote, recorder),
        maintainer(remote, policy, local.clock(), lineage.cluster, [this] { return history->needs(""); }) {}

  /// Each upload is a restore point.
  Result<TreeOrigin> upload(const UploadRequest& request = {}) {
    TRY_ASSIGN(const TreeOrigin origin, uploader.upload(request, TreeUploader::Adoption::allowed));
    history->add("", {uploader.uploaded_identity(), Version::State::present});
    return origin;
  }
  Result<void> compact() { return maintainer.compact(uploader.uploaded_identity() >> 32); }

  const storage::Lineage lineage;
  const RenameIndex renames;
  const UploadContext context;
  std::optional<TestHistory>& history;
  PointRecorder recorder;
  TreeUploader uploader;
  TreeMaintainer maintainer;
};

class FileHistory {
 public:
  explicit FileHistory(std::uint64_t seed = 1) : random_(seed) {
    silence_logging();
    elect();
  }

 protected:
  static std::unique_ptr<storage::Store> open_local(Clock& clock, const std::string& directory) {
    storage::StoreOptions options;
    options.data_dir = directory;
    return storage::Store::open(real_file_system(), clock, options).value();
  }
  /// Returns the former primary.
  std::unique_ptr<TreeTerm> elect() {
    lineage_.begin({lineage_.number().next(), static_cast<std::uint32_t>(random_()), NodeId(1),
                    storage::EpochStart::election},
                   local_->log_ends());
    return std::exchange(term_, std::make_unique<TreeTerm>(*local_, store_, policy_, lineage_, points_));
  }
  void set_retention(std::int64_t ms) {
    policy_.retention[Keep::within] = ms;
    points_.emplace(clock_, policy_);
  }
  Bytes noise(std::size_t size) {
    Bytes bytes(size);
    for (std::size_t at = 0; at < size; at += 61) bytes[at] = static_cast<std::byte>(random_() | 1);
    return bytes;
  }
  void append(const std::string& path, const Bytes& bytes) {
    clock_.advance(1000);
    files_.append(path, bytes);
    model_[path].insert(model_[path].end(), bytes.begin(), bytes.end());
    term_->uploader.changed();
    clock_.advance(1);
  }
  /// Appends and uploads lines, and compacts as a primary does.
  void write_log(int lines) {
    for (int line = 1; line <= lines; ++line) {
      append("log", noise(100));
      ASSERT_TRUE(term_->upload().has_value());
      if (line % 16 == 0) {
        ASSERT_TRUE(term_->compact().has_value());
      }
    }
  }
  Result<FileModel> download(const Tree& tree) {
    if (tree.damage) return *tree.damage;
    FileModel files;
    PackReader packs(store_, tree);
    for (const auto& [path, entry] : tree.entries) {
      if (!entry.is_file()) continue;
      Bytes& bytes = files[path] = Bytes(entry.file.size);
      TRY(packs.read_verified(entry.file, [&bytes](std::uint64_t at, ByteView piece) {
        std::ranges::copy(piece, ByteSpan(bytes).subspan(at).begin());
        return Result<void>();
      }));
    }
    return files;
  }
  ::testing::AssertionResult restores(const FileModel& expected, std::int64_t time_ms = kLatestTree,
                                      std::uint64_t version = 0) {
    Tree tree;
    const Result<void> read =
        version != 0 ? read_tree_version(store_, version, tree) : read_tree(store_, time_ms, tree);
    const Result<FileModel> files = read.has_value() ? download(tree) : read.error();
    if (files.has_error()) return ::testing::AssertionFailure() << files.error().message;
    return *files == expected ? ::testing::AssertionSuccess()
                              : ::testing::AssertionFailure() << "other files";
  }
  std::vector<std::string> keys(const std::string& part) {
    std::vector<std::string> found;
    const std::vector<ObjectInfo> objects = store_.list("", "").value();
    for (const ObjectInfo& object : objects)
      if (object.key.find(part) != std::string::npos) found.push_back(object.key);
    return found;
  }

  std::mt19937_64 random_;
  ManualClock clock_;
  MemoryStore store_{clock_};
  Policy policy_;
  std::optional<TestHistory> points_{std::in_place, clock_, policy_};
  test::TempDir directory_{test::TempDir::memory_parent()};
  const std::unique_ptr<storage::Store> local_ = open_local(clock_, directory_.file("data"));
  PublishedFiles files_{*local_, directory_.file(".")};
  FileModel model_;
  storage::Lineage lineage_{7, {}};
  std::unique_ptr<TreeTerm> term_;
};

class BackupOfFiles : public ::testing::Test, public FileHistory {};

TEST_F(BackupOfFiles, SmallChangesTakeOneRequest) {
  write_log(2);
  append("log", noise(100));
  append("upload", noise(100'000));
  const std::uint64_t before = store_.requests();
  ASSERT_TRUE(term_->upload().has_value());
  EXPECT_EQ(store_.requests() - before, 1u);
  EXPECT_TRUE(restores(model_));
}

TEST_F(BackupOfFiles, LongHistoryTakesFewObjectsAndKeepsEveryPoint) {
  append("log", noise(40'000));
  write_log(700);
  const auto [earlier, earlier_ms] = std::pair(model_, clock_.wall_ms());
  for (int round = 0; round < 10; ++round) {
    write_log(400);
    const std::uint64_t before = store_.requests();
    EXPECT_TRUE(restores(model_));
    EXPECT_LT(store_.requests() - before, 45u);
  }
  EXPECT_EQ(keys("snapshot").size(), 1u);
  EXPECT_LT(keys("").size(), 45u);
  EXPECT_TRUE(restores(earlier, earlier_ms));
}

TEST_F(BackupOfFiles, UploadsGoOnDuringEveryRequestOfHousekeeping) {
  set_retention(10'000);
  write_log(40);
  bool is_uploading = false;
  int uploads = 0;
  store_.before_request = [&] {  // it would deadlock if the request held the uploader's mutex
    if (std::exchange(is_uploading, true)) return Fault::none;
    append("log", noise(10));
    uploads += term_->upload().has_value() ? 1 : -1000;
    is_uploading = false;
    return Fault::none;
  };
  EXPECT_TRUE(term_->compact().has_value());
  EXPECT_TRUE(term_->maintainer.expire().has_value());
  EXPECT_TRUE(term_->uploader.verify([](const PackId&) { return true; }, [] { return false; }).has_value());
  EXPECT_TRUE(term_->upload({.check = true}).has_value());
  store_.before_request = nullptr;
  EXPECT_GT(uploads, 10);
  EXPECT_TRUE(restores(model_));
}

TEST_F(BackupOfFiles, FormerPrimaryCannotTakeAnIndexThatWasMerged) {
  write_log(3);
  const auto wrote_the_end = elect();
  ASSERT_TRUE(term_->upload().has_value());
  const auto only_read_the_end = elect();
  write_log(1);
  const auto read_in_between = elect();
  ASSERT_TRUE(term_->upload().has_value());
  const auto never_wrote =
      std::exchange(term_, std::make_unique<TreeTerm>(*local_, store_, policy_, lineage_, points_));
  write_log(40);
  elect();
  write_log(1);
  append("late", noise(10));
  for (TreeTerm* const former :
       {wrote_the_end.get(), only_read_the_end.get(), read_in_between.get(), never_wrote.get()})
    EXPECT_EQ(former->upload().error().code, Errc::stale_epoch);
  model_.erase("late");
  EXPECT_TRUE(restores(model_));
}

TEST_F(BackupOfFiles, NewPrimaryNoticesThatItsPredecessorHasGoneOn) {
  write_log(3);
  auto successor = std::exchange(term_, elect());
  ASSERT_TRUE(successor->upload().has_value());
  write_log(40);
  const auto [then, then_ms] = std::pair(model_, clock_.wall_ms());
  append("own", noise(10));
  ASSERT_TRUE(successor->upload().has_value());
  EXPECT_TRUE(restores(model_));
  EXPECT_TRUE(restores(then, then_ms));
}

TEST_F(BackupOfFiles, ReaderFollowsAMergeThatRemovesItsObjects) {
  write_log(15);
  for (int request = 1; request < 5; ++request) {
    for (int line = 0; line < 20; ++line) {
      append("log", noise(100));
      ASSERT_TRUE(term_->upload().has_value());
    }
    store_.before_request = [&, left = request]() mutable {
      if (--left == 0) {
        EXPECT_TRUE(term_->compact().has_value());
      }
      return Fault::none;
    };
    EXPECT_TRUE(restores(model_));
    store_.before_request = nullptr;
  }
}

TEST_F(BackupOfFiles, ExpiryTakesNoMergeOfAnotherNodeForDamage) {
  write_log(15);
  for (int request = 1; request < 6; ++request) {
    for (int line = 0; line < 20; ++line) {
      append("log", noise(100));
      ASSERT_TRUE(term_->upload().has_value());
    }
    store_.before_request = [&, left = request]() mutable {
      if (--left == 0) {
        EXPECT_TRUE(term_->compact().has_value());
      }
      return Fault::none;
    };
    const Result<bool> expired = term_->maintainer.expire();
    EXPECT_TRUE(expired.has_value()) << expired.error().message;
    store_.before_request = nullptr;
  }
  ASSERT_TRUE(term_->compact().has_value());
  store_.content(list_all_points(store_).value().back().key())[0] ^= std::byte{1};
  EXPECT_TRUE(term_->maintainer.expire().has_error()) << "real damage is still reported";
}

TEST_F(BackupOfFiles, MergeMayBeRepeatedAfterItsInputsCouldNotBeRemoved) {
  write_log(110);
  std::map<std::string, Bytes> inputs;
  for (int line = 0; line < 30; ++line) {
    append("log", noise(100));
    ASSERT_TRUE(term_->upload().has_value());
  }
  for (const std::string& key : keys("points")) inputs[key] = store_.content(key);
  ASSERT_TRUE(term_->compact().has_value());
  ASSERT_EQ(keys("merged").size(), 1u);
  const auto [then, then_ms] = std::pair(model_, clock_.wall_ms());
  for (const auto& [key, content] : inputs) (void)store_.put(key, content, 0, IfExists::fail);
  EXPECT_EQ(plan_points(list_points(store_, 1).value(), 1).size(), 1u);
  clock_.advance(policy_.snapshot_interval_ms);
  write_log(16);
  EXPECT_TRUE(restores(then, then_ms));
}

TEST_F(BackupOfFiles, SnapshotLeavesNoUploadsBehindThatArriveMeanwhile) {
  write_log(5);
  clock_.advance(policy_.snapshot_interval_ms);
  store_.before_request = [&, requests = 0]() mutable {
    if (++requests == 2) write_log(10);
    return Fault::none;
  };
  ASSERT_TRUE(term_->compact().has_value());
  store_.before_request = nullptr;
  EXPECT_EQ(keys("points").size(), 4u) << "the first and the last upload, the merged object and the snapshot";
}

TEST_F(BackupOfFiles, ReaderOfVersionsContinuesItsTree) {
  std::map<std::uint64_t, FileModel> states;
  for (int round = 0; round < 12; ++round) {
    if (round == 6) clock_.advance(policy_.snapshot_interval_ms);
    write_log(round % 2 == 0 ? 17 : 1);
    states[term_->uploader.uploaded_identity()] = model_;
  }
  ASSERT_THAT(keys("snapshot"), ::testing::SizeIs(1));
  Tree tree;
  int fresh_reads = 0;
  for (const auto& [version, files] : states) {
    tree.added.emplace();  // a tree that is read again loses this
    ASSERT_TRUE(read_tree_version(store_, version, tree).has_value());
    EXPECT_EQ(download(tree).value(), files);
    fresh_reads += tree.added ? 0 : 1;
  }
  EXPECT_EQ(fresh_reads, 2) << "at first, and after the snapshot";
}

TEST_F(BackupOfFiles, CorruptSnapshotIsBypassedAndKeepsItsPredecessor) {
  write_log(5);
  clock_.advance(policy_.snapshot_interval_ms);
  write_log(16);
  store_.content(keys("snapshot").at(0))[60] ^= std::byte{1};
  clock_.advance(2 * policy_.retention_ms());
  (void)term_->maintainer.expire();
  EXPECT_TRUE(restores(model_));
}

TEST_F(BackupOfFiles, GrowingFileIsRepairedAfterItsPackIsLost) {
  append("log", noise(300'000));
  write_log(5);
  ASSERT_TRUE(store_.remove(keys("packs")).has_value());
  store_.before_request = [&, is_first = true]() mutable {
    if (std::exchange(is_first, false)) write_log(2);
    return Fault::none;
  };
  EXPECT_EQ(term_->uploader.verify([](const PackId&) { return true; }, [] { return false; }).error().code,
            Errc::corrupt);
  store_.before_request = nullptr;
  write_log(1);
  EXPECT_TRUE(restores(model_));
}

TEST_F(BackupOfFiles, FailedPointDoesNotRepeatItsPacks) {
  write_log(1);
  append("video", noise(1'000'000));
  store_.before_write = [](const std::string& key) {
    return key.find("points") != std::string::npos ? make_error(Errc::unavailable, "down") : Result<void>();
  };
  for (int attempt = 0; attempt < 3; ++attempt) ASSERT_TRUE(term_->upload().has_error());
  store_.before_write = nullptr;
  write_log(1);
  EXPECT_EQ(keys("packs").size(), 1u);
  EXPECT_TRUE(restores(model_));
}

TEST_F(BackupOfFiles, NextProcessResumesWithinALargeFile) {
  write_log(1);
  append("video", noise(70u << 20));
  store_.before_write = [this](const std::string& key) {
    return key.find("packs") != std::string::npos && !keys("packs").empty()
               ? make_error(Errc::unavailable, "down")
               : Result<void>();
  };
  ASSERT_TRUE(term_->upload().has_error());
  store_.before_write = nullptr;
  elect();
  write_log(1);
  EXPECT_EQ(keys("packs").size(), 2u);
  EXPECT_THAT(keys("unfinished"), ::testing::IsEmpty());
  EXPECT_TRUE(restores(model_));
}

TEST_F(BackupOfFiles, RetentionOfZeroRemovesNothing) {
  set_retention(0);
  write_log(100);
  EXPECT_EQ(keys("points").size() - keys("merged").size(), 100u);
  EXPECT_TRUE(restores(model_));
}

/// Primaries are replaced, and several nodes compact and expire at once. Requests fail or arrive late,
/// and one node's work interrupts another's.
class FileSimulation : public FileHistory {
 public:
  explicit FileSimulation(std::uint64_t seed) : FileHistory(seed) {
    policy_.snapshot_interval_ms = 3 * Policy::kMinute;
    set_retention(20 * Policy::kMinute);
  }

  void run() {
    for (int round = 0; round < 12 && !::testing::Test::HasFailure(); ++round) {
      store_.before_request = [this] { return next_fault(); };
      for (int i = 0; i < 100; ++i) step();
      store_.before_request = nullptr;
      store_.deliver_delayed();
      check();
    }
    for (int round = 0; round < 2; ++round) {
      clock_.advance(2 * policy_.retention_ms());
      append("last", noise(1));
      check();
      ASSERT_TRUE(term_->compact().has_value() && term_->maintainer.expire().has_value());
    }
    EXPECT_TRUE(restores(model_));
    EXPECT_LT(keys("").size(), 30u) << "the history must expire";
  }

 private:
  bool chance(unsigned percent) { return random_() % 100 < percent; }

  Fault next_fault() {
    if (chance(5) && !std::exchange(is_interrupted_, true)) {
      store_.run_on_other_thread([this] { maintain(); });
      is_interrupted_ = false;
    }
    return chance(97) ? Fault::none
                      : std::array{Fault::refuse, Fault::lose_response, Fault::delay}[random_() % 3];
  }

  void step() {
    const std::string path = "file" + std::to_string(random_() % 8);
    const std::string other = "file" + std::to_string(random_() % 8);
    const bool has_both = path != other && model_.contains(other);
    if (has_both && chance(10)) {
      files_.rename(other, path);
      model_[path] = model_.extract(other).mapped();
    } else if (chance(20)) {
      files_.remove(path);
      model_.erase(path);
      if (has_both && chance(50)) append(path, Bytes(model_[other]));
    }
    if (chance(80)) append(path, noise(chance(5) ? 300'000 : 1 + random_() % 9000));
    term_->uploader.changed();
    clock_.advance(1000);
    if (chance(80)) upload();
    if (chance(10)) maintain();
    if (chance(1)) elect();
    if (chance(5)) store_.deliver_delayed();
  }

  void upload() {
    const auto uploaded = term_->upload({.check = chance(2)});
    if (uploaded.has_error()) return expect_temporary(uploaded.error());
    if (chance(30)) history_[term_->uploader.uploaded_identity()] = model_;
    clock_.advance(1000);
  }

  void maintain() {
    TreeMaintainer maintainer(store_, policy_, clock_, lineage_.cluster,
                              [this] { return points_->needs(""); });
    const auto generations = list_generations(store_);
    if (generations.has_error() || generations->empty()) return;
    const Result<void> compacted = maintainer.compact(generations->back());
    if (compacted.has_error()) expect_temporary(compacted.error());
    if (const auto expired = chance(30) ? maintainer.expire() : false; expired.has_error())
      expect_temporary(expired.error());
  }

  static void expect_temporary(const Error& error) {
    EXPECT_THAT(error.code, ::testing::AnyOf(Errc::unavailable, Errc::exists)) << error.message;
  }

  void check() {
    ASSERT_TRUE(term_->upload().has_value());
    EXPECT_TRUE(restores(model_));
    ASSERT_TRUE(read_tree(store_, kLatestTree, followed_).has_value());
    EXPECT_TRUE(download(followed_).value() == model_);
    const std::set<std::uint64_t> needed = points_->needs("").points;
    std::erase_if(history_, [&needed](const auto& state) { return !needed.contains(state.first); });
    for (const auto& [version, files] : history_) EXPECT_TRUE(restores(files, 0, version)) << version;
  }

  std::map<std::uint64_t, FileModel> history_;  ///< by Tree::identity()
  Tree followed_;
  bool is_interrupted_ = false;
};

void simulate_files(std::uint64_t first_seed, std::uint64_t seeds) {
  for (std::uint64_t seed = first_seed; seed < first_seed + seeds && !::testing::Test::HasFailure(); ++seed) {
    SCOPED_TRACE("SLUICE_SEED=" + std::to_string(seed));
    FileSimulation(seed).run();
  }
}

TEST(BackupSimulation, FilesAreRestorableAtEveryTime) {
  simulate_files(1, 2);
}

TEST(BackupSimulation, ManySeedsOfFiles) {
  const char* const seed = std::getenv("SLUICE_SEED");
  simulate_files(seed != nullptr ? std::stoull(seed) : 11, 40);
}

}  // namespace
}  // namespace sluice::backup::testing
