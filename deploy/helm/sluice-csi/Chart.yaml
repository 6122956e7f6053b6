apiVersion: v2
name: sluice-csi
description: The CSI plugins that mount Sluice for unprivileged pods, and a storage class; install it once for each cluster
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.30.0-0"
