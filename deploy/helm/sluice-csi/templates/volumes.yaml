{{- if .Values.volumes.backup }}
{{- $kubelet := clean .Values.kubeletDir }}
{{- $dir := clean .Values.volumes.dir }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: sluice-volumes
spec:
  # A pod chooses the attributes of an inline volume, and could name any namespace's data.
  volumeLifecycleModes: [Persistent]
  attachRequired: false
  fsGroupPolicy: File
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .Values.volumes.storageClass | quote }}
provisioner: sluice-volumes
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: sluice-volumes
data:
  sluice.yml: |
    {{- include "sluice-csi.config" . | nindent 4 }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: sluice-volumes
  labels: {app.kubernetes.io/name: sluice-volumes}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: sluice-volumes}
  # Replacing this pod ends every volume on its machine, so the administrator chooses the time.
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sluice-volumes}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      # FUSE identifies only the processes that its server can see.
      hostPID: true
      serviceAccountName: sluice-volumes
      terminationGracePeriodSeconds: 90  # the service waits up to 60 s for its last uploads
      {{- pick .Values "priorityClassName" "imagePullSecrets" "nodeSelector" "tolerations" | toYaml | nindent 6 }}
      containers:
        - name: service
          # The volumes' processes outlive the service but not its container, so the container restarts the service itself.
          command:
            - sh
            - -c
            - |
              trap 'stopping=1; kill $!' TERM
              until [ "$stopping" ]; do
                sluice volumes serve "$@" &
                wait $! || sleep 1
              done
              wait
            - sh
            - --config=/etc/sluice-volumes/sluice.yml
            - --dir={{ $dir }}
            - --socket=/run/service/volumes.sock
            - --stop-volumes
          {{- with .Values.volumes.metricsPort }}
            - --metrics-listen=:{{ . }}
          ports: [{name: metrics, containerPort: {{ . }}}]
          {{- end }}
          securityContext: {privileged: true}
          resources: {{ toJson .Values.volumes.resources }}
          startupProbe:
            exec: {command: [test, -S, /run/service/volumes.sock]}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          {{- include "sluice-csi.bucketContainer" . | nindent 10 }}
            - {name: data, mountPath: {{ quote $dir }}, mountPropagation: Bidirectional}
            - {name: socket, mountPath: /run/service}
        - name: plugin
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args: [--node-name=$(NODE_NAME), "--kubelet-dir={{ $kubelet }}", --volumes-socket=/run/service/volumes.sock]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: pods, mountPath: "{{ $kubelet }}/pods", mountPropagation: Bidirectional}
            - {name: registry, mountPath: "{{ $kubelet }}/plugins_registry"}
            - {name: data, mountPath: {{ quote $dir }}, mountPropagation: HostToContainer}
            - {name: socket, mountPath: /run/service}
      volumes:
        - {name: pods, hostPath: {path: "{{ $kubelet }}/pods", type: Directory}}
        - {name: registry, hostPath: {path: "{{ $kubelet }}/plugins_registry", type: Directory}}
        - {name: data, hostPath: {path: {{ quote $dir }}, type: DirectoryOrCreate}}
        - {name: socket, emptyDir: {}}
        - {{ include "sluice-csi.configVolume" . | indent 10 | trim }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sluice-provisioner
  labels: {app.kubernetes.io/name: sluice-provisioner}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: sluice-provisioner}
  strategy: {type: Recreate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sluice-provisioner}
      annotations:
        {{- merge (dict "checksum/config" (include "sluice-csi.config" . | sha256sum)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      serviceAccountName: sluice-provisioner
      securityContext: {runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534, seccompProfile: {type: RuntimeDefault}}
      {{- pick .Values "imagePullSecrets" "nodeSelector" | toYaml | nindent 6 }}
      containers:
        - name: provisioner
          args: [--provision=/etc/sluice-volumes/sluice.yml]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {{ toJson .Values.resources }}
          {{- include "sluice-csi.bucketContainer" . | nindent 10 }}
      volumes:
        - {{ include "sluice-csi.configVolume" . | indent 10 | trim }}
{{- end }}
