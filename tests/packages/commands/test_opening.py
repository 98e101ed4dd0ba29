"""The files that the commands and the dashboard refuse: one without its target, and one of another user."""

import os
import sqlite3
import subprocess
import sys
import tempfile
import unittest
from contextlib import closing
from pathlib import Path
from unittest import mock

import sqlite_msg
from installed import MONGODB, PATIENCE_S, Case
from sqlite_msg import _admin as admin
from sqlite_msg.web import create_app

OWNER, OTHER, SHARED = 54_001, 54_002, 54_003  # These have no accounts.
NOBODY = 65_534
# The user may be unable to read the package, so the extension is loaded before the change of user.
OPEN_AS = f"""
import os, sqlite3, sys
import sqlite_msg
from sqlite_msg import _admin as admin
sqlite_msg.load(sqlite3.connect(":memory:"))
os.setgroups([{SHARED}])
os.setgid(int(sys.argv[1]))
os.setuid(int(sys.argv[1]))
for file in sys.argv[3:]:
    try:
        with admin.Database(file, "local", write=sys.argv[2] == "write") as db:
            db.value("INSERT INTO t VALUES (1)" if db.write else "SELECT * FROM t")
        print("ok")
    except admin.AdminError as error:
        print("refused" if "its owner cannot write" in str(error) else error)
"""


class ForgottenTarget(Case):
    target = MONGODB

    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch.dict(os.environ, MSG_TARGET=""))
        self.file = self.folder / "shop.db"
        with self.connect(timeout=PATIENCE_S) as db:
            db.execute("CREATE TABLE orders(item)")
            db.execute("INSERT INTO orders VALUES ('tea')")
            sqlite_msg.enqueue(db, "t", "remote")

    def test_it_is_refused(self):
        command = (sys.executable, "-m", "sqlite_msg", "enqueue", "shop.db", "t", "lost")
        self.assertRegex(self.run_program(*command, fails=True, MSG_TARGET=""), r"\A.*MongoDB.*MSG_TARGET.*\n\Z")
        admin.Database(self.file, MONGODB, write=True).close()
        admin.Database(self.file, "local").close()
        with mock.patch.dict(os.environ, MSG_TARGET="local"):
            admin.Database(self.file).close()
        response = create_app(self.file, "", behind_login=True).test_client().get("/")
        self.assertEqual((response.status_code, "no target" in response.text), (503, True))

    def test_a_file_that_also_has_a_local_queue_needs_the_target_local(self):
        with admin.Database(self.file, "local", write=True) as db:
            db.value("SELECT msg_enqueue('t', 'local')")
        self.assertRaisesRegex(admin.AdminError, "give the target 'local'", admin.Database, self.file)
        with admin.Database(self.file, "local") as db:
            self.assertEqual(db.value("SELECT value FROM msg_jobs"), "local")


@unittest.skipUnless(sys.platform == "linux" and os.geteuid() == 0, "Only root can act as other users.")
class AnotherUser(unittest.TestCase):
    def database(self, mode=0o644, folder_mode=0o777, owner=OWNER, journal="wal"):
        file = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/tmp")), "shop.db")
        with closing(sqlite3.connect(file)) as db:
            db.executescript(f"PRAGMA synchronous = off; PRAGMA journal_mode = {journal}; CREATE TABLE t(a)")
        for path, bits in ((file, mode), (file.parent, folder_mode)):
            os.chown(path, owner, SHARED)
            path.chmod(bits)
        return file

    def check(self, user, action, files, expected):
        command = [sys.executable, "-c", OPEN_AS, str(user), action, *files]
        printed = subprocess.check_output(command, text=True, timeout=PATIENCE_S)
        self.assertEqual(printed.splitlines(), [expected] * len(files))

    def test_no_files_are_created_that_the_owner_cannot_write(self):
        files = [
            self.database(),
            self.database(0o664),  # New files get the other user's own group.
            self.database(0o644, 0o2775),
            self.database(0o664, 0o2775, NOBODY),  # This owner is not in the shared group.
        ]
        link = self.database(folder_mode=0o755).with_name("link.db")
        link.symlink_to(files[0])
        for action in ("read", "write"):
            self.check(OTHER, action, [*files, link], "refused")
        self.assertEqual([path for file in files for path in file.parent.iterdir()], files)

    def test_harmless_readers_are_let_in(self):
        existing = self.database()
        self.check(0, "read", [existing], "ok")  # Root leaves files that belong to the owner.
        files = [existing, self.database(0o666), self.database(0o664, 0o2775), self.database(journal="delete")]
        self.check(OTHER, "read", [*files, self.database(owner=0), self.database(owner=OTHER)], "ok")
        self.check(OWNER, "write", files, "ok")
