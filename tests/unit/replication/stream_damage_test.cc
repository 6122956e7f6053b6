// Tests replication with a damaged change log and with databases that the primary cannot serve.
#include <filesystem>
#include <fstream>

#include "tests/unit/replication/stream_fixture.h"

namespace sluice::replication::testing {
namespace {

constexpr std::uint64_t kSmallSegments = 64 * 1024;

std::vector<std::string> segments(TestPrimary& primary, const std::string& name) {
  std::vector<std::string> files;
  for (const auto& entry : std::filesystem::directory_iterator(primary.store().data_dir() + "/log/" + name)) {
    files.push_back(entry.path());
  }
  std::sort(files.begin(), files.end());
  return files;
}

/// Overwrites the file in place, so that open descriptors see the change.
void overwrite(const std::string& path, std::uint64_t offset, std::size_t size) {
  std::fstream file(path, std::ios::binary | std::ios::in | std::ios::out);
  file.seekp(static_cast<std::streamoff>(offset));
  file << std::string(size, '\x5a');
}

TEST(StreamDamage, DamagedSegmentTriggersSnapshot) {
  TestPrimary primary(quick(), kSmallSegments);
  auto& db = primary.database("a.db");
  const Pos first = db.commit(20, 0);
  TestReplica replica(primary.url());
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", first));
  replica.stop();
  for (int i = 0; i < 400; ++i) db.commit(20, 2);
  const auto files = segments(primary, "a.db");
  ASSERT_GT(files.size(), 8u);
  overwrite(files[4], 192, 30'000);  // its first records: earlier segments can be sent
  replica.start();
  EXPECT_TRUE(replica.reaches("a.db", db.database().pos())) << replica.status().last_error;
  expect_same(db, replica);
  EXPECT_NE(db.database().warning().find(files[4]), std::string::npos) << db.database().warning();
  // And goes on from there.
  ASSERT_TRUE(replica.reaches("a.db", db.commit(21, 1)));
  expect_same(db, replica);
}

// The replica has a part of the change set already.
TEST(StreamDamage, RecoversFromDamageInsideLargeChangeSet) {
  TestPrimary primary(quick(), kSmallSegments);
  auto& db = primary.database("a.db");
  const Pos first = db.commit(4000, 0);
  TestReplica replica(primary.url());
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", first));
  replica.stop();
  db.commit(4000, 8000);
  for (int i = 0; i < 100; ++i) db.commit(4000, 2);
  const auto files = segments(primary, "a.db");
  ASSERT_GT(files.size(), 2u);
  std::filesystem::resize_file(files[1], std::filesystem::file_size(files[1]) / 2);
  replica.start();
  EXPECT_TRUE(replica.reaches("a.db", db.database().pos())) << replica.status().last_error;
  expect_same(db, replica);
}

// A log that was damaged when the store was opened: the database is there, though it is not served.
TEST(StreamDamage, ReplicaKeepsUnservedDatabase) {
  TestPrimary primary(quick());
  auto& db = primary.database("a.db");
  auto& other = primary.database("b.db");
  const Pos pos = db.commit(20, 0);
  other.commit(5, 0);
  TestReplica replica(primary.url());
  replica.start();
  ASSERT_TRUE(replica.reaches("a.db", pos));
  ASSERT_TRUE(replica.synced());
  replica.stop();
  overwrite(segments(primary, "a.db").back(), 0, 192);
  primary.reopen();
  ASSERT_TRUE(primary.store().is_damaged("a.db"));
  replica.start();
  ASSERT_TRUE(replica.reaches("b.db", primary.database("b.db").commit(6, 0)));
  ASSERT_TRUE(replica.synced());
  EXPECT_EQ(replica.pos("a.db"), pos);
  EXPECT_TRUE(is_unserved(replica.subscriber().upstream().unserved, "a.db"))
      << "those below this one are not told";
}

}  // namespace
}  // namespace sluice::replication::testing
