# See docs/guides/kubernetes.md.

app:
  image: ""                  # required; the application opens its databases in /sluice/databases
  imagePullPolicy: IfNotPresent
  command: []
  args: []
  env: []
  envFrom: []
  port: 8000                 # without the proxy, the application must listen on the pod's address
  user: 65534                # runs the application and owns the mount's root; not 0
  group: 65534
  resources: {}

sluice:
  image: sluice              # built from deploy/docker/Dockerfile
  imagePullPolicy: IfNotPresent
  extraArgs: []              # further flags of `sluice mount`
  resources: {}

replicas: 3
sync: quorum                 # or async, or a number of nodes
replicaWrites: forward       # the application can write on every pod; wait is faster if all writes pass the proxy
hotRestart: auto             # on with Linux 6.9 or later; also true or false

lease:
  ttl: 10s                   # with `sync: async`, a failed primary is replaced after about this time

proxy:
  enabled: true              # sends HTTP writes to the primary
  port: 8080
  passthrough: []            # paths that always go to the local application
  alwaysForward: []          # paths that write even with GET

service:
  type: ClusterIP
  port: 80

primaryService:
  enabled: true              # the Service RELEASE-primary

token:
  secretName: ""             # a Secret with the key "token"; by default, the chart generates one

tls:
  secretName: ""             # a Secret with tls.crt, tls.key and ca.crt; turns on mutual TLS between the nodes

backup:
  url: ""                    # s3://BUCKET/PREFIX
  secretName: ""             # a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY

storage:
  size: 10Gi
  className: ""              # by default, the cluster's default class

imagePullSecrets: []
nodeSelector: {}
tolerations: []
