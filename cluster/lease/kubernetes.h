// The lease in Kubernetes: an object of coordination.k8s.io/v1, kind Lease. deploy/kubernetes has the role
// that a node needs.
//
//   kubectl get lease sluice            who is the primary
//   kubectl get lease sluice -o yaml    since when, last renewal, epoch (leaseTransitions)
//
// What counts is in the annotation sluice/document; the fields of `spec` are for people. The cluster's record
// is the same annotation of a second Lease, NAME-record. Neither may be deleted while the cluster is in use:
// they hold its epoch and who belongs to it.
#pragma once

#include <memory>
#include <string>

#include "base/clock.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct KubernetesLeaseOptions {
  /// Of the Lease object: lower-case letters, digits, '-' and '.'; one for each Sluice cluster in a
  /// namespace.
  std::string name = "sluice";
  /// Empty: that of the pod's service account.
  std::string kube_namespace;
  /// Of the API server, https://HOST:PORT. Empty: from KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT,
  /// as every pod has them.
  std::string url;
  /// File with the bearer token, read again for each request, since Kubernetes replaces it every hour or so.
  /// Empty: the pod's service account's, unless `url` is set: then none (a client certificate, or a proxy
  /// that authenticates).
  std::string token_file;
  /// PEM. Empty: the service account's certificate authority, or with `url` the machine's.
  std::string ca_file;
  std::string cert_file;  ///< client certificate, PEM; empty: none
  std::string key_file;
  /// How long after its last renewal a primary that vanished is replaced. It renews every third of that.
  Duration ttl = std::chrono::seconds(10);
  /// How much earlier than the TTL a primary that cannot renew stops by itself.
  Duration margin = std::chrono::seconds(1);
  /// How long to wait when a watch ended early, before looking again.
  Duration poll_interval = std::chrono::seconds(1);
  /// Where Kubernetes puts a pod's credentials: token, ca.crt, namespace.
  std::string service_account_dir = "/var/run/secrets/kubernetes.io/serviceaccount";
};

/// Errc::invalid_argument: an option that is wrong, or missing outside of a pod. Talks to nobody yet.
Result<std::unique_ptr<Leaser>> make_kubernetes_leaser(KubernetesLeaseOptions options);

}  // namespace sluice::cluster
