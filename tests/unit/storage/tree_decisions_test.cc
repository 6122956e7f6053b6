#include <gtest/gtest.h>

#include "storage/tree/decisions.h"

namespace sluice::storage {
namespace {

TEST(TreeDecisions, Arrival) {
  const struct {
    const char* story;
    OccupyingFile own;
    Arrival expected;
  } table[] = {
      {"the usual update", {.has_same_id = true, .is_superseded = true}, Arrival::replace},
      {"a rename over a confirmed file", {.is_superseded = true}, Arrival::replace},
      {"only a former primary had it", {.has_same_id = true}, Arrival::save_and_replace},
      {"a file that no primary has listed", {}, Arrival::save_and_replace},
      {"the new version has all of its bytes", {.has_same_id = true, .is_continued = true}, Arrival::replace},
      {"it has no bytes to lose", {.is_empty = true}, Arrival::replace},
      {"it gets another name", {.moves_on = true}, Arrival::replace},
      {"its writer will publish it", {.has_same_id = true, .has_unpublished_writes = true}, Arrival::replace},
      {"its own earlier version returns",
       {.has_same_id = true, .is_ahead = true, .has_unpublished_writes = true, .is_superseded = true},
       Arrival::keep},
      {"a recovery has changed its id", {.has_same_content = true, .may_change_id = true}, Arrival::adopt_id},
      {"an equal file with hard links", {.has_same_content = true}, Arrival::replace},
      {"an equal file that gets another name",
       {.has_same_content = true, .moves_on = true, .may_change_id = true},
       Arrival::replace},
      {"an equal file that is being written",
       {.has_same_content = true, .has_unpublished_writes = true, .may_change_id = true},
       Arrival::replace},
  };
  for (const auto& row : table) EXPECT_EQ(decide_arrival(row.own), row.expected) << row.story;
}

TEST(TreeDecisions, Removal) {
  const struct {
    const char* story;
    UnlistedFile own;
    Removal expected;
  } table[] = {
      {"the usual removal", {.is_confirmed = true}, Removal::remove},
      {"only a former primary had it", {}, Removal::save},
      {"the same, but a hard link stays", {.has_other_names = true}, Removal::remove},
      {"the same, but it is empty", {.is_empty = true}, Removal::remove},
      {"a connection may be waiting in it", {.becomes_database = true, .is_empty = true}, Removal::forget},
      {"a database replaces its bytes", {.becomes_database = true, .is_confirmed = true}, Removal::remove},
      {"a database replaces unconfirmed bytes", {.becomes_database = true}, Removal::save},
      {"the operator has made it local", {.becomes_local = true, .is_confirmed = true}, Removal::forget},
      {"the name has another file", {.is_elsewhere = true}, Removal::forget},
  };
  for (const auto& row : table) EXPECT_EQ(decide_removal(row.own), row.expected) << row.story;
}

TEST(TreeDecisions, Adoption) {
  using enum FileAtStart::OnDisk;
  const struct {
    const char* story;
    FileAtStart file;
    Adoption expected;
  } table[] = {
      {"nothing has happened", {listed_version, true}, Adoption::keep_entry},
      {"a crash after a write", {other_content, true, true}, Adoption::list_unconfirmed},
      {"a crash after a creation", {other_content, false, true}, Adoption::list_unconfirmed},
      {"a replica's cold start", {other_content, true}, Adoption::list_unconfirmed},
      {"a client may still be writing it", {other_content, true, false, true}, Adoption::ask_clients},
      {"a copy has split a hard link", {other_version, true, false, true}, Adoption::list_unconfirmed},
      {"the worker died before it listed it",
       {other_content, false, false, true},
       Adoption::list_as_received},
      {"a power failure", {damaged, true, true}, Adoption::list_as_lacking},
      {"a bad disk", {unreadable, true, true}, Adoption::list_as_lacking},
      {"the operator has deleted it", {lost, true, true}, Adoption::list_as_lacking},
      {"a primary's crash after a removal", {removed, true, true}, Adoption::record_later},
      {"a replica's crash after a removal", {removed, true}, Adoption::unlist},
  };
  for (const auto& row : table) EXPECT_EQ(decide_adoption(row.file), row.expected) << row.story;
}

}  // namespace
}  // namespace sluice::storage
