// sluice-csi: the CSI node plugin that mounts FUSE for unprivileged pods (decision 0038). With other options,
// it is the node plugin or the provisioner for PersistentVolumeClaims (csi/claim.h).
#include <sys/file.h>
#include <sys/prctl.h>

#include <CLI/CLI.hpp>
#include <csignal>
#include <thread>

#include "base/log.h"
#include "base/os.h"
#include "csi/claim_driver.h"
#include "csi/dead_mounts.h"
#include "csi/provisioner.h"
#include "csi/services.h"
#include "csi/volumes.h"

namespace sluice::csi {
namespace {

struct Options {
  std::string kubelet_dir = "/var/lib/kubelet";
  std::string node_name;
  std::string volumes_socket;
  std::string provisioner_config;
};

/// Returns the directory `path`, and locks the driver's name in it until the process exits.
Result<UniqueFd> lock_registry(const std::string& path, const std::string& driver) {
  UniqueFd registry;
  UniqueFd lock;
  int err = confined::open({AT_FDCWD, path, true}, O_PATH | O_DIRECTORY, 0, registry);
  if (err == 0) err = confined::open({registry.get(), "." + driver + ".lock"}, O_RDWR | O_CREAT, 0600, lock);
  if (err != 0) return errno_error("create a file in " + path, err);
  if (::flock(lock.get(), LOCK_EX | LOCK_NB) != 0)
    return make_error(Errc::in_use, "another sluice-csi runs on this machine; install its chart only once");
  lock.release();  // the volumes' threads run until the process exits
  return registry;
}

Result<void> run_node_plugin(const Options& options, const sigset_t& stop) {
  TRY_ASSIGN(std::string pods, canonical_path(options.kubelet_dir + "/pods"));
  pods += '/';
  const std::string name = options.volumes_socket.empty() ? csi_volume::kDriver : kClaimDriver;
  const std::string registry_path = options.kubelet_dir + "/plugins_registry";
  const std::string socket = registry_path + "/" + name + ".sock";
  TRY_ASSIGN(const UniqueFd registry, lock_registry(registry_path, name));
  if (options.volumes_socket.empty()) {
    Volumes volumes(pods, registry.get());
    volumes.resume();
    return serve_kubelet(socket, options.node_name, volumes, stop);
  }
  net::HttpClientOptions connection;
  connection.unix_socket = options.volumes_socket;
  TRY_ASSIGN(auto service, net::HttpClient::create(std::move(connection)));
  ClaimDriver driver(pods, std::move(service));
  if (const Result<KubernetesApi> api = KubernetesApi::create(); api.has_value())
    std::thread(delete_pods_with_dead_mounts, *api, pods, options.node_name).detach();
  else
    LOG_WARN("pods whose mounts die will not be replaced: {}", api.error().message);
  return serve_kubelet(socket, options.node_name, driver, stop);
}

Result<void> run(const Options& options) {
  ::umask(077);                 // only root may use the kubelet's socket
  ::prctl(PR_SET_DUMPABLE, 0);  // a child of this process appears in each pod for a moment
  sigset_t stop;
  sigemptyset(&stop);
  sigaddset(&stop, SIGTERM);
  sigaddset(&stop, SIGINT);
  ::pthread_sigmask(SIG_BLOCK, &stop, nullptr);  // before any thread starts
  if (options.provisioner_config.empty()) return run_node_plugin(options, stop);
  TRY_ASSIGN(const KubernetesApi api, KubernetesApi::create());
  std::thread(run_provisioner, api, options.provisioner_config).detach();
  int received = 0;
  ::sigwait(&stop, &received);
  return {};
}

}  // namespace
}  // namespace sluice::csi

int main(int argc, char** argv) try {
  sluice::csi::Options options;
  CLI::App app("Mounts Sluice for unprivileged Kubernetes pods. The chart sluice-csi runs this program.");
  app.set_version_flag("--version", "sluice-csi " SLUICE_VERSION);
  CLI::App* const role = app.add_option_group("Role")->require_option(1);
  role->add_option("--node-name", options.node_name, "Run a node plugin; this machine's name in Kubernetes");
  role->add_option("--provision", options.provisioner_config,
                   "Run the provisioner of claims, with the configuration file of 'sluice volumes'");
  app.add_option("--kubelet-dir", options.kubelet_dir, "The kubelet's --root-dir")->capture_default_str();
  app.add_option("--volumes-socket", options.volumes_socket,
                 "Mount claims instead of inline volumes, through this socket of 'sluice volumes serve'");
  CLI11_PARSE(app, argc, argv);
  sluice::init_logging({});
  const auto result = sluice::csi::run(options);
  if (result.has_error()) LOG_ERROR("{}", result.error().message);
  std::_Exit(result.has_error() ? EXIT_FAILURE : EXIT_SUCCESS);  // the volumes' threads still use the logger
} catch (const std::exception& error) {
  LOG_ERROR("{}", error.what());
  std::_Exit(EXIT_FAILURE);
}
