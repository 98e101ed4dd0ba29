"""docs/start/production.md runs as a reader follows it, with a folder and a shell for each of its two machines."""

import base64
import http.client
import os
import re
import shlex
import shutil
import socket
import sqlite3
import subprocess
import sys
import tempfile
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from queue import Queue
from threading import Thread

import sqlite_msg
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, costly, needs, until
from mongod_cluster import free_ports, roomy
from mongod_fetch import binary
from proxy import Proxy

sys.path.append(str(SOURCE / "tests/sql"))
import test_readme

# This loopback address stands for the private address of `web`, and is not the one that `localhost` names.
WEB = "127.0.0.2"
FILES = {"js": ("setup.js", ["web"]), "sh": ("shop.env", ["web", "depot"]), "python": ("shop.py", ["web", "depot"])}
LOGIN = "anybody:DASHBOARD_SECRET"


class Machine:
    """A shell in a folder of its own. It kills its background jobs when its input ends."""

    def __init__(self, case: unittest.TestCase, folder: Path, environment: dict[str, str]) -> None:
        self.folder = folder
        folder.mkdir()
        self.shell = subprocess.Popen(
            ["bash"],
            cwd=folder,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        case.addCleanup(self.shell.wait, PATIENCE_S)
        case.addCleanup(self.shell.stdin.close)
        self.lines: Queue[str] = Queue()
        Thread(target=self.read, daemon=True).start()
        self.run("trap 'kill -KILL $(jobs -p); wait' EXIT")

    def read(self) -> None:
        with self.shell.stdout as output:
            for line in output:
                self.lines.put(line)

    def run(self, command: str, status: int = 0) -> str:
        print(f"{{ {command}\n}} </dev/null; printf '\\nstatus %s\\n' $?", file=self.shell.stdin, flush=True)
        output = ""
        while not (line := self.lines.get(timeout=PATIENCE_S)).startswith("status "):
            output += line
        if line != f"status {status}\n":
            raise AssertionError(f"`{command}` ended with {line}{output}")
        return output.strip()


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def request(method: str, port: int, path: str, login: str = "") -> tuple[int, str]:
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    try:
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode().strip()
    finally:
        connection.close()


@needs("mongodb", "node")
class TwoMachines(unittest.TestCase):
    def setUp(self) -> None:
        top = Path(self.enterContext(tempfile.TemporaryDirectory(dir=roomy())))
        self.mongod, self.shop, self.dashboard = free_ports(3)
        local = {"10.0.0.1": WEB, "27017": self.mongod, "8080": self.shop, "8000": self.dashboard}
        page = test_readme.read("docs/start/production.md")
        self.page = re.sub("|".join(map(re.escape, local)), lambda found: str(local[found[0]]), page)

        programs = {
            "mongod": [binary(), "--nounixsocket", "--wiredTigerCacheSizeGB=0.3"],
            "mongosh": ["node", SOURCE / "tests/packages/programs/mongosh.js"],
            "python": [sys.executable],
            "sqlite-msg": [sys.executable, "-m", "sqlite_msg"],
            "curl": [shutil.which("curl"), "--silent", "--show-error", "--noproxy", "*"],
        }
        for name, command in programs.items():
            (top / name).write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
            (top / name).chmod(0o755)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("MSG_")}
        environment["PATH"] = f"{top}:{os.environ['PATH']}"
        environment["MSG_HOST_ADMIN"] = f"{os.environ['MSG_BUILD']}/tests/bin/host_admin"
        self.machines = {name: Machine(self, top / name, environment) for name in ("web", "depot")}
        self.web, self.depot = self.machines.values()

    def commands(self, block: str) -> list[tuple[str, str, str]]:
        """Return the machine, the text and the output of each command."""
        return re.findall(r"^(\w+)\$ (.*)\n((?:(?!\w+\$ |```).*\n)*)", block, re.MULTILINE)

    def enter(self, machine: str, command: str, output: str) -> None:
        self.assertEqual(self.machines[machine].run(command), output.strip(), command)
        servers = {"mongod ": self.mongod, "python shop.py": self.shop, "sqlite-msg web": self.dashboard}
        for start, port in servers.items():
            if command.startswith(start):
                until(lambda port=port: listens(port))

    def repeat(self, start: str) -> None:
        [found] = [found for found in self.commands(self.page) if found[1].startswith(start)]
        self.enter(*found)

    def follow_the_page(self) -> None:
        for _, language, _, block in test_readme.blocks(self.page):
            if language == "console":
                for command in self.commands(block):
                    self.enter(*command)
                continue
            name, machines = FILES[language]
            self.assertIn(f"save this as `{name}`", self.page)
            for machine in machines:
                (self.machines[machine].folder / name).write_text(block)

    def metrics(self) -> dict[str, float]:
        """Return the highest value of each metric that the page's alerts name. Prometheus derives `up` itself."""
        status, text = request("GET", self.dashboard, "/metrics", LOGIN)
        found = {"up": float(status == 200)}
        if status == 200:
            for name, label in re.findall(r"^- `(msg_\w+)(?:{(.*)})? > \d+`", self.page, re.MULTILINE):
                self.assertIn(f"# TYPE {name} gauge", text)
                values = re.findall(rf"^{name}{{.*{label}.*}} (\S+)$", text, re.MULTILINE)
                found[name] = max(map(float, values), default=0)  # An empty queue may have no topics.
        return found

    def order(self, item: str, number: int) -> None:
        self.assertEqual(request("POST", self.shop, f"/orders/{item}"), (200, f'{{"order":{number}}}'))

    def tea_in_stock(self) -> str:
        return self.depot.run("""sqlite3 -cmd '.timeout 30000' shop.db "SELECT units FROM stock WHERE item = 'tea'" """)

    @costly
    def test_the_shop_on_two_machines(self) -> None:
        self.follow_the_page()
        self.assertEqual(self.tea_in_stock(), "99")
        names = ("msg_oldest_age_seconds", "msg_messages", "msg_outbox_oldest_age_seconds")
        self.assertEqual(self.metrics(), {"up": 1, **dict.fromkeys(names, 0)})

        # MongoDB and the dashboard both demand their login.
        anonymous = f"mongodb://{WEB}:{self.mongod}/shop?replicaSet=rs0"
        self.assertIn("AUTH", self.depot.run(f"sqlite-msg status shop.db --target '{anonymous}'", status=1))
        for path in ("/", "/metrics"):
            statuses = [request("GET", self.dashboard, path, login)[0] for login in ("", "anybody:wrong", LOGIN)]
            self.assertEqual(statuses, [401, 401, 200])

        # An order for milk becomes a dead letter.
        self.order("milk", 2)
        until(lambda: self.metrics()["msg_messages"] == 1)
        self.assertIn("CHECK constraint failed", request("GET", self.dashboard, "/dead", LOGIN)[1])

        # A job grows old while the worker is stopped.
        self.depot.run("kill %sqlite-msg && wait")
        self.order("tea", 3)
        until(lambda: self.metrics()["msg_oldest_age_seconds"] > 0)

        # An order that is placed during an outage is shipped afterwards, without any further request to the shop.
        self.web.run("{ kill -KILL %mongod && wait %mongod; } 2>/dev/null", status=137)
        self.order("tea", 4)
        self.assertEqual(self.metrics(), {"up": 0})
        self.repeat("mongod ")
        until(lambda: self.metrics()["up"])
        self.repeat("sqlite-msg worker")
        until(lambda: self.tea_in_stock() == "97")


