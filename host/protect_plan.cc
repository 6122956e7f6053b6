#include "host/protect_plan.h"

#include "base/command_text.h"

namespace sluice::host {
namespace {

/// For the node's own files at its first start.
constexpr std::uint64_t kLeastFreeBytes = 16u << 20;

Error refused(std::string message) {
  return make_error(Errc::invalid_argument, std::move(message));
}

/// Such as "/a, /b, /c and 7 more".
std::string name_some(const DirectorySurvey::Paths& paths) {
  constexpr std::size_t kNamed = 3;
  const std::string named =
      fmt::format("{}", fmt::join(std::span(paths).first(std::min(paths.size(), kNamed)), ", "));
  return paths.size() > kNamed ? fmt::format("{} and {} more", named, paths.size() - kNamed) : named;
}

Result<void> check_survey(const ProtectFacts& facts) {
  const DirectorySurvey& survey = facts.survey;
  if (!survey.with_acl.empty())
    return refused(fmt::format(
        "Sluice has no access control lists (ACLs), so the access to these files would change: {}. Give "
        "their users access with `chown` and `chmod` instead, and run {}",
        name_some(survey.with_acl), cited_command("setfacl -R -b {}", facts.directory)));
  if (!survey.linked_databases.empty())
    return refused(
        fmt::format("SQLite cannot open a database in the mount that has another hard link: {}. `find / "
                    "-xdev -samefile FILE` shows the other names; remove them, or replace them by copies",
                    name_some(survey.linked_databases)));
  if (!survey.privileged.empty())
    return refused(
        fmt::format("devices, and the privileges of programs, do not work in the mount: {}. Move them out of "
                    "the directory, and leave symbolic links",
                    name_some(survey.privileged)));
  if (!survey.reserved_names.empty())
    return refused(
        fmt::format("the mount needs these names for itself: {}. Rename them, or protect the directory above",
                    name_some(survey.reserved_names)));
  return {};
}

std::vector<std::string> survey_warnings(const ProtectFacts& facts) {
  const DirectorySurvey& survey = facts.survey;
  std::vector<std::string> warnings;
  if (!survey.pointing_outside.empty())
    warnings.push_back("these links lead out of the directory, so the backup will not have their data: " +
                       name_some(survey.pointing_outside));
  if (!survey.linked_outside.empty())
    warnings.push_back(
        "these files have hard links outside the directory; do not write through those, because the backup "
        "would miss it: " +
        name_some(survey.linked_outside));
  warnings.push_back(
      fmt::format("{} becomes a file system of its own, so other backups with --one-file-system no longer "
                  "see it unless you add it to their paths",
                  facts.directory));
  return warnings;
}

/// Where the node gets its data. `elsewhere` is the backup or the cluster. The directory's files are then set
/// aside, even if it has none yet, because a service may write its first file when it stops.
enum class Source { directory, elsewhere };

Result<Source> choose_source(const ProtectFacts& facts) {
  if (facts.stage == Stage::moving) return facts.is_setting_aside ? Source::elsewhere : Source::directory;
  if (facts.has_node_data) return Source::directory;
  const Source present =
      !facts.has_files && (facts.has_backup || !facts.is_alone) ? Source::elsewhere : Source::directory;
  if (facts.backup_url.empty()) return present;
  const bool wants_backup = facts.was_given_key || facts.is_member;
  if (facts.has_backup && wants_backup) return Source::elsewhere;
  if (facts.has_files && facts.has_backup)
    return refused(fmt::format(
        "both {} and {} have data. To keep these files, choose a new folder in the bucket. To get the "
        "backup's data instead, add its key with --backup-key-file; these files are then set aside",
        facts.directory, facts.backup_url));
  if (facts.has_files && facts.is_member)
    return refused(
        facts.directory +
        " has files. To keep them, protect this server alone, and then run `sluice cluster init --from`. "
        "Otherwise move them away");
  if (!facts.has_backup && facts.was_given_key)
    return refused(fmt::format(
        "there is no backup at {}; check the URL. To begin a new backup, leave out --backup-key-file",
        facts.backup_url));
  if (facts.has_backup && !facts.was_given_key && facts.was_given_url)
    return refused(facts.backup_url +
                   " has a backup; add its key with --backup-key-file to restore it, or choose a new folder "
                   "in the bucket");
  return present;
}

// A new cluster has no primary until all of its members have answered.
Result<void> check_new_members(const ProtectFacts& facts) {
  const std::string meanwhile =
      ". Until then this server runs on alone, but do not restart it: it would wait for the cluster";
  for (const auto& [url, user] : facts.new_members) {
    if (user.has_error())
      return refused(fmt::format("{} does not answer: {}. Run {} there first, and then here again{}", url,
                                 user.error().message, cited_command("sluice protect {}", facts.name),
                                 meanwhile));
    if (*user != facts.service_user)
      return refused(
          fmt::format("the service's user and group are '{}' here, but '{}' on {}. Change their numbers "
                      "there with `usermod --uid` and `groupmod --gid`, and repeat the command{}",
                      facts.service_user, *user, url, meanwhile));
  }
  return {};
}

void add_confirmation(const ProtectFacts& facts, ProtectPlan& plan) {
  if (facts.is_alone) plan.steps.insert(plan.steps.end(), {Step::await_application, Step::verify_backup});
}

void make_reversible_before(Step step, ProtectPlan& plan) {
  plan.reversible = static_cast<std::size_t>(std::ranges::find(plan.steps, step) - plan.steps.begin());
}

}  // namespace

const char* to_string(Step step) {
  constexpr const char* kNames[] = {"write the configuration and the key",
                                    "upload the present state",
                                    "disable the service",
                                    "stop the node",
                                    "stop the service, and let only the node start it",
                                    "set aside any files in the directory",
                                    "move the directory's files to the node",
                                    "restore the application's settings",
                                    "start the node, which mounts the directory and starts the service",
                                    "wait until the service runs",
                                    "upload and verify the backup",
                                    "return the files that were set aside",
                                    "move the files back into the directory",
                                    "let the service start without the node",
                                    "start the service",
                                    "remove the configuration, but keep the key"};
  return kNames[static_cast<int>(step)];
}

Result<ProtectPlan> plan_protect(const ProtectFacts& facts) {
  using enum Step;
  ProtectPlan plan;
  if (facts.stage == Stage::installed) {  // it applies a changed configuration
    TRY(check_new_members(facts));
    plan.steps = {stop_node, stop_services, start_node};
    if (!facts.is_configured) plan.steps.insert(plan.steps.begin(), write_configuration);
    plan.reversible = plan.steps.size();
    plan.rollback = {start_node};
    add_confirmation(facts, plan);
    return plan;
  }

  TRY_ASSIGN(const Source source, choose_source(facts));
  if (facts.stage == Stage::plain) {
    if (facts.lacks_service_user)
      return refused("the service's user does not exist; finish the application's installation first");
    if (facts.free_bytes < kLeastFreeBytes)
      return refused(fmt::format("the disk of {} is full; free at least {} MiB", facts.directory,
                                 kLeastFreeBytes >> 20));
    if (facts.enforces_selinux)
      return refused(fmt::format(
          "SELinux is enforcing, and the mount cannot keep the labels of {}, so the application could lose "
          "its access. Use a volume instead, or run `setenforce 0` and make that permanent",
          facts.directory));
    if (source == Source::directory) TRY(check_survey(facts));
    if (source == Source::directory) plan.warnings = survey_warnings(facts);
  }
  if (!facts.is_configured) plan.steps.push_back(write_configuration);
  if (facts.stage == Stage::moving) plan.steps.push_back(stop_node);
  plan.steps.push_back(stop_services);
  if (source == Source::elsewhere) plan.steps.push_back(set_files_aside);
  plan.steps.push_back(move_files);
  if (facts.restores_settings) plan.steps.push_back(restore_settings);
  plan.steps.push_back(start_node);
  add_confirmation(facts, plan);
  if (!facts.has_services) return plan;

  // An interrupted command has stopped the service itself. A restore that has begun stays, because the
  // service may only lack a setting, and a repetition would download everything again.
  const bool has_run = facts.service_runs || facts.stage == Stage::moving;
  const bool restores = facts.stage == Stage::moving ? source == Source::elsewhere || !facts.has_files
                                                     : source == Source::elsewhere && facts.has_backup;
  make_reversible_before(restores ? start_node : has_run ? verify_backup : await_application, plan);
  plan.rollback = {stop_node};
  if (source == Source::elsewhere) plan.rollback.push_back(return_files_from_aside);
  plan.rollback.insert(plan.rollback.end(), {return_files, release_services});
  if (facts.service_runs || (has_run && facts.has_files)) plan.rollback.push_back(start_services);
  if (facts.was_given_url)
    plan.rollback.push_back(forget_instance);  // so that the next attempt can have other arguments
  return plan;
}

ProtectPlan plan_unprotect(const ProtectFacts& facts) {
  using enum Step;
  ProtectPlan plan;
  if (facts.node_runs && facts.is_alone && !facts.backup_url.empty()) plan.steps.push_back(upload);
  if (!facts.node_runs)
    plan.warnings.emplace_back("the node is not running, so the backup may lack the last changes");
  // A member's copy may be old, and the other members go on running the application.
  if (!facts.is_alone && facts.has_services) plan.steps.push_back(disable_services);
  plan.steps.insert(plan.steps.end(), {stop_node, return_files, release_services});
  plan.reversible = facts.node_runs ? plan.steps.size() : 0;
  plan.rollback = {stop_services, move_files, start_node};
  // After an interrupted restore, the application would start anew, and hide the loss.
  if (!facts.has_files)
    plan.warnings.emplace_back("the directory is empty, so the application is not started");
  const bool is_turned_off = facts.service_is_disabled && !facts.service_runs && facts.node_runs;
  if (facts.is_alone && facts.has_files && facts.service_exists && !is_turned_off)
    plan.steps.push_back(start_services);
  plan.steps.push_back(forget_instance);
  return plan;
}

}  // namespace sluice::host
