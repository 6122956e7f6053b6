#include "tests/fault/sim/log.h"

#include <fmt/format.h>

#include <cstdio>
#include <string>
#include <utility>

#include "base/log.h"
#include "storage/tree/manifest/manifest.h"
#include "tests/fault/sim/scheduler.h"
#include "tests/fault/sim/wrap.h"

namespace sluice {
namespace sim {
namespace {

bool tracing = false;
std::string hidden;

}  // namespace

void start_tracing(std::string to_hide) {
  tracing = true;
  hidden = std::move(to_hide);
}

void say(std::string_view what) {
  if (!tracing || !Scheduler::active()) return;
  const Scheduler& scheduler = Scheduler::instance();
  const double now = std::chrono::duration<double>(scheduler.now()).count();
  std::string line = fmt::format("{:10.4f} {:<9} {}\n", now, scheduler.machine().name, what);
  for (std::size_t at = 0; (at = line.find(hidden, at)) != std::string::npos;) line.erase(at, hidden.size());
  std::fwrite(line.data(), 1, line.size(), stderr);
}

// Shows each change of a manifest. It takes no lock, so that a trace does not change the run.
WRAP(void, apply, (storage::Manifest*, const storage::ManifestUpdate&),
     "_ZN6sluice7storage8Manifest5applyERKNS0_14ManifestUpdateE");
void wrapped_apply(storage::Manifest* manifest, const storage::ManifestUpdate& update) {
  using enum storage::EntryType;
  std::string text = fmt::format("manifest {}.{}{}:", update.version.epoch, update.version.sequence,
                                 update.complete ? ", complete" : "");
  for (const auto& [path, entry] : update.entries) {
    text += fmt::format(" {}{}", entry.type == absent ? "-" : "", path);
    if (entry.type == file)
      text += fmt::format("=file({:x},{}{})", entry.file.id & 0xfff, entry.file.size,
                          entry.file.is_unconfirmed() ? ",unconfirmed" : "");
    else if (entry.type != absent)
      text += entry.type == database ? "=database" : entry.type == directory ? "/" : "=link";
  }
  for (const storage::DirectoryMove& move : update.moves)
    text += fmt::format(" move({},{})", move.from, move.to);
  for (const storage::Rename& rename : update.renames)
    text += fmt::format(" rename({},{})", rename.from, rename.to);
  say(text);
  real_apply(manifest, update);
}

}  // namespace sim

void log_formatted(LogLevel level, fmt::string_view format, fmt::format_args arguments) noexcept {
  if (sim::tracing && level != LogLevel::debug) sim::say(fmt::vformat(format, arguments));
}

}  // namespace sluice
