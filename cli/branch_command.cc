// `sluice db branch`: an independent copy of a live or past database.
#include <CLI/CLI.hpp>
#include <boost/json.hpp>

#include "cli/backup_support.h"
#include "net/url/url.h"

namespace sluice::cli {
namespace {

struct BranchArguments : NodeArguments {
  std::string source;
  std::string name;
  std::string timestamp;
};

Result<void> run_branch(const BranchArguments& a) {
  TRY_ASSIGN(const ApiClient primary, host::primary_client(a));
  const std::string target =
      fmt::format("/v1/databases/{}/branch?name={}&timestamp={}", net::percent_encode(a.source),
                  net::percent_encode(a.name), net::percent_encode(a.timestamp));
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(primary.post(target)));
  print_line(fmt::format("created {} from {} as of {}", a.name, a.source,
                         std::string(boost::json::parse(reply.body).at("timestamp").as_string())));
  return {};
}

}  // namespace

void add_branch_command(CLI::App& db, Command& selected) {
  auto* command = db.add_subcommand("branch", "Make an independent copy of a database on every node");
  const auto a = std::make_shared<BranchArguments>();
  command->add_option("SOURCE", a->source, "the database to copy, relative to the mount")->required();
  command->add_option("NAME", a->name, "the new database; its directory must exist")->required();
  add_timestamp_option(command, a->timestamp, "copy the backup's last state up to this time");
  add_node_options(command, *a);
  on_selected(command, a, selected, run_branch);
}

}  // namespace sluice::cli
