"""The Helm charts on a real Kubernetes node, as docs/guides/kubernetes.md installs them, under Pod Security `restricted`."""

import base64
import json
import os
import signal
import unittest

import kubernetes_node
from containers import copy_repository, use_podman
from nodes import child_of, wait_until
from note_writer import NoteWriter, request
from object_stores import CREDENTIALS
from shell import BUILD, PROGRAMS, TOP, attempt, code_blocks, run, start_daemon

PODS = ["notes-0", "notes-1", "notes-2"]
READ_NOTES = ("import json, sqlite3; "
              'print(json.dumps(list(sqlite3.connect("/sluice/databases/notes.db").execute("SELECT id, text FROM notes"))))')
RESTRICTED = "pod-security.kubernetes.io/enforce=restricted"
# Stands in for the Prometheus Operator's definition.
SERVICE_MONITORS = {
    "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
             "versions": [{"name": "v1", "served": True, "storage": True,
                           "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}]}}


def setUpModule():
    use_podman()
    kubernetes_node.start(["sluice", "sluice-csi", "notes", "pocketbase"], volumes=45)  # the node never reuses a volume, and all cases share them
    os.makedirs("/var/lib/minio/backups")
    start_daemon("minio", "env", "MINIO_ROOT_USER=testkey", "MINIO_ROOT_PASSWORD=testsecret", "MINIO_UPDATE=off", "MINIO_BROWSER=off",
                 PROGRAMS / "minio-server/bin/minio", "server", "/var/lib/minio")
    os.environ.update(CREDENTIALS, BACKUP_URL=f"s3://backups/notes?endpoint=http://{kubernetes_node.ADDRESS}:9000",
                      PATH=f"{BUILD}:{os.environ['PATH']}")
    run(f"kubectl label namespace default {RESTRICTED}; kubectl create --filename - <<<'{json.dumps(SERVICE_MONITORS)}'")
    run(code_blocks("kubernetes.md", "Cluster mode: install the plugin")[0], cwd=TOP)


def enter_new_namespace(test, name):
    """Makes `name` the default namespace until `test` ends. All cases share one node, so each needs a name of its own."""
    run(f"kubectl create namespace {name}; kubectl label namespace {name} {RESTRICTED}; kubectl config set-context --current --namespace {name}")
    test.addCleanup(run, "kubectl config set-context --current --namespace default")


def get(name):
    return json.loads(run(f"kubectl get --output json {name}"))


def pods():
    return {pod["metadata"]["name"]: pod for pod in get("pods")["items"]}


def is_ready(pod):
    return "deletionTimestamp" not in pod["metadata"] and any(
        condition["type"] == "Ready" and condition["status"] == "True" for condition in pod["status"].get("conditions", []))


def container(pod, name):
    status = get(f"pod/{pod}")["status"]
    return next(entry for entry in status["initContainerStatuses"] + status["containerStatuses"] if entry["name"] == name)


def first_process(status):
    tasks = dict(line.split()[:2] for line in run("ctr --namespace k8s.io tasks list").splitlines())
    return int(tasks[status["containerID"].split("//")[1]])


def kill_sidecar(pod):
    os.kill(first_process(container(pod, "sluice")), signal.SIGKILL)


def container_ids():
    return [container(pod, name)["containerID"] for pod in PODS for name in ("app", "sluice")]


def stored_notes(pod):
    return set(map(tuple, json.loads(run(f"kubectl exec {pod} -- python3 -c '{READ_NOTES}'"))))


def primary():
    return get("lease/notes")["spec"].get("holderIdentity", "").split(".")[0]


def eventually(condition, what, seconds=180):
    return wait_until(condition, seconds, what, interval=0.5)


class Chart(unittest.TestCase):
    def test_no_acknowledged_write_is_lost(self):
        self.top = copy_repository()
        try:
            self.follow("Cluster mode: run the application in every pod")
            self.writer = NoteWriter(get("service/notes")["spec"]["clusterIP"])
            self.writer.start()
            self.check_cluster()
            for step in (self.check_isolation, self.roll, self.scrape, self.grow_and_shrink, self.delete_primary, self.kill_workers,
                         self.restart_plugin, self.kill_primary_sidecar, self.delete_pod_with_dead_mount, self.lose_one_volume,
                         self.lose_all_volumes):
                step()
                self.check_cluster()
                print(f"{step.__name__}: {len(self.writer.acknowledged)} writes, {len(self.writer.errors)} errors so far", flush=True)
            self.follow("Cluster mode: remove it")
            self.assertEqual(pods(), {})
            eventually(lambda: "kubernetes.io~csi" not in run("cat /proc/mounts"), "no mount remains")
        except Exception:
            print(attempt("set +e; kubectl get pods,pvc,leases,endpointslices; kubectl events | tail -n 25\n"
                          "kubectl logs --namespace sluice-csi daemonset/sluice-csi --tail 20\n"
                          "kubectl logs --selector app.kubernetes.io/name=sluice --all-containers --prefix --tail 20")[1])
            raise

    def follow(self, heading):
        for block in code_blocks("kubernetes.md", heading):
            run(block, cwd=self.top, seconds=240)

    def check_cluster(self):
        """All pods become ready, accept writes and have every acknowledged note. The names of the primary lead to it."""
        eventually(lambda: [name for name, pod in pods().items() if is_ready(pod)] == PODS, "all pods are ready")
        if self.writer.is_alive():
            count = len(self.writer.acknowledged)
            eventually(lambda: len(self.writer.acknowledged) >= count + 10, lambda: f"writes succeed: {self.writer.errors[-3:]}")
        acknowledged = set(self.writer.acknowledged)
        for name, pod in pods().items():
            self.assertIsInstance(request(f"http://{pod['status']['podIP']}:8080/notes", b"text=direct"), dict, name)
            eventually(lambda name=name: acknowledged <= stored_notes(name), f"{name} has every acknowledged note", 20)

        leader = primary()
        replica = next(name for name in PODS if name != leader)
        address = run(f"kubectl exec {replica} -- sh -c 'getent hosts $(cat /sluice/databases/.primary)'").split()[0]
        self.assertEqual(address, pods()[leader]["status"]["podIP"])
        self.check_primary_service()

    def check_primary_service(self):
        service = get("service/notes-primary")["spec"]["clusterIP"]

        def leads():
            answer = request(f"http://{service}:20202/v1/primary", seconds=2)
            return isinstance(answer, dict) and answer["is_primary"]
        eventually(lambda: all(leads() for _ in range(10)), "the Service points to the primary", 20)
        self.assertIsInstance(request(f"http://{service}/notes", b"text=primary"), dict)

    def check_isolation(self):
        self.assertIn("violates PodSecurity", attempt("kubectl run unrestricted --image notes --dry-run=server")[1])
        for name in "app", "sluice":
            self.assertRegex(run(f"kubectl exec notes-0 -c {name} -- cat /proc/1/status"), r"(?s)Uid:\t65534\t.*CapBnd:\t0+\n.*Seccomp:\t2")
        # The application has the sidecar's user and network, but not its rights.
        self.assertIn("Error 401", attempt("""kubectl exec notes-0 -- python3 -c 'import ssl, urllib.request as r
r.urlopen("https://127.0.0.1:20202/v1/status", context=ssl._create_unverified_context())'""")[1])
        run("kubectl exec notes-0 -- sh -c 'test ! -e /var/run/secrets && test ! -e /var/lib/sluice && test -z \"$AWS_ACCESS_KEY_ID\"'")
        eventually(lambda: get("poddisruptionbudget/notes")["status"]["disruptionsAllowed"] == 1, "the budget admits one eviction")

    def roll(self):
        def secrets():
            return [secret["data"] for secret in get("secret/notes-token secret/notes-nodes-tls")["items"]]
        before, generated, errors = pods(), secrets(), len(self.writer.errors)
        run("kubectl exec notes-0 -- sh -c 'umask 077; echo text >/sluice/databases/private'")
        with open(self.top / "notes.yaml", "a", encoding="utf-8") as values:
            values.write('proxy: {passthrough: ["/static/*"], alwaysForward: ["/auth/*"]}\n')
            values.write(code_blocks("kubernetes.md", "Cluster mode: monitor")[0])
        self.follow("Cluster mode: upgrade")
        for name, pod in pods().items():
            self.assertNotEqual(pod["metadata"]["uid"], before[name]["metadata"]["uid"])
            self.assertEqual(run(f"kubectl exec {name} -- stat -c %a /sluice/databases/private"), "600")
        self.assertEqual(secrets(), generated)
        self.assertEqual(self.writer.errors[errors:], [])

    def scrape(self):
        """Follows the ServiceMonitor as Prometheus would."""
        def secret(reference):
            return base64.b64decode(get(f"secret/{reference['name']}")["data"][reference["key"]]).decode()
        monitor = get("servicemonitor/notes")["spec"]
        endpoint, = monitor["endpoints"]
        targets, = get("endpointslices --selector " + ",".join(map("=".join, monitor["selector"]["matchLabels"].items())))["items"]
        host = f"{endpoint['tlsConfig']['serverName']}:{next(port['port'] for port in targets['ports'] if port['name'] == endpoint['port'])}"
        (self.top / "ca.crt").write_text(secret(endpoint["tlsConfig"]["ca"]["secret"]))
        self.assertEqual(len(targets["endpoints"]), len(PODS))
        for target in targets["endpoints"]:
            curl = (f"curl -fsS --cacert {self.top}/ca.crt --resolve {host}:{target['addresses'][0]} "
                    f"--oauth2-bearer {secret(endpoint['authorization']['credentials'])} {endpoint['scheme']}://{host}")
            self.assertIn("sluice_ready 1", run(f"{curl}/metrics"))
            self.assertIn("error: 403", attempt(f"{curl}/v1/databases/notes.db/export")[1])

    def grow_and_shrink(self):
        def members():
            return json.loads(run(f"kubectl exec {primary()} -c sluice -- sluice status --json"))["election"]["members"]
        before, errors = pods(), len(self.writer.errors)
        self.follow("Cluster mode: add nodes")
        eventually(lambda: len(members()) == 5, "the cluster has five members")
        self.follow("Cluster mode: remove nodes")
        self.assertEqual(len(members()), 3)
        self.assertEqual([pods()[name]["metadata"]["uid"] for name in PODS], [before[name]["metadata"]["uid"] for name in PODS])
        self.assertEqual(self.writer.errors[errors:], [])

    def delete_primary(self):
        leader, errors = primary(), len(self.writer.errors)
        run(f"kubectl delete pod {leader} --timeout 60s")
        self.assertNotEqual(primary(), leader)
        self.assertEqual(self.writer.errors[errors:], [])

    def kill_workers(self):
        before = container_ids()
        for name in PODS:
            os.kill(child_of(child_of(first_process(container(name, "sluice")), "mount"), "mount"), signal.SIGKILL)
            eventually(lambda name=name: "after the previous worker" in run(f"kubectl logs {name} -c sluice"), "a hot restart")
        self.check_cluster()
        self.assertEqual(container_ids(), before)

    def restart_plugin(self):
        def plugin():
            return get("--namespace sluice-csi pods")["items"][0]["status"]["containerStatuses"][0]
        before, errors, mounts = container_ids(), len(self.writer.errors), run("grep -c kubernetes.io~csi /proc/mounts")
        os.kill(first_process(plugin()), signal.SIGKILL)
        eventually(lambda: plugin()["restartCount"] == 1 and plugin()["ready"], "the kubelet restarts the plugin")
        run("for action in restart status; do kubectl --namespace sluice-csi rollout $action daemonset/sluice-csi; done")
        self.check_cluster()
        self.assertEqual(container_ids(), before)
        self.assertEqual(self.writer.errors[errors:], [])
        self.assertEqual(run("grep -c kubernetes.io~csi /proc/mounts"), mounts)

    def kill_primary_sidecar(self):
        leader = primary()
        restarts = container(leader, "app")["restartCount"]
        kill_sidecar(leader)
        eventually(lambda: not is_ready(pods()[leader]), "the pod becomes unready", 20)
        eventually(lambda: is_ready(pods()[leader]), "the pod becomes ready")
        self.assertGreater(container(leader, "app")["restartCount"], restarts)

    def delete_pod_with_dead_mount(self):
        """The kubelet does not restart a sidecar while it deletes the pod."""
        name = next(name for name in PODS if name != primary())
        uid = pods()[name]["metadata"]["uid"]
        run(f"kubectl delete pod {name} --wait=false")
        kill_sidecar(name)
        eventually(lambda: not os.path.exists(f"/var/lib/kubelet/pods/{uid}"), "the kubelet removes the pod's volumes", 60)

    def lose_one_volume(self):
        run("kubectl exec notes-1 -c sluice -- sluice cluster promote")
        volume = get("pvc/data-notes-1")["spec"]["volumeName"]
        self.follow("Cluster mode: failures")
        eventually(lambda: "notes-1" in pods() and is_ready(pods()["notes-1"]), "the new pod is ready")
        self.assertNotEqual(get("pvc/data-notes-1")["spec"]["volumeName"], volume)

    def lose_all_volumes(self):
        self.writer.stop()
        run(f"kubectl exec {primary()} -c sluice -- sluice backup flush")
        self.assertIn("is encrypted", attempt('sluice restore --all -o restored "$BACKUP_URL"', cwd=self.top)[1])
        volumes = {claim["spec"]["volumeName"] for claim in get("pvc")["items"]}
        run("kubectl delete pvc --all --wait=false; kubectl delete pods --all")
        eventually(lambda: sum(map(is_ready, pods().values())) == len(PODS), "the new pods are ready")
        self.assertFalse(volumes & {claim["spec"]["volumeName"] for claim in get("pvc")["items"]})


class SingleInstance(unittest.TestCase):
    """PocketBase with the chart's defaults, from an image that has nothing but its program."""

    def test_handoff_upgrade_kill_and_mistyped_image(self):
        enter_new_namespace(self, "one")
        self.top = copy_repository()
        try:
            run(code_blocks("kubernetes.md", "Cluster mode: run the application in one pod")[0].replace("/pocketbase,", "/pocketbase, --migrationsDir=/migrations,"),
                cwd=self.top, seconds=300)
            self.writer = NoteWriter(get("service/pocketbase")["spec"]["clusterIP"], "/api/collections/notes/records")
            eventually(lambda: isinstance(request(self.writer.url, b"text=first"), dict), "the Service accepts a write", 60)
            self.writer.start()
            self.addCleanup(self.writer.stop)
            for step in self.hand_off, self.upgrade, self.delete_primary, self.mistype_image, self.kill_primary_sidecar:
                step()
                self.check_cluster()
                if step != self.kill_primary_sidecar:
                    self.assertEqual(self.writer.errors, [], step.__name__)
                    self.assertEqual([container(pod, "app")["restartCount"] for pod in pods()], [0] * 3, "no probe kills a standby")
                print(f"{step.__name__}: {len(self.writer.acknowledged)} writes, longest wait {self.writer.longest_wait:.1f} s so far", flush=True)
        except Exception:
            print(attempt("set +e; kubectl get pods; kubectl events | tail -n 25\n"
                          "kubectl logs --selector app.kubernetes.io/name=sluice --all-containers --prefix --tail 30")[1])
            raise
        run("helm uninstall pocketbase --cascade foreground --wait=legacy")

    @staticmethod
    def primary():
        return get("lease/pocketbase")["spec"].get("holderIdentity", "").split(".")[0]

    def check_cluster(self):
        eventually(lambda: sum(map(is_ready, pods().values())) == 3, "all pods are ready")
        count = len(self.writer.acknowledged)
        eventually(lambda: len(self.writer.acknowledged) >= count + 10, lambda: f"writes succeed: {self.writer.errors[-3:]}")
        acknowledged = set(self.writer.acknowledged)
        stored = {(note["id"], note["text"]) for page in range(1, 2 + (len(acknowledged) + 100) // 500)
                  for note in request(f"{self.writer.url}?perPage=500&page={page}")["items"]}
        self.assertEqual(acknowledged - stored, set())
        self.assertEqual(run("pgrep --count --exact pocketbase"), "1")
        eventually(lambda: "\nNo problems" in run(f"kubectl exec {self.primary()} -c sluice -- sluice status"), "no problem remains", 30)

    def hand_off(self):
        run(f"kubectl exec {next(name for name in pods() if name != self.primary())} -c sluice -- sluice cluster promote")

    def upgrade(self, setting="podAnnotations.upgrade=first"):
        run(f"helm upgrade pocketbase deploy/helm/sluice --values pocketbase.yaml --set {setting}; kubectl rollout status statefulset/pocketbase",
            cwd=self.top, seconds=400)

    def delete_primary(self):
        run(f"kubectl delete pod {self.primary()} --timeout 60s")

    def mistype_image(self):
        """The rollout stops at the first pod, which must not be chosen as the next primary."""
        run("helm upgrade pocketbase deploy/helm/sluice --values pocketbase.yaml --set app.image=typo,app.imagePullPolicy=Never", cwd=self.top)
        eventually(lambda: "no `sluice cluster run` answers" in attempt("kubectl exec pocketbase-0 -c sluice -- sluice status")[1], "the status names the pod")
        for _ in range(3):
            eventually(lambda: attempt(f"kubectl exec {self.primary()} -c sluice -- sluice cluster promote --other")[0] == 0, "a handoff", 30)
            count = len(self.writer.acknowledged)
            eventually(lambda count=count: len(self.writer.acknowledged) >= count + 10, "writes succeed")
            self.assertNotEqual(self.primary(), "pocketbase-2")
        self.upgrade()

    def kill_primary_sidecar(self):
        leader = self.primary()
        kill_sidecar(leader)
        eventually(lambda: self.primary() != leader, "a failover", 60)


class OtherChart(unittest.TestCase):
    """The values of docs/guides/mount.md, in a chart that knows nothing of Sluice."""

    def test_rollouts_deletion_and_kill(self):
        enter_new_namespace(self, "ephemeral")
        self.top = copy_repository()
        try:
            for block in code_blocks("mount.md", "Add Sluice to someone else's Helm chart"):
                run("BACKUP_URL=${BACKUP_URL/notes/other}\n" + block.replace("/pocketbase,", "/pocketbase, --migrationsDir=/migrations,"), cwd=self.top)
            self.roll_out()
            self.writer = NoteWriter(get("service/other")["spec"]["clusterIP"], "/api/collections/notes/records")
            eventually(lambda: isinstance(request(self.writer.url, b"text=first"), dict), "the Service accepts a write", 60)
            self.writer.start()
            self.addCleanup(self.writer.stop)
            for step in self.roll_out, self.roll_out, self.delete_pod, self.kill_pod:
                step()
                self.check_notes()
                if step == self.roll_out:
                    self.assertEqual(self.writer.errors, [])
                print(f"{step.__name__}: {len(self.writer.acknowledged)} writes, {len(self.writer.errors)} errors, "
                      f"longest wait {self.writer.longest_wait:.1f} s so far", flush=True)
        except Exception:
            print(attempt("set +e; kubectl get pods; kubectl events | tail -n 25; kubectl logs --selector app=other --all-containers --prefix --tail 30")[1])
            raise
        run("helm uninstall other --cascade foreground --wait=legacy")

    def check_notes(self):
        eventually(lambda: list(map(is_ready, pods().values())) == [True], "one pod remains, and is ready")
        count = len(self.writer.acknowledged)
        eventually(lambda: len(self.writer.acknowledged) >= count + 10, lambda: f"writes succeed: {self.writer.errors[-3:]}")
        acknowledged = set(self.writer.acknowledged)
        stored = {(note["id"], note["text"]) for page in range(1, 2 + (len(acknowledged) + 100) // 500)
                  for note in request(f"{self.writer.url}?perPage=500&page={page}")["items"]}
        self.assertEqual(acknowledged - stored, set())

    def roll_out(self):
        run(f"helm upgrade --install other {TOP}/tests/deploy/other_chart --values sluice-values.yaml --set podAnnotations.rollout=at$RANDOM\n"
            "kubectl rollout status deployment/other", cwd=self.top, seconds=300)

    @staticmethod
    def delete_pod():
        run("kubectl delete pod --selector app=other --timeout 90s")

    @staticmethod
    def kill_pod():
        name, = pods()
        kill_sidecar(name)
        run(f"kubectl delete pod {name} --grace-period 1 --timeout 90s")


class Upgrades(unittest.TestCase):
    def test_three_upgrades_in_a_row_fail_no_write(self):
        """Each new pod has a new address, which the DNS cache hides at first."""
        kubernetes_node.start_dns(cache_seconds=30)
        self.addCleanup(kubernetes_node.start_dns)
        values = {"runOn": "all", "extraVolumes": ChartWithoutOptions.VALUES["extraVolumes"], "app": ChartWithoutOptions.VALUES["app"]}
        enter_new_namespace(self, "up")
        upgrade = f"helm upgrade --install notes {TOP}/deploy/helm/sluice --values - <<<'{json.dumps(values)}'"
        run(f"{upgrade}; kubectl rollout status statefulset/notes; kubectl exec notes-0 -- python3 -m django migrate", seconds=300)
        address = get("service/notes")["spec"]["clusterIP"]
        eventually(lambda: isinstance(request(f"http://{address}/notes", b"text=first"), dict), "the Service accepts a write", 30)
        writers = [NoteWriter(address) for _ in range(3)]
        for writer in writers:
            writer.start()
            self.addCleanup(writer.stop)

        for number in range(3):
            before = {pod["metadata"]["uid"] for pod in pods().values()}
            run(f"{upgrade} --set-string podAnnotations.upgrade={number}; kubectl rollout status statefulset/notes", seconds=400)
            self.assertFalse(before & {pod["metadata"]["uid"] for pod in pods().values()})
            print(f"upgrade {number + 1}: {sum(len(writer.acknowledged) for writer in writers)} writes, "
                  f"longest wait {max(writer.longest_wait for writer in writers):.1f} s so far", flush=True)
        for writer in writers:
            writer.stop()
            self.assertEqual(writer.errors, [])
            self.assertGreater(len(writer.acknowledged), 100)
        acknowledged = {note for writer in writers for note in writer.acknowledged}
        for name in PODS:
            eventually(lambda name=name: acknowledged <= stored_notes(name), f"{name} has every acknowledged note", 20)
        run("helm uninstall notes --cascade foreground --wait=legacy")


class ChartWithoutOptions(unittest.TestCase):
    """Releases without the proxy, TLS, a backup and hot restart, in other namespaces."""

    ENVIRONMENT = {"DATABASE_PATH": "/sluice/databases/notes.db", "ALLOWED_HOSTS": "*", "SECRET_KEY": "test"}
    VALUES = {"runOn": "all", "proxy": {"enabled": False}, "tls": {"enabled": False}, "hotRestart": False, "replicas": 2, "sync": "async",
              "extraVolumes": [{"name": "tmp", "emptyDir": {}}],
              # Gunicorn's default worker has one connection to the database, and keeps it.
              "app": {"image": "notes", "command": ["gunicorn"], "args": ["--bind", ":8000", "notes.wsgi"], "user": 1000, "group": 1000,
                      "securityContext": {"readOnlyRootFilesystem": True}, "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
                      **{f"{kind}Probe": {"tcpSocket": {"port": 8000}, "periodSeconds": 2, "failureThreshold": 30}
                         for kind in ("startup", "readiness")},
                      "env": [{"name": name, "value": value} for name, value in ENVIRONMENT.items()]}}

    def test_open_connection_writes_through_the_primary_service_after_a_promotion(self):
        values = {**self.VALUES, "token": {"secretName": "own"}, "replicaWrites": "wait"}
        kubectl = "kubectl --namespace other"
        run(f"""kubectl create namespace other; kubectl label namespace other {RESTRICTED}
                {kubectl} create secret generic own --from-literal token=0123456789abcdef0123456789
                helm install --namespace other plain {TOP}/deploy/helm/sluice --values - <<<'{json.dumps(values)}'
                {kubectl} rollout status statefulset/plain
                {kubectl} exec plain-0 -c sluice -- sluice cluster promote
                {kubectl} exec plain-0 -- python3 -m django migrate""", seconds=300)
        service = get("--namespace other service/plain-primary")["spec"]["clusterIP"]
        replica = get("--namespace other pod/plain-1")["status"]["podIP"]

        def write():
            return isinstance(request(f"http://{service}/notes", b"text=hello", seconds=5), dict)

        eventually(write, "the first primary accepts a write", 30)
        eventually(lambda: isinstance(request(f"http://{replica}:8000/notes/1"), dict), "the replica has the note", 30)
        run(f"{kubectl} exec plain-1 -c sluice -- sluice cluster promote")
        eventually(write, "the new primary accepts a write", 30)
        self.assertEqual(get("--namespace other endpointslice/plain-primary")["endpoints"][0]["addresses"], [replica])
        self.assertNotIn("Worker exiting", run(f"{kubectl} logs plain-1"))
        run("helm uninstall --namespace other plain --cascade foreground --wait=legacy")  # the default watcher can end too early

    def test_every_pod_writes_with_forwarding(self):
        kubectl = "kubectl --namespace forward"
        run(f"""kubectl create namespace forward; kubectl label namespace forward {RESTRICTED}
                helm install --namespace forward any {TOP}/deploy/helm/sluice --values - <<<'{json.dumps(self.VALUES)}'
                {kubectl} rollout status statefulset/any
                {kubectl} exec any-0 -c sluice -- sluice cluster promote
                {kubectl} exec any-1 -- python3 -m django migrate""", seconds=300)
        urls = [f"http://{get(f'--namespace forward pod/any-{number}')['status']['podIP']}:8000/notes" for number in range(2)]
        for url in urls:
            eventually(lambda url=url: isinstance(request(url, b"text=first", seconds=5), dict), "the application has started", 30)
        run(f"{kubectl} exec any-1 -c sluice -- sluice cluster promote")
        first, second = (request(url, b"text=hello")["id"] for url in urls)
        self.assertEqual(second, first + 1)
        run("helm uninstall --namespace forward any --cascade foreground --wait=legacy")

    def test_tls_is_turned_on_and_off_while_clients_write(self):
        values = {**self.VALUES, "proxy": {"enabled": True}, "replicas": 3, "sync": "quorum"}
        enter_new_namespace(self, "tls")
        upgrade = f"helm upgrade --install notes {TOP}/deploy/helm/sluice --values - <<<'{json.dumps(values)}'"
        run(f"{upgrade}; kubectl rollout status statefulset/notes; kubectl exec notes-0 -- python3 -m django migrate", seconds=300)
        writer = NoteWriter(get("service/notes")["spec"]["clusterIP"])
        writer.start()
        self.addCleanup(writer.stop)

        def expect_writes():
            count = len(writer.acknowledged)
            eventually(lambda: len(writer.acknowledged) >= count + 10, lambda: f"writes succeed: {writer.errors[-3:]}")

        def schemes():
            status = json.loads(run("kubectl exec notes-0 -c sluice -- sluice status --json"))
            return [member["url"].split(":")[0] for member in status["election"]["members"]]

        def change_tls(enabled, scheme):
            expect_writes()
            errors = len(writer.errors)
            self.assertIn("tls.optional=true", attempt(f"{upgrade} --set tls.enabled={enabled}")[1])
            for settings in ("tls.enabled=true,tls.optional=true", f"tls.enabled={enabled}"):
                run(f"{upgrade} --set {settings}; kubectl rollout status statefulset/notes", seconds=300)
            eventually(lambda: schemes() == [scheme] * 3, f"the members use {scheme}", 30)
            self.assertEqual(writer.errors[errors:], [])

        change_tls("true", "https")
        token = get("secret/notes-token")["data"]
        run(code_blocks("kubernetes.md", "Cluster mode: turn TLS on or off")[0], cwd=TOP, seconds=300)
        self.assertNotEqual(get("secret/notes-token")["data"], token)
        change_tls("false", "http")
        writer.stop()
        eventually(lambda: set(writer.acknowledged) <= stored_notes("notes-0"), "every acknowledged note is stored", 20)
        run("helm uninstall notes --cascade foreground --wait=legacy")
