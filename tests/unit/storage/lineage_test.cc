#include "storage/lineage.h"

#include <gtest/gtest.h>

namespace sluice::storage {
namespace {

constexpr LogKey kLog{1};
constexpr LogKey kOtherLog{2};

/// `before`, ended at TXID `end` by a primary of epoch `number`. An `end` of 0 means that it lacks the log.
Lineage continued(Lineage before, std::uint64_t number, std::uint32_t id, std::uint64_t end) {
  before.begin({Epoch(number), id}, end == 0 ? LogEnds{} : LogEnds{{kLog, Txid(end)}});
  return before;
}

Relation mirrored(Relation relation) {
  if (relation == Relation::behind) return Relation::ahead;
  return relation == Relation::ahead ? Relation::behind : relation;
}

TEST(Lineage, ComparesCopies) {
  const Lineage first = continued({7}, 1, 10, 0);
  const Lineage second = continued(first, 2, 20, 5);
  const Lineage twin = continued(first, 2, 21, 5);
  const Lineage older_twin = continued(first, 2, 22, 3);
  const Lineage idle = continued(second, 3, 30, 5);
  const Lineage rewound = continued(second, 3, 31, 4);
  const Lineage dropped = continued(second, 3, 32, 0);
  const Lineage recovered = continued({7}, 4, 40, 0);
  const Lineage other_cluster = continued({8}, 1, 10, 0);
  const Lineage without_ends = second.with_ends([](LogKey) { return false; });
  const auto at = [](const Lineage& lineage, std::uint64_t txid) {
    return Copy{lineage, lineage.number(), Txid(txid)};
  };
  const struct {
    const char* what;
    Copy mine;
    Copy theirs;
    Relation expected;
  } cases[] = {
      {"one epoch, one position", at(first, 5), at(first, 5), Relation::same},
      {"one epoch", at(first, 4), at(first, 5), Relation::behind},
      {"no log", at(first, 0), at(second, 9), Relation::behind},
      {"a new epoch without commits", at(first, 5), at(second, 5), Relation::same},
      {"at the end of an epoch", at(first, 5), at(second, 9), Relation::behind},
      {"past the end of an epoch", at(first, 6), at(second, 5), Relation::ahead},
      {"past the end of an epoch that was continued", at(first, 6), at(second, 9), Relation::diverged},
      {"one TXID from two epochs", at(first, 6), at(second, 6), Relation::diverged},
      {"a later epoch that is still catching up", at(second, 2), at(first, 4), Relation::behind},
      {"one number, two epochs", at(second, 6), at(twin, 9), Relation::diverged},
      {"one number, commits in one epoch", at(second, 5), at(twin, 9), Relation::behind},
      {"two epochs that began apart", at(second, 5), at(older_twin, 9), Relation::diverged},
      {"a higher number without commits", at(idle, 5), at(twin, 6), Relation::behind},
      {"an end that an earlier epoch lists", at(second, 5), at(idle, 9), Relation::behind},
      {"a later primary went further back", at(first, 5), at(rewound, 9), Relation::diverged},
      {"before the point that it went back to", at(first, 4), at(rewound, 9), Relation::behind},
      {"a log that was dropped and created again", at(first, 1), at(dropped, 9), Relation::diverged},
      {"a copy that has not reached its last epoch",
       {second, Epoch(1), Txid(6)},
       at(second, 9),
       Relation::diverged},
      {"no common epoch", at(first, 1), at(recovered, 9), Relation::diverged},
      {"no common epoch, no log", at(first, 0), at(recovered, 9), Relation::behind},
      {"unknown ends", at(without_ends, 5), at(twin, 9), Relation::diverged},
      {"unknown ends, common current epoch", at(without_ends, 5), at(idle, 9), Relation::behind},
      {"another cluster", at(first, 5), at(other_cluster, 5), Relation::foreign},
  };
  for (const auto& one : cases) {
    EXPECT_EQ(compare(kLog, one.mine, one.theirs), one.expected) << one.what;
    EXPECT_EQ(compare(kLog, one.theirs, one.mine), mirrored(one.expected)) << one.what;
  }
}

TEST(Lineage, ListsOnlyChangedEndsAndKeepsThemWhenItForgetsEpochs) {
  Lineage lineage{7};
  for (std::uint64_t number = 1; number <= 4; ++number)
    lineage.begin({Epoch(number)}, {{kLog, Txid(number)}, {kOtherLog, Txid(3)}});
  EXPECT_EQ(lineage.epochs[2].ends, (LogEnds{{kLog, Txid(4)}}));
  while (lineage.epochs.size() < kMaxLineageEpochs) lineage.epochs.push_back({lineage.number().next()});
  lineage.begin({lineage.number().next()}, {{kLog, Txid(4)}, {kOtherLog, Txid(3)}});
  ASSERT_EQ(lineage.epochs.size(), kMaxLineageEpochs);
  EXPECT_EQ(lineage.epochs[0].number, Epoch(2));
  EXPECT_EQ(lineage.epochs[0].ends, (LogEnds{{kLog, Txid(3)}, {kOtherLog, Txid(3)}}));
}

TEST(Lineage, IsLosslessOnlyIfEveryLaterElectionIs) {
  Lineage lineage{7};
  for (const std::uint64_t number : {2u, 3u, 4u, 6u})
    lineage.begin(
        {Epoch(number), 1, NodeId(1), number == 3 ? EpochStart::election : EpochStart::lossless_election},
        {});
  lineage = decode_lineage(encode_lineage(lineage)).value();
  for (std::uint64_t adopted = 0; adopted <= 7; ++adopted)
    EXPECT_EQ(lineage.is_lossless_after(Epoch(adopted)), adopted >= 3 && adopted < 6) << adopted;
}

TEST(Lineage, DecoderAcceptsOnlyWellFormedInput) {
  const Lineage lineage = continued(continued({7}, 1, 10, 0), 2, 20, 5);
  const Bytes encoded = encode_lineage(lineage);
  EXPECT_EQ(decode_lineage(encoded).value(), lineage);
  for (std::size_t size = 0; size < encoded.size(); ++size)
    EXPECT_EQ(decode_lineage(ByteView(encoded).first(size)).has_value(), size == 8) << size;
  EXPECT_TRUE(decode_lineage(encode_lineage({0, {{Epoch(1)}}})).has_error());
  EXPECT_TRUE(decode_lineage(encode_lineage({7, {{Epoch(2)}, {Epoch(2)}}})).has_error());
}

}  // namespace
}  // namespace sluice::storage
