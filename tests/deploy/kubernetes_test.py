"""The Helm chart on a real Kubernetes node, as docs/guides/kubernetes.md installs it."""

import json
import os
import unittest

import kubernetes_node
from containers import copy_repository, use_podman
from nodes import wait_until
from note_writer import NoteWriter, request
from object_stores import CREDENTIALS
from shell import BUILD, PROGRAMS, TOP, attempt, code_blocks, run, start_daemon

PODS = ["notes-0", "notes-1", "notes-2"]
READ_NOTES = ("import json, sqlite3; "
              'print(json.dumps(list(sqlite3.connect("/sluice/databases/notes.db").execute("SELECT id, text FROM notes"))))')


def setUpModule():
    use_podman()
    kubernetes_node.start(["sluice", "notes"], volumes=14)
    os.makedirs("/var/lib/minio/backups")
    start_daemon("minio", "env", "MINIO_ROOT_USER=testkey", "MINIO_ROOT_PASSWORD=testsecret", "MINIO_UPDATE=off", "MINIO_BROWSER=off",
                 PROGRAMS / "minio-server/bin/minio", "server", "/var/lib/minio")
    os.environ.update(CREDENTIALS, BACKUP_URL=f"s3://backups/notes?endpoint=http://{kubernetes_node.ADDRESS}:9000",
                      PATH=f"{BUILD}:{os.environ['PATH']}")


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


