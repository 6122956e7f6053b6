"""The Debian package in a minimal Debian."""

import gzip
import re
import unittest

from containers import FUSE_OPTIONS, MIRROR, package, use_podman
from shell import BUILD, SCRATCH, run

FILES = SCRATCH / "package"


def setUpModule():
    use_podman()
    run(f"dpkg-deb --extract {package()} {FILES}")


def complete(line):
    return run(f"""source {FILES}/usr/share/bash-completion/completions/sluice
                   COMP_WORDS=({line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); _sluice; echo "${{COMPREPLY[@]}}" """).split()


class Package(unittest.TestCase):
    def test_runs_with_only_its_declared_dependencies(self):
        run(f"docker run -d --name debian {FUSE_OPTIONS} --network none -v {MIRROR}:/mirror:ro -v {package()}:/sluice.deb:ro "
            "-v data:/var/lib/sluice debian:12-slim sleep infinity")
        debian = ["docker", "exec", "debian"]
        run("apt-get update; apt-get install -y --no-install-recommends /sluice.deb; mkdir /srv/databases", prefix=debian)
        mount = "sluice mount --config /usr/share/sluice/sluice.yml --"
        self.assertIn("primary", run(f"{mount} sluice status", prefix=debian))

        run("apt-get install -y --no-install-recommends sqlite3", prefix=debian)
        run(f"{mount} sqlite3 /srv/databases/app.db 'CREATE TABLE t(x); INSERT INTO t VALUES(42)'", prefix=debian)
        run("apt-get purge -y sluice; test ! -e /usr/bin/sluice; test ! -e /etc/sluice", prefix=debian)
        self.assertEqual(run("sqlite3 /var/lib/sluice/fs/app.db 'SELECT x FROM t'", prefix=debian), "42")

    def test_binary_is_stripped(self):
        self.assertNotRegex(run(f"readelf --sections --wide {FILES}/usr/bin/sluice"), r"\.symtab|\.debug_")

    def test_depends_on_no_package(self):
        self.assertEqual(run(f"dpkg-deb --field {package()} Depends Pre-Depends"), "")

    def test_each_bundled_library_has_a_version_and_a_licence(self):
        versions = dict(line.split() for line in run(f"dpkg-query --admindir {FILES}/opt/sluice/var/lib/dpkg --show "
                                                     "--showformat '${Package} ${Version}\\n'").splitlines())
        self.assertLessEqual({"libc6", "libcurl4", "libssl3", "libnss-systemd"}, set(versions))
        self.assertEqual({path.name for path in (FILES / "opt/sluice/licenses").iterdir()}, {*versions, "common-licenses"})

    def test_copyright_has_the_notices_of_compiled_in_libraries(self):
        text = (FILES / "usr/share/doc/sluice/copyright").read_text()
        for name in "Apache License", "CLI11", "xxHash":
            self.assertIn(name, text)

    def test_root_owns_the_files_and_all_users_can_read_them(self):
        for line in run(f"dpkg-deb --contents {package()}").splitlines():
            self.assertRegex(line, r"^(drwxr-xr-x|-rwxr-xr-x|-rw-r--r--) root/root ")

    def test_manual_has_every_flag_and_no_warnings(self):
        page = FILES / "usr/share/man/man1/sluice.1.gz"
        self.assertEqual(run(f"MANWIDTH=120 man --warnings --local-file {page} >/dev/null"), "")
        text = gzip.decompress(page.read_bytes()).decode().replace("\\-", "-")
        for command in "mount", "restore", "backup list":
            self.assertIn(f"sluice {command} [OPTIONS]", text)
            for flag in re.findall(r"^  (--[\w-]+)", run(f"{BUILD}/sluice {command} --help-all"), re.M):
                self.assertRegex(text, rf"\\fB\\&{flag}[ \\]")
        self.assertIn("\\&--data DIR\\fR\n\\&data directory", text)

    def test_completion_offers_commands_flags_and_values(self):
        self.assertEqual(complete("sluice mo"), ["mount"])
        self.assertEqual(complete("sluice backup point re"), ["remove"])
        self.assertEqual(complete("sluice backup list --p"), ["--points"])
        self.assertEqual(complete("sluice mount --io ''"), ["native", "plain", "auto"])
        self.assertEqual(complete("sluice mount --data ''"), [])
        self.assertEqual(complete("sluice mount -- ls --"), [])
