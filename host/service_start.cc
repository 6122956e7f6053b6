#include "host/service_start.h"

#include <regex>

#include "base/os.h"
#include "host/files.h"
#include "host/instance.h"
#include "host/versions.h"
#include "process/exit_code.h"
#include "process/services.h"

namespace sluice::host {
namespace {

/// `directory` is that of `service`'s drop-ins.
Result<void> renew_drop_ins_of(const std::string& service, const std::string& directory) {
  static const std::regex kName(R"(sluice-(.+)\.conf)");
  TRY_ASSIGN(const auto entries, real_file_system().list(directory));
  for (const DirEntry& entry : entries) {
    std::smatch parts;
    if (!std::regex_match(entry.name, parts, kName)) continue;
    const std::string path = directory + "/" + entry.name;
    TRY_ASSIGN(const std::string text, read_text_file(path));
    const std::optional<Autostart> autostart = autostart_of_drop_in(service, text);
    if (!autostart) continue;  // it is the operator's
    const std::string wanted = service_drop_in(service, Instance{parts.str(1)}.unit(), *autostart);
    if (text == wanted) continue;
    TRY(note_checked_start(service));  // it may be running
    TRY(write_text_file(path, wanted, 0644));
  }
  return {};
}

}  // namespace

Result<void> check_service_start(const std::string& service) {
  if (!service.ends_with(".service")) return note_service_start(Instance{service});  // from a drop-in of 0.3
  return check_start(*real_systemd(std::chrono::seconds(10)), service, [&service] {
    for (const Instance& instance : installed_instances()) {
      if (!path_exists(instance.service_drop_in(service))) continue;
      // The application matters more than its record, and the next record says that one is missing.
      if (const Result<void> noted = note_service_start(instance); noted.has_error())
        print_error("warning: cannot record the application's version: " + noted.error().message);
    }
  });
}

Result<void> renew_drop_ins() {
  TRY_ASSIGN(const auto entries, empty_if_missing(real_file_system().list(kUnitDirectory)));
  Result<void> outcome;
  for (const DirEntry& entry : entries) {
    if (!entry.name.ends_with(".service.d")) continue;
    const Result<void> renewed =
        renew_drop_ins_of(entry.name.substr(0, entry.name.size() - 2), kUnitDirectory + "/" + entry.name);
    if (renewed.has_error()) outcome = renewed;  // the other services still get theirs
  }
  return outcome;
}

}  // namespace sluice::host
