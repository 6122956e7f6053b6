# The nodes' URLs, separated by commas. They are not in the pod template, so that a change of `replicas` restarts no pod.
# Each scheme has a key, so that a sidecar that restarts during a change of `tls` gets URLs that fit its old flags.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "sluice.labels" . | nindent 4 }}
data:
  {{- range $scheme := list "http" "https" }}
  {{ $scheme }}: "
    {{- range $i := until (int $.Values.replicas) -}}
    {{ if $i }},{{ end }}{{ $scheme }}://{{ $.Release.Name }}-{{ $i }}.{{ include "sluice.domain" $ }}:20202
    {{- end }}"
  {{- end }}
