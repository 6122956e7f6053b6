"""Runs an unmodified Django project on three nodes with `--replica-writes forward`, without the proxy."""

import concurrent.futures
import contextlib
import itertools
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import urllib.parse

import forwarding_test
import web_test
from cases import as_root, integrity, settled_position, wait_until
from drivers import PREFIX
from forwarding_test import query
from nodes import DIE_WITH_PARENT, free_port

PYTHON = os.path.join(PREFIX, "python", "bin", "python")
DATABASE = "jobs.db"
ADMINISTRATORS = 4
HANDOFFS = 20


class Administrator:
    """A user of the admin site behind a round-robin load balancer. No request is repeated."""

    def __init__(self, ports, name):
        self.browser = web_test.Client()
        self.ports = itertools.cycle(ports)
        self.name = name
        self.added = []

    def request(self, path, expected_status, **form):
        body = form and urllib.parse.urlencode({"csrfmiddlewaretoken": self.browser.cookies["csrftoken"].value, **form}).encode()
        status, page = self.browser.request(next(self.ports), "POST" if form else "GET", "/admin/" + path, body or None)
        if status != expected_status:
            raise AssertionError(f"{self.name}: {path} returned {status}: {page[:300]}")
        return page.decode()

    def add_jobs(self, stopping):
        with contextlib.closing(self.browser):
            while not stopping.is_set():
                self.request("login/", 200)
                self.request("login/", 302, username="admin", password="secret")
                job = f"{self.name}-{len(self.added)}"
                self.request("jobs/job/add/", 302, name=job)
                self.added.append(job)
                if f">{job}</a></th>" not in self.request(f"jobs/job/?q={job}", 200):
                    raise AssertionError(f"the next node does not list {job}")
                self.request("logout/", 200, next="")


class Django(forwarding_test.ForwardingCase):
    def environment(self, node):
        return {**os.environ, "DATABASE_PATH": node.path(DATABASE), "DJANGO_SETTINGS_MODULE": "jobs.settings",
                "DJANGO_SUPERUSER_PASSWORD": "secret"}

    def manage(self, node, *arguments):
        subprocess.run([PYTHON, "-m", "django", *arguments], cwd=self.root, env=self.environment(node), timeout=120, check=True)

    def start(self, node, *arguments):
        process = subprocess.Popen([*DIE_WITH_PARENT, PYTHON, "-m", *arguments], cwd=self.root, env=self.environment(node),
                                   start_new_session=True)
        self.addCleanup(process.wait, 30)
        self.addCleanup(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
        return process

    def start_server(self, node):
        port = free_port()
        self.start(node, "gunicorn", "--threads=4", "--keep-alive=120", "--log-level=warning", f"--bind=127.0.0.1:{port}",
                   "django.core.wsgi:get_wsgi_application()")
        with contextlib.closing(web_test.Client()) as client:
            wait_until(lambda: client.request(port, "GET", "/admin/login/")[0] == 200, 60, f"Django answers on {node.name}", interval=0.1)
        return port

    def install(self, nodes):
        """Creates the database from the replicas."""
        with as_root():
            project = shutil.copytree(os.path.join(web_test.HERE, "apps", "jobs"), os.path.join(self.root, "jobs"))
            os.chown(project, self.user, self.user)
        self.manage(nodes[1], "makemigrations", "jobs", "--verbosity=0")
        self.manage(nodes[1], "migrate", "--verbosity=0")
        self.manage(nodes[2], "createsuperuser", "--no-input", "--username=admin", "--email=admin@example.com")

    def test_no_request_or_job_fails_during_handoffs(self):
        nodes = self.elected_trio("--sync", "quorum")
        self.addCleanup(lambda: [print(f"---- {node.name}\n{node.log_tail(25)}", file=sys.stderr) for node in nodes])
        self.install(nodes)
        workers = [self.start(node, "jobs.worker", node.name) for node in nodes]
        ports = [self.start_server(node) for node in nodes]
        administrators = [Administrator(ports, f"user{number}") for number in range(ADMINISTRATORS)]
        stopping = threading.Event()
        choose = random.Random(1).choice

        def added():
            return [job for administrator in administrators for job in administrator.added]

        with concurrent.futures.ThreadPoolExecutor(ADMINISTRATORS) as pool:
            sessions = [pool.submit(administrator.add_jobs, stopping) for administrator in administrators]
            try:
                for _ in range(HANDOFFS):
                    choose([node for node in nodes if not node.is_primary()]).promote()
                    goal = len(added()) + 10
                    wait_until(lambda goal=goal: len(added()) >= goal or any(session.done() for session in sessions), 120, "new jobs")
                    if any(session.done() for session in sessions):  # further handoffs would hide the cause in the logs
                        break
            finally:
                stopping.set()
            for session in sessions:
                session.result()

        primary, = (node for node in nodes if node.is_primary())
        wait_until(lambda: not query(primary.path(DATABASE), "SELECT * FROM jobs_job WHERE runs = 0"), 60, "every job has run")
        self.assertEqual([worker.poll() for worker in workers], [None] * len(nodes))
        for node in nodes:
            settled_position(primary, node, DATABASE)
            runs = query(node.path(DATABASE), "SELECT name, worker FROM jobs_job JOIN jobs_run ON job_id = jobs_job.id")
            self.assertCountEqual([job for job, _ in runs], added())
            self.assertEqual({worker for _, worker in runs}, {node.name for node in nodes})
            self.assertEqual(integrity(node.path(DATABASE)), "ok")
