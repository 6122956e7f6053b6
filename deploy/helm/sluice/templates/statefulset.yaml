{{- $onPrimary := eq .Values.runOn "primary" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "sluice.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # No node is ready before an election, and an election needs several nodes.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "sluice.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "sluice.labels" . | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ merge (dict "kubectl.kubernetes.io/default-container" "app") .Values.podAnnotations | toJson }}
    spec:
      serviceAccountName: {{ .Release.Name }}
      # Only the sidecar gets the token, through the volume service-account.
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 90
      # The mount serves only the sidecar's user and group, so all containers share them.
      securityContext:
        runAsNonRoot: true
        runAsUser: {{ int .Values.app.user }}
        runAsGroup: {{ int .Values.app.group }}
        fsGroup: {{ int .Values.app.group }}
        # Otherwise the kubelet would change the mode of every replicated file at each start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" | toYaml | nindent 6 }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        - {{ merge (deepCopy .) (dict "labelSelector" (dict "matchLabels" (include "sluice.labels" $ | fromYaml))) | toJson }}
        {{- end }}
      initContainers:
        {{- if $onPrimary }}
        # The application's container runs this copy, which needs nothing from the application's image.
        - name: copy-sluice
          image: {{ .Values.sluice.image | quote }}
          imagePullPolicy: {{ .Values.sluice.imagePullPolicy }}
          command: [cp, -Rf, /opt/sluice/., /copy]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, readOnlyRootFilesystem: true}
          resources: {{ toJson .Values.sluice.resources }}
          volumeMounts:
            - {name: runner-program, mountPath: /copy}
        {{- end }}
        - {{- include "sluice.node" . | nindent 10 }}
      containers:
        - name: app
          image: {{ required "set app.image to the application's image" .Values.app.image | quote }}
          imagePullPolicy: {{ .Values.app.imagePullPolicy }}
          {{- range $key, $value := pick .Values.app "args" "env" "envFrom" "resources" "securityContext" "startupProbe" "readinessProbe" }}
          {{- with $value }}
          {{ $key }}: {{ toJson . }}
          {{- end }}
          {{- end }}
          {{- if $onPrimary }}
          # It starts the application while this pod's node is the primary.
          command: {{ concat (list "/opt/sluice/bin/sluice" "cluster" "run" "--socket=/run/sluice-runner/socket" "--") (.Values.app.command | default list) | toJson }}
          {{- else if .Values.app.command }}
          command: {{ toJson .Values.app.command }}
          {{- end }}
          {{- if $onPrimary }}
          {{- /* A probe would fail on a standby, so the sidecar runs it as its health check. */}}
          {{- else if .Values.app.livenessProbe }}
          livenessProbe: {{ toJson .Values.app.livenessProbe }}
          {{- else }}
          # Restarts the application when the sidecar has died, because its open files are then unusable.
          livenessProbe:
            httpGet: {path: /v1/health, port: 20202}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 4
          {{- end }}
          {{- if and (not .Values.app.readinessProbe) (or .Values.proxy.enabled (not $onPrimary)) }}
          readinessProbe:
            {{- if .Values.proxy.enabled }}
            httpGet: {path: /litefs/health, port: {{ .Values.proxy.port }}}
            {{- else }}
            tcpSocket: {port: {{ .Values.app.port }}}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          {{- end }}
          lifecycle:
            # Keeps serving until the Services have dropped the pod and a primary has handed over.
            preStop:
              sleep: {seconds: 5}
          volumeMounts:
            - {name: mount, mountPath: /sluice, mountPropagation: HostToContainer}
            {{- if $onPrimary }}
            - {name: runner-program, mountPath: /opt/sluice, readOnly: true}
            - {name: runner-socket, mountPath: /run/sluice-runner}
            {{- end }}
            {{- range .Values.app.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: mount
          csi: {driver: sluice-csi}
        - name: sluice-tmp
          emptyDir: {}
        {{- if $onPrimary }}
        - name: runner-program
          emptyDir: {}
        - name: runner-socket
          emptyDir: {}
        {{- end }}
        - name: token
          secret: {secretName: {{ include "sluice.tokenSecret" . | quote }}, defaultMode: 0440}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "sluice.tlsSecret" . | quote }}, defaultMode: 0440}
        {{- end }}
        {{- if .Values.serviceMonitor.enabled }}
        - name: monitor
          secret: {secretName: {{ include "sluice.monitorSecret" . | quote }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.backup.keySecretName }}
        - name: backup-key
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        - name: service-account
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI:
                  items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
