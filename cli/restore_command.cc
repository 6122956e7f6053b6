// `sluice restore` and `sluice undo`.
#include <CLI/CLI.hpp>

#include "cli/client_support.h"
#include "host/restore/backup_source.h"
#include "host/restore/undo_update.h"
#include "host/volume_mount.h"

namespace sluice::cli {
namespace {

using host::RestoreArguments;
using host::RunningContainers;

Result<bool> run_restore(RestoreArguments a) {
  if (a.mode == RestoreArguments::Mode::undo && a.point == host::kLastUpdate) {
    TRY(host::undo_update(a));
    return true;
  }
  const bool is_copy = a.mode == RestoreArguments::Mode::copy;
  if (a.source.empty() && is_copy && a.output.empty())
    return make_error(Errc::invalid_argument, "name what to restore, or a directory for everything with -o");
  TRY_ASSIGN(const host::BackupSource origin, host::find_backup_source(a, a.source, a.key_file));
  const auto containers = a.writers != host::Writers::stopped || a.is_dry_run ? RunningContainers::allowed
                                                                              : RunningContainers::refused;
  TRY_ASSIGN(const auto volume, is_copy ? nullptr : host::mount_idle_volume(a, containers));
  return host::restore(a, origin);
}

std::string check_backup_txid(const std::string& text) {
  return host::parse_backup_txid(text)
             ? ""
             : "'" + text + "' is neither decimal nor 16 hex digits; see `sluice backup list --points`";
}

}  // namespace

void add_restore_commands(CLI::App& app, Command& selected) {
  auto* undo = app.add_subcommand(
      "undo", "Return all data to an earlier time, or to before the application's last update");
  const auto undone = with_node_options<RestoreArguments>(undo);
  undone->mode = RestoreArguments::Mode::undo;
  undo->add_option_function<std::vector<std::string>>(
          "WHEN", [undone](const auto& words) { undone->point = fmt::format("{}", fmt::join(words, " ")); },
          "such as 10 minutes ago, yesterday 14:00, 2026-12-24T10:00:00Z, the name of a point, or update")
      ->required()
      ->check([](const std::string& word) { return word.empty() ? "is empty" : ""; });
  undo->add_flag(
      "--force", undone->force,
      "read all data to find damage, and continue even if the present state cannot be backed up first");
  undo->add_flag("--dry-run", undone->is_dry_run, "only print what would change");
  undo->add_flag("--yes", undone->is_confirmed, "do not ask before undoing an update");
  undo->footer(
      "Downloads the differences while the application runs. Then stops it, changes the data, and starts it "
      "again. Run it on the primary.");
  on_selected(undo, undone, selected, run_restore);

  auto* finish =
      app.add_subcommand("internal-finish-undo", "Return the parent node's half undone data to POINT")
          ->group("");
  const auto finished = std::make_shared<RestoreArguments>();
  finished->mode = RestoreArguments::Mode::undo;
  finished->writers = host::Writers::kept_out_by_node;
  finish->add_option("POINT", finished->point)->required();
  on_selected(finish, finished, selected, run_restore);

  auto* command = app.add_subcommand("restore", "Restore some databases or files, or a copy of everything");
  const auto a = std::make_shared<RestoreArguments>();
  command->add_option("SOURCE", a->source,
                      "the path of a database, a file or a directory in the mount. Without a node, URL/NAME, "
                      "or the backup's URL with --all");
  auto* output =
      command
          ->add_option("-o,--output", a->output,
                       "file or directory to write (default: its name in the backup; with --all: .)")
          ->type_name("PATH");
  auto* timestamp = add_timestamp_option(command, a->timestamp, "restore the last state up to this time");
  auto* txid = command->add_option("--txid", a->txid, "restore this point of `sluice backup list --points`")
                   ->type_name("TXID")
                   ->check(check_backup_txid)
                   ->excludes(timestamp);
  command->add_option("--point", a->point, "restore this point of `sluice backup point add`")
      ->type_name("NAME")
      ->excludes(timestamp, txid);
  auto* all =
      command->add_flag("--all", a->all, "restore every database, file, directory and link")->excludes(txid);
  command->add_flag("--force", a->force,
                    "overwrite the output; with --in-place, continue even if the restore cannot be undone");
  auto* if_missing = command->add_flag("--if-db-not-exists", a->if_db_not_exists,
                                       "succeed without restoring if the output exists");
  command->add_flag("--if-replica-exists", a->if_replica_exists,
                    "succeed without restoring if there is no backup");
  command->add_option("--parallelism", a->parallelism, "concurrent requests (default 8)")
      ->check(CLI::Range(1, 64));
  auto* in_place = command
                       ->add_flag_callback(
                           "--in-place", [a] { a->mode = RestoreArguments::Mode::in_place; },
                           "restore into the running cluster, while its application is stopped")
                       ->excludes(output)
                       ->excludes(if_missing);
  command
      ->add_option("--name", a->name,
                   "with --in-place, the path in the mount (default: its name in the backup)")
      ->type_name("NAME")
      ->needs(in_place)
      ->excludes(all);
  command
      ->add_flag_callback(
          "--keep-running", [a] { a->writers = host::Writers::running; },
          "do not stop the application; each database changes in one transaction")
      ->needs(in_place);
  command->add_flag("--dry-run", a->is_dry_run, "with --in-place, only print what would change")
      ->needs(in_place);
  add_key_option(command, a->key_file);
  add_node_options(command, *a);
  on_selected(command, a, selected, run_restore);
}

}  // namespace sluice::cli
