#include "volumes/volume.h"

#include <sys/file.h>
#include <sys/wait.h>

#include <filesystem>
#include <future>

#include "api/api_client.h"
#include "base/log.h"
#include "base/mounts.h"
#include "base/os.h"
#include "base/subprocess.h"
#include "base/timestamp.h"
#include "fuse/mount/mount.h"
#include "host/protected_directory.h"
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
constexpr auto kOutageTime = seconds(3);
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
  if (const std::string at = option_of(options, "at");
      !at.empty() && !parse_timestamp_ms(at) && !is_plain_name(at))
    return wrong("the option `at` must be a named point, or a time such as 2026-12-24T10:00:00Z");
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

/// True if a container, or a bind mount for one, has the file system at `mountpoint`.
bool is_mounted_elsewhere(const std::string& mountpoint) {
  const dev_t device = mounted_at(mountpoint).device;
  std::set<std::string> namespaces;
  std::error_code error;
  for (const std::filesystem::path& process : std::filesystem::directory_iterator("/proc", error)) {
    if (!namespaces.insert(std::filesystem::read_symlink(process / "ns/mnt", error)).second) continue;
    for (const MountEntry& mount : list_mounts(process.filename()))
      if (mount.device == device && !mount.path.ends_with(mountpoint)) return true;
  }
  return false;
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
  if (const std::string at = option_of(options, "at"); parse_timestamp_ms(at) > system_clock().wall_ms())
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
                root.at("was_taken").as_bool()};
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
                          {"was_taken", saved_.was_taken}};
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
          ? ". To move it here, stop its containers there, and run `sluice volumes take-over " + name_ + "`"
          : "; stop its containers there first. If none runs, `sluice status` there says why it keeps the "
            "volume";
  Result<void> result;
  while (result.has_value() && (state_ != State::ready || answered_ < request)) {
    if (state_ != State::held_elsewhere) holder_deadline = deadline_in(holder_wait);
    if (failure_)
      result = *failure_;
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
  MutexLock lock(mutex_);
  if (!user) saved_.users.clear();
  if (user && saved_.users.extract(*user).empty()) return {};
  wake();
  // The container has gone, also if the disk is full.
  ignore_error(save(), "the next service notices that nothing has the volume mounted");
  return {};
}

