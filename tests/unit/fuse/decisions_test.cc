#include "fuse/ops/decisions.h"

#include <gtest/gtest.h>

#include <cerrno>

namespace sluice::fuse {
namespace {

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
      {"PHP ignores its lock", Writer::replica, named, locked_out, replacement,
       WriteStep::refuse_modification},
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

TEST(MountDecisions, OnlyTheAuthorOfAllBytesReplacesAFile) {
  using enum storage::Edit;
  for (const Origin origin : {Origin::created, Origin::emptied}) {
    EXPECT_EQ(decide_edit(origin, false), replacement);
    EXPECT_EQ(decide_edit(origin, true), modification);
  }
  for (const Origin origin : {Origin::existing, Origin::locked_out})
    EXPECT_EQ(decide_edit(origin, false), modification);
}

}  // namespace
}  // namespace sluice::fuse
