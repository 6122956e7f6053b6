// Restore points: their order, their retention, and a life of 400 days.
#include <gmock/gmock.h>

#include <random>

#include "backup/archive/pack_reader.h"
#include "backup/maintenance/survey.h"
#include "backup/maintenance/verification.h"
#include "backup/restore/holding_store.h"
#include "backup/restore/moment.h"
#include "base/log.h"
#include "tests/unit/backup/fixtures.h"
#include "tests/unit/backup/published_files.h"
#include "tests/unit/backup/simulated_term.h"

namespace sluice::backup::testing {
namespace {

constexpr std::int64_t kHour = 60 * Policy::kMinute;
constexpr std::int64_t kDay = Policy::kDay;
constexpr std::int64_t kNoon = 1'800'014'400'000;

/// Each pair is a point's label, as hours after kNoon, and the hours for which the server then ran.
History history_of(std::initializer_list<std::pair<double, double>> points) {
  History history;
  for (const auto& [label, running] : points) {
    history.add({.time_ms = kNoon + static_cast<std::int64_t>(label * kHour)},
                {{"a", {history.points.size() + 1, Version::State::present}}});
    history.progress_ms += static_cast<std::int64_t>(running * kHour);
  }
  return history;
}

constexpr std::uint64_t kRefused = UINT64_MAX;

/// The number of the point for a time, or 0. Both times are hours after kNoon.
std::uint64_t number_at(const History& history, double wanted, double now) {
  const auto point = history.find(kNoon + static_cast<std::int64_t>(wanted * kHour),
                                  kNoon + static_cast<std::int64_t>(now * kHour));
  return point.has_error() ? kRefused : *point != nullptr ? (*point)->number : 0;
}

TEST(RestorePoints, TimeGivesTheLastPointUpToIt) {
  const History history = history_of({{0, 1}, {1, 1}, {50, 1}});
  EXPECT_EQ(number_at(history, -0.1, 60), 0u);
  EXPECT_EQ(number_at(history, 0.5, 60), 1u);
  EXPECT_EQ(number_at(history, 49, 60), 2u);
  EXPECT_EQ(number_at(history, 70, 60), 3u);
}

TEST(RestorePoints, ClockThatWasBehindBringsNoLaterChangeIntoThePast) {
  const History history = history_of({{-48, 1}, {0, 1}, {1, 1}, {-22, 0.1}, {2.1, 1}});
  EXPECT_EQ(number_at(history, -21, 4), 1u) << "the server was off then";
  EXPECT_EQ(number_at(history, 0.5, 4), 2u);
  EXPECT_EQ(number_at(history, 1.9, 4), 3u);
  EXPECT_EQ(number_at(history, 2.05, 4), 4u) << "the running time shows when it was made";
  EXPECT_EQ(number_at(history, -21.95, 4), kRefused) << "two points claim that time";
  EXPECT_EQ(number_at(history, 3, 4), 5u);
  EXPECT_EQ(number_at(history, -22, 4), 4u) << "its own label still names it";
  EXPECT_EQ(number_at(history_of({{0, 1}, {1, 1}, {-22, 10}, {12, 1}}), 0.5, 13), kRefused)
      << "the wrong clock ran for longer";
}

TEST(RestorePoints, TimeGivesItsOwnStateOrIsRefusedAfterAClockWasSetBack) {
  constexpr double kStep = 0.25;
  for (const auto& [error, correct_points_after] :
       {std::pair(-0.6, 8), {-3.1, 8}, {-3.1, 0}, {-300 * 24.0, 8}, {-300 * 24.0, 0}, {0.6, 8}, {30.0, 8}}) {
    History history;
    const int count = 44 + correct_points_after;
    for (int i = 0; i < count; ++i) {
      const double label = i * kStep + (i >= 40 && i < 44 ? error : 0);
      history.add({.time_ms = kNoon + static_cast<std::int64_t>(label * kHour)},
                  {{"a", {history.points.size() + 1, Version::State::present}}});
      history.progress_ms += static_cast<std::int64_t>(kStep * kHour);
    }
    int refused = 0;
    for (int i = 0; i < count; ++i) {
      const std::uint64_t number = number_at(history, (i + 0.3) * kStep, count * kStep);
      refused += number == kRefused ? 1 : 0;
      if (number == kRefused) continue;
      EXPECT_EQ(number, static_cast<std::uint64_t>(i + 1))
          << "with a clock that was off by " << error << " hours";
    }
    EXPECT_LE(refused, 8) << error;
  }
}

TEST(RestorePoints, ClockThatWasAheadHidesNothing) {
  const History history = history_of({{0, 1}, {25, 0.1}, {1.1, 10}, {11.1, 20}, {31.1, 1}});
  for (const double now : {12.0, 40.0}) {
    EXPECT_EQ(number_at(history, 0.5, now), 1u);
    EXPECT_EQ(number_at(history, 5, now), 3u);
    EXPECT_EQ(number_at(history, 11.5, now), 4u);
  }
  EXPECT_EQ(number_at(history, 30, 40), 4u);
}

TEST(RestorePoints, StateOfAFormerPrimaryIsNotAdded) {
  History history = history_of({{0, 1}, {1, 1}});
  EXPECT_FALSE(history.add({.time_ms = kNoon + 2 * kHour}, {{"a", {1, Version::State::present}}}));
}

TEST(RestorePoints, OnlyALongerRetentionIsAdoptedWithoutConfirmation) {
  const WantedRetention wanted{kDay, 60, std::nullopt, 1, std::nullopt};
  EXPECT_THAT(adopt_retention(kDefaultRetention, wanted, false),
              ::testing::ElementsAre(7 * kDay, 60, 13, 12, 0));
  EXPECT_THAT(adopt_retention(kDefaultRetention, wanted, true), ::testing::ElementsAre(kDay, 60, 13, 1, 0));
  EXPECT_EQ(adopt_retention({0}, wanted, false)[Keep::within], 0) << "0 is for ever";
}

/// A server with one database and some files, and an independent record of what it had.
class BackupYear : public ::testing::Test {
 protected:
  static constexpr std::uint32_t kPages = 1000;
  using Files = std::map<std::string, Bytes>;
  struct Record {
    std::int64_t true_ms = 0;
    std::int64_t label_ms = 0;
    std::int64_t running_ms = 0;
    Checksum database{};
    std::map<std::string, std::uint64_t> files{};  ///< their CRCs
  };

