"""The setting intake: rows that a connection without the extension inserts become jobs."""
# test-labels: one-layout slow-on-mongodb

import json
import os

from support import HOUR_MS, MONGODB, Background, Case, clock, local_only, main, until, woken

TABLE = "CREATE TABLE outgoing(id INTEGER PRIMARY KEY, topic TEXT NOT NULL, value, options TEXT, error TEXT)"
INTAKE = {"intake": "outgoing"}


class IntakeCase(Case):
    journal_mode = "wal"

    def setUp(self):
        super().setUp()
        self.app = self.plain()
        self.app.executescript(f"PRAGMA journal_mode = {self.journal_mode}; {TABLE}")

    def node(self, **settings):
        return self.db(options=INTAKE | settings)

    def insert(self, topic, *values, **options):
        self.insert_rows([(topic, value, json.dumps(options) if options else None) for value in values])

    def insert_rows(self, rows):
        self.app.execute("BEGIN IMMEDIATE")
        self.app.executemany("INSERT INTO outgoing(topic, value, options) VALUES (?, ?, ?)", rows)
        self.app.execute("COMMIT")

    def left(self):
        return self.app.execute("SELECT value, error FROM outgoing ORDER BY id").fetchall()

    def take(self, db, topic="t", count=5000):
        """Claims and acknowledges what is ready, and returns the values."""
        jobs = db.claims(topic, count)
        db.one("SELECT msg_ack(?)", json.dumps([job["id"] for job in jobs]))
        return [job["value"] for job in jobs]

    def advice(self, db, item):
        return db.rows("SELECT value, advice FROM msg_doctor WHERE item = ?", item)


class Calls(IntakeCase):
    CLAIMS = [
        ["SELECT msg_claim('t', 1, 60000, {0}) ->> 'value'"],
        ["SELECT value FROM msg_claim('t', 1, 60000, {0})"],
        ["CREATE TEMP TABLE job AS SELECT value FROM msg_claim('t', 1, 60000, {0})", "SELECT value FROM job"],
        ["BEGIN", "SELECT value FROM msg_claim('t', 1, 60000, {0})"],
        ["SELECT msg_work('t', 'SELECT 1', json_object('max', 1, 'idle_ms', {0}))"],
        ["SELECT msg_serve('t', 'SELECT 1', json_object('max', 1, 'idle_ms', {0}))"],
    ]

    def finish(self, db):
        db.con.executescript("DROP TABLE IF EXISTS temp.job")  # This also commits.

    def test_a_claim_that_does_not_wait_sees_earlier_rows(self):
        db = self.node()
        for statements in self.CLAIMS:
            with self.subTest(statements):
                self.insert("t", 1)
                self.assertEqual([db.one(sql.format(0)) for sql in statements][-1], 1)
                self.finish(db)
                self.assertEqual(self.left(), [])

    def test_a_waiting_claim_gets_a_new_row(self):
        db = self.node()
        db.claim("t")
        for statements in self.CLAIMS:
            with self.subTest(statements):
                waiting = Background(lambda s=statements: [db.one(sql.format(15000)) for sql in s][-1])
                observer = self.db()
                until(lambda o=observer: o.one("SELECT waiters FROM msg_cursors WHERE is_current"))
                self.insert("t", 1)
                self.assertEqual(woken(waiting.result), 1)
                self.finish(db)

    def test_an_await_moves_rows(self):
        db, other = self.node(), self.db()
        self.insert("t", 1)
        self.assertIsNone(db.wait("news"))
        self.assertEqual(self.take(other), [1])
        waiting = Background(db.values, "news", 15000)
        until(lambda: other.one("SELECT waiters FROM msg_cursors WHERE is_current"))
        self.insert("t", 2)
        self.assertEqual(other.claim("t", wait_ms=9000)["value"], 2)
        other.send("news", "end")
        self.assertEqual(waiting.result(), ["end"])

    def test_a_claim_in_a_transaction_leaves_the_rows_until_it_has_ended(self):
        db, other = self.node(), self.db()
        for end in ("COMMIT", "ROLLBACK"):
            self.insert("t", end)
            db.rows("BEGIN IMMEDIATE")
            self.assertEqual(db.claims("t"), [])
            self.assertEqual(db.one("SELECT count(*) FROM outgoing"), 1)
            db.rows(end)
            self.assertEqual(self.take(other), [end])

    def test_uncommitted_rows_never_move(self):
        db = self.node()
        db.wait("news")
        for writer in (self.app, db.con):
            writer.execute("BEGIN")
            writer.execute("INSERT INTO outgoing(topic) VALUES ('t')")
            self.assertIsNone(db.wait("news"))
            writer.execute("ROLLBACK")
        self.assertEqual(db.claims("t"), [])

    def test_a_rollback_of_the_claim_does_not_undo_the_move(self):
        db = self.node()
        self.insert("t", 1)
        db.rows("BEGIN")
        self.assertEqual(len(db.claims("t")), 1)
        db.rows("ROLLBACK")
        self.assertEqual((self.left(), self.take(db)), ([], [1]))

    def test_a_locked_file_is_tried_again(self):
        db = self.node(busy_timeout_ms=20)
        db.claim("t")
        self.insert("t", 1)
        self.app.execute("BEGIN IMMEDIATE")
        self.assertFails("locked", db.claim, "t")
        self.assertIsNone(db.claim("t", wait_ms=1))
        waiting = Background(db.claim, "t", 60000, 15000)
        observer = self.db()
        until(lambda: observer.one("SELECT waiters FROM msg_cursors WHERE is_current"))
        self.app.execute("COMMIT")
        self.assertEqual(woken(waiting.result)["value"], 1)


