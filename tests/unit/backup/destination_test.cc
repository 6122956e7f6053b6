// A primary continues the backup of its cluster after a recovery or a failover.
#include "backup/term/destination.h"

#include <gmock/gmock.h>

#include "backup/owner/newer_state.h"
#include "backup/recovery.h"
#include "backup/store/location.h"
#include "base/log.h"
#include "tests/support/wait.h"
#include "tests/unit/backup/fixtures.h"

namespace sluice::backup::testing {
namespace {

using storage::EpochStart;
using ::testing::HasSubstr;

constexpr const char* kName = TestNode::kName;

/// `earlier_` has uploaded `uploaded_` in epoch 1. `local_` has no databases.
class BackupDestination : public ::testing::Test, public storage::PageSource {
 protected:
  BackupDestination() {
    silence_logging();
    storage::StoreOptions options;
    options.data_dir = directory_.file("data");
    local_ = storage::Store::open(real_file_system(), clock_, options).value();
    EXPECT_TRUE(remote_->prepare_for_writing().has_value());
    earlier_.lead(Epoch(1));
  }
  ~BackupDestination() override {
    destination_.reset();
    for (const auto& database : local_->list()) {
      MutexLock lock(database->commit_mutex());
      database->set_page_source(nullptr);
    }
  }

  std::unique_ptr<ObjectStore> open_remote() const {
    return open_store(Location::parse("file://" + directory_.file("backup")).value(), 1).value();
  }
  void upload_earlier() {
    for (const Image& image : {changed({}, 4, 1), uploaded_}) {
      earlier_.commit(image);
      ASSERT_TRUE(earlier_.upload().has_value());
      clock_.advance(1000);
    }
  }
  void follow(const storage::Lineage& lineage) {
    ASSERT_TRUE(local_->epochs().follow(lineage, storage::EpochStore::Follower::member).has_value());
  }
  void lead(EpochStart start = EpochStart::election, const Destination::Options& options = {}) {
    const storage::LineageEpoch epoch{Epoch(2), 0, local_->node_id(), start};
    ASSERT_TRUE(local_->epochs().begin(epoch, local_->log_ends()).has_value());
    destination_.emplace(*local_, open_remote(), options);
  }
  /// Creates the only local database.
  void create(const std::string& name) {
    const auto database = local_->open_database(name).value();
    {
      MutexLock lock(database->commit_mutex());
      database->set_page_source(this);
      const std::vector<Pgno> numbers{Pgno(1)};
      const auto read = [this](Pgno) -> Result<ByteView> { return ByteView(own_.bytes); };
      const auto read_old = [](Pgno) -> Result<ByteView> { return make_error(Errc::not_found, "gone"); };
      ASSERT_TRUE(database->commit({own_.page_size, 1, numbers, read, read_old, {}}, Epoch(2), NodeId(1))
                      .has_value());
    }
    ASSERT_TRUE(database->sync().has_value());
  }
  Result<void> read_page(Pgno, ByteSpan out) override {
    std::ranges::copy(own_.bytes, out.begin());
    return {};
  }

  /// Returns the error messages.
  std::string sync(bool take_over = false) {
    std::string errors;
    for (const auto& [name, outcome] :
         destination_->sync("", {.check = true, .take_over = take_over}, [] { return false; }))
      if (outcome.has_error()) errors += outcome.error().message;
    return errors;
  }
  Image restored(Target target = Latest{}) {
    ImageConsumer consumer;
    const auto replayed = replay(Archive(*remote_, kName), {target}, consumer);
    EXPECT_TRUE(replayed.has_value());
    return replayed.has_value() && !replayed->point.is_deletion() ? consumer.image : Image{};
  }

