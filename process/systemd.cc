#include "process/systemd.h"

#include <systemd/sd-bus.h>
#include <unistd.h>

#include <csignal>

#include "base/command_text.h"
#include "base/owned.h"
#include "config/config.h"

namespace sluice {
namespace {

constexpr const char* kBusName = "org.freedesktop.systemd1";
constexpr const char* kManagerPath = "/org/freedesktop/systemd1";
constexpr const char* kManager = "org.freedesktop.systemd1.Manager";

using Bus = Owned<sd_bus, sd_bus_close_unref>;
using BusMessage = Owned<sd_bus_message, sd_bus_message_unref>;

/// Sends a request. `types` and `arguments` are those of sd_bus_message_append(3).
template <class... Arguments>
Result<BusMessage> call_bus(const Bus& bus, const char* path, const char* interface, const char* method,
                            const char* types, Arguments... arguments) {
  sd_bus_error error{};
  sd_bus_message* reply = nullptr;
  if (::sd_bus_call_method(bus.get(), kBusName, path, interface, method, &error, &reply, types,
                           arguments...) >= 0)
    return BusMessage(reply);
  const Error failure = make_error(Errc::io, fmt::format("systemd has refused {}: {}", method,
                                                         error.message != nullptr ? error.message : ""));
  ::sd_bus_error_free(&error);
  return failure;
}

/// Reads a property of one of the types that Unit needs, as text. The items of a list are lines.
std::string read_property(sd_bus_message* message) {
  const char* signature = "";
  ::sd_bus_message_peek_type(message, nullptr, &signature);
  const std::string type = signature;
  std::string text;
  const char* word = "";
  std::uint32_t number = 0;
  ::sd_bus_message_enter_container(message, 'v', type.c_str());
  if (type == "s" && ::sd_bus_message_read(message, "s", &word) > 0) {
    text = word;
  } else if ((type == "u" || type == "i" || type == "b" || type == "(uo)") &&
             ::sd_bus_message_read(message, type.c_str(), &number, &word) > 0) {
    text = std::to_string(number);
  } else if (type == "as" && ::sd_bus_message_enter_container(message, 'a', "s") > 0) {
    while (::sd_bus_message_read(message, "s", &word) > 0) text += word + std::string("\n");
    ::sd_bus_message_exit_container(message);
  } else if (type == "a(sb)" &&
             ::sd_bus_message_enter_container(message, 'a', "(sb)") > 0) {  // EnvironmentFiles
    while (::sd_bus_message_read(message, "(sb)", &word, &number) > 0) text += word + std::string("\n");
    ::sd_bus_message_exit_container(message);
  } else if (type == "a(sasbttttuii)" &&
             ::sd_bus_message_enter_container(message, 'a', "(sasbttttuii)") > 0) {  // commands
    for (; ::sd_bus_message_enter_container(message, 'r', "sasbttttuii") > 0;
         ::sd_bus_message_exit_container(message)) {
      if (::sd_bus_message_read(message, "s", &word) > 0) text += word + std::string("\n");
      ::sd_bus_message_enter_container(message, 'a', "s");
      while (::sd_bus_message_read(message, "s", &word) > 0) text += word + std::string("\n");
      ::sd_bus_message_exit_container(message);
      ::sd_bus_message_skip(message, "bttttuii");
    }
    ::sd_bus_message_exit_container(message);
  } else {
    ::sd_bus_message_skip(message, type.c_str());
  }
  ::sd_bus_message_exit_container(message);
  return text;
}

Unit to_unit(std::map<std::string, std::string> properties) {
  using enum Unit::State;
  const auto number = [&](const char* name) { return parse_integer<int>(properties[name]).value_or(0); };
  const std::map<std::string, Unit::State> states{
      {"inactive", inactive}, {"activating", activating}, {"deactivating", deactivating}, {"failed", failed}};
  const auto state = states.find(properties["ActiveState"]);  // the others are kinds of reloading
  std::vector<std::string> directories;
  for (const auto& [key, parent] : {std::pair{"StateDirectory", "/var/lib/"},
                                    {"CacheDirectory", "/var/cache/"},
                                    {"LogsDirectory", "/var/log/"}})
    for (const std::string& name : split_list(properties[key], "\n")) directories.push_back(parent + name);
  return {.id = properties["Id"],
          .load_state = properties["LoadState"],
          .state = state != states.end() ? state->second : active,
          .has_job = number("Job") != 0,
          .awaits_restart = properties["SubState"] == "auto-restart",
          .has_succeeded = properties["Result"] == "success",
          .is_enabled = properties["UnitFileState"] == "enabled",
          .is_disabled = properties["UnitFileState"] == "disabled",
          .runs_once = properties["Type"] == "oneshot" && number("RemainAfterExit") == 0,
          .restarts = number("NRestarts"),
          .exit_status =
              number("ExecMainCode") == CLD_EXITED ? std::optional(number("ExecMainStatus")) : std::nullopt,
          .main_process = number("MainPID"),
          .user = properties["User"],
          .group = properties["Group"],
          .has_dynamic_user = number("DynamicUser") != 0,
          .directories = std::move(directories),
          .drop_ins = split_list(properties["DropInPaths"], "\n"),
          .file = properties["FragmentPath"],
          .command = split_list(properties["ExecStart"], "\n"),
          .environment_files = split_list(properties["EnvironmentFiles"], "\n"),
          .dependents = split_list(properties["TriggeredBy"] + properties["RequiredBy"] +
                                       properties["BoundBy"] + properties["ConsistsOf"],
                                   "\n")};
}

class BusSystemd final : public Systemd {
 public:
  explicit BusSystemd(std::chrono::seconds timeout) : timeout_(timeout) {}

