"""What the tests of the installed packages share. tests/ci/packages.sh prepares and runs them."""

import os
import sqlite3
import subprocess
import sys
import tempfile
import time
import unittest
import uuid
from pathlib import Path
from urllib.parse import urlsplit

import sqlite_msg

SOURCE = Path(__file__).resolve().parents[2]
WORK = Path(os.environ["MSG_PACKAGES"])
# The tests that connect are left out if there is no server, and the others need only a valid URL.
SERVER = os.environ.get("MSG_TEST_MONGODB_URI") or "mongodb://127.0.0.1:1/?replicaSet=absent"
MONGODB = urlsplit(SERVER)._replace(path=f"/p{uuid.uuid4().hex}").geturl()
PATIENCE_S = 120
# Only the test clock ends this lease. A renewal that comes within MOST_OF_A_LEASE_MS plus PATIENCE_S is in time.
LEASE_MS = 600_000
MOST_OF_A_LEASE_MS = 360_000

sys.path.append(str(SOURCE / "tests/support"))
os.environ.pop("MSG_TEST_CLOCK", None)  # Classes that run side by side must not share an inherited clock.
import clock  # noqa: E402
from scale import costly, sampled, scaled, stores_differ  # noqa: E402, F401


def needs(*what):
    """Marks a case or a class that not every run includes. NEEDS in tests/ci/package_tests.py lists the choices.

    A class whose `target` is MONGODB needs no mark for that.
    """

    def mark(test):
        test.declared_needs = (*getattr(test, "declared_needs", ()), *what)
        return test

    return mark


class Case(unittest.TestCase):
    """A test in a folder of its own, from which Node.js finds the installed package."""

    target = "local"

    def run(self, result=None):
        try:
            return super().run(result)
        except KeyboardInterrupt:
            self.doCleanups()  # unittest would leave the case's workers running.
            raise

    def setUp(self):
        self.addCleanup(clock.reset)
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(dir=WORK / "built")))

    def connect(self, **how):
        db = sqlite3.connect(self.folder / "shop.db", **how)
        self.addCleanup(db.close)
        sqlite_msg.load(db, self.target)
        return db

    def run_program(self, *command, fails=False, **environment):
        done = subprocess.run(
            command,
            cwd=self.folder,
            env={**os.environ, "MSG_TARGET": self.target, **environment},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE_S * 3,
            check=False,
        )
        self.assertEqual(done.returncode != 0, fails, done.stdout)
        return done.stdout


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not (found := condition()):
        if time.monotonic() > deadline:
            raise AssertionError("The condition never held.")
        time.sleep(0.02)
    return found


def column(db, sql, *parameters):
    return [row[0] for row in db.execute(sql, parameters).fetchall()]


def has_clock():
    return b"MSG_TEST_CLOCK" in Path(sqlite_msg.loadable_path()).read_bytes()


def leases(db, topic):
    return dict(db.execute("SELECT id, until FROM msg_locks WHERE topic = ?", [topic]).fetchall())


def next_renewal(db, topic):
    """Makes the renewal of leases of LEASE_MS due. Returns the condition that all those of the topic have moved."""

    def have_moved():
        now = leases(db, topic)
        return now and all(end > before[id] for id, end in now.items())

    before = leases(db, topic)
    time.sleep(0.002)  # A renewal in the same millisecond would not move a lease.
    clock.skip(MOST_OF_A_LEASE_MS)
    return have_moved


def outlast_lease(db=None, topic=None, renewed=False):
    """Lets more than LEASE_MS pass. If the topic's leases are to be `renewed`, this waits for that before they end."""
    for _ in range(2):
        clock.advance(MOST_OF_A_LEASE_MS)
        if renewed:
            until(next_renewal(db, topic))
        else:
            clock.skip(MOST_OF_A_LEASE_MS)
