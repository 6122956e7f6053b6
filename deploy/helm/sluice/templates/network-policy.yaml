{{- if .Values.networkPolicy.enabled }}
{{- if and .Values.serviceMonitor.enabled (not .Values.networkPolicy.apiFrom) }}
{{- fail "the NetworkPolicy would block Prometheus; select its pods in networkPolicy.apiFrom" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "sluice.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "sluice.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "sluice.labels" . | nindent 14 }}
    - ports: [{port: {{ include "sluice.clientPort" . }}}]
      {{- with .Values.networkPolicy.clientsFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- with .Values.networkPolicy.apiFrom }}
    - ports: [{port: 20202}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
