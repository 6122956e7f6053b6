#include <CLI/CLI.hpp>

#include "cli/client_support.h"
#include "host/application.h"

namespace sluice::cli {
namespace {

Result<void> control_application(const NodeArguments& arguments, const std::string& action) {
  TRY_ASSIGN(const ApiClient client, host::make_client(arguments));
  TRY_ASSIGN(const host::ApplicationNodes nodes, host::find_application_nodes(client));
  if (nodes.empty())
    return make_error(Errc::unsupported,
                      "Sluice does not run an application here; stop and start it yourself");
  if (action == "restart" && nodes.back().state == "restoring")
    return make_error(Errc::busy, "the application is stopped for a restore; see `sluice status`");
  if (action == "stop") TRY(host::stop_application(nodes, host::StopReason::command));
  if (action == "start") TRY(host::start_application(nodes));
  if (action == "restart") TRY(host::restart_application(nodes));
  if (!nodes.back().is_primary && std::ranges::count(nodes, "running", &host::ApplicationNode::state) == 0)
    return make_error(Errc::unavailable,
                      "no primary has answered; see `sluice status`, and repeat the command");
  print_line(action == "stop" ? "the application is stopped until `sluice app start`"
                              : "the application is running");
  return {};
}

}  // namespace

void add_application_commands(CLI::App& app, Command& selected) {
  auto* group = app.add_subcommand("app", "Stop, start or restart the application on all nodes");
  group->require_subcommand(1);
  for (const auto& [action, help] :
       {std::pair{"stop", "Stop the application until `sluice app start`, even across reboots"},
        std::pair{"start", "Start the application, and wait until it runs"},
        std::pair{"restart", "Restart the application, on one node after the other"}}) {
    auto* command = group->add_subcommand(action, help);
    const auto arguments = with_node_options<NodeArguments>(command);
    add_instance_argument(command, *arguments);
    on_selected(command, arguments, selected, [name = std::string(action)](const NodeArguments& a) {
      return control_application(a, name);
    });
  }
}

}  // namespace sluice::cli
