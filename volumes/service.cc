#include "volumes/service.h"

#include <sys/file.h>
#include <sys/stat.h>

#include <filesystem>
#include <future>
#include <sstream>

#include "api/alerter.h"
#include "base/input_file.h"
#include "base/log.h"
#include "base/os.h"
#include "config/environment_file.h"
#include "host/compose_project.h"
#include "host/machine_status.h"
#include "net/http_server.h"
#include "net/json_text.h"
#include "process/app_runner.h"
#include "volumes/volume.h"

namespace sluice::volumes {
namespace {

namespace json = boost::json;
using Volumes = std::map<std::string, std::shared_ptr<ContainerVolume>>;

/// Long enough for a usual last upload, so that a script can start the container elsewhere at once.
constexpr auto kUnmountWait = std::chrono::seconds(10);
/// Each waiting mount needs a thread, and must not take that of another volume's request.
constexpr std::size_t kMaxRequests = 16'384;
constexpr auto kStopWait = std::chrono::seconds(60);

/// Thread-safe.
class VolumeService final : public net::HttpHandler {
 public:
  VolumeService(VolumeHost host, const AlertConfig& alerts)
      : host_(std::move(host)),
        alerter_(alerts, "the volumes on " + machine_hostname(), host_.directory + "/.reported-problems",
                 [this] { return observe(); }) {}

  /// Does not contact the bucket. A damaged volume affects no other. Starts the alerts.
  Result<void> load() EXCLUDES(mutex_);
  net::Route route(const net::ServerRequest& request) override;
  Volumes all() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return volumes_;
  }
  net::Route metrics_route() const;

 private:
  Result<json::object> call(const std::string& method, const std::string& name, const json::value& body,
                            const net::ServerRequest& request);
  Result<void> create(const std::string& name, const json::value& body) EXCLUDES(mutex_);
  Result<void> remove(const std::string& name, ContainerVolume& volume, bool everywhere) EXCLUDES(mutex_);
  json::object describe(const std::string& name, const ContainerVolume& volume) const;
  void note_versions(const host::Containers& project) const;
  std::string metrics() const;
  /// The problems that no volume's node can report.
  ClusterStatus own_status() const;
  Alerter::Observation observe() const;

