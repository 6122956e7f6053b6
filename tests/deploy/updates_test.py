"""Undoing an update, and the application's settings, with the real dockerd, apt and Gitea."""

import shutil

import volumes_test
from lan import WORKSTATION
from protect_test import GITEA, GITEA_USER, ProtectCase
from shell import run

# Version 1 cannot start on the data of version 2. Each ends as a process `sleep` that tells its version.
VERSIONS = {
    1: """sqlite3 $DB 'PRAGMA journal_mode=wal; CREATE TABLE IF NOT EXISTS notes(text); SELECT text FROM notes'; [ ! -e $FILES/migrated ]""",
    2: """[ -e $FILES/migrated ] || sqlite3 $DB 'ALTER TABLE notes RENAME text TO body'; : >$FILES/migrated""",
}
PROJECT = """
services:
  app:
    image: localhost:5000/notes
    network_mode: none
    stop_grace_period: 1s
    volumes: [database:/db, files:/files]
volumes:
  database: {driver: sluice}
  files: {driver: sluice}
"""


def program(version, database, files):
    return f"#!/bin/sh -e\nDB={database} FILES={files}\n{VERSIONS[version]}\nexec sleep {version}000000\n"


class UpdateCase(ProtectCase):
    def assert_runs(self, version):
        self.wait_for("cat /proc/[0-9]*/cmdline | tr '\\0' ' ' | grep -o 'sleep [12]000000' | xargs", rf"^sleep {version}000000$")


class Project(UpdateCase, volumes_test.VolumesCase):
    names = ("node1",)

    def publish(self, version):
        (self.root_of("node1") / "opt/image/bin/notes").write_text(program(version, "/db/notes.db", "/files"))
        self.sh("""chmod +x /opt/image/bin/notes; tar -C /opt/image -c . | docker import --change 'ENV PATH=/bin:/usr/bin' --change 'CMD ["notes"]' - localhost:5000/notes:new
                   docker push localhost:5000/notes:new; docker rmi localhost:5000/notes:new
                   manifest='application/vnd.docker.distribution.manifest.v2+json'; url=http://localhost:5000/v2/notes/manifests
                   curl -fsS -H "Accept: $manifest" $url/new | curl -fsS -X PUT -H "Content-Type: $manifest" --data-binary @- $url/latest""")

    def in_app(self, script):
        return self.sh(f'docker exec $(docker ps --quiet --filter label=com.docker.compose.service=app) sh -ec "{script}"')

    def test_pull_up_prune_and_undo(self):
        self.sh("""apt-get install -y --no-install-recommends docker-registry; sed -i '/^auth:/,/path:/d' /etc/docker/registry/config.yml; systemctl restart docker-registry
                   cp --parents /usr/bin/sqlite3 $(ldd /usr/bin/sqlite3 | grep -o '/[^ ]*') /opt/image
                   sluice volumes install --backup "$BACKUP"; mkdir /root/notes; until curl -fs http://localhost:5000/v2/; do sleep 0.2; done""")
        (self.root_of("node1") / "root/notes/docker-compose.yml").write_text(PROJECT)
        update = "cd /root/notes; docker compose pull; docker compose up --detach"
        self.publish(1)
        self.sh(update)
        self.assert_runs(1)
        self.assertIn("has seen no update", self.refused("sluice undo update --instance notes_files"))
        self.in_app("""sqlite3 /db/notes.db 'INSERT INTO notes VALUES(1)'; echo one >/files/first""")
        self.publish(2)
        self.sh(update)
        self.assert_runs(2)
        self.in_app("""sqlite3 /db/notes.db 'INSERT INTO notes VALUES(2)'; echo two >/files/second""")
        self.wait_for("docker ps --all --filter label=sluice.kept --quiet | wc -l", "2")
        self.sh("docker image prune --all --force; systemctl stop docker-registry")

        question = self.refused("sluice undo update --instance notes_files")
        self.assertRegex(question, r"(?s)notes/app from localhost:5000/notes \(\w+\) to localhost:5000/notes \(\w+\).*discards all work since.*add --yes")
        self.assert_runs(2)
        self.sh("docker run --detach --name other --network none --stop-timeout 0 -v notes_files:/files localhost:5000/notes sleep 999")
        self.refused("sluice undo update --instance notes_files --yes")
        self.assert_runs(2)
        self.assertEqual(self.in_app("sqlite3 /db/notes.db 'SELECT body FROM notes'"), "1\n2")
        self.sh("docker rm --force other; echo '  bad: [' >>/root/notes/docker-compose.yml")
        self.assertIn("Compose could not start", self.refused("sluice undo update --instance notes_files --yes"))
        self.sh("sed -i '$d' /root/notes/docker-compose.yml")

        output = self.sh("sluice undo update --instance notes_files --yes")
        self.assertIn("from repeating the update", output)
        self.assertNotRegex(output.partition("stopping the containers")[2], "downloading|uploading")
        self.assert_runs(1)
        self.assertEqual(self.in_app("sqlite3 /db/notes.db 'SELECT text FROM notes'; ls /files"), "1\nfirst")

        returns = [line.partition("run: ")[2] for line in output.splitlines() if "to return to the present state" in line]
        self.sh("cd /root/notes; docker compose stop\n" + "\n".join(returns) + "\ndocker compose up --detach")
        self.assert_runs(2)
        self.assertEqual(self.in_app("sqlite3 /db/notes.db 'SELECT body FROM notes'; ls /files"), "1\n2\nfirst\nmigrated\nsecond")

        self.sh("cd /root/notes; sed -i 's|files:/files|&, ./cache:/cache|' docker-compose.yml; docker compose up --detach")
        self.assertIn("cannot return: /root/notes/cache", self.refused("sluice undo update --instance notes_database --yes"))
        self.sh("sluice undo update --instance notes_database --yes --force")
        self.assert_runs(1)


