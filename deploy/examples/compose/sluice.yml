fuse:
  dir: /srv/databases
  owner: "65534:65534"
data:
  dir: /var/lib/sluice
http:
  addr: ":20202"
  token-file: /run/secrets/token
proxy:
  addr: ":8080"
  target: 127.0.0.1:8000
lease:
  type: s3
  ttl: 10s
  advertise-url: http://${HOSTNAME}:20202
  members: http://node1:20202,http://node2:20202,http://node3:20202
  s3:
    bucket: sluice
    endpoint: http://bucket:9000
backup:
  url: s3://sluice/backup?endpoint=http://bucket:9000
sync: quorum
exec: setpriv --reuid 65534 --regid 65534 --clear-groups gunicorn --threads 4 --bind 127.0.0.1:8000 notes.wsgi
