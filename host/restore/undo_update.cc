#include "host/restore/undo_update.h"

#include <fcntl.h>

#include <boost/json.hpp>
#include <filesystem>

#include "api/protection.h"
#include "base/command_text.h"
#include "base/subprocess.h"
#include "host/compose_project.h"
#include "host/files.h"
#include "host/versions.h"
#include "host/volume_mount.h"
#include "process/exit_code.h"

namespace sluice::host {
namespace {

using Stop = std::function<Result<void>()>;

/// One instance that the command returns.
struct UndoTarget {
  LocalNode node;
  RestoreArguments arguments;
  BackupSource origin;
  std::shared_ptr<void> mount{};  ///< of a volume
};

Result<void> undo(const UndoTarget& target, InPlaceOptions::AroundStop around_stop = {}) {
  RestoreArguments arguments = target.arguments;
  arguments.around_stop = std::move(around_stop);
  TRY(restore(std::move(arguments), target.origin));
  return {};
}

/// The bucket may not have the last update yet, so this uploads first.
Result<backup::History> read_current_history(const UndoTarget& target) {
  TRY_ASSIGN(const ApiClient primary, primary_client(target.arguments));
  TRY(connect_node(primary)->save("", std::nullopt, NodeApi::Stores::any));
  TRY_ASSIGN(const backup::Keys keys, backup::read_key_file(target.origin.key_file));
  TRY_ASSIGN(const auto store, backup::open_store(target.origin.root, kCommandAttempts, keys));
  return backup::read_history(*store);
}

/// Returns advice on how to get the former version of a service, or nothing if that is installed already.
Result<std::string> plan_service_downgrade(const backup::Update& update, const std::string& instance) {
  const auto& [unit, former] = *update.from.begin();
  TRY_ASSIGN(const Unit service, real_systemd()->show(unit));
  const backup::Component installed = value_or(service_version(service, former), {}, "it has been removed");
  if (installed.id == former.id) return std::string();
  if (!installed.id.empty() && update.to.contains(unit) && installed.id != update.to.at(unit).id)
    return make_error(
        Errc::invalid_argument,
        fmt::format("{} is installed, but has never started, so there is no update of it to undo. Install {} "
                    "again. If the installation has changed the data, also run `sluice undo TIME`",
                    installed.label, update.to.at(unit).label));
  const std::string install = install_command(former, related_packages(installed)),
                    start = shell_command("sluice app start {}", instance);
  if (install.empty()) return fmt::format("put back {}, and then run: {}", former.label, start);
  if (former.source == "dpkg" && run_tool({"apt-get", "download", "--print-uris", former.id}).has_error())
    print_error("warning: apt no longer offers " + former.id +
                ". Get that package first, from /var/cache/apt/archives or snapshot.debian.org, because the "
                "application stays stopped without it");
  return fmt::format("install the former version, and start it: {} && {}", install, start);
}

Result<void> undo_service_update(const UndoTarget& target, const std::string& advice) {
  if (advice.empty()) return undo(target);
  // The new version would repeat its migration.
  const auto keep_stopped = [&target](const Stop& stop) -> Result<void> {
    TRY(stop());
    TRY_ASSIGN(const ApiClient primary, primary_client(target.arguments));
    TRY(expect_ok(primary.post("/v1/application/stop")));
    return {};
  };
  TRY(undo(target, keep_stopped));
  print_line("Now " + advice);
  return {};
}

struct ComposeCommands {
  std::string directory;           ///< in which they run
  std::vector<std::string> check;  ///< of the project's files
  std::vector<std::string> start;
};

/// Makes sure that Docker has the `former` images, and writes a Compose file that chooses them.
Result<ComposeCommands> prepare_images(const Containers& containers, const backup::ApplicationVersion& former,
                                       const LocalNode& volume) {
  std::map<std::string, std::string> tags;  // by service
  for (const Container& one : containers) {
    if (!former.contains(one.component()) || tags.contains(one.service)) continue;
    const backup::Component& image = former.at(one.component());
    if (!image.source.empty() && run_tool({"docker", "image", "inspect", image.id}).has_error()) {
      print_line("pulling " + image.source);
      TRY(run_tool({"docker", "pull", "--", image.source}));
    }
    const Result<std::string> tag = keep_image(one.component(), image, ImageAge::former);
    if (tag.has_error())
      return with_context("cannot get " + image.label + "; load or build it again", tag.error());
    tags[one.service] = *tag;
  }
  // Any image can claim a project by its labels, so these come from a container that has a volume of it.
  const Container& any = *std::ranges::max_element(containers, {}, [&volume](const Container& one) {
    return std::pair(one.volumes.contains(volume.name), one.created_s);
  });
  const std::string directory = parent_directory(net::unix_socket_of(volume.url));
  const std::string path =
      fmt::format("{}/.undo-{}-{}.yml", directory, any.project, system_clock().wall_ms());
  std::vector<std::string> compose = compose_program();
  compose.insert(compose.end(), {"--project-name", any.project});
  for (const std::string& file : split_list(any.labels.at("environment_file"), ","))
    compose.insert(compose.end(), {"--env-file", file});
  for (const std::string& file : split_list(any.labels.at("config_files") + "," + path, ","))
    compose.insert(compose.end(), {"--file", file});
  ComposeCommands commands{any.labels.at("working_dir"), compose, compose};
  commands.check.emplace_back("config");
  commands.start.insert(commands.start.end(), {"up", "--detach", "--no-deps"});
  if (std::ranges::any_of(tags, [](const auto& tag) { return tag.first.starts_with('-'); }))
    commands.start.emplace_back("--");
  boost::json::object services;  // JSON is YAML
  for (const auto& [service, tag] : tags) {
    services[service] = {{"image", tag}, {"pull_policy", "never"}};
    commands.start.push_back(service);
  }
  TRY(write_text_file(path, boost::json::serialize(boost::json::object{{"services", services}}) + "\n",
                      0600));
  return commands;
}

/// Prepares each volume, and continues with the others from within its undo. So `stop_all` runs once all are
/// prepared, with the `stops` that they have collected, and no volume changes before it has succeeded.
Result<void> undo_together(std::span<const UndoTarget> targets, std::vector<Stop>& stops,
                           const Stop& stop_all) {
  if (targets.empty()) return stop_all();
  return undo(targets.front(), [&](const Stop& stop) {
    stops.push_back(stop);
    return undo_together(targets.subspan(1), stops, stop_all);
  });
}

Result<void> undo_project_update(const std::vector<UndoTarget>& targets, const LocalNode& chosen,
                                 const Containers& containers, const backup::Update& update, bool force) {
  TRY_ASSIGN(const auto commands, prepare_images(containers, update.from, chosen));
  const auto& [directory, check, start] = commands;
  const UniqueFd nowhere(::open("/dev/null", O_WRONLY | O_CLOEXEC));
  if (!nowhere) return errno_error("open /dev/null", errno);
  // The project may have been started with variables that this shell lacks, or by a program that hides its
  // files.
  TRY_ASSIGN(const ProcessOutcome checked,
             run_process({.argv = in_directory(directory, check), .descriptors = {{1, nowhere.get()}}},
                         std::chrono::minutes(1)));
  // Compose only warns of a variable that is not set, and still succeeds.
  const bool can_start = checked.exit_code == 0 && checked.message.find("not set") == std::string::npos;
  if (!can_start && !force)
    return make_error(
        Errc::invalid_argument,
        "Compose could not start the former version: " + checked.message +
            ". Correct the project's files, or set its variables; or add --force to return only the data");

  const auto control_running = [&containers](const char* action) -> Result<void> {
    std::vector<std::string> argv{"docker", action};
    for (const Container& one : containers)
      if (one.is_running()) argv.push_back(one.id);
    if (argv.size() > 2) TRY(run_tool(argv));
    return {};
  };
  enum class Stage { preparing, stopping, changing } stage = Stage::preparing;
  std::vector<Stop> stops;
  const Result<void> undone = undo_together(targets, stops, [&]() -> Result<void> {
    stage = Stage::stopping;
    print_line("stopping the containers");
    TRY(control_running("stop"));
    for (const UndoTarget& target : targets) TRY(check_no_container(target.node, 1));
    for (const Stop& stop : stops) TRY(stop());
    stage = Stage::changing;
    return {};
  });
  if (undone.has_error() && stage == Stage::changing)
    return make_error(
        undone.error().code,
        "only a part is restored, so the containers stay stopped; fix the cause, and repeat the command: " +
            undone.error().message);
  if (undone.has_error() && stage == Stage::stopping) {
    print_line("starting the containers again");
    // A container may still be stopping, and `docker start` would take it for a running one.
    if (const Result<void> started = control_running("restart"); started.has_error())
      print_error(started.error().message);
  }
  TRY(undone);

  print_line(
      "The way back needs `docker compose stop` before those commands, and `docker compose up --detach` "
      "after them.");
  if (can_start) print_line("starting the former version");
  const Result<std::string> started =
      can_start ? run_tool(in_directory(directory, start)) : make_error(Errc::io, checked.message);
  for (const std::string& name : backup::updated_components(update.from, update.to))
    print_line(fmt::format(
        "Now set the image of {} in the Compose file to its former version, {}. That keeps `docker compose "
        "up` and updaters from repeating the update.",
        name,
        update.from.at(name).source.empty() ? update.from.at(name).label : update.from.at(name).source));
  for (const Container& one : containers)
    if (one.is_running() && !update.from.contains(one.component()))
      print_line(one.component() + " stays stopped, because the former version did not have it.");
  if (started.has_value()) return {};
  return make_error(
      Errc::io, fmt::format("the data is back, but the former version has not started: {}. Start it with: {}",
                            started.error().message, shell_command("cd {} && {}", directory, start)));
}

}  // namespace

Result<UpdatePlan> plan_update_undo(const std::string& chosen,
                                    const std::map<std::string, backup::History>& histories,
                                    std::set<std::string> other_data, bool force) {
  if (histories.at(chosen).updates.empty())
    return make_error(Errc::not_found, "Sluice has seen no update of " + chosen +
                                           "; it notices those of a systemd service, and of a Compose "
                                           "project with a volume. Use `sluice undo TIME` instead");
  UpdatePlan plan{histories.at(chosen).updates.back(), {}};
  const auto is_same = [](const auto& one, const auto& other) {
    return backup::updated_components(one, other).empty();
  };
  for (const auto& [name, history] : histories) {
    const backup::Update* const last = history.updates.empty() ? nullptr : &history.updates.back();
    const bool is_that_update =
        last != nullptr && is_same(last->from, plan.update.from) && is_same(last->to, plan.update.to);
    // Otherwise a later update has got no point.
    const bool is_latest =
        is_same(history.application, plan.update.to) || is_same(history.application, plan.update.from);
    const backup::RestorePoint* const point = is_that_update && is_latest ? history.find(*last) : nullptr;
    if (point != nullptr) plan.times_ms[name] = point->time_ms;
    if (point == nullptr) other_data.insert("the volume " + name + ", which has no point before that update");
  }
  if (!plan.times_ms.contains(chosen))
    return make_error(
        Errc::not_found,
        chosen + " has no point from just before its last update; use `sluice undo TIME` instead");
  if (other_data.empty() || force) return plan;
  return make_error(Errc::invalid_argument,
                    fmt::format("the project has data that Sluice cannot return: {}. If the former version "
                                "can use that as it is, add --force",
                                fmt::join(other_data, "; ")));
}

Result<void> undo_update(const RestoreArguments& a) {
  TRY_ASSIGN(const auto chosen, find_local_node(a.url, a.instance));
  if (!chosen)
    return make_error(Errc::not_found, "no instance runs on this machine; run the command as root");
  TRY_ASSIGN(const Containers containers,
             chosen->is_volume ? list_project_containers(chosen->name) : Containers());
  const auto is_other_project = [&containers](const Container& one) {
    return one.project != containers.front().project;
  };
  if (chosen->is_volume && (containers.empty() || std::ranges::any_of(containers, is_other_project)))
    return make_error(Errc::not_found,
                      "the volume must belong to the containers of one Compose project; after `docker "
                      "compose down`, run `docker compose create` first");
  std::set<std::string> names{chosen->name}, other_data;
  for (const Container& one : containers) {
    names.insert(one.volumes.begin(), one.volumes.end());
    for (const std::string& data : one.other_data)
      // Sockets and devices, such as Docker's socket, hold no data.
      if (std::error_code ignored; !std::filesystem::is_other(data, ignored)) other_data.insert(data);
  }
  std::vector<UndoTarget> targets;
  for (const std::string& name : names) {
    RestoreArguments arguments = a;
    if (name != chosen->name || names.size() > 1) arguments.instance = name;
    arguments.point.clear();
    arguments.force = false;  // here it only accepts the other data
    TRY_ASSIGN(const auto node, name == chosen->name ? chosen : find_local_node("", name));
    TRY_ASSIGN(BackupSource origin, find_backup_source(arguments, "", ""));
    targets.push_back({*node, std::move(arguments), std::move(origin)});
  }
  std::map<std::string, backup::History> histories;
  for (UndoTarget& target : targets) {
    TRY_ASSIGN(target.mount, chosen->is_volume ? hold_volume(target.node) : nullptr);
    TRY_ASSIGN(histories[target.node.name], read_current_history(target));
  }

  TRY_ASSIGN(const UpdatePlan plan, plan_update_undo(chosen->name, histories, other_data, a.force));
  std::erase_if(targets,
                [&plan](const UndoTarget& target) { return !plan.times_ms.contains(target.node.name); });
  TRY_ASSIGN(const std::string advice,
             chosen->is_volume ? std::string() : plan_service_downgrade(plan.update, chosen->name));
  std::int64_t time_ms = INT64_MAX;
  for (const auto& [name, one_ms] : plan.times_ms) time_ms = std::min(time_ms, one_ms);
  print_line("The last update was of " + backup::describe_update(plan.update.from, plan.update.to) + ".");
  print_line(fmt::format("Undoing it discards all work since {}, which is {} ago.", format_utc(time_ms),
                         rough_duration(system_clock().wall_ms() - time_ms)));
  if (backup::updated_components(histories.at(chosen->name).application, plan.update.from).empty())
    print_line("This update has been undone before, or the former version has been started again.");
  for (const backup::Update& earlier : histories.at(chosen->name).updates)
    if (const backup::RestorePoint* const point = histories.at(chosen->name).find(earlier);
        point != nullptr && earlier.point < plan.update.point &&
        backup::updated_components(earlier.from, plan.update.from).empty())
      print_error(fmt::format(
          "warning: that version was updated before. If it has not worked since, this point has data of the "
          "newer version, and you need {} instead",
          cited_command("sluice undo {}", format_utc(point->time_ms))));
  if (!advice.empty()) print_line("Afterwards, you will have to " + advice);
  for (UndoTarget& target : targets) {
    target.arguments.timestamp = format_utc(plan.times_ms.at(target.node.name));
    UndoTarget counted = target;
    counted.arguments.only_counts = !a.is_dry_run;
    TRY(undo(counted));
  }
  if (a.is_dry_run) return {};
  if (!a.is_confirmed && ask_user("Undo the update?") != true)
    return make_error(Errc::cancelled, "nothing was changed; add --yes to undo the update");
  return chosen->is_volume ? undo_project_update(targets, *chosen, containers, plan.update, a.force)
                           : undo_service_update(targets.front(), advice);
}

}  // namespace sluice::host
