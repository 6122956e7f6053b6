#pragma once

#include <string>

#include "csi/kubernetes_api.h"

namespace sluice::csi {

/// Creates a PersistentVolume for each claim of this driver's storage classes, and removes the volumes of
/// deleted claims. It keeps no state, and reports a claim's problems as events. A cluster may run only one.
/// `config_file` is for `sluice volumes remove`.
[[noreturn]] void run_provisioner(const KubernetesApi& api, const std::string& config_file);

}  // namespace sluice::csi
