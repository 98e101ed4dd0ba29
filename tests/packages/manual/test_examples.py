"""Every example ships its own orders and those of another program, each exactly once."""

import re
import shutil
import sys

import sqlite_msg
from installed import MONGODB, SOURCE, WORK, Case, column, needs

EXAMPLES = SOURCE / "examples"
EXTENSION = WORK / "deb/usr/lib/sqlite3/msg.so"


class Local(Case):
    def check(self, *command):
        waiting = [f"item-{n}" for n in range(10)]
        with self.connect() as db:
            column(db, "SELECT msg_purge('orders.new')")
            sqlite_msg.enqueue_many(db, "orders.new", waiting)
        db.close()
        output = self.run_program(*command)
        shipped = [*waiting, "milk", "tea"]
        self.assertEqual(sorted(output.splitlines()), [f"shipped {item}" for item in shipped])
        db = self.connect()
        self.assertEqual(column(db, "SELECT item FROM shipments ORDER BY 1"), shipped)
        self.assertEqual(column(db, "SELECT item FROM orders ORDER BY 1"), ["milk", "tea"])
        self.assertEqual(column(db, "SELECT value FROM msg_jobs WHERE topic = 'orders.new'"), [])

    def test_python_from_the_wheel(self):
        self.check(sys.executable, EXAMPLES / "python/orders.py")

    @needs("dist")
    def test_python_from_git(self):
        self.check(WORK / "git/venv/bin/python", EXAMPLES / "python/orders.py")

    def test_sqlalchemy(self):
        self.check(sys.executable, EXAMPLES / "python/orders_sqlalchemy.py")

    @needs("node")
    def test_node_from_the_tarball(self):
        self.check("node", shutil.copy(EXAMPLES / "node/orders.mjs", WORK / "built"))

    @needs("dist")
    def test_node_from_git(self):
        self.check("node", shutil.copy(EXAMPLES / "node/orders.mjs", WORK / "git"))

    @needs("dist")
    def test_go(self):
        self.check(WORK / "bin/orders-go", EXTENSION)

    @needs("dist")
    def test_java(self):
        class_path = f"{WORK}/bin:{WORK}/bin/sqlite-jdbc.jar"
        self.check("java", "--enable-native-access=ALL-UNNAMED", "-cp", class_path, "Orders", EXTENSION)

    @needs("dist")
    def test_rust(self):
        self.check(WORK / "bin/orders-rust", WORK / "tarball/lib/sqlite3/msg.so")

    @needs("dist")
    def test_c_with_the_static_library(self):
        command = ["pkg-config", "--cflags", "--libs", "sqlite-msg", "sqlite3"]
        flags = self.run_program(*command, PKG_CONFIG_PATH=WORK / "tarball/lib/pkgconfig")
        self.run_program("cc", "-Wall", "-Werror", SOURCE / "tests/packages/programs/c/orders.c", *flags.split())
        self.check("./a.out")

    @needs("dist")
    def test_aarch64_exchanges_jobs_with_this_machine(self):
        with self.connect() as db:
            sqlite_msg.enqueue(db, "to.arm", "Grüße")
        script = """
            CREATE TEMP TABLE job AS SELECT id, token, value FROM msg_claim('to.arm');
            BEGIN;
            INSERT INTO msg_jobs(topic, value) SELECT 'from.arm', value || '!' FROM job;
            INSERT INTO msg_acks(id, token) SELECT id, token FROM job;
            COMMIT;"""
        shell = ["qemu-aarch64", "-L", WORK / "sysroot", WORK / "sysroot/usr/bin/sqlite3", "-bail"]
        self.run_program(*shell, "shop.db", ".timeout 60000", f".load {WORK}/aarch64/msg", script)
        self.assertEqual(column(db, "SELECT value FROM msg_claim('from.arm')"), ["Grüße!"])
        self.assertEqual(column(db, "SELECT value FROM msg_jobs WHERE topic = 'to.arm'"), [])

    @needs("node")
    def test_the_blocks_of_the_manual_that_need_a_package(self):
        block = re.compile(r"<!-- not run here: tests/packages.*?-->\n```(\w+)\n(.*?)```", re.DOTALL)
        programs = {"python": [sys.executable, "-c"], "js": ["node", "--input-type=module", "-e"]}
        pages = [SOURCE / "README.md", *SOURCE.glob("docs/**/*.md")]
        blocks = [found for page in pages for found in block.findall(page.read_text("utf-8"))]
        self.assertEqual({language for language, _ in blocks}, set(programs))
        for number, (language, code) in enumerate(blocks):
            with self.subTest(code=code):
                self.setUp()
                printed = re.findall(r"(?:#|//) prints (.*)", code)
                own_queue = f'{{"queue": "example{number}"}}'  # No example meets the jobs that another has left.
                output = self.run_program(*programs[language], code, MSG_OPTIONS=own_queue)
                self.assertEqual(output.splitlines(), printed)


class MongoDB(Local):
    target = MONGODB
