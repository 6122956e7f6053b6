#include "csi/services.h"

// gRPC defines these macros of base/mutex.h too.
#undef GUARDED_BY
#undef LOCK_RETURNED
#undef NO_THREAD_SAFETY_ANALYSIS

#include <grpcpp/security/server_credentials.h>
#include <grpcpp/server.h>
#include <grpcpp/server_builder.h>

#include "base/csi_volume.h"
#include "base/log.h"
#include "csi/proto/csi.grpc.pb.h"
#include "csi/proto/registration.grpc.pb.h"

namespace sluice::csi {
namespace {

namespace v1 = ::csi::v1;
namespace kubelet = ::pluginregistration;
using grpc::ServerContext;
using grpc::Status;

Status status_of(const Result<void>& result) {
  if (result.has_value()) return Status::OK;
  const Error& error = result.error();
  LOG_WARN("{}", error.message);
  switch (error.code) {
    case Errc::invalid_argument:
    case Errc::too_large:
      return {grpc::INVALID_ARGUMENT, error.message};
    case Errc::exists:
      return {grpc::ALREADY_EXISTS, error.message};
    default:
      // After a final code such as INTERNAL, the kubelet would not unpublish a partly mounted volume.
      return {grpc::UNAVAILABLE, error.message};
  }
}

class RegistrationService final : public kubelet::Registration::Service {
  Status GetInfo(ServerContext*, const kubelet::Empty*, kubelet::Info* info) override {
    info->set_type("CSIPlugin");
    info->set_name(csi_volume::kDriver);
    info->add_supported_versions("1.0.0");
    return Status::OK;
  }
  Status NotifyRegistrationStatus(ServerContext*, const kubelet::Outcome* outcome, kubelet::Empty*) override {
    if (outcome->plugin_registered())
      LOG_INFO("the kubelet has registered the plugin");
    else
      LOG_ERROR("the kubelet could not register the plugin, and will try again: {}", outcome->error());
    return Status::OK;
  }
};

class IdentityService final : public v1::Identity::Service {
  Status GetPluginInfo(ServerContext*, const v1::Empty*, v1::PluginInfo* info) override {
    info->set_name(csi_volume::kDriver);
    info->set_vendor_version(SLUICE_VERSION);
    return Status::OK;
  }
  Status GetPluginCapabilities(ServerContext*, const v1::Empty*, v1::Empty*) override { return Status::OK; }
  Status Probe(ServerContext*, const v1::Empty*, v1::Empty*) override { return Status::OK; }
};

class NodeService final : public v1::Node::Service {
 public:
  NodeService(std::string node_name, Volumes& volumes)
      : node_name_(std::move(node_name)), volumes_(volumes) {}

 private:
  Status NodeGetInfo(ServerContext*, const v1::Empty*, v1::NodeInfo* info) override {
    info->set_node_id(node_name_);
    return Status::OK;
  }
  Status NodeGetCapabilities(ServerContext*, const v1::Empty*, v1::Empty*) override { return Status::OK; }
  // A pod chooses the volume's attributes, secrets and file system type, so the plugin does not decode them.
  Status NodePublishVolume(ServerContext*, const v1::PublishRequest* request, v1::Empty*) override {
    if (request->volume_id().empty()) return {grpc::INVALID_ARGUMENT, "the volume ID is missing"};
    if (!request->volume_capability().has_mount())
      return {grpc::INVALID_ARGUMENT, "the volume capability must have the access type 'mount'"};
    if (request->readonly())
      return {grpc::INVALID_ARGUMENT, "a node writes through its mount; remove readOnly from the volume"};
    return status_of(volumes_.publish(request->target_path()));
  }
  Status NodeUnpublishVolume(ServerContext*, const v1::UnpublishRequest* request, v1::Empty*) override {
    if (request->volume_id().empty()) return {grpc::INVALID_ARGUMENT, "the volume ID is missing"};
    return status_of(volumes_.unpublish(request->target_path()));
  }

  const std::string node_name_;
  Volumes& volumes_;
};

}  // namespace

Result<void> serve_kubelet(const std::string& path, const std::string& node_name, Volumes& volumes,
                           const sigset_t& stop) {
  RegistrationService registration;
  IdentityService identity;
  NodeService node(node_name, volumes);
  grpc::ServerBuilder builder;
  builder.AddListeningPort("unix:" + path, grpc::InsecureServerCredentials());
  builder.RegisterService(&registration).RegisterService(&identity).RegisterService(&node);
  const std::unique_ptr<grpc::Server> server = builder.BuildAndStart();
  if (!server) return make_error(Errc::io, "cannot listen on " + path + "; gRPC has logged the cause");
  LOG_INFO("sluice-csi {} listens on {}", SLUICE_VERSION, path);
  int received = 0;
  ::sigwait(&stop, &received);
  server->Shutdown(std::chrono::system_clock::now() + std::chrono::seconds(1));
  return {};
}

}  // namespace sluice::csi
