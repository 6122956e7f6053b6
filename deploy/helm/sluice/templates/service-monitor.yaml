{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge (include "sluice.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  selector:
    matchLabels:
      {{- include "sluice.labels" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: sluice
      scheme: {{ include "sluice.scheme" . }}
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials: {name: {{ include "sluice.monitorSecret" . | quote }}, key: token}
      {{- if eq (include "sluice.scheme" .) "https" }}
      # Prometheus connects to addresses, and all nodes have the same certificate.
      tlsConfig:
        serverName: {{ .Release.Name }}-0.{{ include "sluice.domain" . }}
        ca:
          secret: {name: {{ include "sluice.tlsSecret" . | quote }}, key: ca.crt}
      {{- end }}
      # The alert rules expect one job for each cluster, with "sluice" in its name.
      relabelings:
        - {action: replace, targetLabel: job, replacement: sluice/{{ .Release.Namespace }}/{{ .Release.Name }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
