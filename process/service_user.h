// Files belong to numbers, but a service's user has a name, and its number can differ between machines. So
// the top directory of a mount records the number that the user had when the service last started. That
// record is replicated and backed up with the files.
#pragma once

#include "config/config.h"
#include "process/systemd.h"

namespace sluice {

/// The user and group of a service. nullopt for root, for a user that this machine lacks, and for a dynamic
/// one, to whom systemd gives the files itself.
std::optional<Owner> service_user(const Unit& service);

/// Gives the service's user and group the files that have their recorded numbers, and updates the record.
/// Does nothing on a replica. Needs root; the service must not run. Can be repeated after an interruption.
Result<void> give_files_to_service_user(const Unit& service, const std::string& mountpoint);

}  // namespace sluice
