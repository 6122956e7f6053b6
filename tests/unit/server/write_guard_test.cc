#include "fuse/ops/write_guard.h"

#include <gtest/gtest.h>

#include <cerrno>

namespace sluice::fuse {
namespace {

Op make(OpKind kind, FileKind file, std::string_view path, std::string_view database = "") {
  Op op;
  op.kind = kind;
  op.file = file;
  op.path = path;
  op.database = database;
  return op;
}

class FakeNames final : public ReplicatedNames {
  bool is_replicated(std::string_view name) const override { return name == "a.db" || name == "dir/b.db"; }
  bool has_replicated_below(std::string_view directory) const override { return directory == "dir"; }
  bool is_replicated_entry(const std::string&) const override { return false; }
  bool is_locked(std::string_view name) const override { return name == "a.db"; }
  bool must_see_wal_writes(std::string_view) const override { return false; }
};
const FakeNames kNames{};

WriteGuardOptions options(bool wait) {
  return {.allow_write_opens = wait};
}

struct Ran {
  int result = 0;
  bool performed = false;
};
Ran run(WriteGuard& guard, const Op& op) {
  Ran ran;
  ran.result = guard.run(op, [&] {
    ran.performed = true;
    return 0;
  });
  EXPECT_EQ(ran.performed, ran.result == 0);
  return ran;
}

Op open(FileKind file, std::string_view path, bool write) {
  Op op = make(OpKind::open, file, path, "a.db");
  op.write_access = write;
  return op;
}

TEST(WriteGuard, RejectOpensDatabasesReadOnly) {
  WriteGuard guard(kNames, options(false));
  guard.start_serving();
  EXPECT_EQ(run(guard, open(FileKind::database, "a.db", true)).result, EROFS);
  EXPECT_EQ(run(guard, open(FileKind::database, "a.db", false)).result, 0);
  EXPECT_EQ(run(guard, open(FileKind::wal, "a.db-wal", true)).result, EACCES);
  EXPECT_EQ(run(guard, open(FileKind::wal, "a.db-wal", false)).result, 0);
  EXPECT_EQ(run(guard, open(FileKind::shm, "a.db-shm", true)).result, 0);
}

TEST(WriteGuard, WaitOpensDatabasesReadWriteButWritesStayRefused) {
  WriteGuard guard(kNames, options(true));
  guard.start_serving();
  EXPECT_EQ(run(guard, open(FileKind::database, "a.db", true)).result, 0);
  EXPECT_EQ(run(guard, open(FileKind::wal, "a.db-wal", true)).result, 0);
  EXPECT_EQ(run(guard, open(FileKind::database, "dir/b.db", true)).result, EROFS)
      << "its write locks are not held yet";
  EXPECT_EQ(run(guard, open(FileKind::database, "dir/b.db", false)).result, 0);
  EXPECT_EQ(run(guard, open(FileKind::database, "local.db", true)).result, 0);
  EXPECT_EQ(run(guard, make(OpKind::write, FileKind::database, "a.db", "a.db")).result, EROFS);
  EXPECT_EQ(run(guard, make(OpKind::create, FileKind::journal, "a.db-journal", "a.db")).result, EACCES);
}

TEST(WriteGuard, JournalsAndWalsAreNotCreated) {
  WriteGuard guard(kNames, options(false));
  guard.start_serving();
  for (const FileKind kind : {FileKind::journal, FileKind::wal, FileKind::super_journal}) {
    Op op = make(OpKind::create, kind, "a.db-x", "a.db");
    op.write_access = true;
    EXPECT_EQ(run(guard, op).result, EACCES);
  }
}

TEST(WriteGuard, ReplicatedDatabasesAreNeitherRemovedNorChanged) {
  WriteGuard guard(kNames, options(false));
  guard.start_serving();
  for (const OpKind kind : {OpKind::write, OpKind::truncate, OpKind::unlink, OpKind::rename}) {
    EXPECT_EQ(run(guard, make(kind, FileKind::database, "a.db", "a.db")).result, EROFS)
        << static_cast<int>(kind);
    EXPECT_EQ(run(guard, make(kind, FileKind::wal, "a.db-wal", "a.db")).result, EROFS)
        << static_cast<int>(kind);
  }
  EXPECT_EQ(run(guard, make(OpKind::unlink, FileKind::shm, "a.db-shm", "a.db")).result, EROFS);
  // The wal-index belongs to the readers too.
  EXPECT_EQ(run(guard, make(OpKind::truncate, FileKind::shm, "a.db-shm", "a.db")).result, 0);
}

TEST(WriteGuard, RenameOntoAReplicatedDatabaseIsRefused) {
  WriteGuard guard(kNames, options(false));
  guard.start_serving();
  Op op = make(OpKind::rename, FileKind::plain, "x");
  op.new_path = "a.db";
  op.replaces = true;
  op.replaced_kind = FileKind::database;
  EXPECT_EQ(run(guard, op).result, EROFS);
  op.new_path = "local.db";
  EXPECT_EQ(run(guard, op).result, 0);
}

TEST(WriteGuard, DirectoriesWithReplicatedDatabasesCannotBeRenamed) {
  WriteGuard guard(kNames, options(false));
  guard.start_serving();
  EXPECT_EQ(run(guard, make(OpKind::rename, FileKind::directory, "dir")).result, EROFS);
  EXPECT_EQ(run(guard, make(OpKind::rename, FileKind::directory, "other")).result, 0);
}

TEST(WriteGuard, LocalFilesAreWritable) {
  WriteGuard guard(kNames, options(false));
  guard.start_serving();
  EXPECT_EQ(run(guard, make(OpKind::create, FileKind::plain, "notes.txt")).result, 0);
  EXPECT_EQ(run(guard, make(OpKind::unlink, FileKind::database, "local.db", "local.db")).result, 0);
  EXPECT_EQ(run(guard, make(OpKind::rename, FileKind::database, "local.db", "local.db")).result, 0);
  EXPECT_EQ(run(guard, make(OpKind::write, FileKind::database, "local.db", "local.db")).result, EROFS);
}

TEST(WriteGuard, AllowsOperationsOfTheNode) {
  WriteGuard guard(kNames, options(false));
  for (const OpKind kind :
       {OpKind::write, OpKind::truncate, OpKind::unlink, OpKind::open, OpKind::create, OpKind::rename}) {
    Op op = make(kind, FileKind::database, "a.db", "a.db");
    op.own = true;
    op.write_access = true;
    EXPECT_EQ(run(guard, op).result, 0);
  }
}

TEST(WriteGuard, NothingIsOpenedBeforeRecovery) {
  WriteGuard guard(kNames, options(false));
  EXPECT_EQ(run(guard, open(FileKind::database, "a.db", false)).result, EAGAIN);
  EXPECT_EQ(run(guard, open(FileKind::plain, "x", true)).result, 0);
  guard.start_serving();
  EXPECT_EQ(run(guard, open(FileKind::database, "a.db", false)).result, 0);
}

/// The primary says `answer` to every commit in a.db.
class FakeForwarding final : public WriteForwarding {
 public:
  bool may_write(std::string_view database) const override { return database == "a.db"; }
  bool ends_commit(const Op& op) const override { return op.offset == 100; }
  int before_commit(const Op&) override {
    ++asked;
    return answer;
  }
  ThreadPool& pool() override { return pool_; }
  int answer = 0;
  int asked = 0;