  Result<Unit> show(const std::string& unit) override {
    TRY_ASSIGN(const Bus bus, connect());
    TRY_ASSIGN(const BusMessage loaded, call_bus(bus, kManagerPath, kManager, "LoadUnit", "s", unit.c_str()));
    const char* path = "";
    ::sd_bus_message_read(loaded.get(), "o", &path);
    TRY_ASSIGN(const BusMessage all,
               call_bus(bus, path, "org.freedesktop.DBus.Properties", "GetAll", "s", ""));
    std::map<std::string, std::string> properties;
    ::sd_bus_message_enter_container(all.get(), 'a', "{sv}");
    for (const char* name = ""; ::sd_bus_message_enter_container(all.get(), 'e', "sv") > 0;
         ::sd_bus_message_exit_container(all.get()))
      if (::sd_bus_message_read(all.get(), "s", &name) > 0) properties[name] = read_property(all.get());
    if (!properties.contains("ActiveState"))
      return make_error(Errc::io, "systemd does not tell the state of " + unit);
    return to_unit(std::move(properties));
  }

  // Root's direct connection gets all signals of systemd without asking for them.
  Result<void> run(Job job, const Units& units) override {
    TRY_ASSIGN(const Bus bus, connect());
    TRY_ASSIGN(std::set<std::string> jobs, queue_on(bus, job, units));
    Result<void> outcome;
    while (!jobs.empty()) {
      sd_bus_message* received = nullptr;
      int progress = ::sd_bus_process(bus.get(), &received);
      const BusMessage message(received);
      if (progress == 0) progress = ::sd_bus_wait(bus.get(), UINT64_MAX);
      if (progress < 0 && progress != -EINTR) return errno_error("wait for systemd", -progress);
      if (!message || ::sd_bus_message_is_signal(received, kManager, "JobRemoved") <= 0) continue;
      std::uint32_t id = 0;
      const char *path = "", *unit = "", *result = "";
      ::sd_bus_message_read(received, "uoss", &id, &path, &unit, &result);
      if (jobs.erase(path) != 0 && result != std::string_view("done") &&
          result != std::string_view("skipped"))
        outcome = make_error(Errc::io, fmt::format("the {} of {} has ended with the result '{}'; see {}",
                                                   job == Job::stop ? "stop" : "start", unit, result,
                                                   cited_command("systemctl status {}", unit)));
    }
    return outcome;
  }

  Result<void> queue(Job job, const Units& units) override {
    TRY_ASSIGN(const Bus bus, connect());
    TRY(queue_on(bus, job, units));
    return {};
  }

  Result<void> set_enabled(const Units& units, bool is_enabled) override {
    TRY_ASSIGN(const Bus bus, connect());
    for (const std::string& unit : units)
      TRY(is_enabled ? call_bus(bus, kManagerPath, kManager, "EnableUnitFiles", "asbb", 1, unit.c_str(), 0, 0)
                     : call_bus(bus, kManagerPath, kManager, "DisableUnitFiles", "asb", 1, unit.c_str(), 0));
    return reload();
  }

  Result<void> reload() override {
    TRY_ASSIGN(const Bus bus, connect());
    TRY(call_bus(bus, kManagerPath, kManager, "Reload", ""));
    return {};
  }

  void reset_failed(const std::string& unit) override {
    if (const Result<Bus> bus = connect())
      ignore_error(call_bus(*bus, kManagerPath, kManager, "ResetFailedUnit", "s", unit.c_str()),
                   "a unit that is not loaded has not failed");
  }

  std::string last_log(const std::string& unit) override {
    return value_or(run_tool({"journalctl", "--quiet", "--output=cat", "--lines=12", "--unit", unit},
                             std::chrono::seconds(5)),
                    {}, "the log only adds to an error");
  }

 private:
  // Like systemctl, root connects to systemd itself, because a server may have no D-Bus daemon.
  Result<Bus> connect() const {
    sd_bus* opened = nullptr;
    const bool is_direct = ::geteuid() == 0;
    int outcome = is_direct ? ::sd_bus_new(&opened) : ::sd_bus_open_system(&opened);
    Bus bus(opened);
    if (outcome >= 0 && is_direct) outcome = ::sd_bus_set_address(opened, "unix:path=/run/systemd/private");
    if (outcome >= 0 && is_direct) outcome = ::sd_bus_start(opened);
    if (outcome >= 0)
      outcome = ::sd_bus_set_method_call_timeout(opened, static_cast<std::uint64_t>(timeout_.count()));
    if (outcome < 0) return errno_error("connect to systemd", -outcome);
    return bus;
  }

  /// Returns the paths of the jobs.
  static Result<std::set<std::string>> queue_on(const Bus& bus, Job job, const Units& units) {
    const char* const method = job == Job::start  ? "StartUnit"
                               : job == Job::stop ? "StopUnit"
                                                  : "RestartUnit";
    std::set<std::string> jobs;
    for (const std::string& unit : units) {
      TRY_ASSIGN(const BusMessage reply,
                 call_bus(bus, kManagerPath, kManager, method, "ss", unit.c_str(), "replace"));
      const char* path = "";
      ::sd_bus_message_read(reply.get(), "o", &path);
      jobs.insert(path);
    }
    return jobs;
  }

  const std::chrono::microseconds timeout_;
};

}  // namespace

std::unique_ptr<Systemd> real_systemd(std::chrono::seconds timeout) {
  return std::make_unique<BusSystemd>(timeout);
}

}  // namespace sluice
