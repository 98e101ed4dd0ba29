"""The setting read_only, PRAGMA query_only, and settings from MSG_OPTIONS."""

import json
import os
from unittest import mock

from support import Case, connect, fresh_database, main, target_of

CHANGES = """
    SELECT msg_purge('*'); SELECT msg_redrive('*'); SELECT msg_send('t', 1);
    SELECT msg_enqueue('t', 1); SELECT msg_request('t', 1, 0); SELECT msg_reply(:id, 1);
    SELECT msg_claim('t'); SELECT * FROM msg_claim('t'); SELECT * FROM msg_await('t', 0);
    SELECT msg_listen('t'); SELECT msg_ack(:id, :token); SELECT msg_release(:id, :token);
    SELECT msg_extend(:id, 5, :token); SELECT msg_reject(:id, 'no', :token);
    INSERT INTO msg_jobs(topic, value) VALUES ('t', 1); INSERT INTO msg_acks VALUES (:id, :token);
    DELETE FROM msg_messages; UPDATE msg_messages SET priority = 1; DELETE FROM msg_locks
"""
TABLES = ["messages", "jobs", "queues", "topics", "locks", "participants", "lanes", "listeners", "doctor"]


def environment(**options):
    return mock.patch.dict(os.environ, MSG_OPTIONS=json.dumps(options))


class ReadOnly(Case):
    def test_every_change_is_refused(self):
        writer = self.db("writer")
        writer.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 1), ('t', 2)")
        job = writer.claim("t", 600000)
        before = writer.rows("SELECT * FROM msg_messages")
        by_pragma = self.db()
        by_pragma.rows("PRAGMA query_only = 1")
        by_pragma.open("opened-later")
        with environment(read_only=True):
            by_environment = self.db("writer")
        for db in (by_pragma, by_environment, self.db(options={"read_only": True})):
            for sql in CHANGES.split(";"):
                with self.subTest(sql), self.assertRaisesRegex(Exception, "READONLY|readonly"):
                    db.con.execute(sql, job).fetchall()
            self.assertEqual(db.rows("SELECT * FROM msg_messages"), before)
        by_pragma.rows("PRAGMA query_only = 0")
        self.assertEqual(by_pragma.one("SELECT msg_purge('*')"), 1)

    @fresh_database
    def test_sql_cannot_lift_the_environment_and_nothing_is_created(self):
        with environment(read_only=True):
            db = self.db()
            before = db.dump()
            self.assertFails("fixed", db.one, "SELECT msg_config('read_only', 0)")
            db.one("SELECT msg_close()")
            self.assertFails("fixed", db.open, "other", {"read_only": False})
            db.open("other", {"journal_mode": "wal"})
            self.assertFails("READONLY", db.enqueue, "t")
            db.rows("DELETE FROM msg_jobs")
            for table in TABLES:
                db.rows(f"SELECT * FROM msg_{table}")
            self.assertEqual(db.one("PRAGMA journal_mode"), "delete")
            self.assertEqual(db.dump(), before)

    def test_the_options_of_an_open_override_the_environment_one_by_one(self):
        for arguments, wanted in (
            ("", ("shop", 7)),
            ("''", ("shop", 7)),
            ("NULL, json_object('lease_ms', 8)", ("shop", 8)),
            (":target", ("shop", 7)),
            (":target, json_object('queue', 'other')", ("other", 7)),
            (":target, json_object('queue', NULL)", ("msg", 7)),
            ("NULL, json_object('lease_ms', NULL)", ("shop", 30000)),
        ):
            with self.subTest(arguments), environment(queue="shop", lease_ms=7):
                con = connect(self.path)
                self.addCleanup(con.close)
                con.execute(f"SELECT msg_open({arguments})", {"target": target_of(self.path)})
                found = con.execute("SELECT msg_config('queue'), msg_config('lease_ms')")
                self.assertEqual(found.fetchall(), [wanted])

    def test_read_only_holds_if_either_the_options_or_the_environment_give_it(self):
        for own, inherited in ((None, True), (True, False)):
            with self.subTest(own), environment(read_only=inherited):
                self.assertFails("READONLY", self.db(options={"read_only": own}).enqueue, "t")

    def test_a_mistake_in_the_environment_fails_an_open_with_a_target(self):
        db = self.db()
        with environment(qeue="shop"):
            self.assertFails("MSG_OPTIONS: unknown setting 'qeue'", db.open, "other")


if __name__ == "__main__":
    main()
