#include "server/cli/backup_support.h"

#include <unistd.h>

#include <CLI/CLI.hpp>
#include <boost/json.hpp>
#include <csignal>

#include "backup/archive/heartbeat.h"
#include "backup/archive/unknown_objects.h"
#include "backup/restore/selection.h"
#include "backup/store/location.h"
#include "base/timestamp.h"
#include "net/url/url.h"
#include "server/cli/progress_bar.h"
#include "server/process/app_runner.h"

namespace sluice::server {
namespace {

constexpr int kCommandAttempts = 7;  ///< about six seconds of backoff
constexpr int kSignalPollMs = 10;

}  // namespace

Result<std::unique_ptr<InterruptibleStore>> InterruptibleStore::open(const std::string& url,
                                                                     const std::string& key_file) {
  TRY_ASSIGN(const backup::Location location, backup::Location::parse(url));
  TRY_ASSIGN(const backup::Keys keys, backup::read_key_file(key_file));
  TRY_ASSIGN(Signals signals, Signals::create());
  std::unique_ptr<InterruptibleStore> opened(new InterruptibleStore);
  for (backup::Location above = location;;) {
    TRY_ASSIGN(auto store, backup::open_store(above, kCommandAttempts, keys));
    std::string below = location.path.substr(above.path.size());
    if (below.starts_with('/')) below.erase(0, 1);
    opened->stores_.push_back({std::move(store), std::move(below)});
    const std::size_t slash = above.path.rfind('/');
    if (above.path.empty() || slash == 0) break;  // the root of a bucket, or a directory in /
    above.path.resize(slash == std::string::npos ? 0 : slash);
  }
  opened->watcher_ = std::thread([self = opened.get(), signals = std::move(signals)]() mutable {
    for (bool interrupted = false; !self->closing_;) {
      const auto received = signals.wait(kSignalPollMs);
      if (received.has_error()) return;
      if (!*received || (*received)->number == SIGCHLD) continue;
      if (std::exchange(interrupted, true))
        std::_Exit(kExitFailure);  // the command is waiting for something else
      for (const Root& one : self->stores_) one.store->cancel();
    }
  });
  return opened;
}

InterruptibleStore::~InterruptibleStore() {
  closing_ = true;
  if (watcher_.joinable()) watcher_.join();
}

Result<InterruptibleStore::Root> InterruptibleStore::find_root() const {
  for (Root root : stores_) {
    const auto children = root.store->list_directories("");
    // A directory whose parent is missing fails like an absent disk, but the URL may name an ordinary file.
    if (children.has_error() && backup::is_outage(children.error()) &&
        !root.store->url().starts_with("file:"))
      return children.error();
    if (backup::is_reserved_directory(root.path.substr(0, root.path.find('/')))) continue;  // it is a user's
    if (children.has_error() || std::ranges::none_of(*children, backup::is_reserved_directory)) continue;
    TRY_ASSIGN(root.inventory, backup::read_inventory(*root.store));
    root.has_own_objects = true;
    return root;
  }
  return stores_.front();
}

void warn_of_incomplete_copy(const InterruptibleStore::Root& root) {
  if (root.has_own_objects) return;
  print_error(fmt::format(
      "{} has databases from Sluice, but neither {} nor {}, so it has no ordinary files; if it is a "
      "copy, copy those directories too",
      root.store->url(), backup::kInternalDirectory, backup::kTreeDirectory));
}

backup::Inventory databases_below(const InterruptibleStore::Root& root) {
  const backup::Scope scope{{}, root.path};
  backup::Inventory databases;
  for (const auto& [name, head] : root.inventory)
    if (!name.empty() && scope.contains(name)) databases[scope.relative(name)] = head;
  return databases;
}

void add_key_option(CLI::App* command, std::string& key_file) {
  command->add_option("--backup-key-file", key_file, "the keys of an encrypted backup")
      ->envname("SLUICE_BACKUP_KEY_FILE")
      ->check([](const std::string& path) { return path.empty() ? "is empty" : ""; })
      ->type_name("FILE");
}

std::string check_timestamp(const std::string& text) {
  return parse_timestamp_ms(text) ? ""
                                  : "'" + text + "' is not a time with a zone, such as 2026-12-24T10:00:00Z";
}

Result<std::vector<std::string>> archives_in(backup::ObjectStore& store, const backup::Inventory& inventory) {
  if (inventory.contains("")) return std::vector<std::string>{""};
  const Error none = make_error(Errc::not_found, "there is no backup at " + store.url());
  const auto is_single = backup::is_archive(store, "");
  if (is_single.has_error()) return is_single.error().code == Errc::not_found ? none : is_single.error();
  if (*is_single) return std::vector<std::string>{""};
  TRY_ASSIGN(auto names, backup::find_databases(store, {inventory}));
  if (!names.empty()) return names;
  TRY(backup::refuse_unknown_objects(store, {}, [](const std::string&) { return false; }));
  return none;
}

Result<backup::Replayed> replay_with_progress(const backup::Archive& archive, backup::ReplayOptions options,
                                              backup::PageConsumer& consumer) {
  auto replayed = [&] {
    ProgressBar bar(archive.url().substr(archive.url().rfind('/') + 1));
    options.progress = [&bar](std::uint64_t done, std::uint64_t total) {
      bar.show({"reading", done, total});
      return Result<void>();
    };
    return backup::replay(archive, options, consumer);
  }();
  if (replayed.has_error()) return replayed;
  for (const Error& damage : replayed->damage)
    print_error(damage.message + "; other objects have replaced it");
  return replayed;
}

Result<ApiClient> primary_client(const NodeArguments& arguments) {
  TRY_ASSIGN(ApiClient client, make_client(arguments));
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(client.get("/v1/primary")));
  const boost::json::value primary = boost::json::parse(reply.body);
  if (primary.at("is_primary").as_bool()) return client;
  return client.with_url(std::string(primary.at("url").as_string()));
}

Result<std::vector<BackupOutcome>> post_backup_action(const ApiClient& client, const std::string& action,
                                                      const std::string& name, bool pin) {
  const std::string target =
      fmt::format("/v1/backup/{}?database={}&pin={:d}", action, net::percent_encode(name), pin);
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(client.post(target)));
  const boost::json::value body = boost::json::parse(reply.body);
  std::vector<BackupOutcome> outcomes;
  for (const boost::json::value& result : body.at("results").as_array()) {
    const auto field = [&result](std::string_view key) {
      const auto* value = result.as_object().if_contains(key);
      return value != nullptr ? std::string(value->as_string()) : std::string();
    };
    const bool is_excluded = result.as_object().contains("excluded");
    const bool is_deleted = !is_excluded && field("error").empty() && result.at("deleted").as_bool();
    outcomes.push_back(
        {field("url"), field("name"), field("timestamp"), is_deleted, is_excluded, field("error")});
  }
  return outcomes;
}

}  // namespace sluice::server
