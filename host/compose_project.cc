#include "host/compose_project.h"

#include <boost/algorithm/string.hpp>
#include <thread>

#include "base/log.h"
#include "base/mutex.h"
#include "host/versions.h"
#include "net/json_text.h"
#include "net/url/url.h"

namespace sluice::host {
namespace {

constexpr const char* kDockerSocket = "/run/docker.sock";
/// Enough of an image's ID for Docker's commands.
constexpr std::size_t kImageIdDigits = 16;

Result<boost::json::value> ask_docker(const std::string& target) {
  net::HttpClientOptions options;
  options.unix_socket = kDockerSocket;
  options.max_body = 64u << 20;
  TRY_ASSIGN(const auto client, net::HttpClient::create(options));
  TRY_ASSIGN(const net::HttpResponse reply,
             expect_ok(client->send({"GET", "http://localhost" + target, {}, ""},
                                    deadline_in(std::chrono::seconds(2)))));
  return net::parse_json(reply.body);
}

Container parse_container(const boost::json::value& json) {
  const auto field = [&json](const char* pointer) { return net::json_text(json, pointer); };
  Container one{field("/Id"), field("/Labels/com.docker.compose.project"),
                field("/Labels/com.docker.compose.service"), field("/State"),
                parse_integer<std::int64_t>(field("/Created")).value_or(0)};
  const std::string id = boost::erase_first_copy(field("/ImageID"), "sha256:").substr(0, kImageIdDigits);
  // Docker gives an ID instead of the tag once a newer image has taken that tag.
  const std::string tag = field("/Image").starts_with("sha256:") ? "the image" : field("/Image");
  one.image = {id, fmt::format("{} ({})", tag, id.substr(0, 12)), ""};
  for (const char* name : {"working_dir", "config_files", "environment_file"})
    one.labels[name] = net::json_text(json, std::string("/Labels/com.docker.compose.project.") + name);
  const boost::json::value* const mounts = json.as_object().if_contains("Mounts");
  for (const boost::json::value& mount :
       mounts != nullptr && mounts->is_array() ? mounts->get_array() : boost::json::array()) {
    const std::string type = net::json_text(mount, "/Type"), name = net::json_text(mount, "/Name"),
                      source = net::json_text(mount, "/Source");
    if (net::json_text(mount, "/Driver") == "sluice")
      one.volumes.insert(name);
    else if (mount.at("RW") == true && type != "tmpfs")
      one.other_data.push_back(type == "volume" ? "the volume " + name : source);
  }
  return one;
}

}  // namespace

Result<Containers> list_project_containers(const std::string& volume) {
  if (!path_exists(kDockerSocket)) return Containers();
  TRY_ASSIGN(const boost::json::value listed,
             ask_docker("/containers/json?all=1&filters=" +
                        net::percent_encode(R"({"label":["com.docker.compose.oneoff=False"]})")));
  Containers all;
  try {
    for (const boost::json::value& one : listed.as_array()) all.push_back(parse_container(one));
  } catch (const std::exception& e) {
    return make_error(Errc::protocol, std::string("cannot parse Docker's list of containers: ") + e.what());
  }
  std::set<std::string> projects;
  for (const Container& one : all)
    if (one.volumes.contains(volume)) projects.insert(one.project);
  std::erase_if(all, [&projects](const Container& one) { return !projects.contains(one.project); });
  return all;
}

backup::VersionRecord project_version(const Containers& containers, const std::string& volume,
                                      const backup::ApplicationVersion& recorded) {
  // Compose creates a new container while the former one still runs.
  std::map<std::string, const Container*> current;
  const auto rank = [](const Container& one) {
    return std::tuple(one.is_running(), one.state == "created", one.created_s);
  };
  for (const Container& one : containers)
    if (const Container*& best = current[one.component()]; best == nullptr || rank(one) > rank(*best))
      best = &one;
  backup::VersionRecord record{recorded, true};
  for (const auto& [name, one] : current) {
    if (recorded.contains(name) && recorded.at(name).id == one->image.id) continue;
    record.version[name] = one->image;
    if (recorded.contains(name) && one->volumes.contains(volume) && one->state != "created")
      record.precedes_start = false;
  }
  return record;
}

Result<void> note_project_start(const Containers& containers, const std::string& volume,
                                const ApiClient& node) {
  TRY_ASSIGN(const backup::ApplicationVersion recorded, recorded_version(node));
  backup::VersionRecord record = project_version(containers, volume, recorded);
  std::vector<std::tuple<std::string, backup::Component, ImageAge>> to_keep;  // the oldest first
  for (auto& [name, image] : record.version) {
    if (recorded.contains(name) && recorded.at(name).id == image.id) continue;
    image.source = net::json_text(
        value_or(ask_docker("/images/" + image.id + "/json"), {}, "it then cannot be pulled again"),
        "/RepoDigests/0");
    if (recorded.contains(name)) to_keep.emplace_back(name, recorded.at(name), ImageAge::former);
    to_keep.emplace_back(name, image, ImageAge::present);
  }
  if (to_keep.empty()) return {};
  std::thread([to_keep] {
    for (const auto& [name, image, age] : to_keep)
      if (const auto kept = keep_image(name, image, age); kept.has_error())
        LOG_WARN("cannot keep {} from being pruned: {}", image.label, kept.error().message);
  }).detach();
  return record_version(node, record);
}

Result<std::string> keep_image(const std::string& component, const backup::Component& image, ImageAge age) {
  constexpr std::size_t kKeptImages = 4;  // the present one, and those before three updates
  static Mutex mutex{"keep_image"};       // each volume of a project asks
  MutexLock lock(mutex);
  const std::string name = boost::replace_all_copy(boost::to_lower_copy(component), "/", "-");
  // No registry can have this name, so no updater pulls it.
  const std::string tag = fmt::format("sluice.invalid/{}:{}", name, image.id),
                    holder = fmt::format("sluice-kept-{}-{}", name, image.id);
  // With a second tag, a prune would remove the user's own from the image that is in use.
  if (age == ImageAge::former) TRY(run_tool({"docker", "tag", image.id, tag}));
  ignore_error(run_tool({"docker", "rm", "--volumes", holder}),
               "it exists only if the image was kept before");
  // This overrides the project's label, which the holder would inherit from an image that Compose has built.
  TRY(run_tool({"docker", "create", "--name", holder, "--label", "sluice.kept=" + name, "--label",
                "com.docker.compose.project=sluice-kept", "--network", "none", "--entrypoint",
                "/never-started", image.id}));
  TRY_ASSIGN(const std::string listed, run_tool({"docker", "ps", "--all", "--filter",
                                                 "label=sluice.kept=" + name, "--format", "{{.Names}}"}));
  const std::vector<std::string> holders = split_list(listed, "\n");  // the newest first
  for (std::size_t i = kKeptImages; i < holders.size(); ++i) {
    TRY(run_tool({"docker", "rm", "--volumes", holders[i]}));
    ignore_error(
        run_tool({"docker", "rmi",
                  fmt::format("sluice.invalid/{}:{}", name, holders[i].substr(holders[i].rfind('-') + 1))}),
        "another container may still use it");
  }
  return tag;
}

std::vector<std::string> compose_program() {
  if (run_tool({"docker", "compose", "version"})) return {"docker", "compose"};
  return {"docker-compose"};
}

std::vector<std::string> in_directory(const std::string& directory, std::vector<std::string> argv) {
  argv.insert(argv.begin(), {"env", "--chdir=" + directory, "PWD=" + directory});  // Compose files use ${PWD}
  return argv;
}

}  // namespace sluice::host
