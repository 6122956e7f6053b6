"""Every restore point that a backup offers can be restored, and its cost follows the change."""

import os
import shutil
from pathlib import Path

from backup_case import FAST, NO_COMPACTION, add_rows, dump, now
from backup_history_test import HistoryCase
from backup_s3_test import S3Case
from cases import OTHER_USER, as_root, as_user, settle


class Directory(HistoryCase):
    def test_restore_goes_on_to_the_next_store_if_its_download_fails(self):
        second = self.root + "/second"
        node = self.backed_up(extra=[*NO_COMPACTION, "--backup", f"file://{second}"])
        content = add_rows(node.path("app.db"), 5000)
        self.sync(node)
        messages = ""
        for store in self.directory, second:  # the command begins with one of them
            with as_root():
                intact = {path: path.read_bytes() for path in Path(store, "app.db").rglob("*.ltx")}
                for path, data in intact.items():
                    path.write_bytes(data[:len(data) // 2] + bytes(100) + data[len(data) // 2 + 100:])
            output = self.output()
            messages += self.sluice("restore", "--url", node.url, "-o", output, "app.db")[1]
            self.assertEqual(dump(output), content)
            with as_root():
                for path, data in intact.items():
                    path.write_bytes(data)
        self.assertEqual(messages.count(" instead"), 1, messages)

    def test_copy_takes_what_is_damaged_from_the_next_store(self):
        second = self.root + "/second"
        node = self.backed_up(extra=[*NO_COMPACTION, "--backup", f"file://{second}"])
        photo = os.urandom(600_000)
        os.mkdir(node.path("uploads"))
        Path(node.path("uploads/photo")).write_bytes(photo)
        expected = (add_rows(node.path("app.db"), 5000), add_rows(node.path("intact.db")), photo)
        self.sync(node)
        messages = ""
        for store in self.directory, second:  # the command begins with one of them
            with as_root():
                packs = [path for path in Path(store).rglob("*") if path.is_file() and photo[:100] in path.read_bytes()]
                self.assertEqual(len(packs), 1)
                intact = {path: path.read_bytes() for path in [*packs, *Path(store, "app.db").rglob("*.ltx")]}
                for path, data in intact.items():
                    path.write_bytes(data[:len(data) // 2] + bytes(100) + data[len(data) // 2 + 100:])
            output = self.output()
            messages += self.sluice("restore", "--url", node.url, "--all", "-o", output)[1]
            self.sluice("restore", "--url", node.url, "-o", f"{output}.part", "uploads")
            with as_root():
                self.assertEqual([path.read_bytes() for path in Path(f"{output}.part").iterdir()], [photo])
                self.assertEqual((dump(f"{output}/app.db"), dump(f"{output}/intact.db"), Path(output, "uploads/photo").read_bytes()), expected)
                for path, data in intact.items():
                    path.write_bytes(data)
        self.assertEqual([messages.count(text) for text in ("was not restored", "taking the rest")], [2, 1], messages)

    def test_time_after_a_kill_has_all_that_the_status_has_counted(self):
        node = self.backed_up(extra=["--backup-interval", "200ms"])
        self.save(node, "one")
        self.sync(node)
        for text in (None, "two", None, None):
            expected = self.save(node, text) if text else (add_rows(node.path("app.db")), Path(node.path("notes.txt")).read_text(encoding="ascii"))
            settle(node)
            self.wait_stored(node)
        moment = now()
        node.kill()
        node.detach_dead()
        self.assertEqual(self.restored_all("--timestamp", moment), expected)
        node.start()
        self.sync(node)
        self.assertEqual(self.restored_all("--timestamp", moment), expected)

    def test_history_lists_the_deleted_files_of_other_users_unless_the_directory_was_private(self):
        node = self.backed_up()
        add_rows(node.path("app.db"))
        os.mkdir(node.path("uploads"))
        os.chmod(node.path("uploads"), 0o777)
        Path(node.path("uploads/own")).write_text("a", encoding="ascii")
        with as_user(OTHER_USER):
            Path(node.path("uploads/other")).write_text("b", encoding="ascii")
        os.mkdir(node.path("private"), 0o700)
        os.mkdir(node.path("private/inner"))
        Path(node.path("private/inner/secret")).write_text("c", encoding="ascii")
        self.point(node, "add", "before")
        for name in ("own", "other"):
            os.unlink(node.path(f"uploads/{name}"))
        with as_root():
            self.assertEqual(sorted(os.listdir(node.path(".history/before/uploads"))), ["other", "own"])
        with as_user(OTHER_USER):
            self.assertEqual(sorted(os.listdir(node.path(".history/before/uploads"))), ["other", "own"])
        with as_root():
            shutil.rmtree(node.path("private"))
            os.makedirs(node.path("private/inner"))
            for path in ("private", "private/inner"):
                os.chown(node.path(path), OTHER_USER, OTHER_USER)
            self.assertEqual(os.listdir(node.path(".history/before/private/inner")), ["secret"])
        with as_user(OTHER_USER):
            self.assertRaises(PermissionError, os.listdir, node.path(".history/before/private/inner"))


class Bucket(HistoryCase, S3Case):
    def test_time_at_which_the_store_refused_the_key_gives_the_last_saved_state(self):
        proxy = self.proxy()
        node = self.backed_up()
        saved = self.save(node, "one")
        self.sync(node)
        proxy.refused_methods = ("PUT",)
        states = [saved]
        for number in range(4):
            states.append(self.save(node, str(number)))
            self.sync(node, code=1)
        moment = now()
        proxy.refused_methods = ()
        self.save(node, "last")
        self.sync(node)
        self.assertIn(self.restored_all("--timestamp", moment), states)

    def test_undo_uses_the_second_store_if_the_first_refuses(self):
        proxy = self.proxy()
        node = self.backed_up(extra=[*FAST, "--backup", f"file://{self.directory}"])
        before = self.save(node, "one")
        self.point(node, "add", "before")
        proxy.refused_methods = ("GET", "PUT")
        self.save(node, "two")
        self.assertIn(f"using file://{self.directory} instead", self.sluice("undo", "before", "--url", node.url)[1])
        self.assertEqual((dump(node.path("app.db")), Path(node.path("notes.txt")).read_text(encoding="ascii")), before)

    def test_flush_succeeds_as_soon_as_the_store_stops_refusing(self):
        proxy = self.proxy()
        node = self.backed_up()
        self.save(node, "one")
        self.sync(node)
        node.stop()
        proxy.refused_methods = ("PUT",)
        node.start()
        self.save(node, "two")
        self.sync(node, code=1)
        proxy.refused_methods = ()
        self.sync(node)

    def test_history_shows_one_state_for_a_time_that_the_first_store_has_missed(self):
        proxy = self.proxy()
        node = self.backed_up(extra=[*FAST, "--backup", f"file://{self.directory}"])
        self.save(node, "one")
        self.sync(node)
        proxy.refused_methods = ("GET", "PUT")
        content = add_rows(node.path("app.db"))
        os.remove(node.path("notes.txt"))
        self.sync(node, code=1)
        moment = now()
        add_rows(node.path("app.db"))
        self.sync(node, code=1)
        proxy.refused_methods = ()
        self.sync(node)
        self.assertEqual(dump(node.path(f".history/{moment}/app.db")), content)
        self.assertFalse(os.path.exists(node.path(f".history/{moment}/notes.txt")))

    def test_idle_databases_cost_a_flush_and_an_undo_no_request(self):
        proxy = self.proxy()
        node = self.backed_up(extra=NO_COMPACTION)
        template = self.database_file("template.db")
        for number in range(150):
            shutil.copyfile(template, node.path(f"{number}.db"))
        before = dump(node.path("0.db"))
        settle(node)
        self.point(node, "add", "before")
        self.sluice("backup", "verify", "--url", node.url)
        add_rows(node.path("0.db"), journal_mode="delete")
        proxy.recorded = []
        self.sync(node)
        self.sluice("undo", "before", "--url", node.url)
        self.assertEqual(dump(node.path("0.db")), before)
        self.assertLess(len(proxy.recorded), 100, proxy.recorded)
