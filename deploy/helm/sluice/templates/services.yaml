{{- if or .Values.proxy.enabled (eq .Values.runOn "all") }}
# All ready pods. Without the proxy, a standby cannot serve the application's clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "sluice.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "sluice.labels" . | nindent 4 }}
  ports:
    - {name: app, port: {{ .Values.service.port }}, targetPort: {{ include "sluice.clientPort" . }}}
{{- end }}
---
# Gives each node a DNS name, which the nodes need before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels:
    {{- include "sluice.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "sluice.labels" . | nindent 4 }}
  ports:
    - {name: sluice, port: 20202}
{{- if .Values.primaryService.enabled }}
---
# The primary. This Service has no selector: the primary writes its address into the EndpointSlice.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-primary
  labels: {{- include "sluice.labels" . | nindent 4 }}
spec:
  ports:
    - {name: app, port: {{ .Values.service.port }}}
    - {name: sluice, port: 20202}
---
# The field "endpoints" is absent, so that an upgrade of the release keeps it.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: {{ .Release.Name }}-primary
  labels:
    {{- include "sluice.labels" . | nindent 4 }}
    kubernetes.io/service-name: {{ .Release.Name }}-primary
    endpointslice.kubernetes.io/managed-by: sluice
addressType: IPv4
ports:
  - {name: app, port: {{ include "sluice.clientPort" . }}, protocol: TCP}
  - {name: sluice, port: 20202, protocol: TCP}
{{- end }}
