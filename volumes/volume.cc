#include "volumes/volume.h"

#include <sys/file.h>
#include <sys/wait.h>

#include <filesystem>
#include <future>

#include "api/api_client.h"
#include "api/in_place/stored_plan.h"
#include "api/missing_changes.h"
#include "base/command_text.h"
#include "base/log.h"
#include "base/os.h"
#include "base/subprocess.h"
#include "config/time_phrase.h"
#include "fuse/mount/mount.h"
#include "host/files.h"
#include "host/protected_directory.h"
#include "host/volume_uses.h"
#include "net/json_text.h"
#include "server/backup/backup_api.h"
#include "server/roles/volume_files.h"
#include "volumes/catalog.h"

namespace sluice::volumes {
namespace {

namespace json = boost::json;
using std::chrono::milliseconds;
using std::chrono::minutes;
using std::chrono::seconds;

constexpr auto kMountLimit = seconds(100);  // Docker and the kubelet give up after 120 s
/// Added to the lease time. Another machine that is stopping needs about that long for its last upload.
constexpr auto kHolderWait = seconds(15);
constexpr auto kRemovalLimit = seconds(20);
/// How long the bucket may delay each step of a start, if the data is on this disk.
constexpr auto kBucketPatience = seconds(1);
/// Docker unmounts a volume between the creation of a container and its start.
constexpr auto kLingerTime = seconds(3);
constexpr auto kBusyPause = milliseconds(20);
constexpr auto kRetryPause = seconds(1);
constexpr auto kIdlePause = seconds(10);
/// A user that no mount namespace has shown for this long belongs to an engine that has forgotten it.
constexpr auto kLostUserTime = minutes(2);
constexpr auto kCacheTime = std::chrono::days(7);

std::string option_of(const Settings& options, const std::string& name) {
  return options.contains(name) ? options.at(name) : "";
}

/// The node's settings for the options that it does not share with other volumes.
Result<Settings> settings_for(const Settings& options) {
  const auto wrong = [](const std::string& text) { return make_error(Errc::invalid_argument, text); };
  Settings settings;
  for (const auto& [name, value] : options) {
    // The node would expand a variable, and it could be one with the bucket's credentials.
    if (value.find('$') != std::string::npos) return wrong("the option `" + name + "` must not contain '$'");
    if (name == "owner" || name == "sync" || name == "local")
      settings[name == "owner" ? "fuse.owner" : name] = value;
    else if (name != "from" && name != "at" && name != "id")
      return wrong("there is no option `" + name + "`; the options are owner, sync, local, from and at");
  }
  const std::string from = option_of(options, "from");
  const std::size_t slash = from.find('/');
  if (!from.empty()) TRY(check_volume_name(from.substr(0, slash)));
  if (slash != std::string::npos && !parse_integer<unsigned>(from.substr(slash + 1)))
    return wrong("the option `from` must be NAME or NAME/GENERATION");
  const std::string at = option_of(options, "at");
  if (const auto at_ms = parse_fixed_time(at); !at.empty() && at_ms.has_error() && !is_plain_name(at))
    return wrong("the option `at` must be a named point, or a time: " + at_ms.error().message);
  return settings;
}

/// Returns the lock that a running node inherits, or nothing while a node has it.
UniqueFd try_node_lock(const std::string& directory) {
  UniqueFd lock(::open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  return ::flock(lock.get(), LOCK_EX | LOCK_NB) == 0 ? std::move(lock) : UniqueFd();
}

bool is_node_running(const std::string& directory) {
  const UniqueFd lock = try_node_lock(directory);
  // Another thread may be starting a child, which has a copy of the descriptor for a moment.
  if (lock) ::flock(lock.get(), LOCK_UN);
  return !lock;
}

Result<void> remove_tree(const std::string& path) {
  std::error_code error;
  std::filesystem::remove_all(path, error);
  return error ? errno_error("remove " + path, error.value()) : Result<void>();
}

}  // namespace

Result<std::unique_ptr<ContainerVolume>> ContainerVolume::create(const VolumeHost& host,
                                                                 const std::string& name,
                                                                 const Settings& options) {
  TRY(check_volume_name(name));
  TRY_ASSIGN(Settings settings, settings_for(options));
  if (const auto at_ms = parse_fixed_time(option_of(options, "at"));
      at_ms.has_value() && *at_ms > system_clock().wall_ms())
    return make_error(Errc::invalid_argument, "the option `at` is in the future");
  TRY(host.node_config(name, 1, std::move(settings)));
  TRY(real_file_system().make_directories(host.mountpoint_of(name)));
  TRY(real_file_system().sync_directory(host.directory));
  std::unique_ptr<ContainerVolume> volume(new ContainerVolume(host, name, options, {}));
  MutexLock lock(volume->mutex_);
  TRY(volume->save());
  return volume;
}

Result<std::unique_ptr<ContainerVolume>> ContainerVolume::load(const VolumeHost& host,
                                                               const std::string& name) {
  const std::string path = host.directory_of(name) + "/volume.json";
  TRY_ASSIGN(const Bytes text, read_file(real_file_system(), path, 1 << 20));
  try {
    const json::value root = json::parse(as_text(text));
    const auto users = json::value_to<std::vector<std::string>>(root.at("users"));
    Saved saved{json::value_to<unsigned>(root.at("generation")),
                json::value_to<Settings>(root.at("source")),
                {users.begin(), users.end()},
                root.at("was_taken").as_bool(),
                net::json_text(root, "/bucket")};
    return std::unique_ptr<ContainerVolume>(
        new ContainerVolume(host, name, json::value_to<Settings>(root.at("options")), std::move(saved)));
  } catch (const std::exception&) {
    return make_error(Errc::corrupt,
                      path + " is damaged; move its directory away, and create the volume again");
  }
}

Result<void> ContainerVolume::save() const {
  const json::object root{{"options", json::value_from(options_)},
                          {"generation", saved_.generation},
                          {"source", json::value_from(saved_.source)},
                          {"users", json::value_from(saved_.users)},
                          {"was_taken", saved_.was_taken},
                          {"bucket", saved_.bucket}};
  return write_file_atomically(real_file_system(), host_.directory_of(name_) + "/volume.json",
                               as_bytes(json::serialize(root)));
}

ContainerVolume::ContainerVolume(const VolumeHost& host, std::string name, Settings options, Saved saved)
    : host_(host),
      name_(std::move(name)),
      options_(std::move(options)),
      saved_(std::move(saved)),
      thread_([this] { run(); }) {}

ContainerVolume::~ContainerVolume() {
  {
    MutexLock lock(mutex_);
    life_ = Life::removed;
    wake();
  }
  thread_.join();
}

// ---- Requests ----

void ContainerVolume::wake() {
  ++requests_;
  if (upload_ && (is_wanted() || life_ == Life::removed)) upload_->cancel();
  changed_.notify_all();
}

Result<void> ContainerVolume::mount(const std::string& user, Repetition repetition,
                                    const std::function<bool()>& has_left) {
  TRY_ASSIGN(const Config config, host_.node_config(name_, 1));
  const MonotonicTime deadline = deadline_in(kMountLimit);
  const Duration holder_wait = kHolderWait + (config.keeps_lease() ? Duration() : config.lease.ttl());
  MonotonicTime holder_deadline = deadline_in(holder_wait);
  MutexLock lock(mutex_);
  if (life_ != Life::kept) return make_error(Errc::not_found, "it is being removed");
  ++waiters_;
  failure_.reset();
  wake();
  const std::uint64_t request = requests_;
  const std::string remedy =
      config.keeps_lease()
          ? ". To move it here, stop its containers there, and run " +
                cited_command("sluice volumes take-over {}", name_)
          : "; stop its containers there first. If none runs, `sluice status` there says why it keeps the "
            "volume";
  Result<void> result;
  // A command may replace an undo that the node cannot finish.
  const auto awaits_undo = [&] { return !user.starts_with(kProcessUser) && has_data_file(kUnfinishedUndo); };
  while (result.has_value() && (state_ != NodeState::ready || answered_ < request || awaits_undo())) {
    if (state_ == NodeState::ready && awaits_undo())
      reason_ = "its node is finishing an undo; see " + cited_command("sluice status {}", name_);
    if (state_ != NodeState::held_elsewhere) holder_deadline = deadline_in(holder_wait);
    if (failure_)
      result = *failure_;
    else if (has_left())
      result = make_error(Errc::cancelled, "the engine has given up (" + reason_ + ")");
    else if (monotonic_now() >= holder_deadline)
      result = make_error(Errc::in_use, reason_ + remedy);
    else if (monotonic_now() >= deadline)
      result = make_error(Errc::deadline, "it is not ready yet; try again (" + reason_ + ")");
    else
      changed_.wait_until(mutex_, deadline_in(kRetryPause));
  }
  --waiters_;
  // An engine that has given up sends no Unmount, so its user would keep the lease for ever.
  if (result.has_value() && !has_left() &&
      (repetition == Repetition::counts || !saved_.users.contains(user))) {
    const auto added = saved_.users.insert(user);
    result = save();
    if (result.has_error()) saved_.users.erase(added);
  }
  wake();
  return result;
}

Result<void> ContainerVolume::unmount(const std::optional<std::string>& user) {
  const bool lingers = stays_here();
  MutexLock lock(mutex_);
  if (lingers) lingers_until_ = deadline_in(kLingerTime);
  if (!user) saved_.users.clear();
  if (user && saved_.users.extract(*user).empty()) return {};
  wake();
  // The container has gone, also if the disk is full.
  ignore_error(save(), "the next service notices that nothing has the volume mounted");
  return {};
}

bool ContainerVolume::await_settled(MonotonicTime deadline) {
  MutexLock lock(mutex_);
  lingers_until_ = {};
  wake();
  for (const std::uint64_t request = requests_;;) {
    if (is_wanted() ||
        (answered_ >= request && state_ == NodeState::absent && !has_data_file(server::VolumeFiles::kActive)))
      return true;
    if (!changed_.wait_until(mutex_, deadline)) return false;
  }
}

Result<void> ContainerVolume::remove(bool everywhere) {
  const auto set_life = [this](Life life) {
    MutexLock lock(mutex_);
    life_ = life;
    wake();
  };
  const auto remove_when_stopped = [&]() -> Result<void> {
    unsigned generation = 0;
    {
      MutexLock lock(mutex_);
      const MonotonicTime deadline = deadline_in(kRemovalLimit);
      const std::uint64_t request = requests_;
      while (!is_wanted() && (answered_ < request || state_ != NodeState::absent))
        if (!changed_.wait_until(mutex_, deadline))
          return make_error(Errc::in_use,
                            "it has changes to upload first; try again later (" + reason_ + ")");
      if (is_wanted()) return make_error(Errc::in_use, "a container is using it");
      generation = saved_.generation;
    }
    if (everywhere) {
      TRY_ASSIGN(const VolumeCatalog catalog, VolumeCatalog::open(host_));
      if (generation == 0) {
        TRY_ASSIGN(generation, catalog.current_generation(name_));
      }
      // Otherwise, cleaning up on a former machine would end the volume while its container is stopped.
      TRY_ASSIGN(const std::string holder, catalog.last_other_holder(name_, generation));
      if (holder.empty()) TRY(catalog.mark_removed(name_, generation));
      LOG_INFO(
          "{0}: removed{1}; the option from={0}/{2} gives its data", name_,
          holder.empty() ? "" : " only from this machine; `sluice volumes remove` would end it everywhere",
          generation);
    }
    const std::string directory = host_.directory_of(name_);
    TRY(fuse::Mount::clear_mount_point(host_.mountpoint_of(name_)));
    host::clear_immutable_flag(host_.mountpoint_of(name_));
    const bool is_kept = may_have_only_copy();
    const std::string moved =
        fmt::format("{}/.removed-{}-{}", host_.directory, name_, system_clock().wall_ms());
    TRY(real_file_system().rename(directory, moved));
    ::unlink(host_.socket_of(name_).c_str());
    if (is_kept) LOG_WARN("{}: keeping {}, which may have changes that the backup lacks", name_, moved);
    if (!is_kept) ignore_error(remove_tree(moved), "it only takes space");
    return {};
  };
  set_life(Life::abandoned);
  const Result<void> removed = remove_when_stopped();
  set_life(removed.has_value() ? Life::removed : Life::kept);
  return removed;
}

bool ContainerVolume::stays_here() const {
  const Result<Config> config = host_.node_config(name_, 1);
  return config.has_value() && config->keeps_lease();
}

std::size_t ContainerVolume::user_count() const {
  MutexLock lock(mutex_);
  return saved_.users.size() + waiters_;
}

std::optional<Error> ContainerVolume::start_failure() const {
  MutexLock lock(mutex_);
  return state_ == NodeState::absent ? failure_ : std::nullopt;
}

std::string ContainerVolume::describe() const {
  MutexLock lock(mutex_);
  if (!saved_.users.empty() && state_ == NodeState::ready) return "in use";
  return state_ != NodeState::absent ? reason_ : failure_ ? failure_->message : "not in use on this machine";
}

ApiClient ContainerVolume::client() const {
  ApiClientOptions options;
  options.url = "unix:" + host_.socket_of(name_);
  options.instance = name_;
  options.answer_timeout_ms = 5'000;
  return ApiClient(options);
}

Result<std::string> ContainerVolume::get(const std::string& target) const {
  TRY_ASSIGN(net::HttpResponse response, expect_ok(client().get(target)));
  return std::move(response.body);
}

// ---- The thread ----

void ContainerVolume::run() {
  for (;;) {
    std::uint64_t request = 0;
    {
      MutexLock lock(mutex_);
      if (life_ == Life::removed) return;
      request = requests_;
    }
    const MonotonicTime next = deadline_in(step());
    MutexLock lock(mutex_);
    answered_ = request;
    changed_.notify_all();
    while (requests_ == request && changed_.wait_until(mutex_, next)) {
    }
  }
}

void ContainerVolume::publish(NodeState state, std::string reason) {
  const std::string link = host_.ready_link_of(name_);
  // A node that has lost its lease for a moment, or is restarting, still has the data in its mount.
  if (state == NodeState::absent || state == NodeState::fenced || state == NodeState::stopping)
    ::unlink(link.c_str());
  if (state == NodeState::ready && ::symlink(".", link.c_str()) != 0 && errno != EEXIST) {
    reason = errno_error("create " + link, errno).message;
    state = NodeState::waiting;
  }
  state_ = state;
  reason_ = std::move(reason);
  changed_.notify_all();
}

// Their mount is dead for good, even if a new node starts at the same path.
void ContainerVolume::drop_users(const std::string& reason) {
  if (saved_.users.empty()) return;
  LOG_ERROR("{}: {}; a container that still has it must be restarted", name_, reason);
  saved_.users.clear();
  ignore_error(save(), "the next service drops them again");
}

Duration ContainerVolume::step() {
  const NodeReport node = observe_node();
  const Situation situation = note(node);
  switch (const Action action = next_action(situation)) {
    case Action::wait:
      if (node.state == NodeState::absent && situation.demand == Demand::none) evict_if_old();
      break;
    case Action::start:
      start();
      break;
    case Action::upload_and_stop:
    case Action::stop:
      stop_node(node.process, action);
      break;
    case Action::kill:  // the next node finishes its work, as after a crash
      ::kill(child_, SIGKILL);
      ::kill(stopping_process_, SIGKILL);
      break;
  }
  if (node.state != NodeState::absent && situation.demand == Demand::container) check_users();
  MutexLock lock(mutex_);
  if (state_ == NodeState::absent)
    return next_action(situation) == Action::wait ? Duration(minutes(60)) : kRetryPause;
  const bool is_changing = state_ == NodeState::silent || state_ == NodeState::stopping || waiters_ != 0;
  return is_changing ? Duration(kBusyPause) : kRetryPause;
}

NodeReport ContainerVolume::observe_node() {
  if (child_ != 0 && ::waitpid(child_, nullptr, WNOHANG) != 0) child_ = 0;
  if (child_ == 0 && !is_node_running(host_.directory_of(name_))) {
    stopping_process_ = 0;
    follows_unclean_stop_ = has_data_file(server::VolumeFiles::kActive);
    return {NodeState::absent, "its node is starting"};
  }
  // The status of many databases is expensive, and a node that serves its containers rarely changes.
  if (MutexLock lock(mutex_); state_ == NodeState::ready && answered_ == requests_ && !saved_.users.empty() &&
                              monotonic_now() < ask_at_)
    return {state_, reason_};
  ask_at_ = deadline_in(kIdlePause);
  const NodeReport node =
      parse_node_report(value_or(get("/v1/status"), "", "the node then counts as silent"));
  // The supervisor replaces a worker that crashes during its stop.
  const bool is_stopping = stopping_process_ != 0 && (node.process == 0 || node.process == stopping_process_);
  return is_stopping ? NodeReport{NodeState::stopping, "its node is stopping"} : node;
}

Situation ContainerVolume::note(const NodeReport& node) {
  if (node.state != NodeState::stopping && node.state != NodeState::silent && user_count() == 0) {
    if (const auto config = host_.shared_config()) bucket_ = bucket_of(config->backup.locations.front());
  }
  const bool is_stop_slow = node.state == NodeState::stopping && child_ != 0 &&
                            monotonic_now() > stop_began_at_ + kBucketPatience && stays_here();
  // A container with a dead mount stays a user, because Podman restarts it without asking.
  const bool has_no_container = node.state == NodeState::absent && user_count() != 0 &&
                                host::find_volume_uses(host_.mountpoint_of(name_)).empty();
  MutexLock lock(mutex_);
  const bool has_served = state_ == NodeState::ready;
  publish(node.state, node.reason);
  if (node.state == NodeState::fenced || node.state == NodeState::held_elsewhere) drop_users(node.reason);
  if (has_no_container && !saved_.users.empty()) {
    saved_.users.clear();
    ignore_error(save(), "the next service drops them again");
  }
  if (node.state == NodeState::absent && has_served && !saved_.users.empty())
    LOG_ERROR("{}: its node has ended; a container that still has it must be restarted", name_);
  if (node.state != NodeState::silent && std::exchange(is_starting_, false))
    failed_starts_ = node.state == NodeState::absent ? failed_starts_ + 1 : 0;
  // The first one may only have been killed.
  if (failed_starts_ == 2) {
    failed_starts_ = 0;
    failure_ =
        make_error(Errc::io, "its node could not start; the log of `sluice volumes serve` has the cause");
  }

  const bool was_taken_before = saved_.was_taken;
  if (node.state == NodeState::fenced || (node.state == NodeState::held_elsewhere && follows_unclean_stop_))
    saved_.was_taken = true;
  // The election has put any changes that the backup lacked into lost+found.
  if (node.state == NodeState::ready) saved_.was_taken = false;
  if (saved_.was_taken && !was_taken_before) {
    const std::string message = "another machine has taken " + name_ +
                                " before this one had finished, so changes may exist only in " +
                                host_.data_dir_of(name_) + "/fs";
    ignore_error(warn_of_missing_changes(host_.data_dir_of(name_), message), "it is in the log");
  }
  if (saved_.was_taken != was_taken_before) ignore_error(save(), "the next change saves it too");
  const bool has_other_bucket = !saved_.bucket.empty() && !bucket_.empty() && saved_.bucket != bucket_;
  return {node.state, demand(), follows_unclean_stop_, has_other_bucket, is_stop_slow};
}

Demand ContainerVolume::demand() const {
  if (is_wanted()) return Demand::container;
  if (life_ != Life::kept) return Demand::removal;
  // No other machine may get the volume half restored.
  if (!saved_.was_taken && has_data_file(kUnfinishedUndo)) return Demand::container;
  return monotonic_now() < lingers_until_ ? Demand::recent : Demand::none;
}

void ContainerVolume::stop_node(pid_t process, Action action) {
  const Result<void> uploaded = action == Action::upload_and_stop ? upload_everything() : Result<void>();
  MutexLock lock(mutex_);
  if (is_wanted() && state_ != NodeState::fenced) return;
  if (uploaded.has_error() && uploaded.error().code != Errc::cancelled && !std::exchange(has_warned_, true))
    LOG_WARN("{}: this machine keeps the volume until the bucket has its last changes: {}", name_,
             uploaded.error().message);
  if (uploaded.has_error()) reason_ = uploaded.error().message;
  if (process == 0 || (uploaded.has_error() && life_ != Life::abandoned)) return;
  publish(NodeState::stopping, "its node is stopping");  // so no container gets its mount any more
  stopping_process_ = process;
  stop_began_at_ = monotonic_now();
  ::kill(process, SIGTERM);
}

void ContainerVolume::start() {
  bool is_for_container = false;
  {
    MutexLock lock(mutex_);
    is_for_container = waiters_ != 0 && !failure_;
    if (!is_for_container && monotonic_now() < start_at_) return;
    publish(NodeState::silent, "waiting for the bucket");
  }
  start_at_ = deadline_in(kIdlePause);
  Result<void> started = choose_generation(is_for_container);
  if (started.has_value()) started = start_node();
  if (started.has_value()) return;
  MutexLock lock(mutex_);
  if (!backup::is_outage(started.error())) failure_ = started.error();
  publish(NodeState::absent, "cannot use the bucket: " + started.error().message);
}

Result<void> ContainerVolume::start_node() {
  TRY_ASSIGN(Settings settings, settings_for(options_));
  unsigned generation = 0;
  {
    MutexLock lock(mutex_);
    generation = saved_.generation;
    settings.insert(saved_.source.begin(), saved_.source.end());
  }
  TRY(host_.node_config(name_, generation, settings));
  TRY_ASSIGN(const std::string text, host_.node_config_text(name_, generation, settings));
  const std::string directory = host_.directory_of(name_);
  TRY(write_file_atomically(real_file_system(), directory + "/sluice.yml", as_bytes(text)));
  const UniqueFd lock = try_node_lock(directory);
  if (!lock) return make_error(Errc::in_use, "another process has locked " + directory);
  TRY_ASSIGN(child_,
             spawn_process({.argv = {"mount", "--config", directory + "/sluice.yml"},
                            .subcommand = true,
                            .environment = environment_without({"SLUICE_TOKEN=", "SLUICE_BACKUP_KEY_FILE="}),
                            .descriptors = {{3, lock.get()}},
                            .signals = ChildSignals::reset}));
  is_starting_ = true;
  has_warned_ = false;
  return {};
}

Result<void> ContainerVolume::choose_generation(bool is_for_container) {
  TRY_ASSIGN(const Config shared, host_.shared_config());
  const std::string bucket = bucket_of(shared.backup.locations.front());
  unsigned generation = 0;
  if (MutexLock lock(mutex_); saved_.bucket.empty() || saved_.bucket == bucket)
    generation = saved_.generation;
  // The last changes are uploaded even if the volume has been removed meanwhile.
  if (generation != 0 && !is_for_container) return {};

  TRY_ASSIGN(const VolumeCatalog catalog, VolumeCatalog::open(host_));
  const bool may_have_lease =
      generation != 0 && (follows_unclean_stop_ || has_data_file(server::VolumeFiles::kLease));
  auto listing = std::async(std::launch::async, [&] { return catalog.current_generation(name_); });
  if (may_have_lease && listing.wait_for(kBucketPatience) != std::future_status::ready) catalog.cancel();
  const Result<unsigned> listed = listing.get();
  if (may_have_lease && listed.has_error()) return {};
  TRY_ASSIGN(const unsigned current, listed);
  if (generation != 0 && generation < current)
    return make_error(Errc::not_found,
                      fmt::format("it has been removed on another machine; remove it here too. To get its "
                                  "data back, create it with the option from={}/{}",
                                  name_, generation));
  Settings source;
  const bool has_data = has_data_file(server::VolumeFiles::kHolder);
  if (generation == 0 && !has_data) {
    TRY_ASSIGN(source,
               catalog.choose_source(name_, current, option_of(options_, "from"), option_of(options_, "at")));
  }
  if (generation == 0 && has_data)  // the lease belongs to the former bucket
    TRY(unlink_if_exists(real_file_system(), host_.data_dir_of(name_) + server::VolumeFiles::kLease));
  MutexLock lock(mutex_);
  if (generation != 0 && saved_.bucket == bucket) return {};
  const Saved before = saved_;
  saved_.bucket = bucket_ = bucket;
  if (generation == 0) saved_.generation = current;
  if (generation == 0) saved_.source = std::move(source);
  const Result<void> saved = save();
  if (saved.has_error()) saved_ = before;
  return saved;
}

// A stopping node would give up after a timeout, and would have no mount for a container that returns
// meanwhile. So the upload comes before the stop. Errc::cancelled if a container wants the volume.
Result<void> ContainerVolume::upload_everything() {
  net::HttpClientOptions options;
  options.unix_socket = host_.socket_of(name_);
  options.max_body = std::size_t{256} << 20;
  TRY_ASSIGN(const std::shared_ptr<net::HttpClient> client, net::HttpClient::create(options));
  {
    MutexLock lock(mutex_);
    if (is_wanted() || life_ == Life::removed) return make_error(Errc::cancelled, "it is in use again");
    upload_ = client;
    reason_ = "uploading its last changes";
  }
  const auto response = expect_ok(client->send(
      {"POST", "http://localhost/v1/backup/sync?instance=" + name_, {}, ""}, MonotonicTime::max()));
  {
    MutexLock lock(mutex_);
    upload_.reset();
  }
  TRY(response);
  return server::check_backup_results(response->body);
}

// An engine or a command that is killed sends no Unmount.
void ContainerVolume::check_users() {
  const auto is_command = [](const std::string& user) { return user.starts_with(kProcessUser); };
  {
    MutexLock lock(mutex_);
    const auto has_ended = [&](const std::string& user) {
      return is_command(user) && !host::path_exists("/proc/" + user.substr(kProcessUser.size()));
    };
    if (std::erase_if(saved_.users, has_ended) != 0)
      ignore_error(save(), "the next service drops them again");
    if (waiters_ != 0 || std::ranges::any_of(saved_.users, is_command)) seen_in_use_at_ = monotonic_now();
  }
  if (monotonic_now() < std::max(seen_in_use_at_, searched_at_) + kLostUserTime / 4) return;
  searched_at_ = monotonic_now();
  const bool is_mounted = !host::find_volume_uses(host_.mountpoint_of(name_)).empty();
  MutexLock lock(mutex_);
  if (is_mounted || waiters_ != 0) seen_in_use_at_ = monotonic_now();
  if (monotonic_now() >= seen_in_use_at_ + kLostUserTime) drop_users("no container has it mounted any more");
}

bool ContainerVolume::has_data_file(const char* name) const {
  return value_or(real_file_system().exists(host_.data_dir_of(name_) + name), true, "the data then stays");
}

bool ContainerVolume::may_have_only_copy() const {
  const auto saved_changes =
      empty_if_missing(real_file_system().list(host_.data_dir_of(name_) + "/lost+found"));
  MutexLock lock(mutex_);
  return saved_.was_taken || has_data_file(kMissingChangesFile) ||
         has_data_file(server::VolumeFiles::kActive) || saved_changes.has_error() || !saved_changes->empty();
}

// Otherwise a machine of a cluster would keep a copy of every volume that has ever visited it.
void ContainerVolume::evict_if_old() {
  std::error_code error;
  const auto used_at = std::filesystem::last_write_time(host_.data_dir_of(name_), error);
  if (error || std::filesystem::file_time_type::clock::now() < used_at + kCacheTime || may_have_only_copy())
    return;
  const auto settings = settings_for(options_);
  if (settings.has_error()) return;
  const Result<Config> config = host_.node_config(name_, 1, *settings);
  if (config.has_error() || config->keeps_lease() || !config->local.patterns.empty() ||
      !config->backup.policy.excluded.patterns.empty())
    return;
  LOG_INFO("{}: removing this machine's copy, which has not been used for a week", name_);
  const std::string moved = host_.directory_of(name_) + "/evicted";
  if (remove_tree(moved).has_error() ||
      real_file_system().rename(host_.data_dir_of(name_), moved).has_error())
    return;
  // A removal must still know whether this machine had the volume last.
  ignore_error(real_file_system().rename(moved + server::VolumeFiles::kHolder,
                                         host_.directory_of(name_) + server::VolumeFiles::kHolder),
               "a removal then affects only this machine");
  ignore_error(remove_tree(moved), "it only takes space");
}

}  // namespace sluice::volumes
