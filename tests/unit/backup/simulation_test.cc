// Runs uploaders, maintainers and restores from a seed, in simulated time. Primaries crash and are replaced,
// former primaries keep writing, requests fail or arrive late, and one node's work interrupts another's.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <random>

#include "backup/restore/page_reader.h"
#include "base/log.h"
#include "tests/unit/backup/fixtures.h"

namespace sluice::backup::testing {
namespace {

Policy simulated_policy() {
  Policy policy;
  policy.compaction_intervals_ms = {30'000, 2 * Policy::kMinute, 10 * Policy::kMinute};
  policy.snapshot_interval_ms = 20 * Policy::kMinute;
  policy.level1_retention_ms = 10 * Policy::kMinute;
  policy.retention[Keep::within] = 45 * Policy::kMinute;
  return policy;
}

class Simulation {
 public:
  explicit Simulation(std::uint64_t seed) : random_(seed) {
    fail_over();
    store_.before_request = [this] { return next_fault(); };
  }

  void run(int steps) {
    for (int i = 0; i < steps && !::testing::Test::HasFailure(); ++i) {
      step();
      if (i % 40 == 39) check_points();
    }
    store_.before_request = nullptr;
    store_.deliver_delayed();
    commit(primary());
    const auto uploaded = primary().node.upload();
    ASSERT_TRUE(uploaded.has_value()) << uploaded.error().message;
    const auto maintained = primary().node.maintainer().run();
    ASSERT_TRUE(maintained.has_value()) << maintained.error().message;
    ImageConsumer latest;
    const auto replayed = replay(archive_, {}, latest);
    ASSERT_TRUE(replayed.has_value()) << replayed.error().message;
    EXPECT_TRUE(latest.image == primary().node.image()) << "the backup must catch up with the primary";
    check_points();
  }

 private:
  struct Primary {
    Primary(ObjectStore& store, Clock& clock, Epoch term)
        : node(store, clock, simulated_policy()), epoch(term) {}
    TestNode node;
    Epoch epoch;
    std::vector<std::pair<Image, bool>> log;  ///< each commit, and whether it was refused
    bool is_uploading = false;
    bool is_maintaining = false;
  };

  Primary& primary() { return *primaries_.back(); }
  bool chance(unsigned percent) { return random_() % 100 < percent; }
  Primary& any_primary() { return chance(75) ? primary() : *primaries_[random_() % primaries_.size()]; }

  MemoryStore::Fault next_fault() {
    using Fault = MemoryStore::Fault;
    if (depth_ < 2 && chance(10)) {
      ++depth_;
      clock_.advance(static_cast<std::int64_t>(random_() % 2000));
      store_.run_on_other_thread([this] { background_work(); });
      --depth_;
    }
    return chance(94) ? Fault::none
                      : std::array{Fault::refuse, Fault::lose_response, Fault::delay}[random_() % 3];
  }

  void step() {
    const std::uint64_t choice = random_() % 100;
    if (choice < 35) return commit(any_primary());
    if (choice < 75) return background_work();
    if (choice < 78) return refuse_commit(any_primary());
    if (choice < 80) return fail_over();
    if (choice < 82) return primary().node.lead(primary().epoch);  // a crash
    if (choice < 83 && !primary().node.image().bytes.empty()) return primary().node.restart_log();
    if (choice < 86) return restore_during_retention();
    store_.deliver_delayed();  // a request is late by less than the retention of level 0
    clock_.advance(
        static_cast<std::int64_t>(random_() % (chance(8) ? 60 * Policy::kMinute : 2 * Policy::kMinute)));
  }

  void record(Primary& on, const Image& image, bool refused) {
    on.node.commit(image, refused);
    on.log.emplace_back(image, refused);
    if (!refused && !image.bytes.empty()) committed_.push_back(image);
    clock_.advance(1 + static_cast<std::int64_t>(random_() % 3000));
  }

  void commit(Primary& on) {
    Image image = on.node.image();
    if (!image.bytes.empty() && store_.before_request && chance(3))
      return record(on, {image.page_size, {}}, false);
    if (chance(3)) image = {image.page_size == 512 ? 1024u : 512u, {}};
    const auto pages =
        static_cast<std::uint32_t>(image.bytes.empty() || chance(25) ? 1 + random_() % 12 : image.pages());
    record(on, changed(image, pages, random_()), false);
  }

  void refuse_commit(Primary& on) {
    const Image before = on.node.image();
    if (before.bytes.empty()) return;
    if (on.node.upload().has_error()) return;  // a copy of the files would wait for the outcome in real time
    record(on, changed(before, before.pages() + 1, random_()), true);
    const auto hook = std::exchange(store_.before_request, nullptr);
    (void)on.node.upload();
    store_.before_request = hook;
    record(on, before, false);
  }

  void background_work() {
    Primary& on = any_primary();
    const bool uploads = chance(65);
    bool& is_running = uploads ? on.is_uploading : on.is_maintaining;
    if (std::exchange(is_running, true)) return;
    const Result<void> done = [&]() -> Result<void> {
      if (uploads) TRY(on.node.upload({.pin = chance(3), .snapshot = chance(2)}));
      if (!uploads) TRY(on.node.maintainer().run());
      return {};
    }();
    is_running = false;
    if (done.has_value()) return;
    const Errc code = done.error().code;
    const bool is_race = code == Errc::exists || code == Errc::not_found;
    EXPECT_TRUE(code == Errc::unavailable || is_race || (code == Errc::stale_epoch && &on != &primary()))
        << done.error().to_string();
  }

  /// The successor lacks the last few commits, which the backup may have.
  void fail_over() {
    auto next =
        std::make_unique<Primary>(store_, clock_, primaries_.empty() ? Epoch(1) : primary().epoch.next());
    if (!primaries_.empty()) {
      next->node.follow(primary().node);
      next->log = primary().log;
      next->log.resize(next->log.size() - std::min<std::size_t>(next->log.size(), random_() % 4));
      if (!next->log.empty() && next->log.back().second) next->log.pop_back();
      for (const auto& [image, refused] : next->log) next->node.commit(image, refused);
    }
    next->node.lead(next->epoch);
    primaries_.push_back(std::move(next));
    if (primaries_.size() > 3) primaries_.erase(primaries_.begin());
  }

  void expect_committed(const DatabasePoint& point, const Image& image) {
    EXPECT_NE(std::ranges::find(committed_, image), committed_.end())
        << "TXID " << point.txid.value() << " never existed";
    // The numbers start again after a deleted database has expired.
    const auto [known, is_new] = restored_.try_emplace({point.txid, point.timestamp_ms}, image);
    EXPECT_TRUE(known->second == image) << "TXID " << point.txid.value() << " has changed";
  }

  void restore_during_retention() {
    store_.deliver_delayed();
    const auto hook = std::exchange(store_.before_request, nullptr);
    ImageConsumer consumer;
    int plans = 0;
    consumer.on_begin = [&] {
      if (plans++ >= 2) return;
      clock_.advance(6 * Policy::kMinute);
      EXPECT_TRUE(primary().node.maintainer().run().has_value());
    };
    const auto replayed = replay(archive_, {}, consumer);
    if (replayed.has_value()) expect_committed(replayed->point, consumer.image);
    if (replayed.has_error()) {
      const Catalog left = archive_.list().value();
      EXPECT_TRUE(left.empty() || archive_.read_point(*left.objects().rbegin())->is_deletion())
          << replayed.error().message;
    }
    store_.before_request = hook;
  }

  void check_points() {
    const auto hook = std::exchange(store_.before_request, nullptr);
    const Catalog catalog = archive_.list().value();
    std::int64_t previous_ms = 0;
    for (const Object& object : catalog.restorable_points()) {
      ImageConsumer consumer;
      const auto replayed = replay(archive_, {object.max, 1}, consumer);
      ASSERT_TRUE(replayed.has_value()) << replayed.error().message;
      expect_committed(replayed->point, consumer.image);
      EXPECT_GT(replayed->point.timestamp_ms, std::exchange(previous_ms, replayed->point.timestamp_ms));
      if (!chance(20)) continue;
      const RestorePlan plan = RestorePlanner(archive_, AtTime{previous_ms}).plan().value();
      EXPECT_EQ(plan.point.txid, object.max);
      EXPECT_TRUE(PageReader(archive_, plan).read(0, 1u << 20).value() == consumer.image.bytes);
    }
    if (!catalog.empty() && !archive_.read_point(*catalog.objects().rbegin())->is_deletion()) {
      EXPECT_FALSE(catalog.plan(catalog.head()).empty()) << "the latest state must be restorable";
    }
    store_.before_request = hook;
  }

  std::mt19937_64 random_;
  ManualClock clock_;
  MemoryStore store_{clock_};
  const Archive archive_{store_, TestNode::kName};
  std::vector<std::unique_ptr<Primary>> primaries_;  ///< the last one holds the lease
  std::vector<Image> committed_;
  std::map<std::pair<Txid, std::int64_t>, Image> restored_;
  int depth_ = 0;
};

void simulate(std::uint64_t first_seed, std::uint64_t seeds) {
  silence_logging();
  for (std::uint64_t seed = first_seed; seed < first_seed + seeds && !::testing::Test::HasFailure(); ++seed) {
    SCOPED_TRACE("SLUICE_SEED=" + std::to_string(seed));
    Simulation(seed).run(400);
  }
}

TEST(BackupSimulation, EveryRestorePointIsACommittedState) {
  simulate(1, 4);
}

TEST(BackupSimulation, UploaderReloadsAHeadThatAnotherNodeHasCompacted) {
  simulate(195291086, 1);
}

TEST(BackupSimulation, FormerPrimaryLeavesTheSuccessorOfADeletedDatabaseAlone) {
  simulate(160, 1);
}

TEST(BackupSimulation, RequestOfAnEndedProcessCannotDamageAStoreWithoutConditionalWrites) {
  silence_logging();
  ManualClock clock;
  MemoryStore store(clock);
  store.is_conditional = false;
  TestNode node(store, clock, simulated_policy());
  const auto commit = [&](std::uint64_t seed) {
    clock.advance(1000);
    node.commit(changed(node.image(), 12, seed));
  };
  // The first process of all ends during its first snapshot.
  for (std::uint64_t seed = 1; seed < 40; seed += 10) {
    node.lead(Epoch(1));
    commit(seed);
    const std::uint64_t creations = store.creations;
    store.before_request = [&] {
      return store.creations == creations ? MemoryStore::Fault::none : MemoryStore::Fault::delay;
    };
    ASSERT_TRUE(node.upload().has_error());
    store.before_request = nullptr;

    node.lead(Epoch(1));
    for (const std::uint64_t later : {seed + 1, seed + 2}) {
      commit(later);
      ASSERT_TRUE(node.upload().has_value());
    }
    store.deliver_delayed();
    for (int pass = 0; pass < 2; ++pass) {
      ImageConsumer latest;
      const auto replayed = replay(Archive(store, TestNode::kName), {}, latest);
      ASSERT_TRUE(replayed.has_value()) << replayed.error().message;
      EXPECT_TRUE(latest.image == node.image());
      clock.advance(11 * Policy::kMinute);
      const auto maintained = node.maintainer().run();
      ASSERT_TRUE(maintained.has_value()) << maintained.error().message;
    }
  }
}

TEST(BackupSimulation, ManySeeds) {
  const char* const seed = std::getenv("SLUICE_SEED");
  simulate(seed != nullptr ? std::stoull(seed) : 11, 150);
}

}  // namespace
}  // namespace sluice::backup::testing
