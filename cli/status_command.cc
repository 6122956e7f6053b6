// `sluice status`.
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <limits>
#include <thread>

#include "api/protection.h"
#include "cli/certificate_files.h"
#include "cli/client_support.h"
#include "host/cluster_table.h"
#include "host/instance.h"
#include "host/machine_status.h"
#include "net/json_text.h"
#include "process/table.h"
#include "server/access/access_control.h"
#include "server/page/status_page.h"
#include "server/status/status_table.h"

namespace sluice::cli {
namespace {

class MachinePage final : public net::HttpHandler {
 public:
  MachinePage(std::string token, std::function<std::vector<ClusterStatus>()> statuses)
      : token_(std::move(token)), statuses_(std::move(statuses)) {}

  net::Route route(const net::ServerRequest& request) override {
    using Path = std::vector<std::string>;
    const Path& path = request.path;
    if (path.empty() || path == Path{"status.css"} || path == Path{"status.js"})
      return {.response = server::page_file(path), .is_trusted = false};  // these files hold no data
    if (path != Path{"v1", "machine"} ||
        !server::equal_constant_time(request.authorization, "Bearer " + token_))
      return {.response = net::error_response(403, "forbidden",
                                              "Open the link that `sluice status --page` has printed last."),
              .is_trusted = false};
    return {net::RouteKind::remote, {}, [this](const net::ServerRequest&) {
              net::ServerResponse response;
              const std::vector<ClusterStatus> statuses = statuses_();
              boost::json::array instances;
              for (const ClusterStatus& one : statuses)
                instances.push_back(net::parse_json(cluster_json(one)));
              response.body = boost::json::serialize(
                  boost::json::object{{"summary", describe_protection(statuses)}, {"instances", instances}});
              return response;
            }};
  }

