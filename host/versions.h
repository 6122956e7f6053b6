// Finds out which version of the application is about to start, and tells its node (decision 0057). The
// functions block.
#pragma once

#include "api/api_client.h"
#include "backup/archive/application_version.h"
#include "host/instance.h"
#include "process/systemd.h"

namespace sluice::host {

Result<backup::ApplicationVersion> recorded_version(const ApiClient& primary);
/// Errc::too_large if the root directory has no room for it.
Result<void> record_version(const ApiClient& primary, const backup::VersionRecord& record);

/// The package that has the unit's file or its executable, and otherwise the hash of that executable.
/// `known`, an earlier result, saves most of the work.
Result<backup::Component> service_version(const Unit& service, const backup::Component& known);
/// The other installed Debian packages that were built together with `installed`, and so may need its
/// version.
std::vector<std::string> related_packages(const backup::Component& installed);
/// A shell command that installs this version, also of the `related` packages; empty unless it is a package.
std::string install_command(const backup::Component& version, const std::vector<std::string>& related = {});

/// Records the version of the instance's first service. Call it before any of its services starts.
Result<void> note_service_start(const Instance& instance);

}  // namespace sluice::host
