// `sluice status`.
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <limits>
#include <thread>

#include "server/cli/client_support.h"
#include "server/overview/cluster_table.h"
#include "server/status/status_table.h"

namespace sluice::server {
namespace {

struct StatusArguments : NodeArguments {
  bool as_json = false;
  bool all = false;
  bool watch = false;
};

Result<std::string> status_text(const StatusArguments& a) {
  TRY_ASSIGN(const ApiClient client, make_client(a));
  TRY_ASSIGN(const net::HttpResponse node, expect_ok(client.get("/v1/status")));
  if (a.as_json) return node.body;
  TRY_ASSIGN(const std::string details, a.all
                                            ? status_table(node.body, std::numeric_limits<std::size_t>::max())
                                            : status_table(node.body));
  // A node that has not been upgraded yet may lack the overview.
  const auto reply = expect_ok(client.get("/v1/cluster"));
  const Result<ClusterStatus> cluster = reply.has_value() ? parse_cluster_status(reply->body) : reply.error();
  const std::string overview =
      cluster.has_value()
          ? cluster_table(*cluster)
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
  auto* status = app.add_subcommand(
      "status", "Show the cluster's problems, nodes and backups, and this node's databases");
  auto arguments = with_node_options<StatusArguments>(status);
  status->add_flag("--watch", arguments->watch, "repeat every two seconds");
  status->add_flag("--all", arguments->all, "list every database instead of the ten that changed last");
  status->add_flag("--json", arguments->as_json, "print this node's full status as JSON");
  on_selected(status, arguments, selected, print_status);
}

}  // namespace sluice::server
