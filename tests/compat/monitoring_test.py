"""The files in deploy/monitoring, with a real Prometheus that scrapes a cluster as docs/guides/monitoring.md says."""

import json
import math
import pathlib
import re
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request

import yaml
from backup_case import add_rows
from cases import ROOT, wait_until
from nodes import DIE_WITH_PARENT, free_port
from object_stores import program
from proxy_test import ProxiedNode, ProxyCase

SOURCE = pathlib.Path(__file__).resolve().parents[2]
ALERTS = SOURCE / "deploy/monitoring/alerts.yml"


class Monitoring(ProxyCase):
    user = ROOT

    def promtool(self, *arguments):
        done = subprocess.run([program("prometheus", "promtool"), *arguments], capture_output=True, timeout=120, check=False)
        self.assertEqual(done.returncode, 0, done.stdout.decode() + done.stderr.decode())

    def start_prometheus(self, nodes):
        guide = (SOURCE / "docs/guides/monitoring.md").read_text(encoding="utf-8")
        config = yaml.safe_load(re.search(r"```yaml\n(.*?)```", guide, re.S)[1])
        config["global"] = {"scrape_interval": "500ms", "evaluation_interval": "500ms"}
        config["scrape_configs"][0]["static_configs"][0]["targets"] = [f"{node.host}:{node.port}" for node in nodes]
        self.file(config["scrape_configs"][0]["authorization"]["credentials_file"], "unused")
        shutil.copy(ALERTS, self.root)
        self.address = f"127.0.0.1:{free_port()}"
        server = subprocess.Popen([*DIE_WITH_PARENT, program("prometheus", "prometheus"), "--log.level=warn", "--web.listen-address", self.address,
                                   "--config.file", self.file("prometheus.yml", yaml.safe_dump(config))], cwd=self.root)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)

    def values(self, expression):
        """The finite values of a query; none while Prometheus is starting."""
        try:
            with urllib.request.urlopen(f"http://{self.address}/api/v1/query?query={urllib.parse.quote(expression)}", timeout=30) as reply:
                return [one for one in json.load(reply)["data"]["result"] if math.isfinite(float(one["value"][1]))]
        except urllib.error.URLError:
            return []

    def test_every_alert_has_a_case_in_which_it_fires(self):
        cases = SOURCE / "tests/compat/alerts_test.yml"
        self.promtool("check", "rules", ALERTS)
        self.promtool("test", "rules", cases)
        self.assertEqual(re.findall(r"alert: (\w+)", ALERTS.read_text()), re.findall(r'alertname="(\w+)"', cases.read_text()))

    def test_dashboard_and_alerts_on_a_cluster(self):
        nodes = primary, replica = self.elected_pair(["--backup", f"file://{self.root}/backup"], ttl="4s", node_class=ProxiedNode)
        replica.stop()  # the first election could not have had a quorum
        replica.extra += ["--sync", "2"]
        replica.start()
        replica.promote()
        primary, replica = replica, primary
        for node in nodes:
            self.start_app(node)
        self.start_prometheus(nodes)

        def has_data_under_load(expression):
            add_rows(primary.path("a.db"), rows=1)
            with urllib.request.urlopen(f"http://{primary.host}:{primary.proxy_port}/litefs/health", timeout=30):
                return self.values(expression.replace("$job", "sluice").replace("$__rate_interval", "1m"))

        def shown(title):
            expression = next(panel for panel in panels if panel["title"] == title)["targets"][0]["expr"]
            return [one["value"][1] for one in self.values(expression.replace("$job", "sluice"))]

        panels = json.loads((SOURCE / "deploy/monitoring/dashboard.json").read_text())["panels"]
        for panel in panels:
            wait_until(lambda: has_data_under_load(panel["targets"][0]["expr"]), 60, panel["title"], interval=0.2)
        wait_until(lambda: shown("Nodes down or not ready") + shown("Primaries") == ["0", "1"], 30, "health is shown", interval=0.2)

        exported = b"".join(node.get("/metrics")[1] for node in nodes).decode()
        absent = {name for name in re.findall(r"sluice_\w+", ALERTS.read_text()) if f"# TYPE {name} " not in exported}
        self.assertEqual(absent, {"sluice_certificate_expiry_timestamp_seconds", "sluice_scrub_bad_pages"})  # need TLS, and a scrub

        # The first trial restore is due within a day, so that alert is pending.
        alerts = 'ALERTS{alertname!="SluiceBackupNotVerified"}'
        wait_until(lambda: not self.values(alerts), 30, lambda: f"no alerts: {self.values(alerts)}", interval=0.2)
        replica.kill()
        wait_until(lambda: self.values('ALERTS{alertname="SluiceNodeDown"}'), 30, "the alert is pending", interval=0.2)
        primary.kill()
        wait_until(lambda: shown("Nodes down or not ready") + shown("Primaries") == ["2", "0"], 30, "the outage is shown", interval=0.2)
