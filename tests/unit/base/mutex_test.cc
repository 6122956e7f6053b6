#include "base/mutex.h"

#include <gtest/gtest.h>

#include <cstdlib>

namespace sluice {
namespace {

// The names are those of docs/internals/locks.md.
class LockOrder : public testing::Test {
 protected:
  void SetUp() override {
    if (std::getenv("SLUICE_TEST_ISOLATED") == nullptr) GTEST_SKIP() << "run it with tests/support/isolate";
  }
  template <class First, class Second>
  static void lock_both(First& first, Second& second) {
    const std::unique_lock outer(first);
    const std::unique_lock inner(second);
  }

  Mutex commit_{"Database.commit"};
  Mutex tree_{"Manifest.tree"};
  SharedMutex paths_{"NameResolver.paths"};
  Mutex leaf_{"InodeTable"};
};

TEST_F(LockOrder, AllowsLaterMutexesAndLeaves) {
  const MutexLock commit(commit_);
  const MutexLock tree(tree_);
  const std::shared_lock paths(paths_);
  const MutexLock leaf(leaf_);
}

TEST_F(LockOrder, RefusesAnEarlierMutex) {
  EXPECT_DEATH(lock_both(tree_, commit_), "a holder of Manifest.tree lock Database.commit");
  EXPECT_DEATH(lock_both(paths_, tree_), "a holder of NameResolver.paths lock Manifest.tree");
}

TEST_F(LockOrder, RefusesEveryMutexUnderALeaf) {
  Mutex other_leaf("OpenFiles");
  EXPECT_DEATH(lock_both(leaf_, commit_), "a holder of InodeTable");
  EXPECT_DEATH(lock_both(leaf_, other_leaf), "a holder of InodeTable");
}

TEST_F(LockOrder, AllowsTwoOfOneNameOnlyIfItIsListedTwice) {
  Mutex other_commit("Database.commit");
  EXPECT_DEATH(lock_both(commit_, other_commit), "a holder of Database.commit lock Database.commit");
  Mutex one("TrackedFile.publication");
  Mutex other("TrackedFile.publication");
  lock_both(one, other);
}

TEST_F(LockOrder, AllowsTryLockInAnyOrderButCountsItAsHeld) {
  {
    const MutexLock tree(tree_);
    EXPECT_TRUE(std::unique_lock(commit_, std::try_to_lock).owns_lock());
  }
  const std::unique_lock tried(tree_, std::try_to_lock);
  EXPECT_DEATH(MutexLock{commit_}, "a holder of Manifest.tree");
}

}  // namespace
}  // namespace sluice
