#include "host/machine_status.h"

#include <future>

#include "api/missing_changes.h"
#include "base/command_text.h"
#include "base/os.h"
#include "host/instance.h"
#include "host/volume_uses.h"

namespace sluice::host {
namespace {

/// A node's probe takes up to ten seconds.
constexpr int kAnswerLimitMs = 20'000;

std::string remedy_for_silence(const LocalNode& node) {
  if (node.name.empty()) return "start it, or read its log";
  if (node.is_volume) return "`journalctl -u sluice-volumes` has its log";
  return fmt::format("{} starts it, also after an interruption; {} has its log",
                     cited_command("sluice protect {}", node.name),
                     cited_command("journalctl -u {}", Instance{node.name}.unit()));
}

/// What a volume's node cannot report, because it is not running or does not see the containers.
void add_volume_problems(const LocalNode& volume, std::vector<Problem>& problems) {
  VolumeUses uses = find_volume_uses(volume.mountpoint);
  if (volume.is_idle_volume) uses.lost.merge(uses.working);
  if (!uses.lost.empty())
    problems.push_back(
        {ProblemKind::mount, Severity::error,
         fmt::format("these containers have lost the volume: {}", fmt::join(uses.lost, " ")),
         "restart them, as with `docker restart`; `journalctl -u sluice-volumes` has the cause"});
  if (!volume.is_idle_volume) return;
  const std::string data_dir = parent_directory(volume.mountpoint) + "/data";
  if (const auto missing = find_missing_changes(data_dir)) problems.push_back(*missing);
  if (path_exists(data_dir + kActiveVolumeFile))
    problems.push_back({ProblemKind::no_status, Severity::error,
                        "its node has ended, and may not have uploaded its last changes",
                        "the service starts it again; " + remedy_for_silence(volume)});
}

}  // namespace

ClusterStatus complete_status(const LocalNode& node, Result<ClusterStatus> answer) {
  std::vector<Problem> problems;
  if (node.is_volume) add_volume_problems(node, problems);
  if (!node.config_error.empty())
    problems.push_back({ProblemKind::configuration, Severity::error,
                        "the node could not start again: " + node.config_error, "correct that file"});
  if (answer.has_error() && !node.is_idle_volume)
    problems.push_back({ProblemKind::no_status, Severity::error,
                        "the node gives no status: " + answer.error().message, remedy_for_silence(node)});
  for (Problem& problem : problems) problem.node = node.name;
  ClusterStatus status = value_or(std::move(answer), {}, "it is among the problems");
  status.problems.insert(status.problems.begin(), problems.begin(), problems.end());
  if (status.instance.empty()) status.instance = node.name.empty() ? node.url : node.name;
  if (status.directory.empty()) status.directory = node.mountpoint;
  return status;
}

Result<ClusterStatus> ask_for_status(const NodeArguments& arguments) {
  TRY_ASSIGN(const ApiClient client, make_client(arguments));
  ApiClientOptions options = client.options();
  options.answer_timeout_ms = kAnswerLimitMs;
  return get_cluster_status(ApiClient(options));
}

std::vector<ClusterStatus> machine_status() {
  const auto status_of = [](const LocalNode& node) {
    NodeArguments chosen;
    (node.name.empty() ? chosen.url : chosen.instance) = node.name.empty() ? node.url : node.name;
    return complete_status(node, ask_for_status(chosen));
  };
  std::vector<std::future<ClusterStatus>> pending;  // so that a node that hangs delays no other
  for (const LocalNode& node : local_nodes())
    pending.push_back(std::async(std::launch::async, status_of, node));
  std::vector<ClusterStatus> all = volume_service_status();
  for (auto& one : pending) all.push_back(one.get());
  return all;
}

std::vector<ClusterStatus> volume_service_status() {
  const std::string socket = kVolumeDirectory + kVolumeServiceLink;
  if (!path_exists(socket)) return {};
  const auto answer =
      expect_ok(ApiClient({.url = "unix:" + socket, .credentials = {}, .answer_timeout_ms = kAnswerLimitMs})
                    .get("/problems"));
  ClusterStatus status;
  status.instance = "sluice-volumes";
  if (answer.has_error())
    status.problems.push_back({ProblemKind::volume_service, Severity::error,
                               "the volumes' service does not answer, so no container can get a volume",
                               "run `systemctl restart sluice-volumes`"});
  if (answer.has_value()) {
    const Result<ClusterStatus> own = parse_cluster_status(answer->body);
    if (own.has_value()) status.problems = own->problems;
  }
  return status.problems.empty() ? std::vector<ClusterStatus>() : std::vector{status};
}

}  // namespace sluice::host
