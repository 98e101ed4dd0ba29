"""A statement that repeats a scan of the queue reads it at most twice, and still gives the right rows."""
# test-labels: one-layout

import _sqlite3
import contextlib
import ctypes
import json
import threading
from collections.abc import Iterator

import support
from support import clock

JOBS = 300
ORDERS = [15 * n for n in range(1, 25)]  # The last four have no job.
HAS_JOB = "SELECT 1 FROM msg_jobs j WHERE j.value ->> 'order' = o.id"
MISSING = f"SELECT id FROM orders o WHERE NOT EXISTS ({HAS_JOB})"
ENQUEUE = "INSERT INTO msg_jobs(topic, key, value) SELECT 'bill', value, json_object('order', value) FROM json_each(?)"

# Python's sqlite3 cannot trace rows, so these tests call the library that this module has loaded.
SQLITE = ctypes.CDLL(_sqlite3.__file__)
SQLITE.sqlite3_sql.restype = ctypes.c_char_p
SQLITE_TRACE_ROW = 4
handles: list[ctypes.c_void_p] = []


@ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_void_p)
def note_handle(db: int, _error: int, _api: int) -> int:
    if threading.current_thread() is threading.main_thread():
        handles.append(ctypes.c_void_p(db))
    return 0


@contextlib.contextmanager
def statements_of_rows(handle: ctypes.c_void_p) -> Iterator[list[str]]:
    """Lists the statement of each row that the connection produces, also for the extension."""
    statements: list[str] = []

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_uint, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_void_p)
    def note_row(_event: int, _context: int, statement: int, _detail: int) -> int:
        statements.append((SQLITE.sqlite3_sql(ctypes.c_void_p(statement)) or b"").decode())
        return 0

    SQLITE.sqlite3_trace_v2(handle, SQLITE_TRACE_ROW, note_row, None)
    try:
        yield statements
    finally:
        SQLITE.sqlite3_trace_v2(handle, 0, None, None)


