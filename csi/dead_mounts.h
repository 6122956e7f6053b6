#pragma once

#include <string>

#include "csi/kubernetes_api.h"

namespace sluice::csi {

/// Deletes each pod of this machine whose claim's mount has died, so that its controller replaces it. The
/// kubelet never mounts a pod's volume again. `pods`: see pod_directory().
[[noreturn]] void delete_pods_with_dead_mounts(const KubernetesApi& api, const std::string& pods,
                                               const std::string& node_name);

}  // namespace sluice::csi
