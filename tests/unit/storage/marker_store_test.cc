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

}  // namespace
}  // namespace sluice::storage::test