  const VolumeHost host_;
  mutable Mutex mutex_{"VolumeService"};
  Volumes volumes_ GUARDED_BY(mutex_);
  Alerter alerter_;
};

Result<void> VolumeService::load() {
  TRY_ASSIGN(const auto entries, real_file_system().list(host_.directory));
  MutexLock lock(mutex_);
  for (const DirEntry& entry : entries) {
    if (!entry.is_directory || check_volume_name(entry.name).has_error()) continue;
    auto volume = ContainerVolume::load(host_, entry.name);
    if (volume.has_value()) volumes_[entry.name] = std::move(*volume);
    if (volume.has_error()) LOG_ERROR("{}", volume.error().message);
  }
  alerter_.start();
  return {};
}

ClusterStatus VolumeService::own_status() const {
  ClusterStatus status;
  status.instance = "sluice-volumes";
  status.problems = alerter_.problems();
  if (const Result<Config> config = host_.shared_config(); config.has_error())
    status.problems.push_back({ProblemKind::volume_service, Severity::error,
                               "no container can get a volume: " + config.error().message,
                               "correct that file"});
  for (const auto& [name, volume] : all())
    if (const std::optional<Error> failure = volume->start_failure())
      status.problems.push_back({ProblemKind::volume_service, Severity::error,
                                 "the volume " + name + " could not start: " + failure->message,
                                 "fix the cause and start its container again, or remove the volume"});
  return status;
}

// One heartbeat covers all volumes, also those that this service could not load.
Alerter::Observation VolumeService::observe() const {
  const Volumes volumes = all();
  std::set<std::string> names;
  for (const auto& [name, volume] : volumes) names.insert(name);
  for (const DirEntry& entry :
       value_or(real_file_system().list(host_.directory), {}, "the loaded volumes remain"))
    if (!entry.name.starts_with('.') && host::path_exists(host_.data_dir_of(entry.name)))
      names.insert(entry.name);
  Alerter::Observation seen;
  if (ClusterStatus own = own_status(); !own.problems.empty()) seen.instances.push_back(std::move(own));
  for (const std::string& name : names) {
    const bool is_loaded = volumes.contains(name);
    const Result<std::string> text = is_loaded ? volumes.at(name)->get("/v1/cluster")
                                               : make_error(Errc::corrupt, "its directory is damaged");
    host::LocalNode node;
    node.name = name;
    node.mountpoint = host_.mountpoint_of(name);
    node.is_volume = true;
    node.is_idle_volume = text.has_error() && is_loaded && volumes.at(name)->user_count() == 0;
    seen.instances.push_back(
        host::complete_status(node, text.has_value() ? parse_cluster_status(*text) : text.error()));
    for (Problem& problem : seen.instances.back().problems) problem.node = name;
  }
  return seen;
}

net::Route VolumeService::route(const net::ServerRequest& request) {
  if (request.path == std::vector<std::string>{"metrics"}) return metrics_route();
  if (request.path == std::vector<std::string>{"problems"}) {
    net::Route route;
    route.response.content_type = "application/json";
    route.response.body = cluster_json(own_status());
    return route;
  }
  const auto handle = [this](const net::ServerRequest& one) {
    const json::value body = net::parse_json(one.body);
    const std::string name = net::json_text(body, "/Name");
    const Result<json::object> result = call(one.path.empty() ? "" : one.path.back(), name, body, one);
    net::ServerResponse response;
    response.content_type = "application/vnd.docker.plugins.v1.2+json";
    if (result.has_value()) {
      response.body = json::serialize(*result);
      return response;
    }
    const std::string message =
        fmt::format("{}volume {}: {}", result.error().code == Errc::in_use ? "in use: " : "", name,
                    result.error().message);
    if (one.path != std::vector<std::string>{"VolumeDriver.Get"}) LOG_WARN("{}", message);
    response.status = 500;
    response.body = json::serialize(json::object{{"Err", clean_utf8(message)}});
    return response;
  };
  return {net::RouteKind::control, {}, handle};
}

Result<json::object> VolumeService::call(const std::string& method, const std::string& name,
                                         const json::value& body, const net::ServerRequest& request) {
  const json::object done{{"Err", ""}};
  if (method == "Plugin.Activate") return json::object{{"Implements", json::array{"VolumeDriver"}}};
  // With the scope "global", Docker would forget which containers use a volume.
  if (method == "VolumeDriver.Capabilities")
    return json::object{{"Capabilities", json::object{{"Scope", "local"}}}};
  if (method == "VolumeDriver.Create") {
    TRY(create(name, body));
    return done;
  }
  const Volumes volumes = all();
  if (method == "VolumeDriver.List") {
    json::array list;
    for (const auto& [one, volume] : volumes) list.push_back(describe(one, *volume));
    return json::object{{"Volumes", std::move(list)}};
  }
  // Docker repeats an interrupted request without its body.
  if (name.empty())
    return make_error(Errc::unavailable, "the service has restarted during this request; try again");
  if (!volumes.contains(name)) {
    if (method == "VolumeDriver.Unmount" || method == "VolumeDriver.Remove") return done;
    return make_error(Errc::not_found, "no such volume");
  }
  ContainerVolume& volume = *volumes.at(name);
  const std::string user = net::json_text(body, "/ID");
  if (method == "VolumeDriver.Get") return json::object{{"Volume", describe(name, volume)}};
  if (method == "VolumeDriver.Mount" || method == "VolumeDriver.Path") {
    // Only sluice-csi sends this field.
    const auto repetition =
        net::json_text(body, "/Repetition") == "ignored" ? Repetition::ignored : Repetition::counts;
    if (method == "VolumeDriver.Mount") {
      auto containers =
          std::async(std::launch::async, host::list_project_containers, name);  // while the node starts
      TRY(volume.mount(user, repetition, request.cancelled));
      if (!user.starts_with(kProcessUser))
        note_versions(value_or(containers.get(), {}, "the next start notices a missed one"));
    }
    return json::object{{"Mountpoint", host_.engine_path_of(name)}};
  }
  if (method == "VolumeDriver.Unmount") {
    TRY(volume.unmount(user));
    if (!volume.stays_here() && !volume.await_settled(deadline_in(kUnmountWait)))
      LOG_WARN("{}: not handed back yet: {}", name, volume.describe());
    return done;
  }
  if (method != "VolumeDriver.Remove") return make_error(Errc::unsupported, "there is no request " + method);
  TRY(remove(name, volume, true));
  return done;
}

// All volumes of the project get their point now. One that is not in use gets it at its own next mount.
void VolumeService::note_versions(const host::Containers& project) const {
  for (const auto& [name, volume] : all()) {
    const auto uses_it = [wanted = name](const host::Container& one) { return one.volumes.contains(wanted); };
    if (volume->user_count() == 0 || std::ranges::none_of(project, uses_it)) continue;
    const Result<void> noted = host::note_project_start(project, name, volume->client());
    if (noted.has_error() && noted.error().code != Errc::unavailable)
      LOG_WARN("{}: `sluice undo update` may not know this version: {}", name, noted.error().message);
  }
}

// The option `id` tells a Kubernetes claim from an earlier one with its name.
Result<void> VolumeService::create(const std::string& name, const json::value& body) {
  Settings options;
  if (const json::value* given = body.is_object() ? body.get_object().if_contains("Opts") : nullptr;
      given != nullptr && given->is_object())
    for (const auto& option : given->get_object()) options[option.key()] = net::json_text(option.value(), "");
  if (const Volumes volumes = all(); volumes.contains(name)) {
    ContainerVolume& existing = *volumes.at(name);
    if (options.empty() || options == existing.options()) return {};
    const auto id_of = [](const Settings& all) { return all.contains("id") ? all.at("id") : ""; };
    if (id_of(options) == id_of(existing.options()))
      return make_error(Errc::exists, "it exists with other options");
    TRY(remove(name, existing, false));
  }
  MutexLock lock(mutex_);
  if (volumes_.contains(name)) return {};
  if (check_volume_name(name).has_value() && host::path_exists(host_.data_dir_of(name)))
    return make_error(Errc::corrupt, host_.directory_of(name) + " is damaged; move it away first");
  TRY_ASSIGN(auto volume, ContainerVolume::create(host_, name, options));
  volumes_[name] = std::move(volume);
  return {};
}

Result<void> VolumeService::remove(const std::string& name, ContainerVolume& volume, bool everywhere) {
  TRY(volume.remove(everywhere));
  MutexLock lock(mutex_);
  volumes_.erase(name);  // the caller keeps it alive
  return {};
}

json::object VolumeService::describe(const std::string& name, const ContainerVolume& volume) const {
  return {{"Name", name},
          {"Mountpoint", host_.engine_path_of(name)},
          {"Status", json::object{{"state", clean_utf8(volume.describe())}, {"users", volume.user_count()}}}};
}

net::Route VolumeService::metrics_route() const {
  return {net::RouteKind::slow, {}, [this](const net::ServerRequest&) {
            net::ServerResponse response;
            response.content_type = "text/plain; version=0.0.4";
            response.body = metrics();
            return response;
          }};
}

// The nodes' metrics, each with the label `volume`. The text format wants a family's samples in one group.
std::string VolumeService::metrics() const {
  const std::string kUp =
      "# HELP sluice_volume_up 1 if the node of a volume that is in use answers.\n# TYPE sluice_volume_up "
      "gauge\n";
  std::map<std::string, std::string> families;  // the samples, by the comments above them
  for (const auto& [name, volume] : all()) {
    const Result<std::string> text = volume->get("/metrics");
    if (text.has_value() || volume->user_count() != 0)
      families[kUp] += fmt::format("sluice_volume_up{{volume=\"{}\"}} {:d}\n", name, text.has_value());
    std::istringstream lines(value_or(text, "", "sluice_volume_up reports it"));
    std::string comments;
    for (std::string line; std::getline(lines, line);) {
      if (line.starts_with("# HELP")) comments.clear();
      if (line.starts_with('#')) comments += line + "\n";
      const std::size_t end = line.find_first_of("{ ");
      if (line.starts_with('#') || end == std::string::npos) continue;
      const bool has_labels = line[end] == '{';
      families[comments] +=
          line.replace(end, 1, fmt::format("{{volume=\"{}\"{}", name, has_labels ? "," : "} ")) + "\n";
    }
  }
  std::string out;
  for (const auto& [comments, samples] : families) out += comments + samples;
  return out;
}

/// For the TCP port, on which anybody may ask.
class MetricsOnly final : public net::HttpHandler {
 public:
  explicit MetricsOnly(const VolumeService& service) : service_(service) {}
  net::Route route(const net::ServerRequest& request) override {
    if (request.path == std::vector<std::string>{"metrics"}) return service_.metrics_route();
    return {net::RouteKind::reply, net::error_response(404, "not found", "this port has only /metrics")};
  }

