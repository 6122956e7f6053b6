# A node's configuration: sluice mount --config sluice.yml. Every key has a flag and the other way round
# (sluice mount --help). $NAME and ${NAME} are replaced from the environment. Shown are the defaults, where there are any.

fuse:
  dir: /srv/databases        # mount point; must exist and be empty
  allow-other: false         # let other users than sluice's use it
  io: auto                   # auto, native, plain

data:
  dir: /var/lib/sluice       # everything the node keeps; plain SQLite files are in fs/
  retention: 10m             # how long change sets stay in the log: a replica away for longer gets what differs
  retention-bytes: 1GiB      # for each database
  log-segment: 64MiB         # size of the log's files; retention removes whole files
  retention-monitor-interval: 1m
  scrub-interval: 24h        # every page compared with its checksum; a replica has damaged pages replaced by the primary
  scrub-rate: 16MiB          # a second

http:
  addr: 127.0.0.1:20202      # API and replication; other than loopback needs one of the two below
  # token-file: /etc/sluice/token   # secret shared by all nodes and API clients
  # insecure: true                  # no token although others can connect

lease:
  type: static               # the primary is who this file says; etcd, consul, kubernetes, s3: it is elected through that store
  # hostname: node-1                 # default: the machine's
  # advertise-url: http://node-1:20202
  # primary-url: http://node-1:20202 # only on replicas, and only with type static
  ## What follows is for an elected primary.
  # candidate: true                  # false: this node never becomes the primary
  # key: sluice                      # one for each cluster that uses the store
  # ttl: 10s                         # a primary that is gone is replaced after this time
  # members: "http://node-1:20202,http://node-2:20202,http://node-3:20202"   # for a first start with sync: quorum
  # ca-file: /etc/sluice/ca.pem      # certificate authority of the store
  # cert-file: /etc/sluice/node.pem  # client certificate for it
  # key-file: /etc/sluice/node.key
  # etcd: {endpoints: "http://etcd-1:2379,http://etcd-2:2379", user: sluice, password-file: /etc/sluice/etcd-password}
  # consul: {url: "http://127.0.0.1:8500", lock-delay: 1s}
  # kubernetes: {namespace: default} # deploy/kubernetes
  # s3: {bucket: my-bucket, region: eu-central-1, endpoint: "https://s3.example.com"} # keys: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY

replica:
  writes: reject             # reject: SQLite says "attempt to write a readonly database"; wait: BUSY

sync: async                  # async: a commit waits for no other node; quorum: for a majority; N: until N nodes have it on disk
sync-members: 1              # nodes that hold data, the primary among them; needed for quorum
sync-timeout: 5s             # a commit that is not acknowledged by then fails
sync-databases: ""           # others for some databases: "cache/*=async,payments.db=3"

skip-sync: false             # true: start the application before a replica has caught up
unmount-wait: 5s
hot-restart: false           # true: a small process keeps the mount while the node is started again (crash, sluice upgrade);
                             # systemd: systemd does (deploy/systemd/descriptor-store.conf)

log:
  format: text               # text, json
  debug: false

# exec: "my-application --database /srv/databases/app.db"
# exec:
#   - cmd: "my-application migrate"
#     if-candidate: true     # only on the primary
#   - cmd: "my-application serve"
