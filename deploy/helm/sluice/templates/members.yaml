# The nodes' URLs, separated by commas. They are not in the pod template, so that a change of `replicas` restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "sluice.labels" . | nindent 4 }}
data:
  urls: "
    {{- range $i := until (int .Values.replicas) -}}
    {{ if $i }},{{ end }}{{ include "sluice.scheme" $ }}://{{ $.Release.Name }}-{{ $i }}.{{ include "sluice.domain" $ }}:20202
    {{- end }}"