class CallsWithRollbackJournal(Calls):
    journal_mode = "delete"


class Rows(IntakeCase):
    def test_values_keep_their_types(self):
        values = [None, 1, -(2**63), 1.5, "", "12", "ü\0x", '{"a": 1}', b"", b"\0\xff"]
        self.insert("t", *values)
        self.assertEqual([repr(value) for value in self.take(self.node())], [repr(value) for value in values])

    def test_tables_as_orms_declare_them(self):
        value = '{"args": [1]}'
        for kind, stored in (("TEXT", value), ("BLOB", value.encode()), ("JSON", value), ("JSONB", value)):
            name = f'our "{kind}"; jobs'
            quoted = name.replace('"', '""')
            self.app.execute(
                f"""CREATE TABLE "{quoted}"(created_at DEFAULT CURRENT_TIMESTAMP, error varchar DEFAULT '',
                    id integer PRIMARY KEY AUTOINCREMENT NOT NULL, topic varchar, value {kind}, options {kind})"""
            )
            self.app.execute(f"""INSERT INTO "{quoted}"(topic, value, options) VALUES ('t', ?, '')""", [stored])
            self.assertEqual(self.take(self.node(intake=name)), [stored])

    def test_json_null_means_no_options(self):
        nulls = ["null", " null\r\n", b"null", b"null\n", b"\0"]  # The last one is JSONB.
        self.insert_rows([("t", n, null) for n, null in enumerate(nulls)])
        self.assertEqual((self.take(self.node()), self.left()), (list(range(len(nulls))), []))

    def test_options_in_a_blob_apply(self):
        self.insert_rows([("t", "plain", b"null"), ("t", "urgent", b'{"priority": 1}')])
        self.insert_rows([("t", "next", '{"priority": 2}'.encode("utf-16"))])
        self.assertEqual(self.take(self.node()), ["urgent", "next", "plain"])

    def test_options_are_those_of_msg_enqueue(self):
        db = self.node()
        self.insert("t", "late", delay_ms="1h")
        self.insert("t", "first", "duplicate", key="k")
        self.insert("t", "urgent", priority=1)
        clock.advance(2 * HOUR_MS)  # The delay counts from the move.
        self.assertEqual((self.take(db), self.left()), (["urgent", "first"], []))
        self.insert("t", "duplicate", key="k")
        clock.advance(60000)
        self.assertEqual((self.take(db), self.left()), ([], []))
        clock.advance(HOUR_MS)
        self.assertEqual(until(lambda: self.take(db)), ["late"])

    def test_a_claim_finds_its_row_behind_a_backlog(self):
        self.app.executescript(
            """CREATE TABLE seen(id);
               CREATE TRIGGER note AFTER DELETE ON outgoing BEGIN INSERT INTO seen VALUES (old.id); END"""
        )
        self.insert("other", *range(600))
        self.insert("t", "last")
        db = self.node()
        db.rows("CREATE TEMP TABLE job AS SELECT value FROM msg_claim('t')")
        self.assertEqual(db.column("SELECT value FROM job"), ["last"])
        self.assertEqual(db.column("SELECT id FROM seen"), list(range(1, 602)))
        self.assertEqual(self.take(db, "other"), list(range(600)))

    def test_reused_ids(self):
        first, second = self.node(), self.node()
        for turn, db in enumerate([first, second, first, first]):
            self.insert("t", turn, -turn)
            self.assertEqual(db.column("SELECT id FROM outgoing"), [1, 2])
            self.assertEqual(self.take(db), [turn, -turn])

    def test_the_node_is_the_sender_and_stays_one_participant(self):
        db = self.node(dispatch="concurrent")
        self.insert("t", 1)
        sender = db.claim("t")["sender"]
        self.assertEqual(db.column("SELECT node FROM msg_participants"), [sender])

    def test_the_hosts_counters_stay(self):
        db = self.node()
        db.claim("other")
        self.insert("t", 1, 2, 3)
        db.rows("CREATE TABLE mine AS SELECT 1 AS n")
        db.rows("INSERT INTO mine(rowid) VALUES (7), (8)")
        db.rows("SELECT msg_answers('aaaaaaaaaaaaaaaaaaaaaaaa', 0)")
        self.assertEqual((self.left(), db.rows("SELECT last_insert_rowid(), changes()")), ([], [(8, 2)]))

    def test_an_empty_table_or_one_with_invalid_rows_takes_no_lock(self):
        db = self.node(busy_timeout_ms=0)
        for _ in range(2):
            db.claim("t")
            self.app.execute("BEGIN IMMEDIATE")
            self.assertIsNone(db.one("SELECT msg_answers('aaaaaaaaaaaaaaaaaaaaaaaa', 0)"))
            self.app.execute("COMMIT")
            self.insert("", 1)

    def test_the_table_is_in_the_file_of_the_store_or_the_outbox(self):
        db = self.db(path=os.path.join(self.directory, "main.db"))
        db.rows("SELECT msg_close()")
        db.rows("ATTACH ? AS aux", self.path)
        if MONGODB:
            db.open(options=INTAKE | {"outbox_file": "aux"})
        else:
            db.rows("SELECT msg_open('local:aux', ?)", json.dumps(INTAKE))
        self.insert("t", 1)
        self.assertEqual((self.take(db), self.left()), ([1], []))


