apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: sluice-csi
spec:
  volumeLifecycleModes: [Ephemeral]
  attachRequired: false
  fsGroupPolicy: None