 private:
  ThreadPool pool_{"halt", 1};
};

TEST(WriteGuard, AllowsWalWritesDuringWriteForwarding) {
  FakeForwarding forwarding;
  WriteGuardOptions o = options(true);
  o.forwarding = &forwarding;
  WriteGuard guard(kNames, o);
  guard.start_serving();
  EXPECT_EQ(run(guard, open(FileKind::database, "a.db", true)).result, 0);
  EXPECT_EQ(run(guard, open(FileKind::wal, "a.db-wal", true)).result, 0);
  Op write = make(OpKind::write, FileKind::wal, "a.db-wal", "a.db");
  EXPECT_TRUE(guard.can_run_inline(write));
  EXPECT_EQ(run(guard, write).result, 0);
  EXPECT_EQ(forwarding.asked, 0);
  write.offset = 100;
  EXPECT_FALSE(guard.can_run_inline(write));
  EXPECT_EQ(run(guard, write).result, 0);
  forwarding.answer = EIO;
  EXPECT_EQ(run(guard, write).result, EIO);
  EXPECT_EQ(forwarding.asked, 2);
  write.database = "dir/b.db";
  EXPECT_EQ(run(guard, write).result, EROFS);
  write = make(OpKind::write, FileKind::database, "a.db", "a.db");
  EXPECT_EQ(run(guard, write).result, EROFS);
  write.unlinked = true;  // by an inode whose writes are not seen
  write.file = FileKind::wal;
  EXPECT_EQ(run(guard, write).result, EROFS);
}

}  // namespace
}  // namespace sluice::fuse