bool ContainerVolume::await_settled(MonotonicTime deadline) {
  MutexLock lock(mutex_);
  wake();
  for (const std::uint64_t request = requests_;;) {
    if (is_wanted() ||
        (answered_ >= request && state_ == State::stopped && !has_data_file(server::VolumeFiles::kActive)))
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
      while (!is_wanted() && (answered_ < request || state_ != State::stopped))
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

std::size_t ContainerVolume::user_count() const {
  MutexLock lock(mutex_);
  return saved_.users.size() + waiters_;
}

std::string ContainerVolume::describe() const {
  MutexLock lock(mutex_);
  if (!saved_.users.empty() && state_ == State::ready) return "in use";
  return state_ != State::stopped ? reason_ : failure_ ? failure_->message : "not in use on this machine";
}

Result<std::string> ContainerVolume::get(const std::string& target) const {
  ApiClientOptions options;
  options.url = "unix:" + host_.socket_of(name_);
  options.answer_timeout_ms = 5'000;
  TRY_ASSIGN(net::HttpResponse response, expect_ok(ApiClient(options).get(target)));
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

void ContainerVolume::publish(State state, std::string reason) {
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
  if (child_ != 0 && ::waitpid(child_, nullptr, WNOHANG) != 0) child_ = 0;
  if (child_ == 0 && !is_node_running(host_.directory_of(name_))) return step_without_node();
  const json::value status =
      net::parse_json(value_or(get("/v1/status"), "", "the node then counts as not answering"));
  const pid_t process = parse_integer<pid_t>(net::json_text(status, "/process")).value_or(0);
  if (process == 0 || process == stopping_process_) {
    MutexLock lock(mutex_);
    if (state_ != State::stopping) publish(State::waiting, "its node does not answer yet");
    return kBusyPause;
  }
  is_starting_ = false;
  const auto [state, reason] = judge(status);
  note_state(state, reason);
  if (state == State::ready) check_users();
  if (must_stop_node(state)) {
    stopping_process_ = process;
    ::kill(process, SIGTERM);
    return kBusyPause;
  }
  MutexLock lock(mutex_);
  if (waiters_ != 0) return kBusyPause;
  return state == State::ready && is_wanted() ? kIdlePause : kRetryPause;
}

void ContainerVolume::note_state(State state, const std::string& reason) {
  MutexLock lock(mutex_);
  publish(state, reason);
  if (state == State::fenced) drop_users(reason);
  const bool was_taken_before = saved_.was_taken;
  if (state == State::fenced || (state == State::held_elsewhere && follows_unclean_stop_))
    saved_.was_taken = true;
  // The election has put any changes that the backup lacked into lost+found.
  if (state == State::ready) saved_.was_taken = false;
  if (saved_.was_taken != was_taken_before) ignore_error(save(), "the next change saves it too");
}

// Once this returns true, no container gets the node's mount any more.
bool ContainerVolume::must_stop_node(State state) {
  const Result<void> uploaded = state == State::ready ? upload_everything() : Result<void>();
  MutexLock lock(mutex_);
  if (state != State::fenced) {
    if (is_wanted()) return false;
    if (uploaded.has_error() && uploaded.error().code != Errc::cancelled && !std::exchange(has_warned_, true))
      LOG_WARN("{}: this machine keeps the volume until the bucket has its last changes: {}", name_,
               uploaded.error().message);
    if (uploaded.has_error()) reason_ = uploaded.error().message;
    // A node that is restoring goes on, so that the engine's next attempt finds the data. If that fails, as
    // on a full disk, it must not keep the volume from the other machines.
    const bool has_work = uploaded.has_error() || state == State::waiting ||
                          (state == State::restore_failing && follows_unclean_stop_);
    if (has_work && life_ != Life::abandoned) return false;
  }
  publish(State::stopping, "its node is stopping");
  return true;
}

std::pair<ContainerVolume::State, std::string> ContainerVolume::judge(const json::value& status) {
  const std::string election = net::json_text(status, "/election/state");
  const std::string store_error = net::json_text(status, "/election/store_error");
  const std::string reason =
      store_error.empty() ? net::json_text(status, "/election/waits_for") : store_error;
  if (const std::string overlap = net::json_text(status, "/overlap"); !overlap.empty())
    return {State::fenced, overlap};
  if (election == "fenced") return {State::fenced, reason};
  if (election == "in use" && store_error.empty()) return {State::held_elsewhere, reason};
  if (status.as_object().contains("recovery_failing"))
    return {State::restore_failing, reason.empty() ? "its download is failing" : reason};
  if (const std::string pending = net::json_text(status, "/pending_databases"); !pending.empty())
    return {State::waiting, "downloading " + pending + " database(s)"};
  if (election == "leading" && net::json_text(status, "/role") == "primary") return {State::ready, "in use"};
  return {State::waiting, reason.empty() ? "the election is " + election : reason};
}

Duration ContainerVolume::step_without_node() {
  follows_unclean_stop_ = has_data_file(server::VolumeFiles::kActive);
  if (!follows_unclean_stop_ && user_count() == 0) evict_if_old();
  bool is_for_container = false;
  {
    MutexLock lock(mutex_);
    drop_users("its node has ended");
    if (std::exchange(is_starting_, false))
      failure_ =
          make_error(Errc::io, "its node could not start; the log of `sluice volumes serve` has the cause");
    publish(State::stopped, "its node is starting");
    is_for_container = waiters_ != 0 && !failure_;
    if (!is_for_container && !(follows_unclean_stop_ && life_ == Life::kept)) return minutes(60);
    if (!is_for_container && monotonic_now() < start_at_) return kRetryPause;
    publish(State::waiting, "waiting for the bucket");
  }
  start_at_ = deadline_in(kIdlePause);
  // The last changes are uploaded even if the volume has been removed meanwhile.
  Result<void> started = is_for_container ? choose_generation() : Result<void>();
  if (started.has_value()) started = start_node();
  if (started.has_value()) return kBusyPause;
  MutexLock lock(mutex_);
  const bool may_pass = backup::is_outage(started.error());
  if (!may_pass) failure_ = started.error();
  publish(State::stopped, "cannot use the bucket: " + started.error().message);
  return kRetryPause;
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
  stopping_process_ = 0;
  seen_in_use_at_ = monotonic_now();
  return {};
}

Result<void> ContainerVolume::choose_generation() {
  TRY_ASSIGN(const VolumeCatalog catalog, VolumeCatalog::open(host_));
  // A machine that has the lease can start without the bucket, so it does not wait for it.
  const bool may_have_lease = follows_unclean_stop_ || has_data_file(server::VolumeFiles::kLease);
  auto listing = std::async(std::launch::async, [&] { return catalog.current_generation(name_); });
  if (may_have_lease && listing.wait_for(kOutageTime) != std::future_status::ready) catalog.cancel();
  const Result<unsigned> listed = listing.get();
  if (may_have_lease && listed.has_error() && backup::is_outage(listed.error())) return {};
  TRY_ASSIGN(const unsigned current, listed);
  if (MutexLock lock(mutex_); saved_.generation != 0) {
    if (saved_.generation >= current) return {};
    return make_error(Errc::not_found,
                      fmt::format("it has been removed on another machine; remove it here too. To get its "
                                  "data back, create it with the option from={}/{}",
                                  name_, saved_.generation));
  }
  TRY_ASSIGN(Settings source,
             catalog.choose_source(name_, current, option_of(options_, "from"), option_of(options_, "at")));
  MutexLock lock(mutex_);
  saved_.generation = current;
  saved_.source = std::move(source);
  const Result<void> saved = save();
  if (saved.has_error()) saved_.generation = 0;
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
  const auto response =
      expect_ok(client->send({"POST", "http://localhost/v1/backup/sync", {}, ""}, MonotonicTime::max()));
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
  if (monotonic_now() < seen_in_use_at_ + kLostUserTime / 4) return;
  const bool is_mounted = is_mounted_elsewhere(host_.mountpoint_of(name_));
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
  return saved_.was_taken || has_data_file(server::VolumeFiles::kActive) || saved_changes.has_error() ||
         !saved_changes->empty();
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
