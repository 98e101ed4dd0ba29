"""What the tests of the installed packages share. tests/ci/packages.sh prepares and runs them."""

import os
import sqlite3
import subprocess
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


def needs(*what):
    """Marks a case or a class that not every run includes. NEEDS in tests/ci/package_tests.py lists the choices.

    A class whose `target` is MONGODB needs no mark for that.
    """

    def mark(test):
        test.needs = (*getattr(test, "needs", ()), *what)
        return test

    return mark


class Case(unittest.TestCase):
    """A test in a folder of its own, from which Node.js finds the installed package."""

    target = "local"

    def setUp(self):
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
