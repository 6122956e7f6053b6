#include <gtest/gtest.h>

#include "server/forwarding/decisions.h"

namespace sluice::server {
namespace {

TEST(ForwardingDecisions, ChangesThatGoToThePrimary) {
  using Kind = fuse::NameChange::Kind;
  using enum PathUse;
  const struct {
    Kind kind;
    PathUse path;
    PathUse target;
    bool expected;
  } table[] = {
      {Kind::mkdir, file, unlisted, true},
      {Kind::mkdir, unlisted, unlisted,
       true},  // local files have kept a directory that the primary has removed
      {Kind::mkdir, local, unlisted, false},
      {Kind::unlink, file, unlisted, true},
      {Kind::unlink, database, unlisted, true},
      {Kind::unlink, wal_or_index, unlisted, true},
      {Kind::unlink, journal, unlisted, false},  // a commit
      {Kind::unlink, unlisted, unlisted, false},
      {Kind::rmdir, directory_or_link, unlisted, true},
      {Kind::chmod, database, unlisted, true},
      {Kind::chmod, wal_or_index, unlisted, false},
      {Kind::rename, file, file, true},
      {Kind::rename, database, database, true},
      {Kind::rename, file, local, false},
      {Kind::rename, local, file, false},
      {Kind::rename, file, journal, false},  // I3: SQLite would play it back
      {Kind::rename, wal_or_index, file, false},
      {Kind::link, file, file, true},
      {Kind::link, database, file, false},
      {Kind::refresh, file, unlisted, true},
      {Kind::touch, directory_or_link, unlisted, false},
  };
  for (const auto& row : table)
    EXPECT_EQ(is_forwarded(row.kind, row.path, row.target), row.expected) << "row " << &row - table;
}

}  // namespace
}  // namespace sluice::server