  BackupYear() {
    silence_logging();
    node_.commit({512, noise(512 * kPages)});
    start_server();
  }
  Bytes noise(std::size_t size) {
    Bytes bytes(size);
    for (std::byte& one : bytes) one = static_cast<std::byte>(random_());
    return bytes;
  }
  /// Only the first server has settings.
  void start_server(const Policy& policy = {}) {
    lineage_.begin({lineage_.number().next(), 1, NodeId(1), storage::EpochStart::election},
                   node_.store().log_ends());
    term_.reset();
    term_ = std::make_unique<SimulatedTerm>(node_.store(), store_, TestNode::kName, policy, lineage_);
    ASSERT_TRUE(term_->keeper.load(false).has_value());
  }
  void write_file(const std::string& path, std::size_t size, bool appends = false) {
    const Bytes bytes = noise(size);
    appends ? files_.append(path, bytes) : files_.replace(path, bytes);
    crcs_[path] = ltx::crc64(bytes, appends ? crcs_[path] : 0);
  }
  void change_pages(unsigned count) {
    Image image = node_.image();
    for (unsigned i = 0; i < count; ++i)
      std::ranges::copy(noise(512),
                        image.bytes.begin() + static_cast<std::ptrdiff_t>(random_() % kPages * 512));
    node_.commit(image);
  }
  void upload() {
    term_->recorder.manifest_changed();
    const Result<void> uploaded = term_->upload();
    ASSERT_TRUE(uploaded.has_value()) << uploaded.error().message;
    ASSERT_TRUE(term_->keeper.save().has_value());
    records_[term_->history().points.back().number] = {clock_.true_ms(), clock_.wall_ms(), running_ms_,
                                                       node_.database().pos().checksum, crcs_};
  }
  void run_for(std::int64_t hours) {
    for (std::int64_t left = hours; left > 0; left -= 2) {
      clock_.advance(2 * kHour);
      running_ms_ += 2 * kHour;
      ASSERT_TRUE(term_->keeper.save().has_value());
    }
    const auto maintained = term_->maintainer.run();
    ASSERT_TRUE(maintained.has_value()) << maintained.error().message;
    if (term_->tree.uploaded_identity() != 0) {
      ASSERT_TRUE(term_->tree_maintainer.compact(term_->tree.uploaded_identity() >> 32).has_value());
    }
    const auto expired = term_->tree_maintainer.expire();
    ASSERT_TRUE(expired.has_value()) << expired.error().message;
  }
  /// One percent of the pages change, in two steps.
  void live_one_day() {
    for (int half = 0; half < 2; ++half) {
      change_pages(kPages / 200);
      write_file("log", 100, true);
      const std::string path = "file" + std::to_string(random_() % 20);
      if (random_() % 4 != 0)
        write_file(path, random_() % 20 == 0 ? 300'000 : 2000);
      else if (crcs_.erase(path) != 0)
        files_.remove(path);
      upload();
      run_for(12);
    }
  }

  Result<Record> restore(const History& history, const RestorePoint& point) {
    const Moment moment(history, point);
    ChecksumTable table;
    TRY_ASSIGN(const Replayed replayed,
               replay(Archive(store_, TestNode::kName), {*moment.target_of(TestNode::kName), 1}, table));
    Tree tree;
    TRY(moment.read_files(store_, tree, {}));
    if (tree.damage) return *tree.damage;
    Record record{.database = replayed.checksum};
    PackReader packs(store_, tree);
    for (const auto& [path, entry] : tree.entries)
      if (entry.is_file())
        TRY(packs.read_verified(entry.file, [&crc = record.files[path]](std::uint64_t, ByteView bytes) {
          crc = ltx::crc64(bytes, crc);
          return Result<void>();
        }));
    return record;
  }
  void expect_points_equal_their_records() {
    const History history = read_history(store_).value();
    for (const RestorePoint& point : history.points) {
      const Result<Record> restored = restore(history, point);
      ASSERT_TRUE(restored.has_value()) << point.number << ": " << restored.error().message;
      const Record& record = std::prev(records_.upper_bound(point.number))->second;
      EXPECT_TRUE(restored->database == record.database && restored->files == record.files) << point.number;
    }
  }
  /// The last state of each day, week and month must be there for as long as the defaults promise.
  void expect_no_point_is_missing() {
    const History history = read_history(store_).value();
    for (auto record = records_.begin(); std::next(record) != records_.end(); ++record) {
      const Record& next = std::next(record)->second;
      const auto ends = [&](const char* period) {
        return format(period, record->second.label_ms) != format(period, next.label_ms);
      };
      const std::int64_t days = ends("%Y-%m") ? 365 : ends("%G-%V") ? 91 : ends("%F") ? 30 : 7;
      if (running_ms_ - next.running_ms >= days * kDay) continue;
      EXPECT_EQ(std::ranges::count(history.points, record->first, &RestorePoint::number), 1)
          << format("%F", record->second.label_ms);
    }
  }
  void expect_no_change_from_after_a_time() {
    const History history = read_history(store_).value();
    for (std::int64_t wanted = records_.begin()->second.true_ms; wanted < clock_.true_ms();
         wanted += 7 * kHour + 1) {
      const RestorePoint* const point =
          value_or(history.find(wanted, clock_.true_ms()), nullptr, "it is refused");
      if (point == nullptr) continue;
      ASSERT_LE(std::prev(records_.upper_bound(point->number))->second.true_ms, wanted)
          << format("%F %T", wanted);
    }
  }
  static std::string format(const char* pattern, std::int64_t time_ms) {
    const std::time_t seconds = time_ms / 1000;
    std::tm parts{};
    std::array<char, 32> text{};
    return {text.data(), std::strftime(text.data(), text.size(), pattern, ::gmtime_r(&seconds, &parts))};
  }
  std::uint64_t bytes_of(const std::string& directory) {
    std::uint64_t bytes = 0;
    for (const ObjectInfo& object : std::vector(store_.list(directory, "").value())) bytes += object.size;
    return bytes;
  }
  Findings verify(const Reading& reading = {}) {
    return check_history(store_, [this] { return read_history(store_); }, std::nullopt, reading).value();
  }

  bool is_stored(ByteView bytes) {
    return std::ranges::any_of(store_.list("", "").value(), [&](const ObjectInfo& object) {
      return as_text(store_.content(object.key)).contains(as_text(bytes));
    });
  }

  void name_point(const std::string& name) {
    const auto add = [&](History& history) {
      history.add({.time_ms = clock_.wall_ms(), .name = name}, history.versions_at(history.points.back()));
      return Result<void>();
    };
    ASSERT_TRUE(term_->keeper.save(add).has_value());
  }

  static Policy keeping_one_day() { return {.retention = {kDay, 0, 0, 0, 0}}; }

  std::mt19937_64 random_{1};
  ManualClock clock_;
  MemoryStore store_{clock_};
  TestNode node_{store_, clock_, Policy()};
  test::TempDir directory_{test::TempDir::memory_parent()};
  PublishedFiles files_{node_.store(), directory_.file(".")};
  storage::Lineage lineage_{7, {}};
  std::unique_ptr<SimulatedTerm> term_;
  std::map<std::string, std::uint64_t> crcs_;
  std::map<std::uint64_t, Record> records_;  ///< by the number of the point
  std::int64_t running_ms_ = 0;
};

TEST_F(BackupYear, FourHundredDaysWithPausesNewServersAndWrongClocks) {
  for (int day = 1; day <= 400 && !HasFailure(); ++day) {
    SCOPED_TRACE(day);
    if (day % 37 == 0) {
      clock_.advance(day % 74 == 0 ? 500 * kDay : 3 * kDay);
      start_server();
    }
    if (day % 45 == 0) clock_.set_error(day % 90 == 0 ? 365 * kDay : -365 * kDay);
    if (day % 45 == 1) clock_.set_error(0);
    live_one_day();
    if (day == 20) name_point("launch");
    if (day % 45 > 1 && day != 400) continue;
    expect_points_equal_their_records();
    expect_no_point_is_missing();
    expect_no_change_from_after_a_time();
  }
  EXPECT_NE(read_history(store_)->find("launch"), nullptr);
  EXPECT_LT(read_history(store_)->points.size(), 100u);
  EXPECT_TRUE(verify().lost.empty());
}

TEST_F(BackupYear, DeletedFileLeavesItsPackWithItsLastPoint) {
  start_server(keeping_one_day());
  for (int photo = 0; photo < 8; ++photo) write_file("photo" + std::to_string(photo), 50'000);
  const Bytes named = noise(5000);
  const Bytes other = noise(5000);
  files_.replace("named", named);
  files_.replace("other", other);
  upload();
  files_.remove("other");
  crcs_["named"] = ltx::crc64(named);
  upload();
  name_point("launch");
  files_.remove("named");
  crcs_.erase("named");
  ASSERT_TRUE(is_stored(other));
  for (int day = 0; day < 4; ++day) live_one_day();
  EXPECT_FALSE(is_stored(other));
  EXPECT_TRUE(is_stored(named));
  expect_points_equal_their_records();

  const auto remove_name = [](History& history) {
    history.points.front().name.clear();
    return Result<void>();
  };
  ASSERT_TRUE(term_->keeper.save(remove_name).has_value());
  run_for(2);
  EXPECT_FALSE(is_stored(named)) << "although no file has changed";
  expect_points_equal_their_records();
  const Findings findings = verify();
  EXPECT_TRUE(findings.lost.empty() && findings.damaged_objects.empty());
}

TEST_F(BackupYear, LastRowsOfADeletedDatabaseDoNotStayBehindAnOlderPoint) {
  start_server(keeping_one_day());
  upload();
  name_point("launch");
  const Checksum named = node_.database().pos().checksum;
  Image image = node_.image();
  const Bytes row = noise(512);
  std::ranges::copy(row, image.bytes.end() - 512);
  node_.commit(image);
  upload();
  node_.commit({512, {}});
  upload();
  ASSERT_TRUE(is_stored(row));
  for (int day = 0; day < 3; ++day) run_for(24);
  EXPECT_FALSE(is_stored(row));
  const History history = read_history(store_).value();
  EXPECT_EQ(restore(history, *history.find("launch")).value().database, named);
  EXPECT_TRUE(RestorePlanner(Archive(store_, TestNode::kName), Latest{}).plan().value().point.is_deletion());
}

TEST_F(BackupYear, ServerThatRunsTwoHoursADayMakesASnapshotInTwelveDays) {
  for (int day = 0; day < 20; ++day) {
    change_pages(1);
    write_file("log", 100, true);
    upload();
    run_for(2);
    clock_.advance(23 * kHour);
    start_server();
  }
  EXPECT_EQ(Archive(store_, TestNode::kName).list()->level(kSnapshotLevel).size(), 2u);
  EXPECT_EQ(
      std::ranges::count(list_all_points(store_).value(), PointObject::Kind::snapshot, &PointObject::kind),
      1);
}

TEST_F(BackupYear, UploadOfTheBusyDatabaseIsItsOwnRestorePoint) {
  write_file("photo", 100);
  upload();
  const auto upload_without_list = [this] {
    clock_.advance(1000);
    ASSERT_TRUE(term_->upload().has_value());
  };
  for (int i = 0; i < 3; ++i) {
    change_pages(1);
    const std::uint64_t requests = store_.requests();
    upload_without_list();
    EXPECT_EQ(store_.requests(), requests + 1);
    EXPECT_FALSE(term_->keeper.unstored_since());
    const History stored = read_history(store_).value();
    EXPECT_EQ(stored.points.back().time_ms, term_->history().points.back().time_ms);
    EXPECT_EQ(restore(stored, stored.points.back()).value().database, node_.database().pos().checksum);
  }

  const std::uint64_t last = term_->history().points.back().number;
  write_file("photo", 200);
  upload_without_list();
  change_pages(1);
  upload_without_list();
  EXPECT_TRUE(term_->keeper.unstored_since());
  EXPECT_EQ(read_history(store_)->points.back().number, last) << "that row may need the new photo";
}

TEST_F(BackupYear, ReaderHoldsTheLatestPointWhileThePrimaryRemovesIt) {
  const auto write_for = [this](int seconds) {
    for (int second = 0; second < seconds; ++second) {
      clock_.advance(1000);
      change_pages(1);
      upload();
      ASSERT_TRUE(term_->maintainer.run().has_value());
    }
  };
  clock_.advance(Policy::kMinute - clock_.wall_ms() % Policy::kMinute);
  write_for(40);
  const History history = read_history(store_).value();
  const Moment moment = Moment::latest(history, {});
  const Checksum content = node_.database().pos().checksum;
  HoldingStore holding(std::shared_ptr<ObjectStore>(&store_, [](ObjectStore*) {}));
  ASSERT_TRUE(holding.hold(history, moment, [](const std::string&) { return true; }).has_value());

  write_for(30);
  clock_.advance(10 * Policy::kMinute);
  write_for(1);
  const auto restore_from = [&moment](ObjectStore& store) {
    ChecksumTable table;
    return replay(Archive(store, TestNode::kName), {*moment.target_of(TestNode::kName), 1}, table);
  };
  EXPECT_TRUE(restore_from(store_).has_error());
  EXPECT_EQ(restore_from(holding).value().checksum, content);
}

TEST_F(BackupYear, SurveyMissesEachObjectThatTheLatestStateNeeds) {
  Survey survey(store_);
  const auto run = [&] {
    return survey.run({{{TestNode::kName, term_->uploader.head().value_or(DatabasePoint())}},
                       term_->tree.uploaded_identity(),
                       term_->tree.take_new_packs(),
                       true});
  };
  for (const char* path : {"first", "second"}) {
    change_pages(1);
    write_file(path, 300'000);
    upload();
    ASSERT_TRUE(run().has_value());
  }
  const std::uint64_t requests = store_.requests();
  ASSERT_TRUE(run().has_value());
  EXPECT_EQ(store_.requests(), requests + 1);

  for (const ObjectInfo& object : std::vector(store_.list("", "").value())) {
    if (object.key.starts_with(kInternalDirectory)) continue;
    const Bytes content = store_.content(object.key);
    ASSERT_TRUE(store_.remove({object.key}).has_value());
    const auto outcome = run();
    EXPECT_TRUE(outcome.has_error() && outcome.error().code == Errc::corrupt) << object.key;
    ASSERT_TRUE(store_.put(object.key, content, 0, IfExists::fail).has_value());
    ASSERT_TRUE(run().has_value());
  }
}

TEST_F(BackupYear, IsStoredAsDifferencesAndVerifiedInTurns) {
  for (int photo = 0; photo < 40; ++photo) {
    write_file("photo" + std::to_string(photo), 400'000);
    upload();
  }
  for (int day = 0; day < 380; ++day) live_one_day();
  expect_points_equal_their_records();
  const Catalog catalog = Archive(store_, TestNode::kName).list().value();
  std::uint64_t kept_bytes = 0;
  for (const Object& object : catalog.objects())
    if (object.level == kKeptLevel) kept_bytes += object.size;
  EXPECT_LT(kept_bytes, 6u * 512 * kPages);
  EXPECT_EQ(bytes_of("app.db/0009/") / (512 * kPages), 8u) << "only the continuous week has snapshots";
  std::map<storage::Digest, std::uint64_t> contents;
  ASSERT_TRUE(visit_tree_versions(store_, term_->history().needs("").points, [&contents](const Tree& tree) {
                for (const auto& [path, entry] : tree.entries) contents[entry.file.digest] = entry.file.size;
                return Result<void>();
              }).has_value());
  std::uint64_t content_bytes = 0;
  for (const auto& [digest, size] : contents) content_bytes += size;
  const double copies = static_cast<double>(bytes_of(".sluice-files/")) / static_cast<double>(content_bytes);
  EXPECT_LT(copies, 1.15) << "each content is stored once";

  const std::uint64_t stored = bytes_of("");
  std::uint64_t created = 0;
  std::uint64_t read = 0;
  for (std::uint64_t turn = 0; turn < Reading::kRotation; ++turn) {
    const std::int64_t since_ms = clock_.wall_ms();
    live_one_day();
    for (const ObjectInfo& object : std::vector(store_.list("", "").value()))
      created += object.stored_ms >= since_ms ? object.size : 0;
    const std::uint64_t before = store_.bytes_read();
    EXPECT_TRUE(verify({since_ms, turn}).lost.empty());
    read += store_.bytes_read() - before;
  }
  EXPECT_THAT(read,
              ::testing::AllOf(::testing::Gt(created + stored / 2), ::testing::Lt(created + stored * 3 / 2)));
  std::printf(
      "kept: %.1f times the database; files: %.2f times their contents; read in a month: %.2f times the new "
      "and "
      "the stored bytes\n",
      static_cast<double>(kept_bytes) / (512 * kPages), copies,
      static_cast<double>(read) / static_cast<double>(created + stored));
}

TEST_F(BackupYear, VerificationNamesExactlyThePointsThatCannotBeRestored) {
  for (int day = 0; day < 60; ++day) live_one_day();
  const std::vector<ObjectInfo> objects = store_.list("", "").value();
  std::size_t losses = 0;
  for (std::size_t i = 0; i < objects.size(); i += 7) {
    if (objects[i].key.starts_with(kInternalDirectory)) continue;
    SCOPED_TRACE(objects[i].key);
    const Bytes intact = store_.content(objects[i].key);
    i % 2 == 0 ? void(store_.remove({objects[i].key}).has_value())
               : void(store_.content(objects[i].key).back() ^= std::byte{1});
    History history = read_history(store_).value();
    losses += mark_lost_points(history, verify(), std::nullopt).size();
    // A pack with a wrong CRC can still have intact files.
    const bool may_be_intact = i % 2 != 0 && objects[i].key.find("packs/") != std::string::npos;
    for (const RestorePoint& point : history.points)
      if (!may_be_intact) {
        EXPECT_EQ(restore(history, point).has_error(), history.is_lost(point)) << point.number;
      }
    ASSERT_TRUE(store_.put(objects[i].key, intact, 0, IfExists::replace).has_value());
  }
  EXPECT_GT(losses, 10u);
}

TEST_F(BackupYear, PointsThatAreKeptAfterALossDoNotDependOnIt) {
  for (int day = 0; day < 20; ++day) live_one_day();
  const Archive archive(store_, TestNode::kName);
  ASSERT_TRUE(archive.remove({archive.list()->level(kKeptLevel).at(3)}).has_value());
  const Findings findings = verify();
  const auto mark = [&findings](History& history) {
    return mark_lost_points(history, findings, std::nullopt).empty() ? make_error(Errc::io, "")
                                                                     : Result<void>();
  };
  ASSERT_TRUE(term_->keeper.save(mark).has_value());
  for (int day = 0; day < 10; ++day) live_one_day();
  History history = read_history(store_).value();
  EXPECT_THAT(mark_lost_points(history, verify(), std::nullopt), ::testing::IsEmpty());
  EXPECT_LT(bytes_of("app.db/0009/") / (512 * kPages), 12u) << "the expiry goes on";
}

TEST_F(BackupYear, DeletedDatabaseStaysInItsKeptPoints) {
  for (int day = 0; day < 5; ++day) live_one_day();
  node_.commit({});
  upload();
  for (int day = 0; day < 20; ++day) run_for(24);
  const History history = read_history(store_).value();
  EXPECT_EQ(restore(history, history.points.front())->database,
            records_.at(history.points.front().number).database);
  for (int day = 0; day < 380; ++day) run_for(24);
  EXPECT_EQ(bytes_of("app.db/"), 0u);
}

TEST_F(BackupYear, DamagedListIsReplacedByTheOneBefore) {
  for (int day = 0; day < 2; ++day) live_one_day();
  const std::size_t points = read_history(store_)->points.size();
  const std::vector<ObjectInfo> lists = store_.list(".sluice/history/", "").value();
  store_.content(lists.back().key).front() ^= std::byte{1};
  EXPECT_EQ(read_history(store_)->points.size(), points);
  store_.content(lists.front().key).front() ^= std::byte{1};
  EXPECT_EQ(read_history(store_).error().code, Errc::corrupt);
}

}  // namespace
}  // namespace sluice::backup::testing
