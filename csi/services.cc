#include "csi/services.h"

#include <grpcpp/security/server_credentials.h>
#include <grpcpp/server.h>
#include <grpcpp/server_builder.h>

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
 public:
  explicit RegistrationService(const Driver& driver) : driver_(driver) {}

 private:
  Status GetInfo(ServerContext*, const kubelet::Empty*, kubelet::Info* info) override {
    info->set_type("CSIPlugin");
    info->set_name(driver_.name());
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

  const Driver& driver_;
};

class IdentityService final : public v1::Identity::Service {
 public:
  explicit IdentityService(const Driver& driver) : driver_(driver) {}

 private:
  Status GetPluginInfo(ServerContext*, const v1::Empty*, v1::PluginInfo* info) override {
    info->set_name(driver_.name());
    info->set_vendor_version(SLUICE_VERSION);
    return Status::OK;
  }
  Status GetPluginCapabilities(ServerContext*, const v1::Empty*, v1::Empty*) override { return Status::OK; }
  Status Probe(ServerContext*, const v1::Empty*, v1::Empty*) override { return Status::OK; }

  const Driver& driver_;
};

class NodeService final : public v1::Node::Service {
 public:
  NodeService(std::string node_name, Driver& driver) : node_name_(std::move(node_name)), driver_(driver) {}

 private:
  Status NodeGetInfo(ServerContext*, const v1::Empty*, v1::NodeInfo* info) override {
    info->set_node_id(node_name_);
    return Status::OK;
  }
  Status NodeGetCapabilities(ServerContext*, const v1::Empty*, v1::Empty*) override { return Status::OK; }
  // A pod chooses an inline volume's secrets and file system type, so the plugin does not decode them.
  Status NodePublishVolume(ServerContext*, const v1::PublishRequest* request, v1::Empty*) override {
    if (request->volume_id().empty()) return {grpc::INVALID_ARGUMENT, "the volume ID is missing"};
    if (!request->volume_capability().has_mount())
      return {grpc::INVALID_ARGUMENT, "the volume capability must have the access type 'mount'"};
    if (const int mode = request->volume_capability().access_mode().mode(); mode >= 3 && mode <= 5)
      return {grpc::INVALID_ARGUMENT, "a volume is on one machine at a time; use ReadWriteOnce"};
    Publication volume{request->volume_id(), request->target_path(), request->readonly(), {}};
    if (driver_.reads_attributes()) {
      for (const std::string& encoded : request->volume_context()) {
        v1::Attribute attribute;
        if (!attribute.ParseFromString(encoded)) return {grpc::INVALID_ARGUMENT, "an attribute is malformed"};
        volume.attributes[attribute.key()] = attribute.value();
      }
    }
    return status_of(driver_.publish(volume));
  }
  Status NodeUnpublishVolume(ServerContext*, const v1::UnpublishRequest* request, v1::Empty*) override {
    if (request->volume_id().empty()) return {grpc::INVALID_ARGUMENT, "the volume ID is missing"};
    return status_of(driver_.unpublish(request->volume_id(), request->target_path()));
  }

  const std::string node_name_;
  Driver& driver_;
};

}  // namespace

Result<void> serve_kubelet(const std::string& path, const std::string& node_name, Driver& driver,
                           const sigset_t& stop) {
  RegistrationService registration(driver);
  IdentityService identity(driver);
  NodeService node(node_name, driver);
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
