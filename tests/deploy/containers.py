"""Configures Podman in the sandbox, and offers it as the command `docker`."""

import os
import shutil
import tempfile
from pathlib import Path

from shell import BUILD, PROGRAMS, SCRATCH, TOP

MIRROR = PROGRAMS / "debian/mirror"
# build_images.py fills this store, and the tests only read it.
IMAGES = BUILD / "tests/deploy/images"
SOCKET = "/run/podman.sock"
FUSE_OPTIONS = "--device /dev/fuse --cap-add SYS_ADMIN --cap-add LINUX_IMMUTABLE --security-opt apparmor=unconfined"

CONTAINERS_CONF = """
[containers]
cgroups = "disabled"
default_ulimits = []
log_driver = "k8s-file"
[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "file"
compat_api_enforce_docker_hub = false
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""

DOCKER = f"""#!/bin/sh
case "$1" in
  build) shift; exec podman build --network host --pull-never --volume {MIRROR}:/mirror:ro "$@" ;;
  compose) shift; DOCKER_HOST=unix://{SOCKET} DOCKER_BUILDKIT=0 exec {PROGRAMS}/docker-compose/bin/docker-compose "$@" ;;
  *) exec podman "$@" ;;
esac
"""


def use_podman(build_images=False, shared_images=True):
    root, others = (IMAGES, []) if build_images else ("/var/lib/containers", [str(IMAGES)] if shared_images else [])
    directory = Path("/run/podman-settings")
    directory.mkdir()
    (directory / "containers.conf").write_text(CONTAINERS_CONF)
    (directory / "storage.conf").write_text(f'[storage]\ndriver = "overlay"\ngraphroot = "{root}"\nrunroot = "/run/containers"\n'
                                            f"[storage.options]\nadditionalimagestores = {others}\n")
    (directory / "docker").write_text(DOCKER)
    (directory / "docker").chmod(0o755)
    os.environ.update(CONTAINERS_CONF=f"{directory}/containers.conf", CONTAINERS_STORAGE_CONF=f"{directory}/storage.conf",
                      BUILDAH_ISOLATION="chroot", PATH=f"{directory}:{os.environ['PATH']}", HOME=str(SCRATCH))


def copy_repository():
    """Returns a new directory with the parts of the repository that the guides use, including the built package."""
    top = Path(tempfile.mkdtemp(dir=SCRATCH)) / "repository"
    shutil.copytree(TOP / "deploy", top / "deploy")
    (top / "build/release/package").mkdir(parents=True)
    for name in "sluice", "sluice-csi":
        shutil.copy(package(name), top / "build/release/package")
    shutil.copy(TOP / ".dockerignore", top)
    return top


def bundle(extension):
    """Returns the .rpm or the .tar.gz."""
    return max(BUILD.glob(f"package/sluice-*-linux-*.{extension}"), key=os.path.getmtime)


def package(name="sluice"):
    return max(BUILD.glob(f"package/{name}_*.deb"), key=os.path.getmtime)
