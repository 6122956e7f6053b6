"""Starts a Kubernetes cluster in the sandbox: the control plane, and one node with kube-proxy and CoreDNS, or several Machines."""

import json
import os
from pathlib import Path

from nodes import wait_until
from shell import PROGRAMS, attempt, run, start_daemon, succeeds

ADDRESS = "10.99.0.1"
STATE = Path("/var/lib/cluster")
KUBECONFIG = STATE / "kubeconfig"
CONTAINERD = "/run/containerd/containerd.sock"

# The node creates no cgroups and must not change settings of the whole machine.
PREPARE_NODE = """
for group in $(findmnt --noheadings --list --output TARGET --types cgroup,cgroup2); do mount -o remount,bind,ro "$group"; done
for name in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
  cat /proc/sys/$name >${name##*/}
  mount --bind ${name##*/} /proc/sys/$name
done
mount --make-rshared /
"""

PREPARE_CLUSTER = f"""
ip link add pods address 02:00:00:00:00:01 type bridge
ip address add {ADDRESS}/24 dev pods
ip link set pods up
ip route add default dev pods
openssl genrsa -out accounts.key 2048
echo admin-token,admin,1,system:masters >tokens.csv
printf '#!/bin/sh\\nexec crun --cgroup-manager=disabled "$@"\\n' >runtime
chmod +x runtime
"""

FILES = {
    "kubeconfig": {
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": f"https://{ADDRESS}:6443",
                                                  "certificate-authority": f"{STATE}/certs/apiserver.crt"}}],
        "users": [{"name": "test", "user": {"token": "admin-token"}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]},
    "cni/pods.conflist": {
        "cniVersion": "1.0.0", "name": "pods",
        "plugins": [{"type": "bridge", "bridge": "pods", "isDefaultGateway": True, "hairpinMode": True,
                     "ipam": {"type": "host-local", "subnet": "10.99.0.0/24"}}]},
    "kubelet.json": {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{CONTAINERD}", "volumePluginDir": f"{STATE}/plugins",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}, "authorization": {"mode": "AlwaysAllow"},
        "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "failSwapOn": False, "oomScoreAdj": 0, "makeIPTablesUtilChains": False,
        "imageGCHighThresholdPercent": 100, "localStorageCapacityIsolation": False,
        "evictionHard": {"memory.available": "0%", "nodefs.available": "0%", "imagefs.available": "0%"},
        "resolvConf": "", "clusterDNS": [ADDRESS], "clusterDomain": "cluster.local"},
    "containerd.toml": f"""
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
sandbox_image = "docker.io/library/pause:latest"
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{STATE}/cni"}}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{BinaryName = "{STATE}/runtime"}}
""",
}


