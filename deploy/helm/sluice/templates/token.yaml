{{- if not .Values.token.secretName }}
{{- $name := print .Release.Name "-token" }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "sluice.labels" . | nindent 4 }}
data:
  # An upgrade keeps the token.
  token: {{ dig "data" "token" (randAlphaNum 40 | b64enc) (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- end }}