  ManualClock clock_;
  test::TempDir directory_{test::TempDir::memory_parent()};
  const std::unique_ptr<ObjectStore> remote_ = open_remote();
  TestNode earlier_{*remote_, clock_, Policy()};
  const Image uploaded_ = changed({}, 4, 2);
  const Image own_ = changed({}, 1, 3);
  std::unique_ptr<storage::Store> local_;
  std::optional<Destination> destination_;
};

TEST_F(BackupDestination, UploadsAModeThatChangesJustBeforeACut) {
  const auto set_mode = [this](std::uint32_t mode) {
    local_->manifest().apply({{Epoch(2), local_->manifest().version().sequence + 1},
                              false,
                              {{kName, {storage::EntryType::database, 0, 0, mode}}}});
    destination_->manifest_changed();
  };
  const auto stored_mode = [this] {
    const Archive archive(*remote_, kName);
    return archive.read_point(archive.list().value().points().back()).value().origin->attributes.mode;
  };
  const auto is_armed = std::make_shared<std::atomic<bool>>(false);
  lead(EpochStart::election, {.policy = {}, .capture = [is_armed, set_mode] {
                                if (is_armed->exchange(false)) set_mode(0600);
                              }});
  create(kName);
  set_mode(0644);
  ASSERT_EQ(sync(), "");
  *is_armed = true;
  ASSERT_EQ(sync(), "");
  EXPECT_TRUE(test::eventually([&] { return stored_mode() == 0600; }));
}

TEST_F(BackupDestination, NewerStateIsFoundWithoutItsHeaderInTheHistory) {
  upload_earlier();
  follow(earlier_.lineage());
  History history;
  history.add({}, {{kName, {2, Version::State::present}}});
  HistoryPlace place;
  ASSERT_TRUE(write_complete_history(*remote_, history, place).has_value());
  const Result<void> checked = check_has_no_newer_state(*remote_, *local_, {});
  ASSERT_TRUE(checked.has_error());
  EXPECT_EQ(checked.error().code, Errc::position);
}

class RecoveredBackup : public BackupDestination {
 protected:
  /// Another node recovers the backup and leads. This node follows it, and never has the recovered state.
  void follow_recovered_node() {
    storage::StoreOptions options;
    options.data_dir = directory_.file("recovered");
    const auto recovered = storage::Store::open(real_file_system(), clock_, options).value();
    std::vector<std::unique_ptr<ObjectStore>> remotes;
    remotes.push_back(open_remote());
    ASSERT_TRUE(Recovery(*recovered, {}, std::move(remotes)).await(deadline_in(std::chrono::seconds(60))));
    follow({7, {{Epoch(1), 1, recovered->node_id()}}});
  }
};

TEST_F(RecoveredBackup, IsContinuedWithoutTheRecoveredStateInTheLog) {
  upload_earlier();
  follow_recovered_node();
  lead();
  create(kName);
  EXPECT_EQ(sync(), "");
  EXPECT_TRUE(restored() == own_);
}

TEST_F(RecoveredBackup, IsRefusedIfTheOriginalHasWrittenSince) {
  upload_earlier();
  follow_recovered_node();
  earlier_.commit(changed(uploaded_, 4, 9));
  ASSERT_TRUE(earlier_.upload().has_value());
  lead();
  create(kName);
  EXPECT_THAT(sync(), HasSubstr("another node or cluster"));
}

TEST_F(BackupDestination, SyncDeletesALostDatabaseAndKeepsItsLastState) {
  follow(earlier_.lineage());
  lead();
  EXPECT_EQ(sync(), "");
  upload_earlier();  // the deposed primary is late
  EXPECT_EQ(sync(), "");
  EXPECT_TRUE(restored() == Image{});
  ASSERT_EQ(destination_->status().kept.size(), 1u);
  const AtTime kept{destination_->status().kept.front().timestamp_ms};
  EXPECT_TRUE(restored(kept) == uploaded_);

  create(kName);
  EXPECT_EQ(sync(), "");
  EXPECT_TRUE(restored() == own_);
  EXPECT_EQ(destination_->status().kept.size(), 1u);
}

TEST_F(BackupDestination, BackupOfALostDatabaseNeverExpires) {
  upload_earlier();
  follow(earlier_.lineage());
  lead();
  EXPECT_EQ(sync(), "");
  const AtTime kept{destination_->status().kept.at(0).timestamp_ms};
  destination_.reset();
  clock_.advance(3 * Policy().retention_ms());
  const auto has_expired = [](const DatabasePoint& head) {
    return Needs{.known = head.txid.value(),
                 .oldest = head.txid.value(),
                 .is_oldest_deleted = true,
                 .retention_ms = 1};
  };
  ASSERT_TRUE(Maintainer(Archive(*remote_, kName), Policy(), clock_, has_expired).run().has_value());
  ImageConsumer last_content;
  ASSERT_TRUE(replay(Archive(*remote_, kName), {Latest{}}, last_content).has_value());
  EXPECT_TRUE(last_content.image == uploaded_);
  EXPECT_TRUE(restored(kept) == uploaded_);
}

TEST_F(BackupDestination, LostDatabaseStaysUntilTheOtherNamesAreUploaded) {
  upload_earlier();
  follow(earlier_.lineage());
  create("old.db");
  ASSERT_TRUE(remote_->put("old.db", as_bytes("blocks the directory"), 0, IfExists::fail).has_value());
  lead();
  EXPECT_THAT(sync(), HasSubstr("once all other databases are uploaded"));
  EXPECT_TRUE(restored() == uploaded_);
  ASSERT_TRUE(remote_->remove({"old.db"}).has_value());
  EXPECT_EQ(sync(), "");
  EXPECT_TRUE(restored() == Image{});
}

TEST_F(BackupDestination, StaticPrimaryDeletesAnAbsentDatabaseOnlyWithATakeOver) {
  upload_earlier();
  follow(earlier_.lineage());
  lead(EpochStart::static_lease);
  EXPECT_THAT(sync(), HasSubstr("has a database that this node lacks"));
  EXPECT_TRUE(restored() == uploaded_);
  EXPECT_EQ(sync(true), "");
  EXPECT_TRUE(restored() == Image{});
}

TEST_F(BackupDestination, StaticPrimaryOnAnOldDiskReportsADatabaseOfALaterEpoch) {
  follow(earlier_.lineage());
  earlier_.lead(Epoch(3), EpochStart::static_lease);
  upload_earlier();
  lead(EpochStart::static_lease);
  EXPECT_THAT(sync(), HasSubstr("has a database that this node lacks"));
  EXPECT_TRUE(restored() == uploaded_);
}

TEST_F(BackupDestination, NameThatTheManifestHasDroppedKeepsItsModeAfterARestart) {
  storage::Manifest& manifest = local_->manifest();
  create(kName);
  manifest.apply({manifest.version(), false, {{kName, {storage::EntryType::database, 7, 8, 0644}}}});
  lead();
  EXPECT_EQ(sync(), "");
  destination_.reset();
  manifest.apply({manifest.version(), false, {{kName, {}}}});
  destination_.emplace(*local_, open_remote(), Destination::Options{});
  EXPECT_EQ(sync(), "");
  ImageConsumer consumer;
  const Attributes stored =
      replay(Archive(*remote_, kName), {Latest{}}, consumer).value().point.origin->attributes;
  EXPECT_EQ(stored, (Attributes{7, 8, 0644, stored.identity}));
}

TEST_F(BackupDestination, DatabaseOfAnotherClusterStays) {
  upload_earlier();
  lead();
  EXPECT_EQ(sync(true), "");
  EXPECT_TRUE(restored() == uploaded_);
}

}  // namespace
}  // namespace sluice::backup::testing
