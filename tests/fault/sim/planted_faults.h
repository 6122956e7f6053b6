// Fixed faults of ordinary files that `--plant NAME` brings back, to show that the simulator finds them.
#pragma once

#include <map>
#include <string>

namespace sluice::sim {

enum class Plant {
  none,
  unsynced_files,     ///< a sync of the manifest does not sync the files that it lists
  early_publication,  ///< a version counts as published before the quorum has it
  stray_directories,  ///< a replica makes a directory or symbolic link before its manifest file lists it
};

inline const std::map<std::string, Plant> kPlants{{"unsynced-files", Plant::unsynced_files},
                                                  {"early-publication", Plant::early_publication},
                                                  {"stray-directories", Plant::stray_directories}};

inline Plant planted = Plant::none;

}  // namespace sluice::sim
