# See docs/guides/kubernetes.md.

image: sluice-csi            # built from deploy/docker/Dockerfile with --target csi
imagePullPolicy: IfNotPresent
imagePullSecrets: []

kubeletDir: /var/lib/kubelet # the kubelet's --root-dir

resources:
  requests: {cpu: 10m, memory: 32Mi}
priorityClassName: system-node-critical
podAnnotations: {}

# The plugin must run on every machine that runs Sluice.
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{operator: Exists}]
