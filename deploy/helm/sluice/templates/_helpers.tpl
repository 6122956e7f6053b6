{{- define "sluice.labels" -}}
app.kubernetes.io/name: sluice
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* A node's DNS name is its pod's name in this domain. */}}
{{- define "sluice.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "sluice.scheme" -}}
{{ if and .Values.tls.enabled (not .Values.tls.optional) }}https{{ else }}http{{ end }}
{{- end }}

{{/* The pod's port for the application's clients. */}}
{{- define "sluice.clientPort" -}}
{{ ternary .Values.proxy.port .Values.app.port .Values.proxy.enabled }}
{{- end }}

{{- define "sluice.tokenSecret" -}}
{{ .Values.token.secretName | default (print .Release.Name "-token") }}
{{- end }}

{{- define "sluice.tlsSecret" -}}
{{ .Values.tls.secretName | default (print .Release.Name "-nodes-tls") }}
{{- end }}

{{- define "sluice.monitorSecret" -}}
{{ .Values.serviceMonitor.secretName | default (print .Release.Name "-monitor") }}
{{- end }}
