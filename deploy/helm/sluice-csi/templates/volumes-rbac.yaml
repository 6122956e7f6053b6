{{- if .Values.volumes.backup }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: sluice-provisioner}
rules:
  - {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, watch]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [list, create, patch, delete]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
# The plugin deletes the pods of its machine whose mounts have died.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: sluice-volumes}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: sluice-volumes}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: sluice-volumes}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sluice-volumes}
subjects: [{kind: ServiceAccount, name: sluice-volumes, namespace: {{ quote .Release.Namespace }}}]
{{- range list "sluice-volumes" "sluice-provisioner" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ . }}
  annotations: {{ toJson $.Values.volumes.serviceAccountAnnotations }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: {{ . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ . }}}
subjects: [{kind: ServiceAccount, name: {{ . }}, namespace: {{ quote $.Release.Namespace }}}]
{{- end }}
{{- end }}
