#include "csi/claim_driver.h"

#include "base/log.h"
#include "base/mounts.h"
#include "csi/mounter.h"
#include "net/json_text.h"

namespace sluice::csi {
namespace {

constexpr std::chrono::seconds kCallLimit{115};  // the kubelet waits for 120 s

}  // namespace

Result<boost::json::value> ClaimDriver::call(const std::string& method, const boost::json::object& body,
                                             MonotonicTime deadline) {
  net::HttpRequest request;
  request.method = "POST";
  request.url = "http://localhost/VolumeDriver." + method;
  request.body = boost::json::serialize(body);
  const Result<net::HttpResponse> response = service_->send(request, deadline);
  if (response.has_error())
    return with_context("the pod sluice-volumes on this machine does not answer", response.error());
  boost::json::value answer = net::parse_json(response->body);
  if (response->status == 200) return answer;
  std::string reason = net::json_text(answer, "/Err");
  if (reason.starts_with("in use: "))
    reason +=
        ". This pod starts when the pod there has stopped. If a rollout is waiting, give the Deployment "
        "'strategy: {type: Recreate}'; for rollouts without downtime, run Sluice as a sidecar instead";
  return make_error(Errc::unavailable, std::move(reason));
}

// After a failure the kubelet repeats this call or calls unpublish(), so it need not undo its steps.
Result<void> ClaimDriver::publish(const Publication& volume) {
  const MonotonicTime deadline = deadline_in(kCallLimit);
  TRY_ASSIGN(const VolumeHandle handle, VolumeHandle::parse(volume.handle));
  TRY(pod_directory(pods_, volume.path));
  if (const std::string type = mounted_at(volume.path).type; !type.empty()) {
    if (type == kSluiceMountType) return {};
    return make_error(Errc::exists, "another file system is mounted at " + volume.path);
  }
  boost::json::object options;
  for (const auto& [key, value] : volume.attributes) options[key] = value;
  options["id"] = handle.uid;
  TRY(call("Create", {{"Name", handle.name}, {"Opts", options}}, deadline));
  TRY_ASSIGN(
      const boost::json::value mounted,
      call("Mount", {{"Name", handle.name}, {"ID", volume.path}, {"Repetition", "ignored"}}, deadline));
  TRY(bind_fuse(net::json_text(mounted, "/Mountpoint"), volume.path, volume.is_read_only));
  LOG_INFO("mounted {} at {}", handle.name, volume.path);
  return {};
}

Result<void> ClaimDriver::unpublish(const std::string& handle, const std::string& path) {
  TRY(pod_directory(pods_, path));
  TRY(unbind_fuse(path));
  // An error would keep the pod from being deleted, although publish() has refused this handle.
  if (const Result<VolumeHandle> parsed = VolumeHandle::parse(handle); parsed.has_value())
    TRY(call("Unmount", {{"Name", parsed->name}, {"ID", path}}, deadline_in(kCallLimit)));
  return {};
}

}  // namespace sluice::csi