 private:
  const std::string token_;
  const std::function<std::vector<ClusterStatus>()> statuses_;
};

/// Prints a link with a new token, and serves the status page on loopback to requests with that token
/// (decision 0056). Returns only if it cannot listen. `statuses` is called on other threads, and may block.
Result<void> serve_page(std::function<std::vector<ClusterStatus>()> statuses) {
  constexpr std::uint16_t kUsualPort = 20200;  // so that a tunnel can stay in a user's SSH configuration
  TRY_ASSIGN(const std::string token, random_token());
  MachinePage page(token, std::move(statuses));
  net::HttpServerOptions options;
  options.listen = {"127.0.0.1", kUsualPort};
  auto bound = net::HttpServer::bind(options);
  options.listen.port = 0;
  TRY_ASSIGN(const auto http, bound.has_value() ? std::move(bound) : net::HttpServer::bind(options));
  http->serve(page);
  print_line(fmt::format("On your own computer, run:  ssh -N -L {0}:127.0.0.1:{0} {1}", http->port(),
                         machine_hostname()));
  print_line(fmt::format("Then open this link there:  http://127.0.0.1:{}/#{}", http->port(), token));
  print_line("The link works until you press Ctrl-C.");
  for (;;) ::pause();
}

struct StatusArguments : NodeArguments {
  bool as_json = false;
  bool all = false;
  bool watch = false;
  bool check = false;
  bool page = false;
};

/// The node that the arguments name, or else all of this machine.
std::vector<ClusterStatus> chosen_statuses(const StatusArguments& a) {
  const auto local = host::find_local_node(a.url, a.instance);
  const bool is_ambiguous = local.has_error() && local.error().code == Errc::invalid_argument;
  // A check must not depend on the working directory.
  const bool wants_all =
      a.url.empty() && a.instance.empty() && (a.check || a.page) && host::local_nodes().size() > 1;
  const bool has_unused_driver = local.has_value() && !*local && a.url.empty() &&
                                 host::path_exists(host::kVolumeDirectory + host::kVolumeServiceLink);
  if (is_ambiguous || wants_all || has_unused_driver) return host::machine_status();
  const host::LocalNode node =
      a.url.empty() && local.has_value() ? local->value_or(host::LocalNode()) : host::LocalNode();
  std::vector<ClusterStatus> statuses{host::complete_status(node, host::ask_for_status(a))};
  if (node.is_volume || (a.url.empty() && a.instance.empty()))
    for (ClusterStatus& service : host::volume_service_status())
      std::ranges::move(service.problems, std::back_inserter(statuses.front().problems));
  return statuses;
}

std::string verdict_lines(const std::vector<ClusterStatus>& statuses) {
  return describe_protection(statuses) + "\n" + problem_lines(all_problems(statuses));
}

bool is_silent(const ClusterStatus& status) {
  return status.nodes.empty() &&
         std::ranges::count(status.problems, ProblemKind::no_status, &Problem::kind) != 0;
}

/// One row for each instance.
std::string instances_table(const std::vector<ClusterStatus>& statuses) {
  Table table({"INSTANCE", "DIRECTORY", "APPLICATION", "DATA", "RESTORABLE FROM"});
  for (const ClusterStatus& one : statuses) {
    if (one.directory.empty()) continue;  // the volumes' service
    const std::string application = !one.nodes.empty() ? one.nodes.front().application
                                    : is_silent(one)   ? ""
                                                       : "not in use here";
    const std::int64_t from_ms = one.backups.empty() ? 0 : one.backups.front().restorable_from_ms;
    table.row({one.instance, printable(one.directory), application.empty() ? "-" : printable(application),
               one.nodes.empty() ? "-" : host::data_summary(one), from_ms != 0 ? format_utc(from_ms) : "-"});
  }
  return table.render();
}

Result<std::string> status_text(const StatusArguments& a) {
  const auto node_json = [&a]() -> Result<std::string> {
    TRY_ASSIGN(const ApiClient client, host::make_client(a));
    TRY_ASSIGN(net::HttpResponse reply, expect_ok(client.get("/v1/status")));
    return std::move(reply.body);
  };
  if (a.as_json) return node_json();
  const std::vector<ClusterStatus> statuses = chosen_statuses(a);
  if (statuses.size() != 1 || (statuses.front().nodes.empty() && !is_silent(statuses.front())))
    return verdict_lines(statuses) + "\n" + instances_table(statuses) +
           "\n`sluice status INSTANCE` shows more, and `sluice status --page` gives a link for a browser.\n";
  const ClusterStatus& status = statuses.front();
  Result<std::string> json = node_json();
  if (json.has_error() && !status.directory.empty()) std::fputs(verdict_lines(statuses).c_str(), stdout);
  TRY(json);
  TRY_ASSIGN(const std::string details,
             a.all ? server::status_table(*json, std::numeric_limits<std::size_t>::max())
                   : server::status_table(*json));
  return verdict_lines(statuses) + "\n" + (status.nodes.empty() ? "" : host::cluster_table(status)) +
         "\nTHIS NODE\n" + details + "\n`sluice status --page` gives a link for a browser.\n";
}

/// Returns the exit status of a monitoring plugin: 0 is OK, 1 is WARNING, and 2 is CRITICAL.
int check_status(const StatusArguments& a) {
  // A handoff or a restart is over by then, and most monitoring systems wait for ten seconds.
  const MonotonicTime deadline = deadline_in(std::chrono::seconds(7));
  std::vector<ClusterStatus> statuses = chosen_statuses(a);
  for (; !all_problems(statuses).empty() && monotonic_now() < deadline; statuses = chosen_statuses(a))
    std::this_thread::sleep_for(std::chrono::milliseconds(500));
  std::fputs(verdict_lines(statuses).c_str(), stdout);
  const std::vector<Problem> problems = all_problems(statuses);
  return problems.empty() ? 0 : problems.front().severity == Severity::warning ? 1 : 2;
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

Result<int> print_status(const StatusArguments& a) {
  if (a.check) return check_status(a);
  if (a.page) TRY(serve_page([&a] { return chosen_statuses(a); }));
  if (a.watch) TRY(watch_status(a));
  TRY_ASSIGN(const std::string text, status_text(a));
  std::fputs(text.c_str(), stdout);
  return kExitOk;
}

}  // namespace

void add_status_command(CLI::App& app, Command& selected) {
  auto* status = app.add_subcommand(
      "status", "Show whether the data is protected, any problems, and what can be restored");
  auto arguments = with_node_options<StatusArguments>(status);
  add_instance_argument(status, *arguments);
  CLI::Option* const watch = status->add_flag("--watch", arguments->watch, "repeat every two seconds");
  status->add_flag("--all", arguments->all, "list every database instead of the ten that changed last");
  CLI::Option* const json =
      status->add_flag("--json", arguments->as_json, "print this node's full status as JSON");
  CLI::Option* const check =
      status
          ->add_flag("--check", arguments->check,
                     "print only the problems, and exit with 1 for a warning or 2 for an error")
          ->excludes(watch, json);
  status->add_flag("--page", arguments->page, "print a link to the status page, and serve that until Ctrl-C")
      ->excludes(watch, json, check);
  on_selected(status, arguments, selected, print_status);
}

}  // namespace sluice::cli
