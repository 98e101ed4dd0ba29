"""What a send costs on the local store, counted in statements, and what a first send leaves out."""
# test-labels: local-only
import os
import sqlite3
from unittest import mock

import support

SENDS = ("INSERT INTO msg_jobs(topic, value) VALUES ('t', 1)", "SELECT msg_enqueue('t', 1)")


def statements(db, *sqls):
    traced = []
    db.con.set_trace_callback(traced.append)
    for sql in sqls:
        db.rows(sql)
    db.con.set_trace_callback(None)
    return traced


class NewFile(support.Case):
    def test_the_first_call_inside_begin_waits_for_another_writer(self):
        calls = (*SENDS, "SELECT msg_send('t', 1)", "SELECT msg_listen('t')", "SELECT msg_open()")
        for journal in ("wal", "delete"):
            for i, call in enumerate(calls):
                for other in ("INSERT INTO app VALUES (1)", SENDS[0]):
                    with self.subTest(journal=journal, call=call, other=other):
                        self.wait_for(f"{self.path}.{journal}{i}{len(other)}", journal, call, other)

    def wait_for(self, path, journal, call, other):
        writer = self.db(path=path)
        writer.con.executescript(f"PRAGMA journal_mode = {journal}; CREATE TABLE app(x)")
        db = self.db(path=path, timeout=0)
        writer.con.executescript(f"BEGIN IMMEDIATE; {other}")
        attempts = []

        def commit_at_the_third_attempt(sql):
            attempts.append("SAVEPOINT" in sql)
            if sum(attempts) == 3 and writer.con.in_transaction:
                writer.rows("COMMIT")

        if call == SENDS[0]:  # SQLite itself takes the lock for this one, by its busy timeout.
            writer.rows("COMMIT")
        db.con.set_trace_callback(commit_at_the_third_attempt)
        db.con.executescript(f"BEGIN; {call}; COMMIT")
        self.assertEqual(db.one("SELECT count(*) FROM msg_jobs"), (call in SENDS) + (other in SENDS))
        self.assertFalse(writer.con.in_transaction)


class FirstSend(support.Case):
    def setUp(self):
        super().setUp()
        self.owner = self.db("owner")
        self.owner.rows("PRAGMA journal_mode = wal")
        self.owner.enqueue("old")

    def participants(self):
        return self.owner.column("SELECT node FROM msg_participants")

    def test_a_request_compiles_little_and_its_close_commits_nothing(self):
        for request in (*([sql] for sql in SENDS), *(["BEGIN", sql, "COMMIT"] for sql in SENDS)):
            with self.subTest(request=request):
                db, asked = self.db(), []
                db.con.set_authorizer(lambda *question, asked=asked: asked.append(question[:2]) or sqlite3.SQLITE_OK)
                statements(db, *request)
                version = self.owner.one("PRAGMA data_version")
                db.close()
                self.assertEqual(self.owner.one("PRAGMA data_version"), version)
                inserted = {table for action, table in asked if action == sqlite3.SQLITE_INSERT}
                self.assertLessEqual(
                    inserted, {"msg_jobs", "msg_outbox", "msg_store", "msg_store_message", "msg_store_ready"}
                )
                self.assertNotIn(sqlite3.SQLITE_CREATE_VTABLE, [action for action, _ in asked])
                self.assertEqual(self.owner.claim("t")["value"], 1)

    def test_the_next_call_that_writes_or_receives_announces_the_node(self):
        for call in (*SENDS, "SELECT msg_claim('none')", "SELECT msg_await('none', 0)", "SELECT msg_open()"):
            with self.subTest(call=call):
                db = self.db()
                sender = self.owner.one("SELECT sender FROM msg_messages WHERE id = ?", db.enqueue("t"))
                self.assertCountEqual(db.column("SELECT node FROM msg_participants"), ["owner", sender])
                db.rows(call)
                self.assertCountEqual(db.column("SELECT node FROM msg_participants"), ["owner", sender])
                self.assertCountEqual(self.participants(), ["owner", sender])
                db.close()
                self.assertEqual(self.participants(), ["owner"])

    def test_an_answer_reaches_a_sender_that_is_not_announced(self):
        db = self.db()
        job = db.enqueue("t")
        self.owner.rows("SELECT msg_reply(msg_claim('t') ->> 'id', 'done')")
        self.assertEqual(db.column("SELECT value FROM msg_answers(?)", job), ["done"])

    def test_the_recipient_check_follows_a_sender_that_is_not_announced(self):
        replier = self.db("replier", {"registry_enabled": True, "registry_check_recipients": "throw"})
        here, process = self.db(), self.worker()
        for sender, end in (here, here.close), (process, process.kill):
            job = sender.one(SENDS[1])
            self.assertCountEqual(self.participants(), ["owner", "replier"])
            replier.rows("SELECT msg_reply(?, 'done')", job)
            end()
            self.assertFails("is not alive", replier.rows, "SELECT msg_reply(?, 'again')", job)
        self.assertTrue(replier.send("t", recipient="another.container-python-1-01234567891"))
        for name in "shop-1-2", "shop-1-01234567891-eu", "shop-x-01234567891":
            self.assertFails("is not alive", lambda name=name: replier.send("t", recipient=name))

    def test_only_a_name_announces_the_node_at_once(self):
        for options, is_announced in ('{"sender_id": "shop"}', True), ('{"registry_enabled": true}', False):
            with self.subTest(options=options), mock.patch.dict(os.environ, MSG_OPTIONS=options):
                db = self.db()
                sender = self.owner.one("SELECT sender FROM msg_messages WHERE id = ?", db.enqueue("t"))
                self.assertEqual(sender in self.participants(), is_announced)

    def test_a_connection_that_may_not_write_is_refused(self):
        for sql in SENDS:
            with mock.patch.dict(os.environ, MSG_OPTIONS='{"read_only": true}'):
                self.assertFails("READONLY", self.db().rows, sql)