 private:
  const VolumeService& service_;
};

}  // namespace

Result<void> serve_volumes(const VolumeServiceOptions& options) {
  const ServiceManager manager;
  TRY_ASSIGN(Signals signals, Signals::create());
  refuse_input_from_pipes();
  VolumeHost host = options.host;
  host.config_file = std::filesystem::absolute(host.config_file);
  TRY_ASSIGN(const Config config, host.node_config("any", 1));
  init_logging({.json = config.log_json, .debug = config.debug});
  TRY(use_credentials_file(config.backup.credentials_file));
  TRY(real_file_system().make_directories(host.directory));
  TRY_ASSIGN(host.directory, canonical_path(host.directory));
  UniqueFd lock(::open(host.directory.c_str(), O_RDONLY | O_CLOEXEC));
  if (::flock(lock.get(), LOCK_EX | LOCK_NB) != 0)
    return make_error(Errc::in_use, "another `sluice volumes serve` uses " + host.directory);
  // A container can put a set-user-ID program into its volume, and the data directory has it too.
  if (::fchmod(lock.release(), 0700) != 0) return errno_error("chmod " + host.directory, errno);

  // These objects last until the process exits, because requests and volumes may be blocked on the bucket.
  const auto listen = [](net::HttpServerOptions where, net::HttpHandler* handler) -> Result<void> {
    TRY_ASSIGN(auto server, net::HttpServer::bind(std::move(where)));
    server.release()->serve(*handler);
    return {};
  };
  auto* const service = new VolumeService(host, config.alerts);
  TRY(service->load());
  if (!options.metrics_address.empty()) {
    net::HttpServerOptions port;
    TRY_ASSIGN(port.listen, net::parse_host_port(options.metrics_address));
    TRY(listen(port, new MetricsOnly(*service)));
  }
  net::HttpServerOptions socket;
  socket.unix_socket = options.socket;
  socket.max_connections = socket.control_threads = kMaxRequests;
  TRY(real_file_system().make_directories(parent_directory(options.socket)));
  TRY(listen(socket, service));
  ::unlink(host.service_link().c_str());
  if (::symlink(std::filesystem::absolute(options.socket).c_str(), host.service_link().c_str()) != 0)
    return errno_error("create " + host.service_link(), errno);
  LOG_INFO("serving {} volume(s) at {}", service->all().size(), options.socket);
  manager.notify("READY=1");

  for (int number = 0; !is_stop(number);) {
    TRY_ASSIGN(const auto received, signals.wait(-1));
    number = received ? received->number : 0;
  }
  const MonotonicTime deadline = deadline_in(kStopWait);
  for (const auto& [name, volume] : service->all())
    if (options.stops_volumes)
      ignore_error(volume->unmount(std::nullopt), "the next service drops the users");
  for (const auto& [name, volume] : service->all())
    if (!volume->await_settled(deadline)) LOG_WARN("{}: not handed back yet: {}", name, volume->describe());
  return {};
}

}  // namespace sluice::volumes
