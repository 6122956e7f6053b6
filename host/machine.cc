#include "host/machine.h"

#include "backup/archive/archive.h"
#include "backup/archive/tree.h"
#include "backup/owner/owner_watch.h"
#include "backup/restore/later_commits.h"
#include "backup/restore/moment.h"
#include "base/command_text.h"
#include "base/mounts.h"
#include "config/environment_file.h"
#include "net/json_text.h"
#include "process/exit_code.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::host {
namespace {

Result<std::unique_ptr<backup::ObjectStore>> open_first_store(const Config& config) {
  TRY(use_credentials_file(config.backup.credentials_file));
  TRY_ASSIGN(const backup::Keys keys, backup::read_key_file(config.backup.key_file));
  return backup::open_store(config.backup.locations.front(), kCommandAttempts, keys);
}

}  // namespace

Result<std::unique_ptr<NodeApi>> LocalMachine::connect(const Instance& instance) {
  NodeArguments arguments;
  arguments.instance = instance.name;
  TRY_ASSIGN(ApiClient client, make_client(arguments));
  return connect_node(std::move(client));
}

Result<void> LocalMachine::announce(Step step, const Config& config) {
  if (step == Step::upload) print_line("uploading the present state");
  if (step == Step::stop_node && is_sluice_mount(config.mountpoint))
    print_line("stopping the application and the node");
  if (step == Step::stop_services && !config.services.empty())
    print_line(fmt::format("stopping {}", fmt::join(config.services, " and ")));
  if (step == Step::start_node)
    print_line(fmt::format("mounting {}; if that takes long, {} says why", config.mountpoint,
                           cited_command("sluice status {}", config.name)));
  if (step == Step::verify_backup)
    print_line("uploading and verifying the backup; this goes on if you interrupt the command");
  return {};
}

Result<bool> LocalMachine::has_backup(const Config& config) {
  TRY(use_credentials_file(config.backup.credentials_file));
  const backup::Location& location = config.backup.locations.front();
  TRY_ASSIGN(const auto store, backup::open_store(location, kCommandAttempts));
  const auto directories = store->list_directories("");
  if (directories.has_error() && location.bucket.empty() &&
      (directories.error().code == Errc::not_found || directories.error().code == Errc::unavailable))
    return false;  // check_network() reports it if the store cannot be created
  if (directories.has_error()) return with_context(location.url(), directories.error());
  return std::ranges::any_of(
      *directories, [](const std::string& name) { return name + "/" != backup::kInternalDirectory; });
}

Result<void> LocalMachine::check_owner_has_ended(const Config& config) {
  TRY_ASSIGN(const auto store, open_first_store(config));
  backup::OwnerWatch watch(*store, system_clock());
  const auto attempt = [&]() -> Result<void> {
    TRY_ASSIGN(const backup::Claim claim, backup::read_claim(*store));
    return watch.check_ended(claim);
  };
  return backup::await_decision(attempt, [has_said = false](const std::string& reason) mutable {
    if (!std::exchange(has_said, true)) print_line("waiting: " + reason);
    return true;
  });
}

Result<std::optional<std::int64_t>> LocalMachine::point_before_later_uploads(const Config& config) {
  TRY_ASSIGN(const auto store, open_first_store(config));
  TRY_ASSIGN(const auto history, backup::if_intact(backup::read_history(*store)));
  const backup::Moment last = history ? backup::Moment::latest(*history, {}) : backup::Moment();
  if (!history || last.is_latest()) return std::optional<std::int64_t>();
  backup::Tree tree;
  TRY_ASSIGN(const backup::Uploads uploads, backup::compare_uploads(*store, *history, {}, tree));
  return uploads == backup::Uploads::ahead ? std::optional(last.time_ms()) : std::nullopt;
}

Result<backup::Settings> LocalMachine::stored_settings(const Config& config) {
  TRY_ASSIGN(const auto store, open_first_store(config));
  backup::Tree tree;
  TRY(backup::read_tree(*store, backup::kLatestTree, tree));
  const auto settings = backup::read_settings(
      *store, storage::find_attribute(tree.entries[""].attributes, storage::kSettingsAttribute));
  if (settings.has_value() || !backup::is_object_damage(settings.error())) return settings;
  print_error("warning: the data will come without the application's settings: " + settings.error().message);
  return backup::Settings();
}

Result<std::string> LocalMachine::service_user_of(const std::string& url, const Config& config) {
  TRY_ASSIGN(Secrets secrets, Secrets::load(config.secrets));
  const ApiClient member({.url = url, .credentials = std::move(secrets.own), .answer_timeout_ms = 10'000});
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(member.get("/v1/application/user")));
  return net::json_text(net::parse_json(reply.body), "/user");
}

}  // namespace sluice::host
