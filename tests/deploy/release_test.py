"""Runs the steps of the release workflow against a local registry, and uses what they produce. qemu-user runs the arm64 programs."""

import itertools
import json
import os
import re
import shutil
import tarfile
import unittest
from pathlib import Path

import yaml

from containers import use_podman
from nodes import wait_until
from shell import BUILD, PROGRAMS, SCRATCH, TOP, attempt, run, start_daemon, succeeds

VERSION = run(f"{BUILD}/sluice --version").split()[-1]
OUTPUT = SCRATCH / "dist"
NAMES = ["sluice", "sluice-csi"]
DEBIAN = {"amd64": PROGRAMS / "debian", "arm64": PROGRAMS / "debian-arm64"}
REGISTRY = "localhost:5000"
HELM = PROGRAMS / "kubernetes-helm/bin/helm"


def start_registry():
    """Starts a registry with TLS, which also stands in for the public one with debian:12-slim."""
    run(f"{BUILD}/sluice cluster cert {SCRATCH}/certs localhost")
    (SCRATCH / "registry.yml").write_text(json.dumps({
        "version": "0.1", "storage": {"filesystem": {"rootdirectory": "/var/lib/registry"}},
        "http": {"addr": REGISTRY, "tls": {"certificate": f"{SCRATCH}/certs/node.pem", "key": f"{SCRATCH}/certs/node.key"}}}))
    (SCRATCH / "registries.conf").write_text(
        f'unqualified-search-registries = ["docker.io"]\n[[registry]]\nprefix = "docker.io"\nlocation = "{REGISTRY}"\n')
    os.environ.update(SSL_CERT_FILE=f"{SCRATCH}/certs/ca.pem", CONTAINERS_REGISTRIES_CONF=f"{SCRATCH}/registries.conf")
    start_daemon("registry", PROGRAMS / "docker-registry/bin/docker-registry", "serve", SCRATCH / "registry.yml")
    wait_until(lambda: succeeds(f"curl -f --cacert $SSL_CERT_FILE https://{REGISTRY}/v2/"), 30, "the registry answers", interval=0.2)

    run("podman manifest create base")
    for architecture, directory in DEBIAN.items():
        run(f"""podman import --arch {architecture} --change 'ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin' {directory}/base.tar localhost/{architecture}
                podman manifest add base containers-storage:localhost/{architecture}""")
    run(f"podman manifest push --all base docker://{REGISTRY}/library/debian:12-slim")


def add_mirror_to_builds():
    podman = shutil.which("podman")
    cases = "".join(f"  build*linux/{architecture}*) shift; set -- build --volume {directory}/mirror:/mirror:ro \"$@\" ;;\n"
                    for architecture, directory in DEBIAN.items())
    wrapper = Path(shutil.which("docker")).with_name("podman")
    wrapper.write_text(f'#!/bin/sh\ncase "$*" in\n{cases}esac\nexec {podman} "$@"\n')
    wrapper.chmod(0o755)


def setUpModule():
    use_podman(shared_images=False)
    add_mirror_to_builds()
    start_registry()
    os.environ.update(RELEASE_TAG=f"v{VERSION}", RELEASE_REGISTRY=f"{REGISTRY}/Owner", RELEASE_DIRECTORY=str(OUTPUT))
    for step in yaml.safe_load((TOP / ".github/workflows/release.yml").read_text())["jobs"]["build"]["steps"]:
        if "deploy/release" in step.get("run", ""):
            os.environ.update(GITHUB_ACTOR="actor", TOKEN="token")
            if "REGISTRY_AUTH_FILE" in step.get("env", {}):
                os.environ["REGISTRY_AUTH_FILE"] = f"{SCRATCH}/auth.json"
            run(step["run"], cwd=TOP, seconds=1800)


def unpack_portable(architecture):
    """Returns a new root directory that has only /opt/sluice."""
    root = Path(run(f"mktemp -d -p {SCRATCH}"))
    run(f"mkdir {root}/opt; tar -xf {OUTPUT}/sluice-{VERSION}-linux-{architecture}.tar.gz -C {root}/opt")
    return root


