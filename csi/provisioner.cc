#include "csi/provisioner.h"

#include <map>
#include <set>
#include <thread>

#include "base/log.h"
#include "base/log_limiter.h"
#include "base/subprocess.h"
#include "csi/claim.h"
#include "net/json_text.h"

namespace sluice::csi {
namespace {

namespace json = boost::json;
using net::json_text;
using std::chrono::seconds;

constexpr const char* kClaimsPath = "/api/v1/persistentvolumeclaims";
constexpr const char* kVolumesPath = "/api/v1/persistentvolumes";
/// Keeps a PersistentVolume that is deleted before its claim, until its data is marked as removed.
constexpr const char* kFinalizer = "sluice/remove";

json::object reference_to(const json::value& claim) {
  return {{"apiVersion", "v1"},
          {"kind", "PersistentVolumeClaim"},
          {"namespace", json_text(claim, "/metadata/namespace")},
          {"name", json_text(claim, "/metadata/name")},
          {"uid", json_text(claim, "/metadata/uid")}};
}

class Provisioner {
 public:
  Provisioner(const KubernetesApi& api, std::string config_file)
      : api_(api), config_file_(std::move(config_file)) {}

  /// Does all pending work, and then waits until there may be more.
  Result<void> run_once() {
    TRY_ASSIGN(const json::value classes, api_.list("/apis/storage.k8s.io/v1/storageclasses"));
    TRY_ASSIGN(const json::value claims, api_.list(kClaimsPath));
    TRY_ASSIGN(const json::value volumes, api_.list(kVolumesPath));
    std::map<std::string, const json::value*> own_classes;
    for (const json::value& one : array_at(classes, "/items"))
      if (json_text(one, "/provisioner") == kClaimDriver)
        own_classes[json_text(one, "/metadata/name")] = &one;
    std::multimap<std::string, const json::value*> own_volumes;  // by NAMESPACE_CLAIM
    for (const json::value& volume : array_at(volumes, "/items"))
      if (const auto handle = VolumeHandle::parse(json_text(volume, "/spec/csi/volumeHandle"));
          handle.has_value() && json_text(volume, "/spec/csi/driver") == kClaimDriver)
        own_volumes.emplace(handle->name, &volume);

    std::set<std::string> uids;
    bool looks_again_soon = false;  // something is due that need not change any claim
    for (const json::value& claim : array_at(claims, "/items")) {
      const VolumeHandle handle = VolumeHandle::of_claim(claim);
      uids.insert(handle.uid);
      const auto storage_class = own_classes.find(json_text(claim, "/spec/storageClassName"));
      if (storage_class == own_classes.end() || !json_text(claim, "/spec/volumeName").empty()) continue;
      const auto present = own_volumes.find(handle.name);
      const Result<void> done = present == own_volumes.end() ? provision(claim, *storage_class->second)
                                                             : check_is_for(handle, *present->second);
      if (done.has_error()) report(claim, done.error());
      looks_again_soon |= done.has_error() && done.error().code != Errc::invalid_argument;
    }

    // Kubernetes releases a volume shortly after its claim has gone.
    for (const auto& [name, volume] : own_volumes) {
      if (json_text(*volume, "/status/phase") != "Released")
        looks_again_soon |= json_text(*volume, "/status/phase") == "Bound" &&
                            !uids.contains(json_text(*volume, "/spec/claimRef/uid"));
      else if (const Result<bool> gone = reclaim(name, *volume); gone.has_error())
        warn(with_context("cannot remove the volume " + name, gone.error()));
      else if (*gone)
        return {};  // a new claim of that name may be waiting
    }
    api_.wait_for_change(kClaimsPath, json_text(claims, "/metadata/resourceVersion"),
                         deadline_in(seconds(looks_again_soon ? 2 : 30)));
    return {};
  }

  void warn(const Error& error) {
    if (limiter_.admits(error.message)) LOG_WARN("{}", error.message);
  }

 private:
  /// A new claim would get the data of an earlier one whose volume has not been removed yet.
  static Result<void> check_is_for(const VolumeHandle& handle, const json::value& volume) {
    if (json_text(volume, "/spec/csi/volumeHandle") == handle.text()) return {};
    return make_error(Errc::exists, "waiting for the removal of the PersistentVolume " +
                                        json_text(volume, "/metadata/name") +
                                        ", which belongs to an earlier claim of this name; if this lasts, "
                                        "check its reclaim policy and the log of sluice-provisioner");
  }

