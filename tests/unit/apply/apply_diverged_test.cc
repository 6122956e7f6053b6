// Tests a replica that has diverged from the primary. It saves its own commits before replacing them (I8) and
// rejects data from epochs older than its promise (I4).
#include <gtest/gtest.h>

#include <filesystem>

#include "storage/divergence/diverged.h"
#include "storage/ltx/decoder.h"
#include "tests/support/fault_fs.h"
#include "tests/unit/apply/support.h"

namespace sluice::storage::apply_test {
namespace {

constexpr Epoch kPrimaryEpoch{5};
const NodeId kPrimary{77};

/// A deterministic transaction.
void step(Connection& sql, int number) {
  const std::string n = std::to_string(number);
  sql.exec("BEGIN; UPDATE account SET v = v + " + n + " WHERE id % 50 = " + n +
           " % 50; UPDATE meta SET n = " + n + "; COMMIT");
}

/// Two nodes with a common history up to a network partition.
class ApplyDiverged : public testing::Test {
 protected:
  static ReplicaOptions options() {
    ReplicaOptions options;
    options.idle_checkpoint_ms = 60'000;  // no background checkpoints
    return options;
  }

  void SetUp() override {
    create_accounts(ours.sql(), 200);
    create_accounts(theirs.sql(), 200);
    commit(true, true);
    for (int i = 0; i < 3; ++i) commit(true, true);
    ASSERT_EQ(ours.pos(), theirs.pos());
    ancestor = ours.pos();
  }

  void commit(bool here, bool there) {
    ++number;
    if (here) step(ours.sql(), number);
    if (there) step(theirs.sql(), here ? number : number + 1000);
    const bool ok = (!here || node.apply("app.db", ours.next()).has_value()) &&
                    (!there || primary.apply("app.db", theirs.next()).has_value());
    ASSERT_TRUE(ok);
  }

  History history() {
    EXPECT_TRUE(primary.database("app.db")->sync().has_value());
    return {kPrimaryEpoch,
            kPrimary,
            {},
            theirs.pos(),
            history_samples(*primary.store().find("app.db"), node.database("app.db")->logged().txid)};
  }
  Result<std::size_t> resync() {
    return send_differences(*node.database("app.db"), theirs.content(), theirs.end());
  }
  std::vector<Diverged> reports() {
    const auto all = LostAndFound(node.store()).list();
    EXPECT_TRUE(all.has_value());
    return all.has_value() ? *all : std::vector<Diverged>();
  }
  std::string lost(const std::string& name) const { return node.data_dir() + "/lost+found/" + name; }
  void expect_theirs() {
    EXPECT_EQ(node.database("app.db")->logged(), theirs.pos());
    EXPECT_EQ(difference(node.path("app.db"), theirs.content()), "");
  }

