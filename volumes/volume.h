// One volume on this machine, and the process that serves it (decision 0052).
//
// A thread compares what the containers want with what the node does, and takes the step that
// volumes/life_cycle.h chooses. The node outlives this object, so a restart of the service disturbs no
// container.
#pragma once

#include <functional>
#include <set>
#include <thread>

#include "api/api_client.h"
#include "base/mutex.h"
#include "host/volume_mount.h"
#include "net/http_client.h"
#include "volumes/host.h"
#include "volumes/life_cycle.h"

namespace sluice::volumes {

using host::kProcessUser;

/// What a second mount() by the same user means. Docker sends one for `docker cp`, and an Unmount after it.
/// The kubelet only repeats a request.
enum class Repetition { counts, ignored };

/// Thread-safe. A user is the ID in a request for a mount, and usually stands for a container.
class ContainerVolume {
 public:
  /// Errc::invalid_argument: a wrong name or option. Does not contact the bucket. `host` outlives the result.
  static Result<std::unique_ptr<ContainerVolume>> create(const VolumeHost& host, const std::string& name,
                                                         const Settings& options);
  /// Continues where an earlier service has stopped.
  static Result<std::unique_ptr<ContainerVolume>> load(const VolumeHost& host, const std::string& name);
  /// Waits for the current step, and leaves the node as it is.
  ~ContainerVolume();

  /// Returns once the node leads and has its data, or fails before an engine would give up. Errc::in_use:
  /// another machine has the volume. Registers no user if `has_left` is true by then.
  Result<void> mount(const std::string& user, Repetition repetition, const std::function<bool()>& has_left)
      EXCLUDES(mutex_);
  /// Undoes one mount() of `user`, or those of all users if it is nullopt. Does not wait.
  Result<void> unmount(const std::optional<std::string>& user) EXCLUDES(mutex_);
  /// Returns true once the volume has a user, or has nothing left to upload or release. False at `deadline`.
  bool await_settled(MonotonicTime deadline) EXCLUDES(mutex_);
  /// Removes the volume from this machine, but keeps its directory under another name if the bucket may lack
  /// some of it. With `everywhere`, a new volume with its name starts empty, unless another machine had this
  /// one last. Errc::in_use: it has a user, or its last upload is still running.
  Result<void> remove(bool everywhere) EXCLUDES(mutex_);

  /// True unless other machines take the volume by themselves, and so wait for its release.
  bool stays_here() const;
  const Settings& options() const { return options_; }
  /// Includes those that are still waiting in mount().
  std::size_t user_count() const EXCLUDES(mutex_);
  /// One line for `docker volume inspect`.
  std::string describe() const EXCLUDES(mutex_);
  /// Why the last start has failed, until the next one.
  std::optional<Error> start_failure() const EXCLUDES(mutex_);
  /// For the node's API. Its requests fail unless a node runs.
  ApiClient client() const EXCLUDES(mutex_);
  /// Sends a request to the node's API, and returns the body. Errc::unavailable if no node answers.
  Result<std::string> get(const std::string& target) const;

 private:
  /// What volume.json has, apart from the options.
  struct Saved {
    unsigned generation = 0;  ///< 0 until the first mount
    Settings source;          ///< see VolumeCatalog::choose_source()
    std::multiset<std::string> users;
    /// Another machine took the volume while this one may have had the only copy of some changes.
    bool was_taken = false;
    std::string bucket{};  ///< bucket_of() the folder that has `generation`; empty until the first mount
  };
  /// `abandoned`: remove() waits for the node to stop. `removed`: the thread ends.
  enum class Life { kept, abandoned, removed };

  ContainerVolume(const VolumeHost& host, std::string name, Settings options, Saved saved);
  void run() EXCLUDES(mutex_);
  /// Returns the pause before the next step.
  Duration step() EXCLUDES(mutex_);
  NodeReport observe_node() EXCLUDES(mutex_);
  /// Publishes `node`.
  Situation note(const NodeReport& node) EXCLUDES(mutex_);
  void stop_node(pid_t process, Action action) EXCLUDES(mutex_);
  void start() EXCLUDES(mutex_);
  Result<void> start_node() EXCLUDES(mutex_);
  Result<void> choose_generation(bool is_for_container) EXCLUDES(mutex_);
  Result<void> upload_everything() EXCLUDES(mutex_);
  void publish(NodeState state, std::string reason) REQUIRES(mutex_);
  void drop_users(const std::string& reason) REQUIRES(mutex_);
  void check_users() EXCLUDES(mutex_);
  void evict_if_old() EXCLUDES(mutex_);
  bool is_wanted() const REQUIRES(mutex_) { return waiters_ != 0 || !saved_.users.empty(); }
  Demand demand() const REQUIRES(mutex_);
  bool may_have_only_copy() const EXCLUDES(mutex_);
  bool has_data_file(const char* name) const;
  void wake() REQUIRES(mutex_);
  Result<void> save() const REQUIRES(mutex_);

  const VolumeHost& host_;
  const std::string name_;
  const Settings options_;
  // Only the thread uses these.
  std::string bucket_;  ///< of the configuration
  MonotonicTime stop_began_at_{};
  MonotonicTime ask_at_{};            ///< for the status of a node that is in use
  MonotonicTime searched_at_{};       ///< for its mounts in containers
  pid_t child_ = 0;                   ///< until it has been reaped
  pid_t stopping_process_ = 0;        ///< the worker that has been told to stop
  bool follows_unclean_stop_ = true;  ///< the node has found the file VolumeFiles::kActive, or may have
  bool is_starting_ = false;          ///< from the node's start until its first status
  unsigned failed_starts_ = 0;        ///< in a row
  bool has_warned_ = false;           ///< about this node's last upload
  MonotonicTime start_at_{};          ///< no node starts before then, unless a container waits for it
  MonotonicTime seen_in_use_at_ = monotonic_now();

  mutable Mutex mutex_{"ContainerVolume"};
  CondVar changed_;
  Saved saved_ GUARDED_BY(mutex_);
  NodeState state_ GUARDED_BY(mutex_) = NodeState::silent;
  MonotonicTime lingers_until_ GUARDED_BY(mutex_){};
  std::string reason_ GUARDED_BY(mutex_);            ///< why it is not ready
  std::optional<Error> failure_ GUARDED_BY(mutex_);  ///< of the last start
  unsigned waiters_ GUARDED_BY(mutex_) = 0;          ///< calls of mount()
  /// A request counts as answered only by a step that began after it.
  std::uint64_t requests_ GUARDED_BY(mutex_) = 0;
  std::uint64_t answered_ GUARDED_BY(mutex_) = 0;
  std::shared_ptr<net::HttpClient> upload_ GUARDED_BY(mutex_);  ///< of upload_everything()
  Life life_ GUARDED_BY(mutex_) = Life::kept;
  std::thread thread_;
};

}  // namespace sluice::volumes
