// `sluice status`.
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <limits>
#include <thread>

#include "cli/client_support.h"
#include "host/cluster_table.h"
#include "host/files.h"
#include "host/instance.h"
#include "host/local_node.h"
#include "host/volume_uses.h"
#include "process/table.h"
#include "server/status/status_table.h"

namespace sluice::cli {
namespace {

struct StatusArguments : NodeArguments {
  bool as_json = false;
  bool all = false;
  bool watch = false;
};

std::string remedy_for(const host::LocalNode& node) {
  if (node.name.empty()) return {};
  if (node.is_volume) return "`journalctl -u sluice-volumes` has its log";
  return fmt::format(
      "`sluice protect {}` starts it, also after an interruption; `journalctl -u {}` has its log", node.name,
      host::Instance{node.name}.unit());
}

Problem config_problem(const host::LocalNode& node) {
  return {Severity::error, "the node could not start again: " + node.config_error, "correct that file", "",
          node.name};
}

/// One row for each node on this machine, and their problems.
std::string instances_text(const std::vector<host::LocalNode>& nodes) {
  Table table({"INSTANCE", "DIRECTORY", "APPLICATION", "DATA", "RESTORABLE FROM"});
  std::vector<Problem> problems;
  for (const host::LocalNode& node : nodes) {
    NodeArguments chosen;
    (node.name.empty() ? chosen.url : chosen.instance) = node.name.empty() ? node.url : node.name;
    const std::string name = chosen.url + chosen.instance;
    for (Problem& problem : host::volume_problems(node)) problems.push_back(std::move(problem));
    if (node.is_idle_volume) {
      table.row({name, node.mountpoint, "not in use here", "-", "-"});
      continue;
    }
    const Result<ApiClient> client = host::make_client(chosen);
    const Result<ClusterStatus> cluster =
        client.has_value() ? host::get_cluster_status(*client) : client.error();
    if (cluster.has_error()) {
      table.row({name, node.mountpoint, "-", "-", "-"});
      problems.push_back({Severity::error, "the node gives no status: " + cluster.error().message,
                          remedy_for(node), "", name});
      continue;
    }
    const std::string& application = cluster->nodes.front().application;
    const std::int64_t from_ms = cluster->backups.empty() ? 0 : cluster->backups.front().restorable_from_ms;
    table.row({name, printable(node.mountpoint), application.empty() ? "-" : printable(application),
               host::data_summary(*cluster), from_ms != 0 ? format_utc(from_ms) : "-"});
    if (!node.config_error.empty()) problems.push_back(config_problem(node));
    for (const Problem& problem : cluster->problems) {
      problems.push_back(problem);
      problems.back().node =
          cluster->nodes.size() == 1 || problem.node.empty() ? name : name + " on " + problem.node;
    }
  }
  return host::problem_lines(problems) + "\n" + table.render() + "\n`sluice status INSTANCE` shows more.\n";
}

Result<std::string> status_text(const StatusArguments& a) {
  const auto chosen = host::find_local_node(a.url, a.instance);
  const bool is_ambiguous = chosen.has_error() && chosen.error().code == Errc::invalid_argument;
  if (is_ambiguous && !a.as_json) return instances_text(host::local_nodes());
  if (chosen.has_value() && *chosen && (*chosen)->is_idle_volume && a.url.empty() && !a.as_json)
    return instances_text({**chosen});
  if (chosen.has_value() && !*chosen && a.url.empty() && host::path_exists(host::kVolumeDirectory))
    return make_error(Errc::not_found, "no container on this machine has used a volume of Sluice yet");
  TRY_ASSIGN(const ApiClient client, host::make_client(a));
  const host::LocalNode local =
      a.url.empty() && chosen.has_value() ? chosen->value_or(host::LocalNode()) : host::LocalNode();
  auto reply = expect_ok(client.get("/v1/status"));
  if (reply.has_error() && !local.name.empty())
    reply = make_error(reply.error().code, reply.error().message + ". " + remedy_for(local));
  TRY_ASSIGN(const net::HttpResponse node, std::move(reply));
  if (a.as_json) return node.body;
  TRY_ASSIGN(const std::string details,
             a.all ? server::status_table(node.body, std::numeric_limits<std::size_t>::max())
                   : server::status_table(node.body));
  // A node that has not been upgraded yet may lack the overview.
  Result<ClusterStatus> cluster = host::get_cluster_status(client);
  if (cluster.has_value() && !local.config_error.empty())
    cluster->problems.insert(cluster->problems.begin(), config_problem(local));
  for (const Problem& problem : cluster.has_value() ? host::volume_problems(local) : std::vector<Problem>())
    cluster->problems.insert(cluster->problems.begin(), problem);
  const std::string overview =
      cluster.has_value()
          ? host::cluster_table(*cluster)
          : "WARNING  no problems can be listed: " + printable(cluster.error().message) + "\n";
  return overview + "\nTHIS NODE\n" + details;
}

// Continues while the node is unreachable, so that an operator can watch a restart.
Result<void> watch_status(const StatusArguments& a) {
  constexpr const char* kClearScreen = "\x1b[H\x1b[2J";
  const char* const separator = a.as_json ? "" : ::isatty(STDOUT_FILENO) == 1 ? kClearScreen : "\n";
  for (;;) {
    const Result<std::string> text = status_text(a);
    if (text.has_error() && text.error().code != Errc::unavailable) return text.error();
    std::fputs(separator, stdout);
    if (!a.as_json) print_line(format_utc(system_clock().wall_ms()));
    if (text.has_value()) std::fputs(text->c_str(), stdout);
    if (std::fflush(stdout) != 0) return errno_error("write the status", errno);
    if (text.has_error()) print_error(text.error().message);
    std::this_thread::sleep_for(std::chrono::seconds(2));
  }
}

Result<void> print_status(const StatusArguments& a) {
  if (a.watch) return watch_status(a);
  TRY_ASSIGN(const std::string text, status_text(a));
  std::fputs(text.c_str(), stdout);
  return {};
}

}  // namespace

void add_status_command(CLI::App& app, Command& selected) {
  auto* status =
      app.add_subcommand("status", "Show the problems, the data, the application and what can be restored");
  auto arguments = with_node_options<StatusArguments>(status);
  add_instance_argument(status, *arguments);
  status->add_flag("--watch", arguments->watch, "repeat every two seconds");
  status->add_flag("--all", arguments->all, "list every database instead of the ten that changed last");
  status->add_flag("--json", arguments->as_json, "print this node's full status as JSON");
  on_selected(status, arguments, selected, print_status);
}

}  // namespace sluice::cli
