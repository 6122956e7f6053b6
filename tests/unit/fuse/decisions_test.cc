#include "fuse/ops/decisions.h"

#include <gtest/gtest.h>

#include <cerrno>

namespace sluice::fuse {
namespace {

TEST(MountDecisions, Destination) {
  using enum TreeAccess;
  const struct {
    const char* story;
    ChangeFacts change;
    Destination expected;
  } table[] = {
      {"on the primary",
       {.access = writable, .is_replicated = true, .would_stay_local = true},
       Destination::this_node},
      {"on a forwarding replica",
       {.access = read_only,
        .can_forward = true,
        .is_forwarded = true,
        .is_replicated = true,
        .would_stay_local = true},
       Destination::primary},
      {"a chmod on another replica",
       {.access = read_only, .is_replicated = true, .would_stay_local = true},
       Destination::refuse_read_only},
      {"a local file on a replica", {.access = read_only}, Destination::this_node},
      {"an unlink, which has its own checks",
       {.access = read_only, .is_replicated = true},
       Destination::this_node},
      {"a journal during a handoff", {.access = ending, .can_forward = true}, Destination::this_node},
      {"a file during a handoff",
       {.access = ending, .can_forward = true, .is_replicated = true},
       Destination::next_primary},
      {"the same without forwarding",
       {.access = ending, .is_replicated = true},
       Destination::refuse_read_only},
      {"the same for a replica",
       {.access = ending, .can_forward = true, .is_replicated = true, .is_for_replica = true},
       Destination::refuse_to_replica},
  };
  for (const auto& row : table) EXPECT_EQ(decide_destination(row.change), row.expected) << row.story;
}

TEST(MountDecisions, Creation) {
  const struct {
    const char* story;
    CreateFacts create;
    CreateStep expected;
  } table[] = {
      {"the usual creation", {.exists_here = true}, CreateStep::open},
      {"a full disk", {.primary_error = ENOSPC}, CreateStep::fail},
      {"O_EXCL", {.primary_error = EEXIST, .is_exclusive = true, .exists_here = true}, CreateStep::fail},
      {"another node was first",
       {.primary_error = EEXIST, .exists_here = true, .has_rights = true},
       CreateStep::open},
      {"another user was first", {.primary_error = EEXIST, .exists_here = true}, CreateStep::look_up_again},
      {"it is a database",
       {.primary_error = EEXIST,
        .exists_here = true,
        .has_rights = true,
        .cannot_open = true,
        .is_database = true},
       CreateStep::look_up_again},
      {"its database is on the way",
       {.primary_error = EEXIST, .may_be_sqlite = true, .is_database = true},
       CreateStep::create_here},
      {"it is gone again", {}, CreateStep::ask_again},
      {"that never ends", {.attempts = 100}, CreateStep::create_here},
      {"the primary has not listed it yet",
       {.primary_error = EEXIST, .may_be_sqlite = true, .attempts = 9},
       CreateStep::ask_again},
      {"its first commit takes long",
       {.primary_error = EEXIST, .may_be_sqlite = true, .attempts = 10},
       CreateStep::create_here},
      {"no primary, and SQLite", {.primary_error = EROFS, .may_be_sqlite = true}, CreateStep::create_here},
      {"no primary, and another program", {.primary_error = EROFS}, CreateStep::fail},
  };
  for (const auto& row : table) EXPECT_EQ(decide_creation(row.create), row.expected) << row.story;
}

TEST(MountDecisions, Open) {
  using enum OpenFacts::Name;
  const struct {
    const char* story;
    OpenFacts open;
    OpenStep expected;
  } table[] = {
      {"a writer on the primary", {.name = this_file, .writes = true}, OpenStep::open},
      {"a reader on a replica", {.name = this_file, .is_replica = true}, OpenStep::open},
      {"a writer on a replica",
       {.name = this_file, .is_replica = true, .writes = true},
       OpenStep::refuse_read_only},
      {"the same with forwarding",
       {.name = this_file, .is_replica = true, .writes = true, .primary_takes_writes = true},
       OpenStep::open},
      {"SQLite waits for its database",
       {.name = this_file, .is_replica = true, .writes = true, .may_become_database = true},
       OpenStep::open},
      {"a new version has the name", {.name = other_file}, OpenStep::look_up_again},
      {"the same, with no retry left", {.name = other_file, .is_retry = true}, OpenStep::open},
      {"replication has removed it", {.name = missing, .is_replica = true}, OpenStep::look_up_again},
      {"a client has removed it, and opens /proc/self/fd", {.name = missing}, OpenStep::open},
  };
  for (const auto& row : table) EXPECT_EQ(decide_open(row.open), row.expected) << row.story;
}

TEST(MountDecisions, Write) {
  using enum storage::TrackedFile::Place;
  using enum storage::Edit;
  using enum Origin;
  const struct {
    const char* story;
    Writer writer;
    storage::TrackedFile::Place place;
    Origin origin;
    storage::Edit edit;
    WriteStep expected;
  } table[] = {
      {"the primary appends", Writer::primary, named, existing, modification, WriteStep::write},
      {"a replica appends", Writer::replica, named, existing, modification, WriteStep::refuse_modification},
      {"an upload", Writer::replica, named, created, replacement, WriteStep::write},
      {"a new log", Writer::replica, named, created, modification, WriteStep::write},
      {"a temporary file", Writer::replica, removed, existing, modification, WriteStep::write},
      {"the later replacement", Writer::replica, replaced, emptied, replacement, WriteStep::write},
      {"a replaced log", Writer::primary, replaced, created, modification, WriteStep::refuse_outdated},
      {"no forwarding", Writer::none, named, created, replacement, WriteStep::refuse_read_only},
  };
  for (const auto& row : table)
    EXPECT_EQ(decide_write(row.writer, row.place, row.origin, row.edit), row.expected) << row.story;
}

}  // namespace
}  // namespace sluice::fuse
