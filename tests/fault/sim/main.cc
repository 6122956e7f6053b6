// Driver of the cluster simulator. See docs/internals/testing.md.
#include <fcntl.h>
#include <sched.h>
#include <sys/personality.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <string>

#include "storage/wal/write_stop.h"
#include "tests/fault/sim/cluster.h"
#include "tests/fault/sim/limits.h"
#include "tests/fault/sim/log.h"
#include "tests/fault/sim/planted_faults.h"

namespace {

using sluice::sim::Cluster;
using sluice::sim::Options;

constexpr unsigned kLimit_s = 120;  ///< real-time limit per seed

[[noreturn]] void live(const Options& options) {
  ::alarm(kLimit_s);
  ::umask(022);
  // One thread runs at a time: it is woken sooner on the same processor.
  cpu_set_t here;
  CPU_ZERO(&here);
  CPU_SET(static_cast<std::size_t>(::sched_getcpu()), &here);
  ::sched_setaffinity(0, sizeof here, &here);
  if (options.trace) sluice::sim::start_tracing(options.scratch + "/");
  Cluster cluster(options);
  const std::string wrong = cluster.run();
  if (!wrong.empty()) std::fprintf(stderr, "%s\n", wrong.c_str());
  std::fflush(stderr);
  // Skip destructors because killed threads may still refer to the objects.
  for (;;) sluice::sim::system_call(SYS_exit_group, wrong.empty() ? 0 : 1);
}

std::string make_scratch() {
  std::string path =
      std::filesystem::exists("/dev/shm") ? "/dev/shm/sluice-sim-XXXXXX" : "/tmp/sluice-sim-XXXXXX";
  if (::mkdtemp(path.data()) == nullptr) std::abort();
  return path;
}

/// A node may have had to stop writers by making their WAL immutable.
void clear_away(const std::string& directory) {
  for (const auto& entry : std::filesystem::recursive_directory_iterator(directory))
    if (entry.path().string().ends_with("-wal")) (void)sluice::storage::set_immutable(entry.path(), false);
  std::filesystem::remove_all(directory);
}

/// Runs one seed in a child process, which releases the resources of killed threads when it exits.
bool run(Options options) {
  options.scratch = make_scratch();
  const pid_t child = ::fork();
  if (child == 0) live(options);
  int status = 0;
  const bool waited = ::waitpid(child, &status, 0) == child;
  clear_away(options.scratch);
  if (waited && WIFEXITED(status) && WEXITSTATUS(status) == 0) return true;
  const char* const why = WIFSIGNALED(status) ? ::strsignal(WTERMSIG(status)) : "see above";
  std::fprintf(stderr, "FAILED: --seed %llu --sync %s%s%s%s (%s)\n",
               static_cast<unsigned long long>(options.seed), options.quorum ? "quorum" : "async",
               options.forward ? " --forward" : "", options.files ? " --files" : "",
               options.response ? " --response" : "", why);
  return false;
}

}  // namespace

int main(int argc, char** argv) {
  // Disable address randomization to make runs reproducible.
  if ((::personality(0xffffffff) & ADDR_NO_RANDOMIZE) == 0 && ::personality(ADDR_NO_RANDOMIZE) != -1)
    ::execv("/proc/self/exe", argv);
  Options options;
  std::string sync = "quorum";
  bool keep_going = false;
  CLI::App app("Deterministic cluster simulator");
  app.add_option("--seed", options.seed, "first seed")->capture_default_str();
  app.add_option("--count", options.count, "number of seeds")->capture_default_str();
  app.add_option("--sync", sync, "sync mode of all databases")
      ->check(CLI::IsMember({"quorum", "async"}))
      ->capture_default_str();
  app.add_flag("--forward", options.forward, "write on every node, with replica.writes: forward");
  app.add_flag("--response", options.response, "use sync-wait: response, with which only syncs wait");
  app.add_flag("--files", options.files,
               "change files, directories and names of databases through the real mount");
  app.add_flag("--trace", options.trace, "print every event");
  app.add_flag("--go-on", keep_going, "continue after a failure");
  app.add_flag("--broken-lease", options.broken_lease,
               "hide lease expiry from the holder; the run must fail");
  app.add_flag("--broken-commit", options.broken_commit,
               "hide the errors of forwarded commits; the run must fail");
  app.add_option("--forget", options.forget, "skip syncs of paths with this suffix; the run must fail");
  app.add_option("--plant", sluice::sim::planted,
                 "bring back a fixed fault of ordinary files; the run must fail")
      ->transform(CLI::CheckedTransformer(sluice::sim::kPlants));
  CLI11_PARSE(app, argc, argv);
  options.quorum = sync == "quorum";
  std::uint64_t failed = 0;
  std::uint64_t done = 0;
  for (; done < options.count && (failed == 0 || keep_going); ++done, ++options.seed)
    failed += run(options) ? 0 : 1;
  sluice::sim::print_met_limits();
  std::printf("%llu seeds, %llu failed\n", static_cast<unsigned long long>(done),
              static_cast<unsigned long long>(failed));
  return failed == 0 ? 0 : 1;
}