class Release(unittest.TestCase):
    def test_workflows_are_valid(self):
        run(f"{PROGRAMS}/actionlint/bin/actionlint .github/workflows/*.yml", cwd=TOP)

    def test_tag_must_match_the_version(self):
        status, output = attempt("RELEASE_TAG=v0.0.9 deploy/release checksums", cwd=TOP)
        self.assertEqual(status, 2)
        self.assertIn(f"needs v{VERSION}", output)

    def test_checksums_cover_the_documented_files(self):
        patterns = re.findall(r"^\| `(\S*VERSION\S*)` ", (TOP / "docs/internals/releasing.md").read_text(), re.M)
        names = {pattern.replace("NAME", name).replace("VERSION", VERSION).replace("ARCH", architecture)
                 for pattern, name, architecture in itertools.product(patterns, NAMES, DEBIAN)}
        self.assertEqual(set(os.listdir(OUTPUT)), names | {"SHA256SUMS"})
        self.assertEqual(set(run("sha256sum --check SHA256SUMS", cwd=OUTPUT).splitlines()), {f"{name}: OK" for name in names})

    def test_plugin_depends_on_the_same_libraries_on_both_architectures(self):
        amd64, arm64 = (re.sub(r" \(.*?\)", "", run(f"dpkg-deb --field {OUTPUT}/sluice-csi_{VERSION}_{architecture}.deb Depends"))
                        for architecture in DEBIAN)
        self.assertIn("libc6", amd64)
        self.assertEqual(arm64, amd64)

    def test_rpm_packages_name_their_architectures(self):
        self.assertEqual(run("rpm --query --queryformat '%{ARCH} ' --package *-amd64.rpm *-arm64.rpm", cwd=OUTPUT), "x86_64 aarch64")

    def test_pushed_images_run_on_both_architectures(self):
        for name, architecture in itertools.product(NAMES, DEBIAN):
            output = run(f"podman run --rm --quiet --network none --pull always --arch {architecture} --entrypoint sh "
                         f"{REGISTRY}/owner/{name}:{VERSION} -c 'dpkg --print-architecture; {name} --version'")
            self.assertRegex(output, rf"(?m)^{architecture}\n.*{VERSION}$")

    def test_image_archives_have_both_architectures(self):
        for name in NAMES:
            with tarfile.open(OUTPUT / f"{name}-{VERSION}-image.tar") as archive:
                digest = json.load(archive.extractfile("index.json"))["manifests"][0]["digest"]
                images = json.load(archive.extractfile("blobs/" + digest.replace(":", "/")))["manifests"]
            self.assertCountEqual([image["platform"]["architecture"] for image in images], DEBIAN)

    def test_portable_directory_restores_a_backup_without_other_libraries(self):
        for architecture in DEBIAN:
            root = unpack_portable(architecture)
            run(f"""tar -xf {TOP}/tests/golden/0.1/stored.tar.xz encrypted backup.key; mkdir proc tmp
                    unshare --mount --mount-proc --root . /opt/sluice/bin/sluice restore --backup-key-file /backup.key \
                      -o /app.db file:///encrypted/app.db""", cwd=root)
            self.assertEqual(run(f"sqlite3 {root}/app.db 'SELECT count(*) FROM t'"), "12")

    def test_arm64_files_are_aligned_for_pages_of_64_kib(self):
        top = unpack_portable("arm64") / "opt/sluice"
        for file in [top / "bin/sluice", *top.glob("lib/*")]:
            segments = re.findall(r"LOAD +(\w+) (\w+) \w+ \w+ (\w+)", run(f"readelf --segments --wide {file}"))
            self.assertTrue(segments, file)
            last_page = -1
            for offset, address, size in ([int(field, 16) for field in segment] for segment in segments):
                self.assertEqual((address - offset) % 65536, 0, file)
                self.assertGreater(address // 65536, last_page, f"two segments of {file} share a page")
                last_page = (address + size - 1) // 65536

    def test_pushed_charts_use_the_pushed_images(self):
        for name, values in ("sluice", "--set app.image=app,app.command={serve}"), ("sluice-csi", ""):
            text = run(f"{HELM} template test oci://{REGISTRY}/owner/charts/{name} --version {VERSION} --kube-version 1.33.0 {values}")
            self.assertEqual(set(re.findall(r'\bimage: "?([^"\s]+)', text)) - {"app"}, {f"{REGISTRY}/owner/{name}:{VERSION}"})

    def test_sbom_lists_the_program_and_the_libraries_of_the_portable_directory(self):
        for architecture in DEBIAN:
            bundled = set(os.listdir(unpack_portable(architecture) / "opt/sluice/licenses")) - {"common-licenses"}
            for name, wanted in ("sluice", bundled | {"libssl3"}), ("sluice-csi", {"libgrpc29"}):
                text = (OUTPUT / f"{name}-{VERSION}-{architecture}.spdx.json").read_text()
                self.assertLessEqual(wanted, {package["name"] for package in json.loads(text)["packages"]})
                self.assertIn(f"/{name}@{VERSION}?arch={architecture}", text)
