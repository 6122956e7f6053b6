// Runs `protect` and `unprotect` on real files, with a model of systemd and of the node.
#include "host/protect.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <pty.h>

#include "backup/store/keys.h"
#include "process/services.h"
#include "tests/support/temp_dir.h"
#include "tests/unit/host/faults.h"

namespace sluice::host {
namespace {

namespace fs = std::filesystem;
using testing::HasSubstr;

const std::string kService = "app.service";

/// A machine with one service, whose data is the file `data`. The node moves nothing, so the service finds
/// that file in the data directory while the node runs.
class ModelMachine final : public Machine, public Systemd {
 public:
  ModelMachine() {
    fs::create_directories(instance.root + kConfigDirectory);
    fs::create_directories(instance.unit_dir());
    put(directory + "/data", "mine");
    put(directory + "/sub/other", "more");
  }

  /// What the running service reads, or "down".
  std::string served() const {
    return service_runs ? content_of((node_runs ? instance.data_dir() + "/fs" : directory) + "/data")
                        : "down";
  }
  bool is_plain() const { return !node_runs && !is_guarded_ && !path_exists(instance.data_dir()); }
  ProtectArguments arguments() const {
    ProtectArguments a;
    a.directory = directory;
    a.services = {kService};
    a.backup = "file://" + top_.file("backup");
    return a;
  }

  std::string root() const override { return top_.path(); }
  Systemd& systemd() override { return *this; }
  Result<void> announce(Step step, const Config&) override { return faults.at(to_string(step)); }
  Result<void> check_node(const Config&) override { return faults.at("check_node"); }
  Result<void> check_network(const Config&) override { return faults.at("check_network"); }
  Result<void> check_owner_has_ended(const Config&) override { return faults.at("check_owner_has_ended"); }
  Result<bool> has_backup(const Config&) override {
    TRY(faults.at("has_backup"));
    return !backup.empty();
  }
  Result<std::optional<std::int64_t>> point_before_later_uploads(const Config&) override {
    TRY(faults.at("point_before_later_uploads"));
    return point_before_uploads;
  }
  Result<backup::Settings> stored_settings(const Config&) override {
    TRY(faults.at("stored_settings"));
    return settings;
  }
  Result<std::string> service_user_of(const std::string&, const Config&) override { return std::string(); }
  Result<std::unique_ptr<NodeApi>> connect(const Instance&) override {
    TRY(faults.at("connect"));
    if (!node_runs) return make_error(Errc::unavailable, "no node");
    return std::make_unique<Node>(*this);
  }

  Result<Unit> show(const std::string& name) override {
    TRY(faults.at("show " + name));
    const bool runs = name == kService ? service_runs : node_runs;
    return Unit{
        .id = name, .load_state = "loaded", .state = runs ? Unit::State::active : Unit::State::inactive};
  }
  Result<void> run(Job job, const Units& units) override {
    for (const std::string& name : units) {
      TRY(faults.at((job == Job::stop ? "stop " : "start ") + name));
      if (name == kService && job == Job::stop && service_runs && saves_at_stop)
        put(directory + "/data", "fresh");
      if (name == kService && !node_runs) service_runs = job != Job::stop && !is_guarded_;
      if (name != kService && job == Job::stop && std::exchange(node_runs, false)) service_runs = false;
      if (name != kService && job != Job::stop) start_node();
    }
    return {};
  }
  Result<void> queue(Job job, const Units& units) override { return run(job, units); }
  Result<void> set_enabled(const Units&, bool) override { return reload(); }
  Result<void> reload() override {
    TRY(faults.at("reload"));
    is_guarded_ = path_exists(instance.service_drop_in(kService));
    return {};
  }
  void reset_failed(const std::string&) override {}
  std::string last_log(const std::string&) override { return ""; }