class UnderGunicorn(Case):
    """The page's shop has no connection between its requests."""

    target = MONGODB

    def check(self, *options: str) -> None:
        page = test_readme.read("docs/start/production.md")
        [shop] = [block for _, language, _, block in test_readme.blocks(page) if language == "python"]
        (self.folder / "shop.py").write_text(shop)
        self.run_program("sqlite3", "shop.db", "CREATE TABLE orders(item, job)")
        proxy, item = Proxy(self), uuid.uuid4().hex
        door = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        command = [sys.executable, "-m", "gunicorn", f"--bind=fd://{door.fileno()}", "--no-control-socket"]
        command += ["--log-level=error", "--workers=2", *options, "shop:app"]
        environment = {**os.environ, "MSG_TARGET": proxy.target}
        server = subprocess.Popen(command, cwd=self.folder, env=environment, pass_fds=[door.fileno()])
        self.addCleanup(self.enterContext(server).terminate)

        def order(_: int) -> int:
            return request("POST", door.getsockname()[1], f"/orders/{item}")[0]

        # This connection has another file, so it cannot deliver the shop's outbox.
        elsewhere = self.enterContext(closing(sqlite3.connect(":memory:")))
        sqlite_msg.load(elsewhere, self.target)

        def count_jobs() -> int:
            return column(elsewhere, "SELECT count(*) FROM msg_jobs WHERE instr(value, ?)", item)[0]

        self.assertEqual(order(0), 200)
        until(lambda: count_jobs() == 1)
        proxy.down.set()
        with ThreadPoolExecutor(4) as customers:  # They also reach the process that has never met the server.
            self.assertEqual(list(customers.map(order, range(20))), [200] * 20)
        self.assertEqual(count_jobs(), 1)
        proxy.down.clear()
        until(lambda: count_jobs() == 21)

    def test_an_outage_fails_no_order(self) -> None:
        self.check()

    def test_the_same_with_preload(self) -> None:
        self.check("--preload")
