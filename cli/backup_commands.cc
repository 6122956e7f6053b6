// `sluice backup` and `sluice backup point`.
#include <CLI/CLI.hpp>
#include <algorithm>
#include <boost/json.hpp>
#include <filesystem>
#include <iostream>

#include "backup/archive/named_points.h"
#include "backup/archive/pack_reader.h"
#include "backup/archive/tree.h"
#include "backup/maintenance/verification.h"
#include "backup/restore/checked_copy.h"
#include "backup/store/keys.h"
#include "base/command_text.h"
#include "base/parallel.h"
#include "base/timestamp.h"
#include "cli/backup_list.h"
#include "cli/client_support.h"
#include "config/config.h"
#include "host/cluster_table.h"
#include "host/restore/backup_source.h"
#include "host/volume_mount.h"
#include "net/json_text.h"
#include "process/table.h"
#include "server/maintenance/database_files.h"

namespace sluice::cli {
namespace {

struct BackupArguments : NodeArguments {
  std::string source;  ///< a backup URL, or a database of the node
  std::string key_file;
  std::string point;
  bool rotate = false;
  bool points = false;
  bool as_json = false;
  bool removes_expired = false;
  bool is_confirmed = false;
};

/// Restores the latest state without keeping it, and prints the outcomes. False if one has failed.
Result<bool> verify_latest(const host::InterruptibleStore& store) {
  TRY_ASSIGN(const auto root, store.find_root());
  backup::Tree tree;
  if (root.path.empty()) TRY(backup::read_tree(*store, backup::kLatestTree, tree, root.inventory));
  TRY_ASSIGN(const auto damaged,
             backup::find_damaged_files(
                 *store, tree, [](const backup::PackId&) { return true; }, [] { return false; }));
  const bool has_files = tree.damage || std::ranges::any_of(tree.entries, [](const auto& entry) {
                           return entry.second.is_file();
                         });
  const std::string files = (*store).url() + " (files)";
  if (tree.damage) print_line(files + ": FAILED: " + tree.damage->message);
  for (const auto& [digest, error] : damaged) print_line(files + ": FAILED: " + error.message);
  bool intact = !tree.damage && damaged.empty();
  if (has_files && intact) print_line(files + ": restores to " + format_utc(tree.origin.time_ms));
  const backup::Inventory inventory = host::databases_below(root);
  const auto names = host::archives_in(*store, inventory);
  if (names.has_error() && names.error().code == Errc::not_found && has_files) return intact;
  TRY(names);
  TRY_ASSIGN(const std::string tmp_dir, canonical_path(std::filesystem::temp_directory_path()));
  const backup::FileCheck check{tmp_dir, server::quick_check_in_child};
  bool is_from_sluice = false;
  for (const std::string& name : *names) {
    const backup::Archive archive(*store, name, inventory);
    backup::CheckedCopy copy(check);
    const auto replayed = host::replay_with_progress(archive, {}, copy);
    if (replayed.has_error() && replayed.error().code == Errc::not_found)
      continue;  // deleted, and just expired
    is_from_sluice = is_from_sluice || (replayed.has_value() && replayed->point.origin && !name.empty());
    const auto skipped =
        replayed.has_value() ? copy.check(replayed->point, [] { return false; }) : replayed.error();
    if (skipped.has_error() && backup::is_outage(skipped.error())) return skipped.error();
    intact = intact && skipped.has_value() && replayed->damage.empty();
    print_line(skipped.has_error()
                   ? fmt::format("{}: FAILED: {}", archive.url(), skipped.error().message)
                   : fmt::format("{}: {} {}, checksum {}{}{}", archive.url(),
                                 replayed->point.is_deletion() ? "deleted at" : "restores to",
                                 format_utc(replayed->point.timestamp_ms), to_hex(replayed->checksum.value()),
                                 skipped->empty() ? "" : "; ", *skipped));
  }
  if (is_from_sluice) TRY(host::warn_of_incomplete_copy(root));
  return intact;
}

/// The same for the earlier restore points. The primary has already reported those without a name that it has
/// found to be lost.
Result<bool> verify_points(backup::ObjectStore& store) {
  TRY_ASSIGN(backup::History history, backup::read_history(store));
  TRY_ASSIGN(
      const auto findings,
      backup::check_history(store, [&store] { return backup::read_history(store); }, std::nullopt, {}));
  bool intact = backup::mark_lost_points(history, findings, std::nullopt).empty() && history.damage.empty();
  if (!history.damage.empty()) print_line(store.url() + ": FAILED: " + history.damage);
  std::vector<backup::RestorePoint> lost = history.points;
  std::erase_if(lost, [&history](const backup::RestorePoint& point) { return !history.is_lost(point); });
  intact = intact && std::ranges::all_of(lost, &std::string::empty, &backup::RestorePoint::name);
  if (!lost.empty())
    print_line(fmt::format("{}: {}{}: {}", store.url(), intact ? "" : "FAILED: ",
                           backup::describe_lost_points(lost), findings.lost.begin()->second.second.message));
  else if (intact && !history.points.empty())
    print_line(fmt::format("{}: all {} restore point(s) are intact", store.url(), history.points.size()));
  TRY_ASSIGN(const auto copies, backup::list_named_points(store));
  for (const backup::NamedPoint& copy : copies) {
    const Result<void> checked = backup::check_copied_point(store, copy, {});
    if (checked.has_error())
      print_line(fmt::format("the named point {}: FAILED: {}", copy.name, checked.error().message));
    intact = intact && checked.has_value();
  }
  return intact;
}

Result<bool> verify_store(BackupArguments a) {
  TRY_ASSIGN(const host::BackupSource source, host::find_backup_source(a, a.source, a.key_file));
  TRY_ASSIGN(const auto store, host::InterruptibleStore::open(source));
  TRY_ASSIGN(const bool has_latest, verify_latest(*store));
  TRY_ASSIGN(const auto root, store->find_root());
  TRY_ASSIGN(const bool has_points,
             root.has_own_objects&& root.path.empty() ? verify_points(*root.store) : Result<bool>(true));
  return has_latest && has_points;
}

Result<void> add_point(BackupArguments a) {
  TRY_ASSIGN(const auto volume, host::mount_idle_volume(a, host::RunningContainers::allowed));
  TRY_ASSIGN(const ApiClient primary, host::primary_client(a));
  TRY_ASSIGN(const auto outcomes, host::post_backup_action(primary, "add-point", "", false, a.point));
  TRY(host::check_outcomes(outcomes));
  print_line(fmt::format("added the point {}; {} returns to it", a.point,
                         cited_command("{} {}", host::undo_command(a), a.point)));
  return {};
}

Result<void> shorten_retention(const ApiClient& primary, bool is_confirmed) {
  TRY_ASSIGN(const net::HttpResponse reply, expect_ok(primary.post("/v1/backup/shorten")));
  const boost::json::array results = boost::json::parse(reply.body).at("results").as_array();
  if (results.empty())
    return make_error(Errc::not_found, "no setting of the primary is shorter than the backup's retention");
  for (const boost::json::value& result : results) {
    const auto field = [&result](std::string_view key) { return std::string(result.at(key).as_string()); };
    const auto points = result.at("points").to_number<std::uint64_t>();
    print_line(points == 0 ? field("url") + ": no restore point goes now, but they will go sooner"
                           : fmt::format("{}: {} restore point(s) from {} to {} will go for good",
                                         field("url"), points, field("from"), field("to")));
  }
  if (!is_confirmed && host::ask_user("Continue?") != true)
    return make_error(Errc::cancelled, "nothing was changed; add --yes to shorten the retention");
  TRY(expect_ok(primary.post("/v1/backup/shorten?confirm=1")));
  print_line("the backup now has the retention of the primary's settings");
  return {};
}

Result<void> remove_point(const BackupArguments& a) {
  if (a.point.empty() && !a.removes_expired)
    return make_error(Errc::invalid_argument, "name a point, or add --expired");
  TRY_ASSIGN(const auto volume, host::mount_idle_volume(a, host::RunningContainers::allowed));
  TRY_ASSIGN(const ApiClient primary, host::primary_client(a));
  if (a.removes_expired) return shorten_retention(primary, a.is_confirmed);
  TRY(host::post_backup_action(primary, "remove-point", "", false, a.point));
  print_line("removed the point " + a.point);
  return {};
}

Result<bool> generate_backup_key(const BackupArguments& a) {
  TRY_ASSIGN(const std::uint64_t id,
             backup::generate_key(a.key_file, a.rotate ? backup::KeyFile::extend : backup::KeyFile::create));
  print_line(fmt::format("wrote the key {} to {}", to_hex(id), a.key_file));
  print_line(
      "Keep a copy of the file apart from the nodes and the store: no backup can be restored without it.");
  if (a.rotate)
    print_line("Put the file on every node, and then restart them or run `sluice upgrade` on each.");
  return true;
}

/// A node fails only the verification that finds a loss, because nothing can bring those points back.
void print_known_losses(const ApiClient& client) {
  boost::json::object status = value_or(host::get_status(client), {}, "the verification has its own result");
  if (!status["backups"].is_array()) return;
  for (const boost::json::value& store : status["backups"].get_array())
    if (const std::string lost = net::json_text(store, "/lost_points"); !lost.empty())
      print_error(fmt::format("warning: {} lacks restore points: {}", net::json_text(store, "/url"), lost));
}

Result<bool> run_on_primary(const BackupArguments& a, const std::string& action, const char* success) {
  // A server that has lost its backup has stepped down, and knows no primary.
  TRY_ASSIGN(const ApiClient own, host::make_client(a));
  TRY_ASSIGN(const auto status, action == "take-over" ? host::get_status(own) : boost::json::object());
  TRY_ASSIGN(const ApiClient client, status.contains("overlap") ? own : host::primary_client(a));
  if (status.contains("overlap"))
    print_line("checking that no other owner is running; that can take 75 seconds");
  auto posted = host::post_backup_action(client, action, a.source);
  if (posted.has_error() && status.contains("overlap"))  // the election may have chosen another member
    if (const auto primary = host::primary_client(a); primary && primary->options().url != own.options().url)
      posted = host::post_backup_action(*primary, action, a.source);
  TRY_ASSIGN(const auto outcomes, std::move(posted));
  // A node with a mistyped URL starts empty, and its empty backup must not pass for the intended one.
  if (outcomes.empty() && action == "verify")
    return make_error(
        Errc::not_found,
        "there is nothing to verify, because the node and its backup have no database and no file; "
        "if you expected data, check the node's --backup URL");
  if (outcomes.empty()) print_line("there is no database and no file to back up");
  for (const host::BackupOutcome& outcome : outcomes) {
    if (outcome.is_excluded) {
      print_line(outcome.name + ": not backed up, because --backup-exclude matches it");
      continue;
    }
    const std::string result =
        !outcome.error.empty()
            ? "FAILED: " + outcome.error
            : fmt::format("{} {}", outcome.is_deleted ? "deleted at" : success, outcome.timestamp);
    print_line(
        fmt::format("{}{}: {}", outcome.url, outcome.name.empty() ? " (files)" : "/" + outcome.name, result));
  }
  if (action == "verify") print_known_losses(client);
  return std::ranges::all_of(outcomes,
                             [](const host::BackupOutcome& outcome) { return outcome.error.empty(); });
}

std::shared_ptr<BackupArguments> add_node_command(CLI::App* command, const char* name, const char* help) {
  auto arguments = with_node_options<BackupArguments>(command);
  command->add_option(name, arguments->source, help);
  return arguments;
}

}  // namespace

void add_backup_commands(CLI::App& app, CLI::App& repair, Command& selected) {
  auto* group = app.add_subcommand("backup", "List and verify the backup, and name its restore points");
  group->require_subcommand(1);

  auto* list = group->add_subcommand("list", "Show the databases, files and times that can be restored");
  const auto arguments = add_node_command(
      list, "SOURCE", "URL or URL/NAME, which needs no node; by default, this node's backup");
  list->add_flag("--points", arguments->points, "show every restore point");
  list->add_flag("--json", arguments->as_json, "print JSON");
  add_key_option(list, arguments->key_file);
  on_selected(list, arguments, selected, [](BackupArguments a) -> Result<bool> {
    TRY_ASSIGN(const host::BackupSource source, host::find_backup_source(a, a.source, a.key_file));
    return list_backup(source, {.shows_every_point = a.points, .as_json = a.as_json});
  });

  auto* verify = group->add_subcommand("verify", "Test a restore: compare its checksums and run quick_check");
  const auto verified =
      add_node_command(verify, "SOURCE",
                       "URL or URL/NAME, which needs no node; or NAME or nothing, for the primary to "
                       "verify and repair its backup");
  add_key_option(verify, verified->key_file);
  on_selected(verify, verified, selected, [](const BackupArguments& a) {
    return a.source.find("://") != std::string::npos ? verify_store(a)
                                                     : run_on_primary(a, "verify", "restores to");
  });

  auto* flush = group->add_subcommand("flush", "Wait until the backup has every commit so far");
  on_selected(flush, add_node_command(flush, "NAME", "database (default: all)"), selected,
              [](const BackupArguments& a) { return run_on_primary(a, "sync", "backed up to"); });

  auto* resume = repair.add_subcommand(
      "backup", "Continue a backup that another node or cluster wrote, with this node's content");
  on_selected(resume, add_node_command(resume, "NAME", "database (default: all)"), selected,
              [](const BackupArguments& a) { return run_on_primary(a, "take-over", "backed up to"); });

  auto* keygen = group->add_subcommand("keygen", "Create a key for --backup-key-file; needs no node");
  const auto key = std::make_shared<BackupArguments>();
  keygen->add_option("FILE", key->key_file, "the key file")->required();
  keygen->add_flag("--rotate", key->rotate,
                   "add the key to an existing file, which keeps its keys for older objects");
  on_selected(keygen, key, selected, generate_backup_key);

  auto* points = group->add_subcommand("point", "Keep the present state under a name, as before an upgrade");
  points->require_subcommand(1);
  const char* const name_help = "letters, digits, '-', '_' and '.'";
  auto* add = points->add_subcommand("add", "Give the present state a name, under which it never expires");
  const auto added = with_node_options<BackupArguments>(add);
  add->add_option("NAME", added->point, name_help)->required();
  on_selected(add, added, selected, add_point);
  auto* remove = points->add_subcommand("remove", "Delete a named point, or confirm a shorter retention");
  const auto removed = with_node_options<BackupArguments>(remove);
  auto* name = remove->add_option("NAME", removed->point, name_help);
  auto* expired = remove
                      ->add_flag("--expired", removed->removes_expired,
                                 "shorten the backup's retention to the primary's settings")
                      ->excludes(name);
  remove->add_flag("--yes", removed->is_confirmed, "do not ask")->needs(expired);
  on_selected(remove, removed, selected, remove_point);
}

}  // namespace sluice::cli