  Result<void> provision(const json::value& claim, const json::value& storage_class) {
    TRY_ASSIGN(const json::object options, claim_options(claim, storage_class));
    const VolumeHandle handle = VolumeHandle::of_claim(claim);
    const json::object metadata{
        {"name", kPersistentVolumePrefix + handle.uid},
        {"annotations", json::object{{"pv.kubernetes.io/provisioned-by", kClaimDriver}}},
        {"finalizers", json::array{kFinalizer}}};
    const json::object spec{
        {"claimRef", reference_to(claim)},
        {"storageClassName", json_text(storage_class, "/metadata/name")},
        {"persistentVolumeReclaimPolicy", json_text(storage_class, "/reclaimPolicy")},
        {"accessModes", array_at(claim, "/spec/accessModes")},
        {"capacity", json::object{{"storage", json_text(claim, "/spec/resources/requests/storage")}}},
        {"csi",
         json::object{
             {"driver", kClaimDriver}, {"volumeHandle", handle.text()}, {"volumeAttributes", options}}}};
    TRY(api_.call("POST", kVolumesPath, {{"metadata", metadata}, {"spec", spec}}));
    LOG_INFO("created the volume {}", handle.name);
    return {};
  }

  /// Deletes a released PersistentVolume, unless its policy keeps it. Returns true if this call changed it.
  /// The policy Retain leaves the data for the next claim of the same name.
  Result<bool> reclaim(const std::string& name, const json::value& volume) {
    const bool removes = json_text(volume, "/spec/persistentVolumeReclaimPolicy") == "Delete";
    const bool is_deleted = !json_text(volume, "/metadata/deletionTimestamp").empty();
    const json::array& finalizers = array_at(volume, "/metadata/finalizers");
    if (is_deleted ? std::ranges::count(finalizers, json::value(kFinalizer)) == 0 : !removes) return false;
    if (removes) {
      SpawnOptions command;
      command.argv = {"sluice", "volumes", "remove", "--force", "--config", config_file_, name};
      command.signals = ChildSignals::reset;
      TRY_ASSIGN(const ProcessOutcome outcome, run_process(std::move(command), seconds(20)));
      if (outcome.timed_out) return make_error(Errc::deadline, "the bucket does not answer");
      if (outcome.exit_code != 0) return make_error(Errc::unavailable, outcome.message);
      LOG_INFO("removed the volume {}; its backup remains", name);
    }
    const std::string path = fmt::format("{}/{}", kVolumesPath, json_text(volume, "/metadata/name"));
    const json::object without_finalizer{{"$deleteFromPrimitiveList/finalizers", json::array{kFinalizer}}};
    TRY(api_.call("PATCH", path, {{"metadata", without_finalizer}}));
    if (!is_deleted) TRY(api_.call("DELETE", path));
    return true;
  }

  /// The event's name depends on its text, so that the API server refuses repetitions.
  void report(const json::value& claim, const Error& error) {
    const std::string name =
        fmt::format("{}.{:x}", json_text(claim, "/metadata/uid"), std::hash<std::string>()(error.message));
    const std::string now = format_utc(system_clock().wall_ms());
    const auto created =
        api_.call("POST", "/api/v1/namespaces/" + json_text(claim, "/metadata/namespace") + "/events",
                  {{"metadata", json::object{{"name", name}}},
                   {"involvedObject", reference_to(claim)},
                   {"source", json::object{{"component", kClaimDriver}}},
                   {"type", "Warning"},
                   {"reason", "ProvisioningFailed"},
                   {"message", error.message},
                   {"firstTimestamp", now},
                   {"lastTimestamp", now}});
    if (created.has_error() && created.error().code != Errc::exists) warn(created.error());
  }

  const KubernetesApi& api_;
  const std::string config_file_;
  LogLimiter limiter_;
};

}  // namespace

void run_provisioner(const KubernetesApi& api, const std::string& config_file) {
  Provisioner provisioner(api, config_file);
  for (;; std::this_thread::sleep_for(seconds(1)))  // limits the load on the API server
    if (const Result<void> done = provisioner.run_once(); done.has_error()) provisioner.warn(done.error());
}

}  // namespace sluice::csi
