// MarkerStore, and the upgrade from data directory format 1, which kept the markers in DATA/tmp.
#include "storage/marker_store.h"

#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "storage/divergence/diverged.h"
#include "storage/store.h"
#include "tests/unit/storage/log_support.h"

namespace sluice::storage::test {
namespace {

class MarkerStoreTest : public testing::Test {
 protected:
  MarkerStoreTest() { std::filesystem::create_directory(markers_.directory()); }
  TempDir temp_;
  FaultFileSystem fs_;
  const MarkerStore markers_{fs_, temp_.file("state")};
};

TEST_F(MarkerStoreTest, SeparatesKindsAndDatabases) {
  ASSERT_OK(markers_.create(Marker::rescan, "a/b.db"));
  ASSERT_OK(markers_.write(Marker::retained_wal, "a/b.db", as_bytes("1 2 3")));
  ASSERT_OK(markers_.create(Marker::retained_wal, "c.db"));
  EXPECT_FALSE(*markers_.exists(Marker::rescan, "c.db"));
  ASSERT_OK(markers_.remove_all(Marker::retained_wal));
  EXPECT_EQ(fs_.list(markers_.directory())->size(), 1U);
  EXPECT_TRUE(*markers_.exists(Marker::rescan, "a/b.db"));
}

TEST_F(MarkerStoreTest, SyncsOnlyDurableChanges) {
  ASSERT_OK(markers_.create_unsynced(Marker::rescan, "a"));
  ASSERT_OK(markers_.remove_unsynced(Marker::rescan, "a"));
  ASSERT_OK(markers_.remove(Marker::rescan, "a"));
  ASSERT_OK(markers_.remove_all(Marker::rescan));
  EXPECT_EQ(fs_.count(FileOp::sync_directory), 0);
  ASSERT_OK(markers_.create(Marker::rescan, "a"));
  EXPECT_EQ(fs_.count(FileOp::sync_directory), 1);
  ASSERT_OK(markers_.remove(Marker::rescan, "a"));
  EXPECT_EQ(fs_.count(FileOp::sync_directory), 2);
}

class FormatUpgradeTest : public testing::Test {
 protected:
  struct OldMarker {
    Marker kind;
    std::string file;
    std::string content;
  };

  void put(const std::string& file, std::string_view content) { std::ofstream(data_ + file) << content; }
  static std::string content_of(const std::string& path) {
    const auto bytes = read_file(real_file_system(), path, 1 << 20);
    return bytes.has_value() ? std::string(as_text(*bytes)) : "missing";
  }
  void make_format_1() {
    std::filesystem::remove_all(data_);
    std::filesystem::create_directories(data_ + "/tmp");
    put("/node.json", identity_);
    put("/reigns", as_text(encode_epochs(epochs_)));
    put("/tmp/a.db.spool", "temporary");
    for (const OldMarker& marker : markers_) put(marker.file, marker.content);
  }
  Result<std::unique_ptr<Store>> open(FileSystem& fs) {
    StoreOptions options;
    options.data_dir = data_;
    return Store::open(fs, system_clock(), options);
  }
  void expect_upgrade() {
    FaultFileSystem fs;
    const auto opened = open(fs);
    ASSERT_TRUE(opened.has_value()) << opened.error().message;
    const Store& store = **opened;
    EXPECT_EQ(store.node_id(), NodeId(7));
    EXPECT_EQ(store.last_role(), Role::replica);
    EXPECT_EQ(store.epochs().numbers(), epochs_);
    for (const OldMarker& marker : markers_)
      EXPECT_EQ(content_of(store.markers().path(marker.kind, "a/b.db")), marker.content) << marker.file;
    EXPECT_EQ(fs.list(store.markers().directory())->size(), markers_.size());
    EXPECT_TRUE(std::filesystem::is_empty(store.tmp_dir()));
    EXPECT_TRUE(content_of(data_ + "/node.json").starts_with(R"({"format":2,)"));
  }

  TempDir temp_;
  const std::string data_ = temp_.file("data");
  const std::string identity_ = R"({"format":1,"node_id":"0000000000000007","last_role":"replica"})";
  EpochNumbers epochs_{Epoch(5), Epoch(4), NodeId(9)};
  std::vector<OldMarker> markers_{
      {Marker::rescan, "/tmp/unjournaled-a%2Fb.db", ""},
      {Marker::sync_failed, "/tmp/sync-failed-a%2Fb.db", ""},
      {Marker::unlogged_commits, "/tmp/stray-commits-a%2Fb.db", ""},
      {Marker::forwarded_commit, "/tmp/halted-commit-a%2Fb.db", std::string(100'000, 'x')},
      {Marker::retained_wal, "/tmp/precious-wal-a%2Fb.db", "1 2 3\n"}};
};

TEST_F(FormatUpgradeTest, KeepsMarkersEpochsAndIdentity) {
  make_format_1();
  expect_upgrade();
  EXPECT_FALSE(std::filesystem::exists(data_ + "/reigns"));
  expect_upgrade();
}

TEST_F(FormatUpgradeTest, PowerLossAtAnyStepLeavesOneCompleteFormat) {
  std::mt19937_64 random(1);
  int step = 0;
  for (bool finished = false; !finished;) {
    SCOPED_TRACE(++step);
    ASSERT_LT(step, 200);
    make_format_1();
    FaultFileSystem fs;
    fs.fail_changes_from(step);
    finished = open(fs).has_value();
    fs.power_loss(random);
    if (content_of(data_ + "/node.json") == identity_) {  // the older version would open it
      EXPECT_EQ(content_of(data_ + "/reigns"), as_text(encode_epochs(epochs_)));
      for (const OldMarker& marker : markers_) EXPECT_EQ(content_of(data_ + marker.file), marker.content);
    }
    expect_upgrade();
  }
  EXPECT_GT(step, 20);
}

TEST_F(FormatUpgradeTest, KeepsTheOriginalsUntilTheNewFormatIsDurable) {
  make_format_1();
  expect_upgrade();
  // A process that dies between the rename of node.json and the directory sync leaves the originals.
  put(markers_[0].file, "");
  FaultFileSystem fs;
  fs.fail(FileOp::sync_directory, 1, EIO);
  EXPECT_TRUE(open(fs).has_error());
  EXPECT_TRUE(std::filesystem::exists(data_ + markers_[0].file));
  expect_upgrade();
}

TEST_F(FormatUpgradeTest, DiscardsCopiesFromAnInterruptedUpgrade) {
  make_format_1();
  FaultFileSystem fs;
  fs.fail(FileOp::rename, 1, EIO);
  ASSERT_TRUE(open(fs).has_error());
  // The older version runs again, makes a promise and removes a marker.
  epochs_.promised = Epoch(6);
  put("/reigns", as_text(encode_epochs(epochs_)));
  std::filesystem::remove(data_ + markers_.back().file);
  markers_.pop_back();
  expect_upgrade();
}

TEST_F(FormatUpgradeTest, OldDivergenceReportsStillParse) {
  Diverged report;
  report.primary_epoch = Epoch(3);
  report.pos = pos_at(5);
  std::string json = diverged_json(report);
  EXPECT_EQ(parse_diverged(json).value().primary_epoch, Epoch(3));
  const std::string key = "primary_epoch";
  json.replace(json.find(key), key.size(), "reign");
  EXPECT_EQ(parse_diverged(json).value().primary_epoch, Epoch(3));
}

}  // namespace
}  // namespace sluice::storage::test