  TempDir dir;
  test::FaultFileSystem fs;
  ReplicaNode node{dir.path() + "/data", options(), fs};
  ReplicaNode primary{dir.path() + "/primary", options()};
  Source ours{dir.path() + "/ours.db", 1024, "WAL"};
  Source theirs{dir.path() + "/theirs.db", 1024, "WAL"};
  Pos ancestor;
  int number = 0;
};

TEST_F(ApplyDiverged, SavesDivergedChangeSetsAndInstallsPrimaryContent) {
  for (int i = 0; i < 3; ++i) commit(true, false);
  for (int i = 0; i < 5; ++i) commit(false, true);
  const Pos mine = ours.pos();
  node.database("app.db")->follow(history());
  ASSERT_TRUE(resync().has_value());
  expect_theirs();

  const auto kept = reports();
  ASSERT_EQ(kept.size(), 1u);
  EXPECT_EQ(kept[0].database, "app.db");
  EXPECT_EQ(kept[0].ancestor, ancestor);
  EXPECT_EQ(kept[0].pos, mine);
  EXPECT_EQ(kept[0].change_sets, 3u);
  EXPECT_EQ(kept[0].primary_epoch, kPrimaryEpoch);
  EXPECT_EQ(kept[0].primary, kPrimary);
  ASSERT_EQ(kept[0].files.size(), 3u);
  // Each file decodes on its own. Together they lead from the common ancestor to the replica's former
  // position.
  Checksum before = ancestor.checksum;
  for (const std::string& file : kept[0].files) {
    const Bytes image = file_content(lost("app.db/" + file));
    const auto decoded = ltx::verify(ltx::memory_source(image), image.size());
    ASSERT_TRUE(decoded.has_value()) << file;
    EXPECT_EQ(decoded->header.pre_apply_checksum, before.value());
    before = Checksum(decoded->trailer.post_apply_checksum);
  }
  EXPECT_EQ(before, mine.checksum);
  EXPECT_TRUE(file_content(lost(kept[0].copy)) == ours.content());
}

TEST_F(ApplyDiverged, LaggingReplicaIsNotReportedAsDiverged) {
  for (int i = 0; i < 5; ++i) commit(false, true);
  node.database("app.db")->follow(history());
  ASSERT_TRUE(resync().has_value());
  expect_theirs();
  EXPECT_TRUE(reports().empty());
}

TEST_F(ApplyDiverged, SavesFullCopyWithoutAncestorUnlessEpochWasAdopted) {
  for (int i = 0; i < 5; ++i) commit(false, true);
  History unknown = history();
  unknown.history_samples.clear();
  ASSERT_TRUE(node.store().epochs().adopt(kPrimaryEpoch, kPrimary).has_value());
  node.database("app.db")->follow(unknown);
  ASSERT_TRUE(resync().has_value());
  EXPECT_TRUE(reports().empty());

  for (int i = 0; i < 2; ++i) commit(false, true);
  unknown = history();
  unknown.history_samples.clear();
  unknown.primary = NodeId(78);
  node.database("app.db")->follow(unknown);
  ASSERT_TRUE(resync().has_value());
  expect_theirs();
  ASSERT_EQ(reports().size(), 1u);
  EXPECT_FALSE(reports()[0].ancestor.has_value());
  EXPECT_FALSE(reports()[0].copy.empty());
}

TEST_F(ApplyDiverged, ResyncWaitsForSpaceToSaveDivergedData) {
  commit(true, false);
  for (int i = 0; i < 2; ++i) commit(false, true);
  const Pos mine = ours.pos();
  node.database("app.db")->follow(history());
  fs.fail(test::FileOp::write, 1, ENOSPC, true);
  EXPECT_EQ(resync().error().code, Errc::no_space);
  EXPECT_EQ(node.database("app.db")->logged(), mine);
  EXPECT_EQ(difference(node.path("app.db"), ours.content()), "");
  EXPECT_NE(node.store().find("app.db")->waiting(), "");
  EXPECT_TRUE(reports().empty());
  fs.heal();
  ASSERT_TRUE(resync().has_value());
  expect_theirs();
  ASSERT_EQ(reports().size(), 1u);
  EXPECT_EQ(node.store().find("app.db")->waiting(), "");
}

TEST_F(ApplyDiverged, RepeatedDivergenceIsSavedSeparately) {
  commit(true, false);
  node.database("app.db")->follow(history());
  ASSERT_TRUE(resync().has_value());
  ASSERT_EQ(reports().size(), 1u);
  const Bytes first = file_content(lost("app.db/" + reports()[0].files.at(0)));
  // Back on the primary's history, and away from it again from the same position, another way.
  Source third{dir.path() + "/third.db", 1024, "WAL"};
  create_accounts(third.sql(), 200);
  for (int i = 1; i <= 4; ++i) {
    step(third.sql(), i);
    third.next();
  }
  ASSERT_EQ(third.pos(), theirs.pos());
  step(third.sql(), 5000);
  ASSERT_TRUE(node.apply("app.db", third.next()).has_value());
  node.database("app.db")->follow(history());
  ASSERT_TRUE(resync().has_value());
  ASSERT_EQ(reports().size(), 2u);
  EXPECT_NE(reports()[0].files, reports()[1].files);
  EXPECT_TRUE(file_content(lost("app.db/" + reports()[0].files.at(0))) == first);
}

TEST_F(ApplyDiverged, RejectsOlderEpochAfterPromise) {
  const auto database = node.database("app.db");
  step(ours.sql(), 100);
  const ChangeSet change = ours.next();
  const Pos before = database->logged();
  History of_the_past{Epoch(3), kPrimary, before, before, {}};
  database->follow(of_the_past);
  // The stream runs, all of the change set has come, and then the promise is given.
  ASSERT_TRUE(database->begin_change_set(change.head).has_value());
  ASSERT_TRUE(database->change_set_bytes(change.image).has_value());
  ASSERT_TRUE(node.store().epochs().promise(Epoch(4)).has_value());
  EXPECT_EQ(database->finish_change_set().error().code, Errc::stale_epoch);
  EXPECT_EQ(database->begin_change_set(change.head).error().code, Errc::stale_epoch);
  EXPECT_EQ(node.snapshot("app.db", ours).error().code, Errc::stale_epoch);
  EXPECT_EQ(node.replica().discard("app.db", of_the_past).error().code, Errc::stale_epoch);
  EXPECT_EQ(database->logged(), before);
  // The replica accepts an old change set if the new primary sends it.
  of_the_past.primary_epoch = Epoch(4);
  database->follow(of_the_past);
  EXPECT_TRUE(apply_to(*database, change).has_value());
  EXPECT_EQ(database->logged(), ours.pos());
}

}  // namespace
}  // namespace sluice::storage::apply_test
