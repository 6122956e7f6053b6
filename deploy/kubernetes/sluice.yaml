# A cluster of three nodes whose primary is chosen through Kubernetes itself: a Lease named "sluice".
#
#   kubectl create secret generic sluice-token --from-literal=token="$(head -c 32 /dev/urandom | base64)"
#   kubectl apply -f deploy/kubernetes/sluice.yaml
#   kubectl get lease sluice        # HOLDER is the primary
#
# The image is that of deploy/docker/Dockerfile with your application in it. Do not delete the Leases "sluice" and "sluice-record"
# while the cluster is in use: they hold the number of its last epoch and who belongs to it.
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
  # Cannot be limited by name. Not needed if you create the two (empty) Leases yourself.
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
# Gives every node a name of its own: sluice-0.sluice, sluice-1.sluice, …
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
