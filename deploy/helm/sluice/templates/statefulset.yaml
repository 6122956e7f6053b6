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
      labels: {{- include "sluice.labels" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: app
    spec:
      serviceAccountName: {{ .Release.Name }}
      # Only the sidecar gets the token, through the volume service-account.
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 90
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "sluice.labels" . | nindent 20 }}
      initContainers:
        - {{- include "sluice.unmounter" . | nindent 10 }}
        - {{- include "sluice.node" . | nindent 10 }}
      containers:
        - name: app
          image: {{ required "set app.image to the application's image" .Values.app.image | quote }}
          imagePullPolicy: {{ .Values.app.imagePullPolicy }}
          {{- range $key, $value := pick .Values.app "command" "args" "env" "envFrom" "resources" }}
          {{- with $value }}
          {{ $key }}: {{ toJson . }}
          {{- end }}
          {{- end }}
          securityContext:
            runAsNonRoot: true
            runAsUser: {{ int .Values.app.user }}
            runAsGroup: {{ int .Values.app.group }}
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          # Restarts the application when the sidecar has died, because its open files are then unusable.
          livenessProbe:
            httpGet: {path: /v1/health, port: 20202}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 4
          readinessProbe:
            {{- if .Values.proxy.enabled }}
            httpGet: {path: /litefs/health, port: {{ .Values.proxy.port }}}
            {{- else }}
            tcpSocket: {port: {{ .Values.app.port }}}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Keeps serving until the Services have dropped the pod and a primary has handed over.
            preStop:
              sleep: {seconds: 5}
          volumeMounts:
            - {name: mount, mountPath: /sluice, mountPropagation: HostToContainer}
      volumes:
        # Sluice mounts a subdirectory, because a dead mount on the volume itself would keep containers from starting.
        - name: mount
          emptyDir: {}
        - name: members
          configMap: {name: {{ .Release.Name }}-members}
        - name: token
          secret: {secretName: {{ .Values.token.secretName | default (print .Release.Name "-token") | quote }}, defaultMode: 256}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 256}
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