class RepeatedScans(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.database = support.database_of(self.path)
        self.admin = self.class_admin() if support.MONGODB else None
        handles.clear()
        SQLITE.sqlite3_auto_extension(note_handle)
        self.node = self.db("me", {"use_change_stream": False})
        SQLITE.sqlite3_cancel_auto_extension(note_handle)
        self.handle = handles[0]
        self.node.rows("PRAGMA journal_mode = wal")
        self.node.rows("CREATE TABLE orders(id INTEGER PRIMARY KEY, note)")
        self.node.rows("INSERT INTO orders(id) SELECT value FROM json_each(?)", json.dumps(ORDERS))
        self.node.rows(ENQUEUE, json.dumps(list(range(1, JOBS + 1))))
        self.node.one("SELECT msg_flush(60000)")

    def downloaded(self) -> int:
        """Leaves out the statistics, and the ids by which the adapter chooses an index."""
        reads = {"ns": f"{self.database}.msg", "command.aggregate": None, "command.projection": {"$ne": {"_id": 1}}}
        return sum(read.get("nreturned", 0) for read in self.admin.find(self.database, "system.profile", reads))

    @contextlib.contextmanager
    def reads_at_most(self, scans: int, rows: int | None = None) -> Iterator[None]:
        """Counts the documents that the server returns, or the scans of the file and the messages that they read."""
        if support.MONGODB:
            before = self.downloaded()
            self.admin.run(self.database, {"profile": 2})
            yield
            self.admin.run(self.database, {"profile": 0})
            count = self.downloaded() - before
        else:
            with statements_of_rows(self.handle) as statements:
                yield
            self.assertIn(sum("SELECT coalesce(max(seq), 0)" in sql for sql in statements), range(1, scans + 1))
            count = sum(sql.startswith("SELECT seq") and "msg_store_message" in sql for sql in statements)
        self.assertIn(count, range(1, (rows or scans * JOBS) + 1))

    @support.fresh_database
    def test_joins_and_subqueries_read_the_queue_twice(self) -> None:
        value = "SELECT value ->> 'order' FROM msg_jobs WHERE value ->> 'order' = o.id"
        for sql, expected in {
            "SELECT o.id FROM orders o LEFT JOIN msg_jobs j ON j.key = o.id WHERE j.id IS NULL": ORDERS[20:],
            MISSING: ORDERS[20:],
            MISSING.replace("1 FROM msg_jobs", "* FROM msg_messages"): ORDERS[20:],
            MISSING.replace("WHERE j.", "WHERE topic IN ('a', 'bill') AND value LIKE '%order%' AND j."): ORDERS[20:],
            f"SELECT id FROM orders o WHERE EXISTS ({HAS_JOB})": ORDERS[:20],
            f"SELECT ({value}) FROM orders o": ORDERS[:20] + [None] * 4,
            f"SELECT ({value} ORDER BY seq DESC) FROM orders o": ORDERS[:20] + [None] * 4,
            "SELECT (SELECT count(*) FROM msg_jobs WHERE +key = '' || o.id) FROM orders o": [1] * 20 + [0] * 4,
        }.items():
            with self.subTest(sql), self.reads_at_most(2):
                self.assertEqual(self.node.column(sql), expected)

    @support.fresh_database
    def test_equalities_that_vary_are_looked_up_by_hash(self) -> None:
        self.node.rows("CREATE VIEW names AS SELECT id, '' || id AS key FROM orders")
        for term in "j.key = o.key", "j.key = o.id", "j.key = o.key AND j.seq > o.id - 1000":
            with self.subTest(term), self.reads_at_most(2):
                sql = f"SELECT o.id FROM names o LEFT JOIN msg_jobs j ON {term} WHERE j.id IS NULL"
                self.assertEqual(self.node.column(sql), ORDERS[20:])

    @support.fresh_database
    def test_many_indexed_lookups_end_in_one_scan(self) -> None:
        keys = json.dumps([str(n) for n in range(1, 10 * JOBS)])
        sql = "SELECT count(j.id) FROM json_each(?) o LEFT JOIN msg_jobs j ON j.topic = 'bill' AND j.key = o.value"
        with self.reads_at_most(260, rows=2 * JOBS):
            self.assertEqual(self.node.one(sql, keys), JOBS)

    @support.fresh_database
    @support.mongodb_only("It counts commands.")
    def test_a_join_by_id_takes_one_command_for_each_row_until_one_scan_is_cheaper(self) -> None:
        ids = self.node.column("SELECT id FROM msg_jobs")
        sql = "SELECT count(j.state) FROM json_each(?) o LEFT JOIN msg_jobs j ON j.id = o.value"
        for wanted, most in (ids[:20], 20), (ids * 5, 20 + 260):
            self.admin.run(self.database, {"profile": 2})
            self.assertEqual(self.node.one(sql, json.dumps(wanted)), len(wanted))
            self.admin.run(self.database, {"profile": 0})
            commands = [json.dumps(read["command"]) for read in self.admin.find(self.database, "system.profile", {})]
            self.assertIn(sum(any(id in command for id in ids) for command in commands), range(20, most + 1))

    @support.fresh_database
    @support.stores_differ
    def test_a_lookup_by_key_examines_only_its_job(self) -> None:
        self.node.rows("DELETE FROM msg_jobs WHERE topic = 'bill' AND key = '15'")  # This also prepares statements.
        steps: list[None] = []
        self.node.con.set_progress_handler(lambda: steps.append(None), 10)
        if support.MONGODB:
            self.admin.run(self.database, {"profile": 2})
        self.node.rows("DELETE FROM msg_jobs WHERE topic = 'bill' AND key = '150'")
        self.assertEqual(self.node.one("SELECT changes()"), 1)
        if support.MONGODB:
            self.admin.run(self.database, {"profile": 0})
            reads = self.admin.find(self.database, "system.profile", {"ns": f"{self.database}.msg"})
            self.assertIn(sum(read.get("docsExamined", 0) for read in reads), range(1, 10))
        else:
            self.assertLess(len(steps), JOBS)

    @support.local_only("The index is part of the file.")
    def test_a_file_without_the_index_of_the_keys_gets_it_from_msg_create_tables(self) -> None:
        lookup = "SELECT key FROM msg_jobs WHERE topic = 'bill' AND key IN ('15', '150') ORDER BY seq"
        self.node.rows("DROP INDEX msg_store_message_key")
        self.assertEqual(self.node.column(lookup), ["15", "150"])
        self.node.one("SELECT msg_create_tables()")
        self.assertEqual(self.node.one("SELECT count(*) FROM sqlite_schema WHERE name = 'msg_store_message_key'"), 1)
        self.assertEqual(self.node.column(lookup), ["15", "150"])

    @support.fresh_database
    def test_scans_that_stop_early_leave_the_rest_unread(self) -> None:
        with self.reads_at_most(2, rows=2 * 101):  # This is the size of MongoDB's first batch.
            self.assertEqual(self.node.column(f"{MISSING} AND id < 100"), [])

    @support.fresh_database
    def test_each_scan_of_a_statement_keeps_its_own_rows(self) -> None:
        sql = f"{MISSING} AND NOT EXISTS ({HAS_JOB} - 15)"
        with self.reads_at_most(4):
            self.assertEqual(self.node.column(sql), ORDERS[21:])

    def test_a_changed_filter_gets_other_rows(self) -> None:
        ids = [self.node.enqueue(n, n, part_of=n, priority=ord(n)) for n in "ab"]
        seqs = [self.node.one("SELECT seq FROM msg_jobs WHERE id = ?", id) for id in ids]
        self.node.claim("a", support.HOUR_MS)
        for term, (a, b) in {
            "topic = p.value": "ab",
            "part_of = p.value": "ab",
            "j.value LIKE p.value": "ab",
            "priority = p.value": b"ab",
            "j.id = p.value": ids,
            "j.id BETWEEN p.value AND p.value": ids,
            "seq = p.value": seqs,
            "state = p.value AND topic IN ('a', 'b')": ("claimed", "ready"),
        }.items():
            with self.subTest(term):
                sql = f"SELECT (SELECT group_concat(j.value) FROM msg_jobs j WHERE {term}) FROM json_each(?) p"
                self.assertEqual(
                    self.node.column(sql, json.dumps([a, a, None, a, b, b, b, a])), ["a", "a", None, *"abbba"]
                )

    def test_a_scan_sees_what_its_statement_has_sent(self) -> None:
        absent = f"NOT EXISTS ({HAS_JOB.replace('o.id', 'min(o.id, 315)')})"
        send = "msg_enqueue('bill', json_object('order', 315))"
        self.node.rows("CREATE TABLE log(id)")
        self.node.rows(
            "CREATE TEMP TRIGGER bill AFTER UPDATE ON orders WHEN new.note BEGIN"
            " INSERT INTO msg_jobs(topic, value) VALUES ('bill', json_object('order', 315)); END"
        )
        for sql in (
            f"SELECT {send} FROM orders o WHERE {absent}",
            f"INSERT INTO log SELECT {send} FROM orders o WHERE {absent}",
            f"UPDATE orders AS o SET note = {absent}",
        ):
            for begins in False, True:
                with self.subTest(sql, begins=begins):
                    self.node.rows("BEGIN" if begins else "SELECT 1")
                    self.node.rows(sql)
                    self.node.rows("COMMIT" if begins else "SELECT 1")
                    self.node.rows("DELETE FROM msg_jobs WHERE key IS NULL")
                    self.assertEqual(self.node.one("SELECT changes()"), 1)

    def test_a_scan_sees_what_its_statement_has_cancelled_or_claimed(self) -> None:
        first = "SELECT id FROM msg_jobs WHERE state = 'ready' AND o.id + priority > 0 ORDER BY seq"
        self.assertEqual(self.node.column(f"SELECT msg_cancel(({first})) FROM orders o LIMIT 5"), [1] * 5)
        rows = self.node.rows(f"SELECT ({first}), msg_claim('bill') ->> 'id' FROM orders o LIMIT 5")
        self.assertEqual([seen for seen, _ in rows], [claimed for _, claimed in rows])

    def test_an_open_statement_sees_the_writes_of_its_connection(self) -> None:
        rows = self.node.con.execute(f"SELECT EXISTS ({HAS_JOB}) FROM orders o")
        self.assertEqual(rows.fetchmany(5), [(1,)] * 5)
        self.node.rows("DELETE FROM msg_jobs WHERE key = '15' OR key = '300'")
        self.node.rows(ENQUEUE, "[360]")
        self.assertEqual([row[0] for row in rows], [1] * 14 + [0] * 4 + [1])

    @support.fresh_database
    def test_edits_use_the_kept_rows(self) -> None:
        with self.reads_at_most(2):
            self.node.rows(f"DELETE FROM orders AS o WHERE NOT EXISTS ({HAS_JOB})")
        self.assertEqual(self.node.column("SELECT id FROM orders"), ORDERS[:20])
        joined = "SELECT j.rowid FROM orders o CROSS JOIN msg_jobs j ON j.value ->> 'order' = o.id"
        self.node.rows(f"UPDATE msg_jobs SET priority = 1 WHERE rowid IN ({joined})")
        self.assertEqual(self.node.column("SELECT key + 0 FROM msg_jobs WHERE priority = 1 ORDER BY 1"), ORDERS[:20])

    def test_the_next_run_sees_the_jobs_of_another_connection(self) -> None:
        self.assertEqual(self.node.column(MISSING), ORDERS[20:])
        self.db("you").enqueue("bill", '{"order": 315}')
        self.assertEqual(self.node.column(MISSING), ORDERS[21:])

    @support.mongodb_only("A local statement shares the snapshot of one that is open.")
    def test_a_second_statement_reads_for_itself(self) -> None:
        first = self.node.con.execute(MISSING)
        self.assertEqual(first.fetchone(), (315,))
        self.db("you").enqueue("bill", '{"order": 360}')
        self.assertEqual(self.node.column(MISSING), ORDERS[20:23])
        self.assertEqual(first.fetchall(), [(330,), (345,), (360,)])

    @support.mongodb_only("Only a server ends idle cursors.")
    def test_a_slow_reader_outlives_the_cursor_on_the_server(self) -> None:
        rows = self.node.con.execute(f"SELECT EXISTS ({HAS_JOB}) FROM orders o")
        self.assertEqual(rows.fetchmany(3), [(1,)] * 3)
        idle = [{"$currentOp": {"idleCursors": True}}, {"$match": {"type": "idleCursor", "ns": f"{self.database}.msg"}}]
        found = self.admin.run("admin", {"aggregate": 1, "pipeline": idle, "cursor": {}})["cursor"]["firstBatch"]
        ids = [{"$numberLong": str(entry["cursor"]["cursorId"])} for entry in found]
        self.assertTrue(self.admin.run(self.database, {"killCursors": "msg", "cursors": ids})["cursorsKilled"])
        clock.skip(600_000)
        self.assertEqual([row[0] for row in rows], [1] * 17 + [0] * 4)

    def test_a_child_cannot_go_on_with_the_kept_rows(self) -> None:
        rows = self.node.con.execute(f"SELECT EXISTS ({HAS_JOB}) FROM orders o")
        self.assertEqual(rows.fetchmany(3), [(1,)] * 3)
        self.assertIn("fork", self.in_child(rows.fetchall))
        self.assertEqual([row[0] for row in rows], [1] * 17 + [0] * 4)


if __name__ == "__main__":
    support.main()
