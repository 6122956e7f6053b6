#include "csi/dead_mounts.h"

#include <sys/vfs.h>

#include <future>
#include <map>
#include <set>
#include <thread>

#include "base/log.h"
#include "base/log_limiter.h"
#include "base/mounts.h"
#include "csi/claim.h"
#include "net/json_text.h"

namespace sluice::csi {
namespace {

/// Returns the pod's UID if `mount` is the target path of a claim, or else "".
std::string pod_uid_of(const MountEntry& mount, const std::string& pods) {
  if (mount.type != kSluiceMountType || !mount.path.starts_with(pods) || !mount.path.ends_with("/mount"))
    return {};
  const std::string rest = mount.path.substr(pods.size());
  const std::string uid = rest.substr(0, rest.find('/'));
  return rest.starts_with(uid + "/volumes/kubernetes.io~csi/" + kPersistentVolumePrefix) ? uid : "";
}

/// The kernel never caches statfs(2). It blocks while the volume's process does not answer.
bool is_mount_dead(const std::string& path) {
  struct statfs ignored{};
  return ::statfs(path.c_str(), &ignored) != 0 && errno == ENOTCONN;
}

Result<void> delete_pods(const KubernetesApi& api, const std::string& node_name,
                         const std::set<std::string>& uids) {
  if (uids.empty()) return {};
  TRY_ASSIGN(const boost::json::value list,
             api.call("GET", "/api/v1/pods?fieldSelector=spec.nodeName%3D" + node_name));
  Result<void> outcome;
  for (const boost::json::value& pod : array_at(list, "/items")) {
    const std::string uid = net::json_text(pod, "/metadata/uid");
    if (!uids.contains(uid) || !net::json_text(pod, "/metadata/deletionTimestamp").empty()) continue;
    const std::string path = "/api/v1/namespaces/" + net::json_text(pod, "/metadata/namespace") + "/pods/" +
                             net::json_text(pod, "/metadata/name");
    // A StatefulSet's next pod has the same name.
    const auto deleted = api.call("DELETE", path, {{"preconditions", boost::json::object{{"uid", uid}}}});
    if (deleted.has_error())
      outcome = deleted.error();
    else
      LOG_WARN("deleted {}, because the mount of its volume has died", path);
  }
  return outcome;
}

}  // namespace

void delete_pods_with_dead_mounts(const KubernetesApi& api, const std::string& pods,
                                  const std::string& node_name) {
  using std::chrono::seconds;
  LogLimiter limiter;
  // Each mount has at most one check, in a thread of its own, so that a hung volume delays no other.
  std::map<std::string, std::pair<std::string, std::future<bool>>> checks;  // path -> pod's UID, is dead
  for (;;) {
    for (const MountEntry& mount : list_mounts())
      if (std::string uid = pod_uid_of(mount, pods); !uid.empty() && !checks.contains(mount.path))
        checks[mount.path] = {std::move(uid), std::async(std::launch::async, is_mount_dead, mount.path)};
    std::this_thread::sleep_for(seconds(2));
    std::set<std::string> dead;
    for (auto check = checks.begin(); check != checks.end();) {
      auto& [uid, is_dead] = check->second;
      const bool has_ended = is_dead.wait_for(seconds(0)) == std::future_status::ready;
      if (has_ended && is_dead.get()) dead.insert(uid);
      check = has_ended ? checks.erase(check) : std::next(check);
    }
    if (const Result<void> done = delete_pods(api, node_name, dead);
        done.has_error() && limiter.admits(done.error().message))
      LOG_ERROR("cannot delete a pod whose mount has died: {}", done.error().message);
  }
}

}  // namespace sluice::csi
