"""Files as people give them: through pipes, and as Windows saves them."""

import os
import pathlib
import subprocess

from backup_case import FAST, BackupCase, add_rows, dump
from cases import BINARY, as_root

ENCODINGS = ("utf-8", "utf-8-sig", "utf-16-le", "utf-16-be")


def as_on_windows(text, encoding):
    mark = "\ufeff" if encoding.startswith("utf-16") else ""
    return (mark + text).replace("\n", "\r\n").encode(encoding)


class InputFiles(BackupCase):
    @as_root()
    def file(self, name, content):
        path = pathlib.Path(self.output() + name)
        path.write_bytes(content)
        return str(path)

    @as_root()
    def new_key(self):
        path = self.output() + ".key"
        self.sluice("backup", "keygen", path)
        return path, pathlib.Path(path).read_text(encoding="ascii")

    @as_root()
    def in_shell(self, script, *arguments):
        return subprocess.run(["bash", "-c", script, BINARY, *arguments], capture_output=True, text=True, timeout=60, check=False)

    def test_key_from_a_pipe_or_from_windows_restores(self):
        key, text = self.new_key()
        node = self.backed_up(extra=[*FAST, "--backup-key-file", key])
        content = add_rows(node.path("app.db"))
        self.sync(node)
        for encoding in ENCODINGS:
            copy, output = self.file(".key", as_on_windows(text, encoding)), self.output()
            done = self.in_shell('"$0" restore -o "$1" --backup-key-file <(cat "$2") "$3"', output, copy, self.url("app.db"))
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertEqual(dump(output), content)
            self.sluice("backup", "keygen", "--rotate", copy)
            self.assertEqual(self.restored("app.db", "--backup-key-file", copy), content)

    def test_node_refuses_a_secret_from_a_pipe(self):
        key, _ = self.new_key()
        for flag in "--backup-key-file", "--token-file":
            done = self.in_shell('exec "$0" mount --data "$1" "$2" --listen 127.0.0.1:0 --backup "$3" "$4" <(cat "$5")',
                                 self.output(), self.output(), self.url(), flag, key)
            self.assertIn("is a pipe", done.stderr)
            self.assertNotEqual(done.returncode, 0)

    def test_node_runs_with_files_from_windows(self):
        for encoding in ENCODINGS[1:]:
            with as_root():
                os.makedirs(f"{self.directory}/{encoding}ä")
            credentials = self.file(".env", as_on_windows("AWS_ACCESS_KEY_ID=dummy\n", encoding))
            config = self.file(".yml", as_on_windows(f"backup:\n  url: {self.url()}/{encoding}ä\n  credentials-file: {credentials}\n", encoding))
            node = self.node(encoding, extra=["--config", config])
            add_rows(node.path("app.db"))
            self.sync(node)
            with as_root():
                self.assertIn("app.db", os.listdir(f"{self.directory}/{encoding}ä"))

    def test_bad_configuration_gets_one_line_with_the_cause(self):
        for content, cause in ((b"local: [&a " + b"x" * 100_000 + b",*a" * 100_000 + b"]", "aliases"),
                               (b"name: " + b"$LARGE" * 100_000, "with its variables"),
                               (b"local: " + b"[" * 5000, "nested too deeply"),
                               (b"fuse: [", "not YAML"),
                               ("name: a\n".encode("utf-16-le"), "save it as UTF-8"),
                               (b"\xff\xfea\x00\x00\xd8", "not valid UTF-16")):
            errors = self.sluice("mount", "--config", self.file(".yml", content), code=2, environment={"LARGE": "x" * 100_000})[1]
            self.assertIn(cause, errors)
            self.assertEqual(len(errors.splitlines()), 1, errors)