class Package(UpdateCase):
    def publish(self, version):
        tree = self.root_of("node1") / f"opt/notes-{version}"
        for path, text in {
            "DEBIAN/control": f"Package: notes\nVersion: {version}.0\nArchitecture: all\nDepends: notes-data (= {version}.0)\nMaintainer: nobody\nDescription: notes\n",
            "DEBIAN/postinst": "#!/bin/sh -e\nsystemctl daemon-reload; systemctl enable notes; systemctl restart notes || true\n",
            "usr/bin/notes": program(version, "/var/lib/notes/notes.db", "/var/lib/notes"),
            "lib/systemd/system/notes.service": "[Service]\nUser=www-data\nStateDirectory=notes\nEnvironment=PATH=/opt/planted:/usr/bin\nExecStart=/usr/bin/notes\n[Install]\nWantedBy=multi-user.target\n",
            "etc/notes.conf": f"format {version}\n",
        }.items():
            (tree / path).parent.mkdir(parents=True, exist_ok=True)
            (tree / path).write_text(text)
            (tree / path).chmod(0o755 if text.startswith("#!") else 0o644)
        self.sh(f"""mkdir -p /opt/packages; cd /opt/packages; chmod -R go+rX /opt/notes-{version}; dpkg-deb --build /opt/notes-{version} .
                    install -d -m 755 /opt/data/DEBIAN; sed 's/^Package.*/&-data/; s/^Depends.*/Source: notes/' /opt/notes-{version}/DEBIAN/control >/opt/data/DEBIAN/control; dpkg-deb --build /opt/data .
                    for deb in *.deb; do dpkg-deb --field $deb; echo "Filename: ./$deb"; echo "Size: $(stat -c %s $deb)"; echo "SHA256: $(sha256sum <$deb | cut -c -64)"; echo; done >Packages
                    echo 'deb [trusted=yes] file:/opt/packages ./' >/etc/apt/sources.list.d/notes.list; apt-get update""")

    def query(self, sql):
        return self.sh(f"runuser -u www-data -- sqlite3 /var/lib/notes/notes.db '{sql}'")

    def test_upgrade_and_undo(self):
        self.publish(1)
        self.sh("mkdir /opt/planted; printf '#!/bin/sh\\n: >/run/hacked' >/opt/planted/dpkg-query; chmod 755 /opt/planted/*; apt-get install -y notes")
        self.assert_runs(1)
        protect = 'sluice protect /var/lib/notes --service notes --backup "$BACKUP"'
        self.assertIn("--settings /etc/notes.conf", self.sh(protect))
        self.sh(protect + " --settings /etc/notes.conf")
        self.query("INSERT INTO notes VALUES(1)")
        self.sh("systemctl restart notes")
        self.assertIn("has seen no update", self.refused("sluice undo update"))
        self.publish(2)
        self.sh("apt-get install -y notes")
        self.assert_runs(2)
        # The package has replaced the file before the start, so the restore point may have either version of it (see the rare cases).
        self.sh("echo tuned >>/etc/notes.conf")
        self.query("INSERT INTO notes VALUES(2)")
        self.wait_for("sluice status", "notes=1.0 to notes=2.0")

        self.sh("mv /opt/packages/Packages /opt; : >/opt/packages/Packages; apt-get update")
        self.assertRegex(self.refused("sluice undo update"), r"(?s)no longer offers notes=1.0.*from notes=1.0 to notes=2.0.*add --yes")
        self.sh("mv /opt/Packages /opt/packages; apt-get update")
        self.assert_runs(2)
        output = self.sh("sluice undo update --yes")
        self.assertNotIn("no longer offers", output)
        self.assertIn("/etc/notes.conf has changed since then", output)
        self.assertEqual(self.sh("cat /etc/notes.conf"), "format 2\ntuned")
        self.sh("systemctl restart notes || true; ! systemctl is-active notes")
        self.sh(output.rpartition("and start it: ")[2].replace("install", "install -y"))
        self.assert_runs(1)
        self.assertEqual(self.query("SELECT text FROM notes"), "1")
        self.sh("apt-get upgrade -y; test ! -e /run/hacked")
        self.assert_runs(1)


