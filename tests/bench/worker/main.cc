// Usage: bench_worker COMMAND NAME=VALUE...
//
// Runs one measurement on one database. The worker sets up, prints "ready", waits for "go" on stdin,
// measures, prints one line of JSON and waits for "quit". With uid=N it first drops root privileges.
// text_seed=N selects the text of the rows; a reader needs the seed of their writer.
//
//   insert      path journal synchronous seconds rows size       transactions of `rows` rows, or autocommit
//   load        path journal synchronous bytes transaction size  loads `bytes`, `transaction` bytes at a time
//   read        path seconds kind=point|scan [cache] [touch] [truncate] [readonly]
//   open-close  path seconds [held]                              open, one query, close
//   mixed       path seconds readers                             one writer and several reader processes
//   visibility  path replica seconds pace_us poll_us             latency from COMMIT to a replica reader
//   requests    host port seconds connections [body]             HTTP load: GET, or POST with `body` bytes
//   check       path [quick_check]                               counts rows without waiting for "go"
#include <grp.h>
#include <unistd.h>

#include <string>

#include "worker.h"

namespace {

void become(std::uint64_t uid) {
  const auto id = static_cast<uid_t>(uid);
  if (::setgroups(0, nullptr) != 0 || ::setgid(id) != 0 || ::setuid(id) != 0) {
    sluice::bench::fail("cannot become user " + std::to_string(uid));
  }
}

}  // namespace

int main(int argc, char** argv) {
  using namespace sluice::bench;
  if (argc < 2) fail("usage: bench_worker COMMAND NAME=VALUE… (see main.cc)");
  const std::string command = argv[1];
  const Arguments arguments(argc - 2, argv + 2);
  if (const auto uid = arguments.number_or("uid", 0); uid != 0) become(uid);
  seed_text(arguments.number_or("text_seed", 42));
  if (command == "insert")
    run_insert(arguments);
  else if (command == "load")
    run_load(arguments);
  else if (command == "check")
    run_check(arguments);
  else if (command == "read")
    run_read(arguments);
  else if (command == "open-close")
    run_open_close(arguments);
  else if (command == "mixed")
    run_mixed(arguments);
  else if (command == "visibility")
    run_visibility(arguments);
  else if (command == "requests")
    run_requests(arguments);
  else
    fail("no command '" + command + "'");
  return 0;
}
