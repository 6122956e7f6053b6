{{/* The parts of a container that runs `sluice volumes`. The list of volume mounts comes last, so that it can be continued. */}}
{{- define "sluice-csi.bucketContainer" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
env:
  - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
{{- with .Values.volumes.secretName }}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
volumeMounts:
  - {name: config, mountPath: /etc/sluice-volumes, readOnly: true}
{{- end }}

{{- define "sluice-csi.configVolume" -}}
name: config
projected:
  defaultMode: 0400
  sources:
    - configMap: {name: sluice-volumes}
    {{- with .Values.volumes.keySecretName }}
    - secret: {name: {{ quote . }}, items: [{key: key, path: backup.key}]}
    {{- end }}
{{- end }}

{{- define "sluice-csi.config" -}}
{{- $backup := dict "url" .Values.volumes.backup }}
{{- if .Values.volumes.keySecretName }}{{ $_ := set $backup "key-file" "/etc/sluice-volumes/backup.key" }}{{ end }}
{{- $own := dict "backup" $backup "lease" (dict "type" "kubernetes" "hostname" "${NODE_NAME}") }}
{{- mergeOverwrite (deepCopy .Values.volumes.settings) $own | toYaml }}
{{- end }}
