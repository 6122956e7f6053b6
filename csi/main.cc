// sluice-csi: the CSI node plugin that mounts FUSE for unprivileged pods (decision 0038).
#include <sys/file.h>
#include <sys/prctl.h>

#include <CLI/CLI.hpp>
#include <csignal>

#include "base/log.h"
#include "base/os.h"
#include "csi/services.h"
#include "csi/volumes.h"

namespace sluice::csi {
namespace {

Result<void> run(const std::string& kubelet_dir, const std::string& node_name) {
  ::umask(077);                 // only root may use the kubelet's socket
  ::prctl(PR_SET_DUMPABLE, 0);  // a child of this process appears in each pod for a moment
  sigset_t stop;
  sigemptyset(&stop);
  sigaddset(&stop, SIGTERM);
  sigaddset(&stop, SIGINT);
  ::pthread_sigmask(SIG_BLOCK, &stop, nullptr);  // before any thread starts
  TRY_ASSIGN(const std::string pods, canonical_path(kubelet_dir + "/pods"));
  const std::string registry_path = kubelet_dir + "/plugins_registry";
  UniqueFd registry;
  UniqueFd lock;
  int err = confined::open({AT_FDCWD, registry_path, true}, O_PATH | O_DIRECTORY, 0, registry);
  if (err == 0) err = confined::open({registry.get(), ".sluice-csi.lock"}, O_RDWR | O_CREAT, 0600, lock);
  if (err != 0) return errno_error("create a file in " + registry_path, err);
  if (::flock(lock.get(), LOCK_EX | LOCK_NB) != 0)
    return make_error(Errc::in_use, "another sluice-csi runs on this machine; install its chart only once");
  lock.release();  // the volumes' threads run until the process exits
  Volumes volumes(pods, registry.get());
  volumes.resume();
  return serve_kubelet(registry_path + "/sluice-csi.sock", node_name, volumes, stop);
}

}  // namespace
}  // namespace sluice::csi

int main(int argc, char** argv) try {
  std::string kubelet_dir = "/var/lib/kubelet";
  std::string node_name;
  CLI::App app("Mounts Sluice for unprivileged Kubernetes pods. The chart sluice-csi runs this program.");
  app.set_version_flag("--version", "sluice-csi " SLUICE_VERSION);
  app.add_option("--node-name", node_name, "This machine's name in Kubernetes")->required();
  app.add_option("--kubelet-dir", kubelet_dir, "The kubelet's --root-dir")->capture_default_str();
  CLI11_PARSE(app, argc, argv);
  sluice::init_logging({});
  const auto result = sluice::csi::run(kubelet_dir, node_name);
  if (result.has_error()) LOG_ERROR("{}", result.error().message);
  std::_Exit(result.has_error() ? EXIT_FAILURE : EXIT_SUCCESS);  // the volumes' threads still use the logger
} catch (const std::exception& error) {
  LOG_ERROR("{}", error.what());
  std::_Exit(EXIT_FAILURE);
}
