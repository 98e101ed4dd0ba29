"""After a target for MongoDB has failed to open, no call uses the local store in its place."""

# test-labels: local-only
import os
import socket
from unittest import mock

from support import Case, main

REFUSAL = "MISUSE: no queue is open, because opening the target failed: call msg_open again"
OPENERS = (
    "SELECT msg_enqueue('ship', 1)",
    "SELECT msg_send('news', 1)",
    "SELECT msg_claim('ship')",
    "SELECT msg_config('queue')",
    "SELECT msg_create_tables()",
    "SELECT * FROM msg_claim('ship')",
    "SELECT * FROM msg_jobs",
    "SELECT * FROM msg_settings",
    "INSERT INTO msg_jobs(topic, value) VALUES ('ship', 1)",
    "INSERT INTO msg_messages(topic, value) VALUES ('ship', 1)",
    "DELETE FROM msg_schedules",
)


class FailedOpen(Case):
    def setUp(self):
        super().setUp()
        down = socket.socket()  # Nothing listens on this port.
        self.addCleanup(down.close)
        down.bind(("127.0.0.1", 0))
        self.uri = f"mongodb://user:secret@127.0.0.1:{down.getsockname()[1]}/shop"

    def failed(self, target, options=None):
        db = self.db(path=":memory:")
        self.assertFails("msg: ", db.one, "SELECT msg_open(?, ?)", target, options)
        return db

    def check_needs_an_explicit_open(self, db):
        for sql in OPENERS:
            self.assertNotIn("secret", self.assertFails(REFUSAL, db.rows, sql))
        self.assertIn("not open", db.one("SELECT msg_doctor()"))
        self.assertEqual(db.rows("SELECT name FROM sqlite_schema"), [])
        db.one("SELECT msg_open('local')")
        db.enqueue("ship", 2)
        self.assertEqual(db.column("SELECT value FROM msg_jobs"), [2])

    def test_targets(self):
        misspelled = [self.uri.replace("mongodb", each) for each in ("mongo", "MongoDB", " mongodb", '"mongodb')]
        for target in self.uri, self.uri.encode(), *misspelled, "mongodb://", "env:SHOP":
            with self.subTest(target), mock.patch.dict(os.environ, SHOP="mongodb://"):
                self.check_needs_an_explicit_open(self.failed(target))

    def test_invalid_options(self):
        for options in "{", '{"no_such_setting": 1}':
            with self.subTest(options):
                self.check_needs_an_explicit_open(self.failed(self.uri, options))

    def test_a_local_default_in_the_environment(self):
        with mock.patch.dict(os.environ, MSG_TARGET="local:main"):
            self.check_needs_an_explicit_open(self.failed(self.uri, "{"))

    def test_a_remote_default_is_tried_again(self):
        db = self.db()
        with mock.patch.dict(os.environ, MSG_TARGET=self.uri, MSG_OPTIONS="{"):
            for _ in range(2):
                self.assertFails("MSG_OPTIONS", db.enqueue, "ship")
        self.check_needs_an_explicit_open(db)

    def test_a_failed_local_open_changes_nothing(self):
        self.assertTrue(self.failed("local", "{").enqueue("ship"))
        db = self.failed(self.uri, "{")
        self.assertFails("msg: ", db.one, "SELECT msg_open('local', '{')")
        self.check_needs_an_explicit_open(db)

    def test_a_program_may_fall_back_on_the_default_if_its_variable_is_unset(self):
        self.assertTrue(self.failed("env:MSG_TEST_UNSET").enqueue("ship"))

    def test_the_current_node_stays(self):
        db = self.db("first")
        self.assertFails("msg: ", db.one, "SELECT msg_open(?, '{')", self.uri)
        self.assertEqual(db.one("SELECT msg_config('sender_id')"), "first")


if __name__ == "__main__":
    main()
