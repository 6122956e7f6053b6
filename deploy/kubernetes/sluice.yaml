# Three nodes that elect their primary through a Kubernetes Lease named "sluice".
#
#   kubectl create secret generic sluice-token --from-literal=token="$(head -c 32 /dev/urandom | base64)"
#   kubectl apply -f deploy/kubernetes/sluice.yaml
#   kubectl get lease sluice        # HOLDER is the primary
#
# Build the image from deploy/docker/Dockerfile and add your application; for a non-root application, see
# docs/guides/getting-started.md. Do not delete the Leases "sluice" and "sluice-record": they hold the epoch and the members.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sluice
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sluice
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [sluice, sluice-record]
    verbs: [get, patch, watch]
  # "create" cannot be limited by name. Omit this rule if you create the two empty Leases yourself.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sluice
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: sluice
subjects:
  - kind: ServiceAccount
    name: sluice
---
# Gives each node a stable DNS name, such as sluice-0.sluice.
apiVersion: v1
kind: Service
metadata:
  name: sluice
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: sluice
  ports:
    - name: sluice
      port: 20202
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sluice
spec:
  serviceName: sluice
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: sluice
  template:
    metadata:
      labels:
        app: sluice
    spec:
      serviceAccountName: sluice
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: sluice
      containers:
        - name: sluice
          image: sluice
          command: [sluice, mount]
          args:
            - --data=/var/lib/sluice
            - --listen=0.0.0.0:20202
            - --token-file=/etc/sluice/token
            - --lease=kubernetes
            - --advertise-url=http://$(POD_NAME).sluice:20202
            - /srv/databases
            - --
            - my-application
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          securityContext:
            privileged: true  # /dev/fuse, mount(2) and FUSE passthrough
          ports:
            - name: sluice
              containerPort: 20202
          livenessProbe:
            httpGet: {path: /v1/health, port: sluice}
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /v1/ready, port: sluice}
          volumeMounts:
            - {name: data, mountPath: /var/lib/sluice}
            - {name: token, mountPath: /etc/sluice, readOnly: true}
      volumes:
        - name: token
          secret:
            secretName: sluice-token
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
