"""Builds the images that the deployment tests share, including stand-ins for the public images."""

import re
import shutil

from containers import IMAGES, copy_repository, use_podman
from shell import PROGRAMS, SCRATCH, TOP, code_blocks, run


def build(name, dockerfile, *files):
    context = SCRATCH / "contexts" / re.sub(r"\W", "-", name)
    context.mkdir(parents=True)
    for file in files:
        shutil.copy(file, context)
    (context / "Dockerfile").write_text(dockerfile)
    run(f"docker build --layers=false -t {name} {context}", seconds=400)


def main():
    shutil.rmtree(IMAGES, ignore_errors=True)
    use_podman(build_images=True)
    run(f"podman import --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' {PROGRAMS}/debian/base.tar debian:12-slim")

    # The guide's first command compiles Sluice, which needs the network.
    top = copy_repository()
    run(code_blocks("mount.md", "Build the image")[1], cwd=top, seconds=400)
    run(code_blocks("../recipes/compose.md", "Start the nodes")[0], cwd=top, seconds=400)
    run(code_blocks("kubernetes.md", "Build the plugin's image")[0].strip() + " --build-context package=build/release/package", cwd=top, seconds=400)

    minio = re.search(r"image: (minio/\S+)", (TOP / "deploy/examples/compose/compose.yaml").read_text())[1]
    build(minio, "FROM debian:12-slim\nCOPY minio /usr/bin/\nENV MINIO_UPDATE=off MINIO_BROWSER=off", PROGRAMS / "minio-server/bin/minio")
    build("systemd", "FROM debian:12-slim\n"
          "RUN apt-get update && apt-get install -y --no-install-recommends systemd systemd-container dbus")
    # This image has no shared libraries and no loader.
    build("my-app", 'FROM scratch\nCOPY busybox /bin/\nRUN ["/bin/busybox", "--install", "-s", "/bin"]\nENV PATH=/bin',
          shutil.which("busybox"))
    migration = SCRATCH / "1800000001_create_notes.js"
    migration.write_text('migrate((app) => app.save(new Collection({type: "base", name: "notes", createRule: "", listRule: "",\n'
                         '                                          fields: [{type: "text", name: "text"}]})))')
    build("pocketbase", f"FROM scratch\nCOPY pocketbase /\nCOPY {migration.name} /migrations/", PROGRAMS / "pocketbase/bin/pocketbase", migration)


if __name__ == "__main__":
    main()
