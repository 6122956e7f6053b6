"""The commands of the README and of the LiteFS guide, in containers."""

import re
import textwrap
import unittest

from containers import FUSE_OPTIONS, MIRROR, copy_repository, use_podman
from lease_stores import Consul
from shell import SCRATCH, TOP, code_blocks, run

README = "../../README.md"


def setUpModule():
    use_podman()


class Readme(unittest.TestCase):
    def test_word_for_word_in_a_minimal_debian(self):
        run(f"docker run -d --init --name debian {FUSE_OPTIONS} --network none -v {MIRROR}:/mirror:ro -v {copy_repository()}:/src:ro "
            "-v tmp:/tmp debian:12-slim sleep infinity")
        # The first block builds the package, as the test deploy.build_package has done.
        run("apt-get update; cd /src; " + code_blocks(README, "Install")[1], prefix=["docker", "exec", "debian"])
        self.assertIn("0.3.0", run("docker exec debian sluice --version"))


class LitefsGuide(unittest.TestCase):
    def test_image_imports_the_old_databases_and_starts_the_application(self):
        guide = (TOP / "docs/guides/migrate.md").read_text(encoding="utf-8").split("\n## From Litestream\n")[0]
        dockerfile, config = map(textwrap.dedent, re.findall(r"```\w+\n(.*?) *```", guide, re.S))
        context = SCRATCH / "litefs"
        (context / "volume/dbs/app.db/ltx").mkdir(parents=True)
        (context / "litefs.yml").write_text(config)
        (context / "Dockerfile").write_text(f"FROM debian:12-slim\nCOPY my-app /usr/bin/\nCOPY litefs.yml /etc/\n{dockerfile}"
                                            'ENTRYPOINT ["litefs", "mount"]\n')
        (context / "my-app").write_text("#!/bin/sh\nenv; litefs export -name app.db /var/lib/litefs/copy.db\n")
        run("chmod 755 my-app; sqlite3 volume/dbs/app.db/database 'CREATE TABLE t AS SELECT 42'; docker build -t moved .", cwd=context)
        consul = Consul(str(SCRATCH))
        self.addCleanup(consul.kill)
        consul.start()
        output = run(f"docker run --rm {FUSE_OPTIONS} --network host -v {context}/volume:/var/lib/litefs -e SLUICE_TOKEN=hidden-token "
                     f"-e LITEFS_CLOUD_TOKEN=x -e FLY_APP_NAME=app -e FLY_CONSUL_URL={consul.url} moved")
        self.assertEqual(run("sqlite3 volume/copy.db 'SELECT * FROM t'", cwd=context), "42")
        self.assertIn("warning: LITEFS_CLOUD_TOKEN has no effect", output)
        self.assertNotIn("hidden-token", output)
