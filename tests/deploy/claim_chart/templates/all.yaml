apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ .Release.Name }}}
spec:
  selector: {matchLabels: {app: {{ .Release.Name }}}}
  strategy: {type: {{ .Values.strategy }}}
  template:
    metadata:
      labels: {app: {{ .Release.Name }}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000, seccompProfile: {type: RuntimeDefault}}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      containers:
        - name: app
          image: notes
          imagePullPolicy: IfNotPresent
          command: [python3, -c, {{ .Files.Get "app.py" | toJson }}]
          readinessProbe: {tcpSocket: {port: 8000}, periodSeconds: 1}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: data, mountPath: /uploads, subPath: uploads}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: {{ .Values.persistence.existingClaim | default .Release.Name }}}}
{{- if not .Values.persistence.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}
  annotations: {{ toJson .Values.persistence.annotations }}
spec:
  storageClassName: {{ .Values.persistence.storageClass }}
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
{{- end }}