class Settings(ProtectCase):
    """Gitea encrypts the header of a webhook with its SECRET_KEY."""

    api = "curl -fsS --user 'alice:a long password' http://localhost:3000/api/v1/"

    def test_gitea_moves_with_its_secrets(self):
        self.sh(GITEA + "sed -i 's/^INSTALL_LOCK.*/&\\nSECRET_KEY = only-on-the-first-machine/' /etc/gitea/app.ini; systemctl start gitea")
        self.wait_for("curl -fsS http://localhost:3000/api/v1/version", "version")
        hook = """'{"type": "gitea", "config": {"url": "http://example.com", "content_type": "json"}, "authorization_header": "Bearer stored-secret"}'"""
        self.sh(f"{GITEA_USER}\n{self.api}user/hooks --json {hook}")
        self.follow("one-server.md", "Protect the application", self.shell_on("node1"))
        shutil.copy(self.root_of("node1") / "etc/sluice/gitea/backup.key", WORKSTATION)
        self.sh("ln -s app.ini /etc/gitea/last-change; systemctl disable --now sluice@gitea")

        self.machines["node1"].close()
        self.machines["node1"] = self.boot("node1")
        self.sh("apt-get update; apt-get install -y ./sluice_*.deb curl" + GITEA)
        run("scp backup.key root@node1:/root/", cwd=WORKSTATION)
        fresh = self.sh("cat /etc/gitea/app.ini")
        protect = 'sluice protect /var/lib/gitea --service gitea --backup "$BACKUP" --backup-key-file backup.key'
        self.assertIn("add --settings /etc/gitea", self.refused(protect + " --yes"))
        self.assertIn("Add --yes", self.refused(protect + " --settings /etc/gitea"))
        self.assertEqual(self.sh("cat /etc/gitea/app.ini"), fresh)
        self.follow("one-server.md", "Replace the machine", self.shell_on("node1"))
        self.wait_for(self.api + "user/hooks", "Bearer stored-secret")
        self.assertEqual(self.sh("stat --format %U /etc/gitea/app.ini; readlink /etc/gitea/last-change"), "git\napp.ini")
        self.wait_for("sluice status --check", "No problems")
