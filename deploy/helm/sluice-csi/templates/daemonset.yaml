{{- $kubelet := clean .Values.kubeletDir }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: sluice-csi
  labels: {app.kubernetes.io/name: sluice-csi}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: sluice-csi}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sluice-csi}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      # The plugin creates each mount in its sidecar's PID namespace, and watches that container.
      hostPID: true
      automountServiceAccountToken: false
      {{- pick .Values "priorityClassName" "imagePullSecrets" "nodeSelector" "tolerations" | toYaml | nindent 6 }}
      containers:
        - name: plugin
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args: [--node-name=$(NODE_NAME), "--kubelet-dir={{ $kubelet }}"]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          # Bidirectional mount propagation requires a privileged container.
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          resources: {{ toJson .Values.resources }}
          startupProbe:
            exec: {command: [test, -S, "{{ $kubelet }}/plugins_registry/sluice-csi.sock"]}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          volumeMounts:
            - {name: pods, mountPath: "{{ $kubelet }}/pods", mountPropagation: Bidirectional}
            - {name: registry, mountPath: "{{ $kubelet }}/plugins_registry"}
      volumes:
        - {name: pods, hostPath: {path: "{{ $kubelet }}/pods", type: Directory}}
        - {name: registry, hostPath: {path: "{{ $kubelet }}/plugins_registry", type: Directory}}
