"""The whole tutorial runs as a reader follows it: on a file, with the dashboard, and then on MongoDB."""

import re
import sys
import unittest
from unittest import mock

import sqlite_msg
from installed import MONGODB, SOURCE, WORK, needs
from web_support import printed_address, sign_in

sys.path.append(str(SOURCE / "tests/sql"))
import test_readme

# The library of a wheel from `make dist` works only in its own folder, so that of the .deb is preferred.
EXTENSION = next(WORK.glob("deb/usr/lib/sqlite3/msg.so"), sqlite_msg.loadable_path())


class Tutorial(test_readme.Page):
    def console(self, line, note, body):
        if note != "dashboard":
            super().console(line, note, body)
            return
        [(_, command, _)] = test_readme.steps(body)
        command = command.replace("venv/bin/sqlite-msg", f"{sys.executable} -m sqlite_msg")
        fetch = sign_in(printed_address(self.start(line, "3", f"{command} --port 0")))
        self.dashboard = {page: fetch(page) for page in ("runs?outcome=dead", "schedules")}


@needs("mongodb")
class Steps(unittest.TestCase):
    def test_every_step(self):
        text = re.sub(r"not run: test_tutorial\.py .* -->", "dashboard -->", test_readme.read("docs/start/tutorial.md"))
        with mock.patch.object(test_readme, "MSG_SO", EXTENSION):
            tutorial = Tutorial(text, MONGODB)
        self.assertEqual("\n\n".join(tutorial.errors), "")
        self.assertIn("CHECK constraint failed: in_stock", tutorial.dashboard["runs?outcome=dead"])
        self.assertIn("standing order", tutorial.dashboard["schedules"])