def kill_sidecar(pod):
    run(f"ctr --namespace k8s.io tasks kill --signal KILL {container(pod, 'sluice')['containerID'].split('//')[1]}")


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
            self.follow("Install")
            self.writer = NoteWriter(get("service/notes")["spec"]["clusterIP"])
            self.writer.start()
            self.check_cluster()
            for step in (self.check_isolation, self.roll, self.grow_and_shrink, self.delete_primary, self.kill_primary_sidecar,
                         self.delete_pod_with_dead_mount, self.lose_one_volume, self.lose_all_volumes):
                step()
                self.check_cluster()
                print(f"{step.__name__}: {len(self.writer.acknowledged)} writes, {len(self.writer.errors)} errors so far", flush=True)
            self.follow("Remove")
            self.assertEqual(pods(), {})
        except Exception:
            print(attempt("set +e; kubectl get pods,pvc,leases,endpointslices; kubectl events | tail -n 25\n"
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
        self.assertRegex(run("kubectl exec notes-0 -- cat /proc/1/status"), r"(?s)Uid:\t65534\t.*CapEff:\t0+\n")
        run("kubectl exec notes-0 -- sh -c 'test ! -e /var/run/secrets && test ! -e /var/lib/sluice && test -z \"$AWS_ACCESS_KEY_ID\"'")
        eventually(lambda: get("poddisruptionbudget/notes")["status"]["disruptionsAllowed"] == 1, "the budget admits one eviction")

    def roll(self):
        before, token, errors = pods(), get("secret/notes-token")["data"], len(self.writer.errors)
        with open(self.top / "notes.yaml", "a", encoding="utf-8") as values:
            values.write('proxy: {passthrough: ["/static/*"], alwaysForward: ["/auth/*"]}\n')
        self.follow("Upgrade")
        for name, pod in pods().items():
            self.assertNotEqual(pod["metadata"]["uid"], before[name]["metadata"]["uid"])
        self.assertEqual(get("secret/notes-token")["data"], token)
        self.assertEqual(self.writer.errors[errors:], [])

    def grow_and_shrink(self):
        def members():
            return json.loads(run(f"kubectl exec {primary()} -c sluice -- sluice status --json"))["election"]["members"]
        before, errors = pods(), len(self.writer.errors)
        self.follow("Add nodes")
        eventually(lambda: len(members()) == 5, "the cluster has five members")
        self.follow("Remove nodes")
        self.assertEqual(len(members()), 3)
        self.assertEqual([pods()[name]["metadata"]["uid"] for name in PODS], [before[name]["metadata"]["uid"] for name in PODS])
        self.assertEqual(self.writer.errors[errors:], [])

    def delete_primary(self):
        leader, errors = primary(), len(self.writer.errors)
        run(f"kubectl delete pod {leader} --timeout 60s")
        self.assertNotEqual(primary(), leader)
        self.assertEqual(self.writer.errors[errors:], [])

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
        run("kubectl exec notes-1 -c sluice -- sluice promote")
        volume = get("pvc/data-notes-1")["spec"]["volumeName"]
        self.follow("What happens in a failure")
        eventually(lambda: "notes-1" in pods() and is_ready(pods()["notes-1"]), "the new pod is ready")
        self.assertNotEqual(get("pvc/data-notes-1")["spec"]["volumeName"], volume)

    def lose_all_volumes(self):
        self.writer.stop()
        run(f"kubectl exec {primary()} -c sluice -- sluice backup sync")
        volumes = {claim["spec"]["volumeName"] for claim in get("pvc")["items"]}
        run("kubectl delete pvc --all --wait=false; kubectl delete pods --all")
        eventually(lambda: sum(map(is_ready, pods().values())) == len(PODS), "the new pods are ready")
        self.assertFalse(volumes & {claim["spec"]["volumeName"] for claim in get("pvc")["items"]})


class ChartWithoutOptions(unittest.TestCase):
    """Releases without the proxy, TLS, a backup and hot restart, in other namespaces."""

    ENVIRONMENT = {"DATABASE_PATH": "/sluice/databases/notes.db", "ALLOWED_HOSTS": "*", "SECRET_KEY": "test"}
    VALUES = {"proxy": {"enabled": False}, "hotRestart": False, "replicas": 2, "sync": "async",
              # Gunicorn's default worker has one connection to the database, and keeps it.
              "app": {"image": "notes", "command": ["gunicorn"], "args": ["--bind", ":8000", "notes.wsgi"], "user": 1000, "group": 1000,
                      "env": [{"name": name, "value": value} for name, value in ENVIRONMENT.items()]}}

    def test_open_connection_writes_through_the_primary_service_after_a_promotion(self):
        values = {**self.VALUES, "token": {"secretName": "own"}}
        kubectl = "kubectl --namespace other"
        run(f"""kubectl create namespace other; {kubectl} create secret generic own --from-literal token=0123456789abcdef0123456789
                helm install --namespace other plain {TOP}/deploy/helm/sluice --values - <<<'{json.dumps(values)}'
                {kubectl} rollout status statefulset/plain
                {kubectl} exec plain-0 -c sluice -- sluice promote
                {kubectl} exec plain-0 -- python3 -m django migrate""", seconds=300)
        service = get("--namespace other service/plain-primary")["spec"]["clusterIP"]
        replica = get("--namespace other pod/plain-1")["status"]["podIP"]

        def write():
            return isinstance(request(f"http://{service}/notes", b"text=hello", seconds=5), dict)

        eventually(write, "the first primary accepts a write", 30)
        eventually(lambda: isinstance(request(f"http://{replica}:8000/notes/1"), dict), "the replica has the note", 30)
        run(f"{kubectl} exec plain-1 -c sluice -- sluice promote")
        eventually(write, "the new primary accepts a write", 30)
        self.assertEqual(get("--namespace other endpointslice/plain-primary")["endpoints"][0]["addresses"], [replica])
        self.assertNotIn("Worker exiting", run(f"{kubectl} logs plain-1"))
        run("helm uninstall --namespace other plain --cascade foreground --wait")

    def test_every_pod_writes_with_forwarding(self):
        kubectl = "kubectl --namespace forward"
        run(f"""kubectl create namespace forward
                helm install --namespace forward any {TOP}/deploy/helm/sluice --values - <<<'{json.dumps(self.VALUES)}'
                {kubectl} rollout status statefulset/any
                {kubectl} exec any-0 -c sluice -- sluice promote
                {kubectl} exec any-1 -- python3 -m django migrate""", seconds=300)
        urls = [f"http://{get(f'--namespace forward pod/any-{number}')['status']['podIP']}:8000/notes" for number in range(2)]
        for url in urls:
            eventually(lambda url=url: isinstance(request(url, b"text=first", seconds=5), dict), "the application has started", 30)
        run(f"{kubectl} exec any-1 -c sluice -- sluice promote")
        first, second = (request(url, b"text=hello")["id"] for url in urls)
        self.assertEqual(second, first + 1)
        run("helm uninstall --namespace forward any --cascade foreground --wait")
