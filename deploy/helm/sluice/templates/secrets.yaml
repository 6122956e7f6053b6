{{- /* The secrets that the values do not name. An upgrade keeps them. */}}
{{- if not .Values.token.secretName }}
{{- $name := include "sluice.tokenSecret" . }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "sluice.labels" . | nindent 4 }}
data:
  token: {{ dig "data" "token" (randAlphaNum 40 | b64enc) (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- end }}

{{- if and .Values.serviceMonitor.enabled (not .Values.serviceMonitor.secretName) }}
{{- $name := include "sluice.monitorSecret" . }}
{{- $token := dig "data" "token" (randAlphaNum 40 | b64enc) (lookup "v1" "Secret" .Release.Namespace $name) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "sluice.labels" . | nindent 4 }}
data:
  token: {{ $token }}
  access: {{ printf "monitor %s\n" (b64dec $token) | b64enc }}
{{- end }}

{{- /* The Secret stays when TLS is turned off, because the old pods mount it during the rollout. */}}
{{- $name := include "sluice.tlsSecret" . }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if and (or .Values.tls.enabled $existing) (not .Values.tls.secretName) }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}
  labels: {{- include "sluice.labels" . | nindent 4 }}
data:
  {{- with $existing }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- /* The authority's key is discarded, so nobody can issue another certificate. */}}
  {{- $authority := genCA "Sluice authority" 3650 }}
  {{- $hosts := list (print "*." (include "sluice.domain" .)) (printf "%s-primary.%s.svc" .Release.Name .Release.Namespace) "localhost" }}
  {{- $node := genSignedCert "Sluice node" (list "127.0.0.1") $hosts 3650 $authority }}
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $node.Cert }}
  tls.key: {{ b64enc $node.Key }}
  {{- end }}
{{- end }}