 private:
  class Node final : public NodeApi {
   public:
    explicit Node(ModelMachine& machine) : m_(machine) {}
    Result<void> await_application() override {
      TRY(m_.faults.at("await_application"));
      return m_.service_runs ? Result<void>() : make_error(Errc::io, "the application is failing");
    }
    Result<bool> verify_backup() override {
      TRY(save("", {}, Stores::all));
      return true;
    }
    Result<std::string> save(const std::string&, Limit, Stores) override {
      TRY(m_.faults.at("save"));
      m_.backup = content_of(m_.instance.data_dir() + "/fs/data");
      return std::string();
    }
    Result<void> limit_last_upload() override { return m_.faults.at("limit_last_upload"); }
    Result<ClusterStatus> cluster() override { return ClusterStatus(); }
    Result<NodeDescription> describe() override { return NodeDescription(); }
    Result<NodeContents> contents(bool) override { return unused_; }
    Result<void> begin_restore() override { return unused_; }
    Result<void> end_restore() override { return unused_; }
    Result<void> set_only_writer(bool) override { return unused_; }
    Result<void> switch_data() override { return unused_; }
    Result<void> import(const Import&) override { return unused_; }

   private:
    ModelMachine& m_;
    const Error unused_ = make_error(Errc::internal, "not for these commands");
  };

  void start_node() {
    EXPECT_TRUE(path_exists(instance.node_drop_in()) && is_guarded_ && fs::is_empty(directory));
    EXPECT_FALSE(service_runs && !node_runs) << "the service has its files open";
    put(instance.data_dir() + "/node.json", "");
    if (const std::string data = instance.data_dir() + "/fs/data"; !path_exists(data)) put(data, backup);
    node_runs = true;
    service_runs = !fails_in_mount;
  }

  const test::TempDir top_{test::TempDir::memory_parent()};
  bool is_guarded_ = false;  ///< as of the last reload