def start_control_plane():
    start_daemon("etcd", "etcd", "--data-dir", "/run/etcd")
    start_daemon("kube-apiserver", "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={STATE}/certs",
                 f"--advertise-address={ADDRESS}", "--allow-privileged", "--authorization-mode=RBAC",
                 f"--token-auth-file={STATE}/tokens.csv", f"--service-account-key-file={STATE}/accounts.key",
                 f"--service-account-signing-key-file={STATE}/accounts.key", "--service-account-issuer=https://kubernetes.default.svc",
                 "--service-cluster-ip-range=10.96.0.0/24", "--kubelet-preferred-address-types=InternalIP")
    wait_for("kubectl get --raw /readyz", "kube-apiserver")
    options = [f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0"]
    # The scheduler can miss that a pod's claim was bound, and by default looks again only after five minutes (Kubernetes issue 73216).
    start_daemon("kube-scheduler", "kube-scheduler", *options, "--pod-max-in-unschedulable-pods-duration=10s")
    start_daemon("kube-controller-manager", "kube-controller-manager", *options, f"--root-ca-file={STATE}/certs/apiserver.crt",
                 f"--service-account-private-key-file={STATE}/accounts.key", f"--flex-volume-plugin-dir={STATE}/plugins")


def start_dns(cache_seconds=0):
    """Replaces the DNS server. With a cache, it answers with a pod's former address for that long, as many real clusters do."""
    for process in start_daemon.processes:
        if process.args[0] == "coredns":
            process.kill()
            process.wait()
    cache, ttl = (f"cache {cache_seconds}", f"ttl {cache_seconds}") if cache_seconds else ("", "")
    (STATE / "Corefile").write_text(f"cluster.local {{\n bind {ADDRESS}\n {cache}\n kubernetes {{\n kubeconfig {KUBECONFIG} test\n {ttl}\n }}\n}}\n")
    start_daemon("coredns", "coredns", "-conf", STATE / "Corefile")


def wait_for(command, daemon):
    wait_until(lambda: succeeds(command), 120, lambda: f"{command}\n{attempt(f'tail -n 20 /var/log/{daemon}.log')[1]}", interval=0.5)


def write_files(files):
    for name, content in files.items():
        (STATE / name).parent.mkdir(parents=True, exist_ok=True)
        (STATE / name).write_text(content if isinstance(content, str) else json.dumps(content))


def prepare_cluster():
    programs = [f"{PROGRAMS}/{name}/bin" for name in ("kubernetes-server", "kubernetes-client", "kubernetes-helm", "coredns")]
    os.environ.update(PATH=":".join([*programs, os.environ["PATH"]]), KUBECONFIG=str(KUBECONFIG))
    write_files(FILES)
    run(PREPARE_CLUSTER, cwd=STATE)
    run("""tar --create --dereference --directory /usr/bin catatonit |
           podman import --change 'ENTRYPOINT ["/catatonit", "-P"]' - pause""")


def import_images(images, prefixes):
    """Copies Podman's images to each containerd that one of the command prefixes reaches."""
    for image in "pause", *images:
        run(f"podman push --quiet {image} docker-archive:/var/tmp/{image}.tar:docker.io/library/{image}:latest")
        for prefix in prefixes:
            run(f"ctr --namespace k8s.io images import /var/tmp/{image}.tar", prefix=prefix)
        os.remove(f"/var/tmp/{image}.tar")


class Machine:
    """A node with its own processes, mounts, network and disk. Its pods reach each other and the API server, but no other Service."""

    def __init__(self, number):
        self.name = f"node{number}"
        self.number = number
        self.address = f"10.99.0.{10 + number}"
        self.disk = STATE / self.name
        self.process = None
        self.port = None  # its link to the network
        self.prefix = []
        network = FILES["cni/pods.conflist"]
        bridge = {**network["plugins"][0], "ipam": {"type": "host-local", "subnet": f"10.99.{number}.0/24"}}
        write_files({f"{self.name}/cni/pods.conflist": {**network, "plugins": [bridge]}})
        run(f"mkdir -p {self.disk}/lib/cluster {self.disk}/log; ip route add 10.99.{number}.0/24 via {self.address}")

    def boot(self):
        start_daemon(self.name, "unshare", "--mount", "--net", "--uts", "--ipc", "--pid", "--mount-proc", "--kill-child", "catatonit", "-P")
        self.process = start_daemon.processes[-1]
        pid = int(wait_until(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text, 10, "the machine starts"))
        wait_until(lambda: Path(f"/proc/{pid}/comm").read_text() == "catatonit\n", 10, "the machine has its /proc")
        self.prefix = ["nsenter", "--all", "--target", str(pid)]
        self.port = f"machine{pid}"
        run(f"ip link add {self.port} type veth peer name eth0 address 02:00:00:00:01:{self.number:02} netns {pid}\n"
            f"ip link set {self.port} master pods up")
        self.run(f"""hostname {self.name}
                     ip link set lo up; ip link set eth0 up; ip address add {self.address}/24 dev eth0; ip route add default via {ADDRESS}
                     mount --bind {self.disk}/cni {STATE}/cni; mount --bind {self.disk}/log /var/log
                     mount --rbind {STATE} {self.disk}/lib/cluster; mount --rbind {self.disk}/lib /var/lib
                     mount -t tmpfs tmpfs /run; cd /run
                     {PREPARE_NODE}""")
        start_daemon(f"{self.name}-containerd", *self.prefix, "containerd", "--config", STATE / "containerd.toml")
        wait_for(f"{' '.join(self.prefix)} ctr version", f"{self.name}-containerd")
        start_daemon(f"{self.name}-kubelet", *self.prefix, "kubelet", f"--config={STATE}/kubelet.json", f"--kubeconfig={KUBECONFIG}",
                     f"--node-ip={self.address}")

    def run(self, script):
        return run(script, prefix=self.prefix)

    def kill(self):
        """Ends all of the machine's processes at once. Its disk remains for the next boot()."""
        self.process.kill()
        self.process.wait()


def start_machines(images, count):
    """Starts a cluster whose nodes are `count` Machines with Podman's `images`, and returns them."""
    prepare_cluster()
    run(f"""echo 1 >/proc/sys/net/ipv4/ip_forward
            iptables --table nat --append PREROUTING --destination 10.96.0.1 --protocol tcp --jump DNAT --to-destination {ADDRESS}:6443""")
    start_control_plane()
    machines = [Machine(number + 1) for number in range(count)]
    for machine in machines:
        machine.boot()
    import_images(images, [machine.prefix for machine in machines])
    for machine in machines:
        wait_for(f"kubectl wait --for=condition=Ready --timeout=5s node/{machine.name}", f"{machine.name}-kubelet")
    return machines


def start(images, volumes):
    """Starts a cluster of one node, with Podman's `images` and a number of empty volumes. `kubectl` and `helm` then work."""
    prepare_cluster()
    run(f"hostname node\n{PREPARE_NODE}", cwd=STATE)
    start_daemon("containerd", "containerd", "--config", STATE / "containerd.toml")
    start_control_plane()
    wait_for("ctr version", "containerd")
    import_images(images, [()])
    start_daemon("kubelet", "kubelet", f"--config={STATE}/kubelet.json", f"--kubeconfig={KUBECONFIG}", f"--node-ip={ADDRESS}")
    start_daemon("kube-proxy", "kube-proxy", f"--kubeconfig={KUBECONFIG}", "--oom-score-adj=0", "--conntrack-max-per-core=0",
                 "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0")
    start_dns()

    # Unlike hostPath volumes, local volumes get the pod's fsGroup, as a cloud's disks do.
    run(f"mkdir -p {STATE}/volumes/{{0..{volumes}}}")
    affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}}
    items = [{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"volume-{number}"},
              "spec": {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"],
                       "local": {"path": f"{STATE}/volumes/{number}"}, "nodeAffinity": affinity}} for number in range(volumes)]
    (STATE / "volumes.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    run(f"kubectl create --filename {STATE}/volumes.json")
    wait_for("kubectl wait --for=condition=Ready --timeout=5s node/node", "kubelet")
    wait_for("curl --insecure --max-time 2 https://10.96.0.1/", "kube-proxy")
