// Kubernetes lease store: a coordination.k8s.io/v1 Lease. deploy/helm/sluice defines the required role.
//
//   kubectl get lease sluice            the primary
//   kubectl get lease sluice -o yaml    acquisition time, last renewal, epoch (leaseTransitions)
//
// The annotation sluice/document is authoritative; `spec` is informational. A second Lease, NAME-record,
// holds the cluster record in the same annotation. They store the epoch and the members, so neither may be
// deleted while the cluster is in use.
#pragma once

#include <memory>
#include <string>

#include "base/clock.h"
#include "cluster/lease/document_leaser.h"

namespace sluice::cluster {

struct KubernetesLeaseOptions : DocumentLeaserOptions {
  /// Name of the Lease (lower-case letters, digits, '-' and '.'); unique per cluster within the namespace.
  std::string name = "sluice";
  /// Defaults to the namespace of the pod's service account.
  std::string kube_namespace;
  /// Optional. The name of an existing EndpointSlice, which the lease's holder points at `address`.
  std::string primary_service;
  std::string address;  ///< defaults to the environment variable POD_IP
  /// https://HOST:PORT of the API server. Defaults to KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT.
  std::string url;
  /// The bearer token, read for each request because Kubernetes rotates it. Defaults to the service account's
  /// token or, if `url` is set, to none (for client certificates and authenticating proxies).
  std::string token_file;
  /// PEM. Defaults to the service account's certificate authority or, if `url` is set, to the system's.
  std::string ca_file;
  std::string cert_file;  ///< client certificate, PEM; empty: none
  std::string key_file;
  /// Where Kubernetes puts a pod's credentials: token, ca.crt, namespace.
  std::string service_account_dir = "/var/run/secrets/kubernetes.io/serviceaccount";
};

/// Does not contact the API server. Errc::invalid_argument: an option is invalid, or missing outside a pod.
Result<std::unique_ptr<Leaser>> make_kubernetes_leaser(KubernetesLeaseOptions options);

}  // namespace sluice::cluster
