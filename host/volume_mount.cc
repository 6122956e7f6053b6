#include "host/volume_mount.h"

#include <unistd.h>

#include "base/os.h"
#include "host/instance.h"
#include "net/json_text.h"

namespace sluice::host {
namespace {

/// Sends a request of the plugin protocol to the service of `volume`.
Result<boost::json::value> call_volume_service(const LocalNode& volume, const std::string& method) {
  net::HttpClientOptions options;
  options.unix_socket = parent_directory(net::unix_socket_of(volume.url)) + kVolumeServiceLink;
  TRY_ASSIGN(const auto client, net::HttpClient::create(options));
  const boost::json::object body{{"Name", volume.name}, {"ID", kProcessUser + std::to_string(::getpid())}};
  const auto response = client->send({"POST", "http://localhost/VolumeDriver." + method, {}, serialize(body)},
                                     deadline_in(std::chrono::minutes(2)));
  if (response.has_error())
    return make_error(Errc::unavailable,
                      "the service for volumes does not answer; see `systemctl status sluice-volumes`");
  boost::json::value answer = net::parse_json(response->body);
  if (response->status == 200) return answer;
  return make_error(Errc::in_use, net::json_text(answer, "/Err"));
}

}  // namespace

Result<std::shared_ptr<void>> mount_idle_volume(const NodeArguments& node, RunningContainers containers) {
  const LocalNode volume = value_or(find_local_node(node.url, node.instance), std::nullopt,
                                    "the command reports it when it connects")
                               .value_or(LocalNode());
  if (!volume.is_volume || (!volume.is_idle_volume && containers == RunningContainers::allowed))
    return nullptr;
  TRY(check_no_container(volume, 0));
  return hold_volume(volume);
}

Result<void> check_no_container(const LocalNode& volume, unsigned own) {
  TRY_ASSIGN(const boost::json::value found, call_volume_service(volume, "Get"));
  if (net::json_text(found, "/Volume/Status/users") == std::to_string(own)) return {};
  return make_error(Errc::in_use, "a container is using the volume " + volume.name +
                                      "; stop it first, as with `docker compose stop`");
}

Result<std::shared_ptr<void>> hold_volume(const LocalNode& volume) {
  TRY(call_volume_service(volume, "Mount"));
  return std::shared_ptr<void>(nullptr, [volume](void*) {
    ignore_error(call_volume_service(volume, "Unmount"), "the service notices the end of this process");
  });
}

}  // namespace sluice::host
