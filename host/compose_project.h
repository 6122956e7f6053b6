// The Compose projects that use volumes, as Docker's engine describes them (decision 0057).
#pragma once

#include <map>
#include <set>

#include "api/api_client.h"
#include "backup/archive/application_version.h"

namespace sluice::host {

struct Container {
  std::string id;
  std::string project;
  std::string service;
  std::string state;  ///< "created" until its first start
  std::int64_t created_s = 0;
  backup::Component image{};
  std::set<std::string> volumes{};        ///< of Sluice
  std::vector<std::string> other_data{};  ///< the other volumes and directories that it can write
  std::map<std::string, std::string> labels{};

  std::string component() const { return project + "/" + service; }
  bool is_running() const { return state == "running" || state == "restarting" || state == "paused"; }
};
using Containers = std::vector<Container>;

/// The containers of the projects that use `volume`; none without Docker. Waits two seconds at most. Unlike
/// other requests, this one needs no lock of a container that is starting.
Result<Containers> list_project_containers(const std::string& volume);

/// What will run once the stopped `containers` have started. A service without a container keeps its
/// `recorded` version. Pure.
backup::VersionRecord project_version(const Containers& containers, const std::string& volume,
                                      const backup::ApplicationVersion& recorded);

/// Sends project_version() to the `node` of `volume`. Keeps new images from being pruned, in the background.
Result<void> note_project_start(const Containers& containers, const std::string& volume,
                                const ApiClient& node);

enum class ImageAge { present, former };
/// Gives the image a container that never runs, and a former image also a tag, because each protects it from
/// some ways to prune. Lets all but the last four images of `component` go. Returns that tag. Blocks.
Result<std::string> keep_image(const std::string& component, const backup::Component& image, ImageAge age);

/// "docker compose" or "docker-compose", whichever this machine has.
std::vector<std::string> compose_program();
/// A command that runs `argv` in `directory`.
std::vector<std::string> in_directory(const std::string& directory, std::vector<std::string> argv);

}  // namespace sluice::host
