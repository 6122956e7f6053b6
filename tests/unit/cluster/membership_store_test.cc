#include "cluster/election/membership_store.h"

#include <gtest/gtest.h>

namespace sluice::cluster {
namespace {

class RecordOnlyLeaser final : public Leaser {
 public:
  std::string type() const override { return "record-only"; }
  Result<std::unique_ptr<Lease>> acquire(const PrimaryInfo&, Epoch, MonotonicTime) override {
    return make_error(Errc::unsupported, "no lease");
  }
  Result<std::optional<PrimaryInfo>> primary(MonotonicTime) override { return std::optional<PrimaryInfo>(); }
  Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                  MonotonicTime) override {
    return known;
  }
  Result<ClusterRecord> read_record(MonotonicTime) override { return stored; }
  Result<std::string> write_record(const ClusterRecord& record, MonotonicTime) override {
    if (record.version != stored.version) return make_error(Errc::busy, "version mismatch");
    stored = {record.text, std::to_string(++writes)};
    if (writes <= lost_responses) return make_error(Errc::deadline, "response lost");
    return stored.version;
  }
  void cancel() override {}

  ClusterRecord stored;
  int writes = 0;
  int lost_responses = 0;
};

class MembershipStoreTest : public ::testing::Test {
 protected:
  MembershipStore make_store() {
    ClusterIdStore ids;
    ids.load = [this] { return saved_id_; };
    ids.save = [this](const std::string& id) {
      saved_id_ = id;
      return Result<void>();
    };
    return MembershipStore(
        leaser_, sluice::system_clock(), std::chrono::seconds(1), [] { return NodeId(1); }, ids,
        [this](const std::string& id) { published_id_ = id; });
  }
  Result<void> claim(MembershipStore& store, std::uint64_t epoch) {
    return store.claim(
        Epoch(epoch), [] { return Result<void>(); }, [this] { return ++last_id_; });
  }

  RecordOnlyLeaser leaser_;
  std::string saved_id_;
  std::string published_id_;
  std::uint64_t last_id_ = 0;
};

TEST_F(MembershipStoreTest, ClaimFencesOlderEpochs) {
  MembershipStore older = make_store();
  MembershipStore newer = make_store();
  ASSERT_TRUE(claim(older, 1).has_value());
  ASSERT_TRUE(claim(newer, 2).has_value());
  EXPECT_EQ(older.write(older.record()).error().code, Errc::busy);
  EXPECT_EQ(older.record().epoch, Epoch(1));
  EXPECT_EQ(claim(older, 1).error().code, Errc::stale_epoch);
}

TEST_F(MembershipStoreTest, ClaimRetriesLostResponsesAndKeepsTheClusterId) {
  MembershipStore store = make_store();
  leaser_.lost_responses = 6;
  EXPECT_EQ(claim(store, 1).error().code, Errc::deadline);
  EXPECT_EQ(leaser_.writes, 5);
  ASSERT_TRUE(claim(store, 1).has_value());
  EXPECT_EQ(store.record().cluster_id, "0000000000000001");
}

TEST_F(MembershipStoreTest, ClaimRejectsTheRecordOfAnotherCluster) {
  MembershipStore store = make_store();
  ASSERT_TRUE(claim(store, 1).has_value());
  saved_id_ = "other?";
  EXPECT_EQ(store.joined_cluster(), "");
  EXPECT_EQ(claim(store, 2).error().code, Errc::invalid_argument);
  EXPECT_EQ(leaser_.writes, 1);
}

TEST_F(MembershipStoreTest, OnlyCompleteNodesBecomeMembersOrStayInSync) {
  std::vector<Answer> answers(3);
  for (std::size_t i = 0; i < answers.size(); ++i)
    answers[i].member.id = answers[i].promise.id = NodeId(i + 1);
  MembershipStore store = make_store();
  ASSERT_TRUE(claim(store, 1).has_value());
  EXPECT_EQ(saved_id_, "");
  ASSERT_TRUE(store.begin_epoch(answers, {NodeId(1), NodeId(2)}).has_value());
  ASSERT_EQ(store.record().members.size(), 2U);
  EXPECT_TRUE(store.record().members[1].in_sync);
  EXPECT_EQ(saved_id_, store.record().cluster_id);
  EXPECT_EQ(published_id_, saved_id_);

  ASSERT_TRUE(store.begin_epoch(answers, {NodeId(1), NodeId(3)}).has_value());
  ASSERT_EQ(store.record().members.size(), 2U);
  EXPECT_FALSE(store.record().members[1].in_sync);
}

}  // namespace

}  // namespace sluice::cluster