class InvalidRows(IntakeCase):
    def test_they_stay_with_their_error(self):
        db = self.node()
        taken = db.enqueue("other")
        rows = [
            ("", None, "topic"),
            ("t" * 300, None, "topic"),
            (b"t", None, "topic is blob"),
            ("t\0", None, "NUL"),
            ("t", "{", "not well-formed JSON"),
            ("t", b"\xff", "options"),
            ("t", '"null"', "give it an object"),
            ("t", "null\0", "NUL"),
            ("t", b"\0\0", "NUL"),
            ("t", "[1]", "give it an object"),
            ("t", '{"prority": 1}', "priority"),
            ("t", '{"priority": "high"}', "priority"),
            ("t", '{"node": "x"}', "option 'node'"),
            ("t", json.dumps({"id": taken}), taken),
        ]
        self.insert_rows([row for n, (topic, o, _) in enumerate(rows) for row in [(topic, n, o), ("t", n, None)]])
        self.assertEqual(self.take(db), list(range(len(rows))))
        for (_, _, text), (_, error) in zip(rows, self.left(), strict=True):
            self.assertIn(text, error)
        [(value, advice)] = self.advice(db, "invalid intake rows")
        self.assertEqual(value, f"{len(rows)}, of which the first has id 1: {self.left()[0][1]}")
        self.assertIn("NULL", advice)

    def test_a_row_is_tried_again_only_when_its_error_is_cleared(self):
        db = self.node()
        self.insert("", 1)
        self.assertEqual(self.take(db), [])
        self.app.execute("UPDATE outgoing SET topic = 't'")
        self.assertEqual(self.take(db), [])
        self.app.execute("UPDATE outgoing SET error = NULL")
        self.assertEqual((self.take(db), self.advice(db, "invalid intake rows")), ([1], []))

    def test_a_look_skips_many_of_them_and_notices_changes(self):
        db = self.node()
        self.insert("t", *range(2000))
        self.app.execute("UPDATE outgoing SET error = 'bad'")
        with clock.paused():
            self.assertEqual(self.take(db), [])
            self.app.execute("UPDATE outgoing SET error = NULL WHERE value = 5")
            self.insert("t", "new")
            self.assertEqual(self.take(db), ["new"])
            clock.shared.elapse(10)
            self.assertEqual(self.take(db), [5])
            self.app.execute("DELETE FROM outgoing")
            self.insert("t", "reused id")
            self.assertEqual(self.take(db), ["reused id"])

    def test_a_row_that_cannot_be_deleted_is_not_sent(self):
        trigger = "CREATE TRIGGER guard {} DELETE ON outgoing WHEN old.id = 2 BEGIN {}; END"
        reference = "CREATE TABLE child(job REFERENCES outgoing {}); INSERT INTO child VALUES (2)"
        cases = [
            (trigger.format("BEFORE", "SELECT RAISE(ABORT, 'kept')"), "kept"),
            (trigger.format("AFTER", "SELECT RAISE(FAIL, 'kept')"), "kept"),
            (trigger.format("BEFORE", "SELECT RAISE(ROLLBACK, 'kept')"), "kept"),
            (trigger.format("BEFORE", "SELECT RAISE(IGNORE)"), "prevents the DELETE of row 2"),
            (trigger.format("AFTER", "INSERT INTO outgoing(id, topic) VALUES (2, 't')"), "prevents the DELETE"),
            (reference.format(""), "FOREIGN KEY"),
            (reference.format("DEFERRABLE INITIALLY DEFERRED"), "FOREIGN KEY"),
        ]
        db = self.node()
        db.rows("PRAGMA foreign_keys = ON")
        for schema, text in cases:
            with self.subTest(schema):
                self.app.executescript("DROP TRIGGER IF EXISTS guard; DROP TABLE IF EXISTS child; DELETE FROM outgoing")
                self.insert("t", 1, 2, 3)
                self.app.executescript(schema)
                self.assertEqual((self.take(db), self.take(db)), ([1, 3], []))
                [(value, error)] = self.left()
                self.assertEqual(value, 2)
                self.assertIn(text, error)

    def test_a_row_that_cannot_be_marked_fails_the_claim(self):
        self.app.execute("CREATE TRIGGER guard BEFORE UPDATE ON outgoing BEGIN SELECT RAISE(IGNORE); END")
        self.insert("", 1)
        self.assertFails("prevents the UPDATE of row 1", self.node().claim, "t")