class Sends(support.Case):
    def test_an_insert_tries_no_savepoint(self):
        db = self.db("me")
        db.rows(SENDS[0])
        self.assertEqual([sql for sql in statements(db, SENDS[0]) if "SAVEPOINT" in sql], [])

    def send_in_transaction(self, db, end="COMMIT"):
        for sql in "BEGIN", SENDS[1], end:
            db.rows(sql)

    def test_the_marker_is_compiled_only_after_a_change_of_the_schema(self):
        db, other, asked = self.db("me"), self.plain(), []
        db.con.set_authorizer(lambda *question: asked.append(question[:2]) or sqlite3.SQLITE_OK)
        for change in "SELECT 1", "CREATE TABLE app(x)":
            other.execute(change)
            for _ in range(3):
                self.send_in_transaction(db)
            asked.clear()
            for end in "COMMIT", "ROLLBACK", "COMMIT":
                self.send_in_transaction(db, end)
            self.assertNotIn((sqlite3.SQLITE_INSERT, "msg_outbox"), asked)
            self.assertNotIn(sqlite3.SQLITE_CREATE_VTABLE, [action for action, _ in asked])

    def test_the_marker_does_not_hide_that_the_temp_tables_are_gone(self):
        db = self.db()
        self.send_in_transaction(db, "ROLLBACK")
        for removal in "SELECT 1", "DROP TABLE temp.msg_outbox", "PRAGMA temp_store = memory":
            with self.subTest(removal=removal):
                db.rows(removal)
                for _ in range(3):
                    self.send_in_transaction(db)
                self.assertEqual(db.one("SELECT count(*) FROM temp.sqlite_schema WHERE name = 'msg_outbox'"), 1)
        self.assertEqual(db.one("SELECT count(*) FROM msg_jobs"), 9)

    def test_a_call_that_only_reads_restores_the_temp_tables_after_a_change_of_the_schema(self):
        db = self.db("me")
        self.send_in_transaction(db)
        self.plain().execute("CREATE TABLE app(x)")
        for _ in range(4):
            self.send_in_transaction(db)
        db.rows("PRAGMA temp_store = memory")  # This drops them.
        db.rows("SELECT msg_config('queue')")
        self.assertIn("msg_await", db.column("SELECT name FROM temp.sqlite_schema"))

    def test_a_send_writes_four_pages(self):
        db = self.db("me")
        db.rows("PRAGMA journal_mode = wal")
        for sql in SENDS * 2:
            db.rows(sql)
        for sql in SENDS:
            db.rows("PRAGMA wal_checkpoint(TRUNCATE)")
            db.rows(sql)
            self.assertEqual(db.rows("PRAGMA wal_checkpoint")[0][1], 4)


if __name__ == "__main__":
    support.main()
