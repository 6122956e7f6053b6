"""The status page in headless Chromium. SLUICE_SCREENSHOTS=DIRECTORY keeps a picture of each state."""

import os
import shlex
import shutil
import subprocess
import tempfile

from backup_case import add_rows, dump
from cases import BINARY, OTHER_USER, ROOT, ClusterCase, as_root, connect, settled_position, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from nodes import DIE_WITH_PARENT, detach, user_prefix
from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from versions_test import start_version

HOSTILE = {  # a name, and how the page must show it
    "<img src=x onerror=alert(1)>.db": "<img src=x onerror=alert(1)>.db",
    "\"'><script>document.title=1;<\\script>.db": "\"'><script>document.title=1;<\\script>.db",
    "line\nbreak \u202ebd.exe": r"line\u{a}break \u{202e}bd.exe",
    "caf\udce9.db": "caf\ufffd.db",
    "w" * 200: "w" * 200,
}


class Page(ClusterCase):
    user = ROOT

    def setUp(self):
        super().setUp()
        self.browser = self.start_browser(ROOT)

    def start_browser(self, user):
        home = tempfile.mkdtemp(dir=self.root)
        os.chown(home, user, user)
        options = webdriver.ChromeOptions()
        options.binary_location = shutil.which("chromium")
        for flag in ("headless", "no-sandbox", "disable-gpu", "disable-background-networking", "disable-component-update", "hide-scrollbars",
                     "window-size=1200,1000", f"user-data-dir={home}/browser"):
            options.add_argument("--" + flag)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        driver = self.file(os.path.basename(home) + ".sh", f'#!/bin/sh\nHOME={home} exec {shlex.join(user_prefix(user))} chromedriver "$@"\n')
        os.chmod(driver, 0o755)
        browser = webdriver.Chrome(service=Service(driver), options=options)
        self.addCleanup(browser.quit)
        return browser

    def text(self, selector):
        return self.browser.execute_script("return document.querySelector(arguments[0]).innerText", selector)

    def wait_for(self, selector, text):
        wait_until(lambda: text in self.text(selector), 60, lambda: f"{text!r} in {selector}:\n{self.text('body')}", interval=0.2)

    def count(self, selector):
        return len(self.browser.find_elements(By.CSS_SELECTOR, selector))

    def screenshot(self, name):
        if directory := os.environ.get("SLUICE_SCREENSHOTS"):
            self.browser.find_element(By.TAG_NAME, "body").screenshot(f"{directory}/{name}.png")

    def start_cluster(self):
        network = Loopback(3)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        flags = ["--lease-ttl", "3s", "--backup", f"file://{self.root}/backup"]
        nodes = [ClusterNode(BINARY, self.root, network, store, number, flags) for number in range(3)]
        for node in nodes:
            self.addCleanup(node.close)
            node.start()
            node.wait_ready()
        return nodes

    def test_timeline_gives_the_command_for_a_point(self):
        node = self.node("node", extra=["--backup", f"file://{self.root}/backup", "--set", "name=shop", "--restart-app"], start=False)
        node.command = ["sleep", "600"]
        node.start()
        first = add_rows(node.path("app.db"))
        self.sluice("backup", "point", "add", "before-upgrade")
        with open(node.path("photo"), "wb") as photo:
            photo.write(b"photo")
        add_rows(node.path("app.db"))
        self.browser.get(node.url)
        self.wait_for("#data", "1 database and 1 file")
        self.wait_for("#nodes", "application running")
        self.assertRegex(self.text("#nodes"), r"iB free")

        self.browser.find_element(By.ID, "moment").send_keys(Keys.END)
        self.assertRegex(self.text("#command"), r"^sluice undo --instance shop 20\S+Z$")
        self.sluice(*self.text("#command").split()[1:])
        self.browser.find_element(By.CSS_SELECTOR, "#timeline button").click()
        self.screenshot("timeline")
        self.sluice(*self.text("#command").split()[1:])
        self.assertEqual((dump(node.path("app.db")), os.path.exists(node.path("photo"))), (first, False))

    def test_timeline_marks_an_update(self):
        node = self.node("node", extra=["--backup", f"file://{self.root}/backup", "--set", "name=shop"])
        for version in "1.0", "<b>2.0":
            start_version(node, version)
            add_rows(node.path("app.db"))
            self.sluice("backup", "flush")
        self.browser.get(node.url)
        self.wait_for("#timeline button", "Update of app.service from app=1.0 to app=<b>2.0")
        self.assertEqual(len(self.browser.find_elements(By.CSS_SELECTOR, "#timeline circle.update")), 1)
        self.browser.find_element(By.CSS_SELECTOR, "#timeline button").click()
        self.assertEqual(self.text("#command"), "sluice undo --instance shop update")

    def test_healthy_and_degraded_cluster(self):
        first, second, third = self.start_cluster()
        add_rows(first.path("app.db"), rows=20000)
        add_rows(first.path("sessions.db"))
        self.browser.get(third.url)
        self.wait_for("#databases", "sessions.db")
        self.wait_for("#verdict", "No problems")
        self.assertEqual(self.count("#nodes > ul > li > ul > li"), 2, "two replicas below the primary")
        self.assertEqual(self.count("#lag path"), 2)
        self.wait_for("#backups", self.root + "/backup")
        second.promote()
        self.wait_for("#changes", "nothing")
        self.screenshot("healthy")

        for name in HOSTILE:
            add_rows(second.path(name), rows=1)
        for shown in HOSTILE.values():
            self.wait_for("#databases", shown)
        for node in (first, third):
            settled_position(second, node, "w" * 200)

        # The primary commits while its replicas are suspended and its backup is read-only, and dies.
        for node in (first, third):
            node.suspend()
        wait_until(lambda: sum(member["in_sync"] for member in second.status()["election"]["members"]) == 1, 30, "the replicas are out of sync")
        wait_until(lambda: not second.status()["replicas"], 30, "their streams end")
        backup = os.path.join(self.root, "backup")
        with as_root():
            subprocess.run(["mount", "-o", "bind,ro", backup, backup], check=True, timeout=30)
        self.addCleanup(detach, backup)
        with connect(second.path(next(iter(HOSTILE)))) as db:
            db.execute("DELETE FROM t")
        db.close()
        second.kill()
        detach(backup)
        for node in (first, third):
            node.resume()
        self.wait_for("#problems", "no primary")
        self.wait_for("#problems", "node1: the node is unreachable")
        self.screenshot("unreachable")
        wait_until(lambda: first.request("POST", "/v1/promote?force=1")[0] == 200 or first.is_primary(), 30, "the forced promotion")
        self.wait_for("#changes", "unknown until node1 rejoins")
        second.start()
        self.wait_for("#changes", "1 change set")
        self.wait_for("#problems", "<img src=x onerror=alert(1)>.db: lost+found has 1 change set")
        self.screenshot("diverged")

        self.assertEqual(self.count("body img, body script"), 0)
        self.assertTrue(self.browser.execute_script("return document.documentElement.scrollWidth <= innerWidth"))
        self.assertEqual([entry for entry in self.browser.get_log("browser") if not entry["message"].startswith("chrome://")], [])
        fetched = self.browser.execute_script("return performance.getEntriesByType('resource').map(entry => entry.name)")
        self.assertEqual(set(fetched), {third.url + path for path in ("/status.css", "/status.js", "/v1/cluster")})

        third.kill()
        self.wait_for("#failure", "does not answer")

    def test_ordinary_user_sees_the_whole_machine_only_with_the_link(self):
        nodes = [self.node(name, extra=["--backup", f"file://{self.root}/{name}-backup", "--set", "name=" + name]) for name in ("shop", "wiki")]
        for node in nodes:
            add_rows(node.path(node.name + ".db"))
        page = subprocess.Popen([*DIE_WITH_PARENT, BINARY, "status", "--page"], stdout=subprocess.PIPE, text=True)
        self.addCleanup(page.communicate)
        self.addCleanup(page.kill)
        link = next(line for line in page.stdout if "http://" in line).split()[-1]
        for address in nodes[0].url, link.split("#")[0] + "#wrong":
            self.browser = self.start_browser(OTHER_USER)
            self.browser.get(address)
            self.wait_for("#verdict", "No status")
            self.assertNotIn("shop", self.browser.page_source)

        self.browser = self.start_browser(OTHER_USER)
        self.browser.get(link)
        self.wait_for("#verdict", "No problems")
        self.wait_for("#summary", "Protected")
        self.wait_for("#databases", "shop.db")
        self.browser.execute_script("document.querySelectorAll('#instances button')[1].click()")
        self.wait_for("#databases", "wiki.db")
        os.symlink("/elsewhere.db", nodes[1].path("other.db"))
        self.wait_for("#problems", "other.db is a link")
        self.wait_for("#summary", "At risk")
        self.screenshot("machine")

    def test_page_asks_for_a_token(self):
        node = self.node("primary", extra=["--access-file", self.file("access", "monitor right")])
        add_rows(node.path("secret.db"))
        self.browser.get(node.url)
        self.wait_for("#verdict", "Token needed")
        self.browser.find_element(By.ID, "token").send_keys("wrong\n")
        self.wait_for("#failure", "wrong or missing token")
        wait_until(self.browser.find_element(By.ID, "failure").is_displayed, 30, "the error is shown")
        self.assertNotIn("secret.db", self.browser.page_source)
        self.browser.find_element(By.ID, "token").send_keys("right\n")
        self.wait_for("#databases", "secret.db")
