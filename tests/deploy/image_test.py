"""The image and its self-contained directory, as docs/guides/mount.md uses them."""

import json
import unittest

from containers import FUSE_OPTIONS, use_podman
from nodes import wait_until
from shell import SCRATCH, attempt, code_blocks, run, succeeds


def setUpModule():
    use_podman()


def status(container):
    """Waits until the node is ready."""
    def ready():
        code, output = attempt(f"docker exec {container} sluice status --json")
        return code == 0 and json.loads(output)["ready"] and json.loads(output)
    return wait_until(ready, 60, lambda: f"{container} is ready:\n{run(f'docker logs {container}')}", interval=0.2)


class Image(unittest.TestCase):
    def test_node_stops_cleanly_and_keeps_its_data(self):
        run(code_blocks("mount.md", "Run a node")[0])
        run("docker stop node")
        self.assertEqual(run("docker inspect --format '{{.State.ExitCode}}' node"), "0")
        run("docker start node")
        self.assertEqual([database["name"] for database in status("node")["databases"]], ["app.db"])
        self.assertEqual(run("docker exec node sqlite3 /srv/databases/app.db 'SELECT x FROM t'"), "1")

    def test_directory_works_in_an_image_without_libraries(self):
        context = SCRATCH / "portable"
        context.mkdir()
        (context / "Dockerfile").write_text(code_blocks("mount.md", "Add Sluice to any image")[0])
        run(f"docker build -t portable {context}")
        run("docker run --rm --entrypoint sh portable -c 'test ! -e /lib && test ! -e /lib64 && test ! -e /usr'")

        environment = run(f"docker run --rm {FUSE_OPTIONS} -v plain:/var/lib/sluice portable env")
        self.assertIn("PATH=/opt/sluice/bin:/bin", environment)
        self.assertNotRegex(environment, r"(?m)^LD_")

        # The replica resolves a name, uses TLS and starts workers. It must ignore the application's libraries.
        run(f"""mkdir {context}/libraries; echo invalid >{context}/libraries/libz.so.1
                docker network create nodes
                docker run --rm -v certs:/certs --entrypoint sluice portable cert /certs primary""")
        tls = "--tls-ca /certs/ca.pem --tls-cert /certs/node.pem --tls-key /certs/node.key"
        options = (f"-d {FUSE_OPTIONS} --network nodes -v certs:/certs "
                   "-e SLUICE_TLS_CA=/certs/ca.pem -e SLUICE_TLS_CERT=/certs/node.pem -e SLUICE_TLS_KEY=/certs/node.key")
        run(f"docker run --name primary {options} -v primary:/var/lib/sluice sluice --listen :20202 {tls}")
        status("primary")
        run(f"docker run --name replica {options} -v replica:/data -v {context}/libraries:/libraries -e LD_LIBRARY_PATH=/libraries "
            f"--entrypoint sluice portable mount --data /data --hot-restart --primary-url https://primary:20202 {tls} /srv/databases")
        status("replica")
        run("docker exec replica sluice upgrade")
        run("docker exec primary sqlite3 /srv/databases/app.db \"CREATE TABLE t(x); INSERT INTO t VALUES('replicated')\"")
        wait_until(lambda: succeeds("docker exec replica sh -c 'sluice db export --force --name app.db /app.db && grep replicated /app.db'"),
                   30, "the replica has the row", interval=0.2)