 public:
  const Instance instance{"app", top_.path()};
  const std::string directory = top_.file("var/lib/app");
  Faults faults;
  std::string backup;  ///< its content of `data`
  backup::Settings settings;
  std::optional<std::int64_t> point_before_uploads;
  bool service_runs = true;
  bool node_runs = false;
  bool fails_in_mount = false;
  bool saves_at_stop = false;
};

struct Operation {
  const char* name;
  std::function<void(ModelMachine&)> prepare;
  std::function<Result<void>(ModelMachine&)> run;
  std::function<bool(ModelMachine&)> has_kept_promise;
};

void protect_first(ModelMachine& m) {
  protect(m, m.arguments()).value();
}

const Operation kOperations[] = {
    {"protect", [](ModelMachine&) {}, [](ModelMachine& m) { return protect(m, m.arguments()); },
     [](ModelMachine& m) { return m.node_runs && m.served() == "mine" && m.backup == "mine"; }},
    {"protect again", protect_first, [](ModelMachine& m) { return protect(m, m.arguments()); },
     [](ModelMachine& m) { return m.node_runs && m.served() == "mine"; }},
    {"unprotect", protect_first, [](ModelMachine& m) { return unprotect(m, "app", false); },
     [](ModelMachine& m) {
       return m.is_plain() && m.served() == "mine" && content_of(m.directory + "/sub/other") == "more";
     }},
    {"a new machine",
     [](ModelMachine& m) {
       m.backup = "restored";
       backup::generate_key(m.root() + "/key", backup::KeyFile::create).value();
     },
     [](ModelMachine& m) {
       ProtectArguments a = m.arguments();
       a.key_file = m.root() + "/key";
       return protect(m, a);
     },
     [](ModelMachine& m) {
       return m.served() == "restored" && content_of(m.directory + ".before-restore/data") == "mine";
     }},
};

class EachCall : public testing::TestWithParam<std::tuple<std::size_t, Faults::Kind>> {};

TEST_P(EachCall, LeavesTheServiceRunningOrIsFinishedByARepetition) {
  const Operation& operation = kOperations[std::get<0>(GetParam())];
  testing::internal::CaptureStdout();
  int call = 0;
  for (;; ++call) {
    ModelMachine machine;
    operation.prepare(machine);
    machine.faults = {std::get<1>(GetParam()), call};
    const auto outcome = Faults::run([&] { return operation.run(machine); });
    const std::string struck = machine.faults.struck;
    SCOPED_TRACE(fmt::format("{}, call {}: {}", operation.name, call, struck));
    if (struck.empty()) {
      EXPECT_TRUE(outcome->has_value() && operation.has_kept_promise(machine));
      break;
    }
    const bool has_begun_restore = path_exists(machine.directory + ".before-restore") && outcome;
    if (!outcome || (outcome->has_error() && has_begun_restore)) {
      EXPECT_TRUE(operation.run(machine).has_value() && operation.has_kept_promise(machine));
    } else if (outcome->has_value()) {
      EXPECT_TRUE(operation.has_kept_promise(machine));
    } else {
      // If the fault was in the very last start of the service, nothing can make up for it.
      if (machine.is_plain() && operation.name == std::string("unprotect"))
        machine.run(Systemd::Job::start, {kService}).value();
      EXPECT_EQ(machine.served(), "mine") << outcome->error().message;
    }
  }
  testing::internal::GetCapturedStdout();
  EXPECT_GT(call, 12);
}

INSTANTIATE_TEST_SUITE_P(Protect, EachCall,
                         testing::Combine(testing::Range<std::size_t>(0, std::size(kOperations)),
                                          testing::Values(Faults::Kind::error, Faults::Kind::kill)));

TEST(Protect, GivesTheDirectoryBackIfTheServiceFailsInTheMount) {
  ModelMachine machine;
  machine.fails_in_mount = true;
  EXPECT_TRUE(protect(machine, machine.arguments()).has_error());
  EXPECT_TRUE(machine.is_plain());
  EXPECT_EQ(machine.served(), "mine");
}

TEST(Protect, WritesNothingInADryRunOrBeforeARefusal) {
  ModelMachine machine;
  ProtectArguments dry = machine.arguments();
  dry.is_dry_run = true;
  EXPECT_TRUE(protect(machine, dry).has_value());
  machine.backup = "another server's";
  EXPECT_THAT(protect(machine, machine.arguments()).error().message, HasSubstr("choose a new folder"));
  machine.backup.clear();
  put(machine.root() + "/sys/fs/selinux/enforce", "1");
  EXPECT_THAT(protect(machine, machine.arguments()).error().message, HasSubstr("SELinux"));
  EXPECT_TRUE(machine.is_plain() && machine.service_runs && !path_exists(machine.instance.config_dir()));
}

TEST(Protect, GoesOnWithTheDiskOfALostMachine) {
  ModelMachine machine;
  protect_first(machine);
  put(machine.instance.data_dir() + "/fs/data", "newer than the backup");
  fs::rename(machine.instance.config_dir() + "/backup.key", machine.root() + "/key");
  fs::remove_all(machine.instance.config_dir());
  fs::remove_all(machine.instance.unit_dir());
  fs::create_directory(machine.instance.unit_dir());
  machine.node_runs = machine.service_runs = false;
  ProtectArguments a = machine.arguments();
  EXPECT_THAT(protect(machine, a).error().message, HasSubstr("--backup-key-file"));
  a.key_file = machine.root() + "/key";
  protect(machine, a).value();
  EXPECT_EQ(machine.served(), "newer than the backup");
}

TEST(Protect, RestoresAlthoughTheServiceWritesItsFirstFileAtItsStop) {
  ModelMachine machine;
  fs::remove_all(machine.directory);
  fs::create_directory(machine.directory);
  machine.saves_at_stop = true;
  machine.backup = "restored";
  ProtectArguments a = machine.arguments();
  a.key_file = machine.root() + "/key";
  backup::generate_key(a.key_file, backup::KeyFile::create).value();
  protect(machine, a).value();
  EXPECT_EQ(machine.served(), "restored");
  EXPECT_EQ(content_of(machine.directory + ".before-restore/data"), "fresh");
}

TEST(Protect, TakesLaterUploadsOnlyIfTheUserTypesYes) {
  for (const std::string answer : {"yes\n", "no\n", "--yes"}) {
    SCOPED_TRACE(answer);
    ModelMachine machine;
    machine.backup = "restored";
    machine.point_before_uploads = 1'800'000'000'000;
    ProtectArguments a = machine.arguments();
    a.key_file = machine.root() + "/key";
    a.is_confirmed = answer == "--yes";
    backup::generate_key(a.key_file, backup::KeyFile::create).value();
    int keyboard = -1;
    int terminal = -1;
    ASSERT_EQ(::openpty(&keyboard, &terminal, nullptr, nullptr, nullptr), 0);
    const UniqueFd ends[] = {UniqueFd(keyboard), UniqueFd(terminal)};
    const UniqueFd input(::dup(STDIN_FILENO));
    ASSERT_EQ(::write(keyboard, answer.data(), answer.size()), std::ssize(answer));
    ::dup2(terminal, STDIN_FILENO);
    EXPECT_TRUE(protect(machine, a).has_value());
    ::dup2(input.get(), STDIN_FILENO);
    EXPECT_EQ(path_exists(machine.instance.data_dir() + "/.takes-later-uploads"), answer == "yes\n");
  }
}

TEST(Protect, RefusesARepetitionWithAnotherRetention) {
  ModelMachine machine;
  ProtectArguments a = machine.arguments();
  a.retention = {{"keep-yearly", "3"}};
  protect(machine, a).value();
  protect(machine, a).value();
  a.retention = {{"keep-yearly", "7"}};
  EXPECT_THAT(protect(machine, a).error().message, HasSubstr("has other settings"));
}

TEST(ProtectPlan, RefusesToBackUpAFreshInstallationInsteadOfARestore) {
  const ProtectFacts facts{.name = "app",
                           .directory = "/app",
                           .backup_url = "s3://b/typo",
                           .has_files = true,
                           .was_given_key = true};
  EXPECT_THAT(plan_protect(facts).error().message, HasSubstr("there is no backup"));
}

TEST(ProtectPlan, RefusesAclsByName) {
  ProtectFacts facts{.name = "app", .directory = "/app", .has_files = true};
  facts.survey.with_acl = {"/app/a", "/app/b", "/app/c", "/app/d"};
  EXPECT_THAT(plan_protect(facts).error().message, HasSubstr("/app/a, /app/b, /app/c and 1 more"));
}

TEST(ProtectPlan, JoinsOnlyMembersThatAnswerWithTheSameUser) {
  ProtectFacts facts{.name = "app",
                     .directory = "/app",
                     .stage = Stage::installed,
                     .is_alone = false,
                     .is_member = true,
                     .service_user = "9:9"};
  facts.new_members = {{"https://b", std::string("9:9")}};
  EXPECT_TRUE(plan_protect(facts).has_value());
  facts.new_members.push_back({"https://c", std::string("8:9")});
  EXPECT_THAT(plan_protect(facts).error().message, HasSubstr("'8:9' on https://c"));
  facts.new_members.back().service_user = make_error(Errc::unavailable, "refused");
  EXPECT_THAT(plan_protect(facts).error().message, HasSubstr("https://c does not answer"));
}

// A socket with a waiting client cancels the stop of its service.
TEST(CancelledStop, SucceedsOnlyIfTheServiceIsDown) {
  for (const bool runs : {false, true}) {
    ModelMachine machine;
    machine.service_runs = runs;
    machine.faults.calls_left = 0;
    EXPECT_EQ(stop_services(machine, {kService}).has_error(), runs);
  }
}

}  // namespace
}  // namespace sluice::host