class FullTopics(IntakeCase):
    def test_rows_wait_in_order_and_hold_back_no_other_topic(self):
        db = self.node()
        for on_full in ("reject", "wait"):
            db.rows("REPLACE INTO msg_policies(topic, high_water, on_full) VALUES ('[ab]', 2, ?)", on_full)
            self.insert_rows([(topic, n, None) for n in range(5) for topic in "abt"])
            self.assertEqual(self.take(db), [0, 1, 2, 3, 4])
            self.assertEqual(self.left(), [(n, None) for n in (2, 2, 3, 3, 4, 4)])
            for topic in "ba":
                self.assertEqual([self.take(db, topic) for _ in range(4)], [[0, 1], [2, 3], [4], []])

    def test_a_long_wait_keeps_its_order(self):
        db = self.node()
        db.rows("INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('[ab]', 9, 'reject')")
        self.insert_rows([(topic, n, None) for n in range(300) for topic in "ab"])
        with clock.paused():  # The scan never begins again, so it has to resume each topic.
            for first in (0, 9, 18):
                self.insert_rows([("a", "new", None), ("t", first, None)])
                self.assertEqual(self.take(db), [first])
                self.assertEqual(self.take(db, "a"), list(range(first, first + 9)))
            db.rows("DELETE FROM msg_policies")
            self.assertEqual(self.take(db, "a"), [*range(27, 300), "new", "new", "new"])
            self.assertEqual((self.take(db, "b"), self.left()), (list(range(300)), []))

    def test_drop_oldest_drops_jobs_but_keeps_a_row_that_it_refuses(self):
        db = self.node()
        db.rows("INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('t', 1, 'drop_oldest')")
        self.insert("t", 1, 2)
        job = db.claim("t")
        self.insert("t", 3)
        self.assertEqual((job["value"], db.claim("t"), self.left()), (2, None, [(3, None)]))
        db.rows("SELECT msg_ack(?)", job["id"])
        self.assertEqual(self.take(db), [3])

    def test_the_outbox_limits_a_batch_and_a_row(self):
        self.insert("t", *["x" * 400] * 5, "y" * 3000, "z")
        taken = self.take(self.node(outbox_max_bytes=2000))
        self.assertEqual([value[0] for value in taken], list("xxxxxz" if MONGODB else "xxxxxyz"))
        self.assertEqual(["outbox_max_bytes" in error for _, error in self.left()], [True] * MONGODB)


