#include <gtest/gtest.h>

#include <fstream>
#include <regex>
#include <sstream>

#include "storage/tree/decisions.h"

namespace sluice::storage {
namespace {

TEST(TreeDecisions, StatesChangeAlongTheEdgesOfTheDiagram) {
  // In the order of their declarations.
  const std::vector<std::string> states{"unchanged", "changed", "publishing", "found", "discarded"};
  const std::vector<std::string> events{
      "written", "version_taken",  "confirmed", "must_resend", "writes_dropped", "no_longer_ordinary",
      "discard", "found_at_start", "listed",    "resumed"};
  std::set<std::string> in_code;
  for (std::size_t from = 0; from < states.size(); ++from) {
    for (std::size_t event = 0; event < events.size(); ++event) {
      const auto next = next_state(static_cast<TrackedFile::State>(from), static_cast<FileEvent>(event));
      if (next && static_cast<std::size_t>(*next) != from)
        in_code.insert(states[from] + " --> " + states.at(static_cast<std::size_t>(*next)) + ": " +
                       events[event]);
    }
  }
  std::set<std::string> in_diagram;
  std::ifstream page(SLUICE_DOCS "/internals/files.md");
  const std::regex edge(R"( *(\w+ --> \w+: )(.*))");
  for (std::string line; std::getline(page, line);) {
    std::smatch match;
    if (!std::regex_match(line, match, edge)) continue;
    std::istringstream labels(match[2]);
    for (std::string label; std::getline(labels >> std::ws, label, ',');)
      in_diagram.insert(match.str(1) + label);
  }
  EXPECT_EQ(in_code, in_diagram);
}

TEST(TreeDecisions, Publication) {
  using enum TrackedFile::State;
  using Place = TrackedFile::Place;
  using enum PublicationStep;
  const auto file = [](TrackedFile::State state, Place place, Edit edit = Edit::replacement) {
    return FileTable::View{
        .file = nullptr, .state = state, .place = place, .edit = edit, .has_descriptor = true};
  };
  FileTable::View closed = file(changed, Place::replaced);
  closed.has_descriptor = false;
  const struct {
    const char* story;
    FileTable::View file;
    PublicationStep by_timer, by_close;
  } table[] = {
      {"nobody has written", file(unchanged, Place::named), nothing, nothing},
      {"the usual write", file(changed, Place::named, Edit::modification), take_version, take_version},
      {"the timer has published it", file(publishing, Place::named), nothing, take_version},
      {"a temporary file", file(changed, Place::removed), drop_writes, drop_writes},
      {"two nodes replace it", file(changed, Place::replaced), nothing, take_version},
      {"its writer has gone", closed, drop_writes, drop_writes},
      {"an append to an old version", file(changed, Place::replaced, Edit::modification), nothing, discard},
      {"a failover has lost it", file(discarded, Place::removed), fail, fail},
  };
  for (const auto& row : table) {
    EXPECT_EQ(decide_publication(row.file, true), row.by_timer) << row.story;
    EXPECT_EQ(decide_publication(row.file, false), row.by_close) << row.story;
  }
}

TEST(TreeDecisions, Arrival) {
  using enum OwnCopy;
  using enum Arriving;
  const struct {
    const char* story;
    OwnCopy own;
    Arriving arriving;
    Arrival expected;
  } table[] = {
      {"the usual update", confirmed, written, Arrival::replace},
      {"the primary's disk has changed it", confirmed, found, Arrival::save_and_replace},
      {"only a former primary had it", unconfirmed, written, Arrival::save_and_replace},
      {"the new version has all of its bytes", unconfirmed, contains_it, Arrival::replace},
      {"it has no bytes to lose", empty, found, Arrival::replace},
      {"its writer will publish it", lives_on, found, Arrival::replace},
      {"a recovery has changed its id", unconfirmed, same_under_new_id, Arrival::adopt_id},
      {"an equal file that gets another name", lives_on, same_under_new_id, Arrival::replace},
  };
  for (const auto& row : table) EXPECT_EQ(decide_arrival(row.own, row.arriving), row.expected) << row.story;
}

TEST(TreeDecisions, Removal) {
  using enum OwnCopy;
  using enum Successor;
  const struct {
    const char* story;
    OwnCopy own;
    Successor successor;
    Removal expected;
  } table[] = {
      {"the usual removal", confirmed, other, Removal::remove},
      {"only a former primary had it", unconfirmed, other, Removal::save},
      {"a hard link stays", lives_on, other, Removal::remove},
      {"it is empty", empty, other, Removal::remove},
      {"a connection may be waiting in it", empty, database, Removal::forget},
      {"a database replaces its bytes", confirmed, database, Removal::keep},
      {"a database replaces unconfirmed bytes", unconfirmed, database, Removal::save},
      {"the operator has made it local", confirmed, local_file, Removal::forget},
  };
  for (const auto& row : table) EXPECT_EQ(decide_removal(row.own, row.successor), row.expected) << row.story;
}

TEST(TreeDecisions, Adoption) {
  using enum OnDisk;
  using enum FormerRole;
  const struct {
    const char* story;
    OnDisk on_disk;
    FormerRole role;
    Adoption expected;
  } table[] = {
      {"nothing has happened", listed_version, replica, Adoption::keep_entry},
      {"a crash after a write", other_content, primary, Adoption::list_unconfirmed},
      {"a crash after a creation", unlisted_file, primary, Adoption::list_unconfirmed},
      {"a replica's cold start", other_content, replica, Adoption::list_unconfirmed},
      {"a client may still be writing it", other_content, resumed_replica, Adoption::ask_clients},
      {"a copy has split a hard link", other_version, resumed_replica, Adoption::list_unconfirmed},
      {"the worker died before it listed it", unlisted_file, resumed_replica, Adoption::list_as_received},
      {"a power failure", damaged, primary, Adoption::list_as_lacking},
      {"a bad disk", unreadable, primary, Adoption::list_as_lacking},
      {"the operator has deleted it", lost, primary, Adoption::list_as_lacking},
      {"a primary's crash after a removal", removed, primary, Adoption::record_later},
      {"a replica's crash after a removal", removed, replica, Adoption::unlist},
  };
  for (const auto& row : table) EXPECT_EQ(decide_adoption(row.on_disk, row.role), row.expected) << row.story;
}

}  // namespace
}  // namespace sluice::storage