class Setting(IntakeCase):
    def test_it_belongs_to_one_node(self):
        db = self.node()
        db.claim("t")
        self.assertFails("fixed while the node is open", db.one, "SELECT msg_config('intake', 'other')")
        self.assertEqual(db.dump().count("outgoing"), 1)
        self.insert("t", 1)
        other = self.db()
        self.assertEqual((other.claims("t"), other.one("SELECT msg_config('intake')")), ([], None))
        other.rows("""CREATE VIEW v AS SELECT msg_open(NULL, '{"intake": "outgoing"}')""")
        self.assertFails("unsafe use of msg_open", other.rows, "SELECT * FROM v")
        db.enqueue("other")
        self.assertEqual(self.left(), [(1, None)])

    def test_a_missing_table_counts_as_empty(self):
        db = self.node()
        for value in (1, 2):
            self.app.execute("DROP TABLE outgoing")
            self.assertEqual(self.take(db), [])
            self.assertIn("run the migration", self.advice(db, "intake")[0][1])
            self.app.execute(TABLE)
            self.insert("t", value)
            self.assertEqual((self.take(db), self.advice(db, "intake")), ([value], [("outgoing", None)]))

    def test_a_table_of_another_kind_fails_the_claim(self):
        self.app.executescript(
            """CREATE VIEW a_view AS SELECT * FROM outgoing;
               CREATE TABLE no_error(id INTEGER PRIMARY KEY, topic, value, options);
               CREATE TABLE text_id(id TEXT PRIMARY KEY, topic, value, options, error);
               CREATE TABLE no_key(id INTEGER, topic, value, options, error)"""
        )
        for table in ["a_view", "text_id", "no_key", "msg_jobs", *["msg_store"] * (not MONGODB), "no_error"]:
            db = self.node(intake=table)
            self.assertFails(f"'{table}' cannot be the intake table", db.claim, "t")
            self.assertIn("id INTEGER PRIMARY KEY", self.advice(db, "intake")[0][1])
        self.app.execute("ALTER TABLE no_error ADD error")
        self.assertIsNone(db.claim("t"))

    def test_read_only_connections_move_nothing(self):
        self.db().enqueue("other")
        self.insert("t", 1)
        by_pragma = self.node()
        by_pragma.rows("PRAGMA query_only = ON")
        for db in (self.node(read_only=True), by_pragma):
            self.assertFails("READONLY", db.claim, "t")
        self.assertEqual(self.left(), [(1, None)])

    @local_only("The target of a test on MongoDB depends on its path.")
    def test_a_database_in_memory_is_refused(self):
        db = self.db(options=INTAKE, path=":memory:")
        self.assertFails("the database is in memory", db.claim, "t")
        self.assertIn("the database is in memory", self.advice(db, "intake")[0][1])

    def test_mongodb_needs_the_outbox(self):
        db = self.node(outbox=False)
        self.insert("t", 1)
        if MONGODB:
            self.assertFails("needs the outbox", db.claim, "t")
        else:
            self.assertEqual(self.take(db), [1])

    def test_closing_leaves_no_connection_behind(self):
        self.insert("t", 1)
        self.app.close()
        db = self.node()
        self.assertEqual(self.take(db), [1])
        db.close()
        self.assertEqual(os.listdir(self.directory), ["t.db"])


if __name__ == "__main__":
    main()
