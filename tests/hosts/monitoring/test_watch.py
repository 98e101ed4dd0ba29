"""msg_watch shows a queue's traffic, takes no part in it, and holds no lock while it waits."""

import json
import sqlite3
import threading

import support
from support import HOUR_MS, Background, Case, clock, main, until, woken

WAIT = f"SELECT value FROM msg_watch('*', {HOUR_MS})"


class Watch(Case):
    def watcher(self, **how):
        watcher = self.db("watcher", {"read_only": True}, **how)
        self.assertEqual(watcher.rows("SELECT * FROM msg_watch('*', 0)"), [])
        return watcher

    def test_a_sent_row_has_the_content(self):
        shop, watcher = self.db("shop"), self.watcher()
        id = shop.send("print", b"\0", recipient="printer", msg="text", map={"a": 1}, ttl_ms=HOUR_MS)
        [row] = watcher.dicts(f"SELECT * FROM msg_watch('*', {HOUR_MS})")
        self.assertEqual(row.pop("at"), shop.one("SELECT timestamp FROM msg_messages"))
        self.assertEqual((json.loads(row.pop("map")), json.loads(row.pop("recipients"))), ({"a": 1}, ["printer"]))
        self.assertEqual(row, {"event": "sent", "id": id, "topic": "print", "kind": "direct", "actor": "shop",
                               "value": b"\0", "msg": "text", "in_answer_to": None})  # fmt: skip
        self.assertEqual(self.db("printer").values("print"), [b"\0"])
        self.assertNotIn("watcher", shop.column("SELECT node FROM msg_participants"))

    def test_a_job_is_followed_to_its_end(self):
        shop = self.db("shop")
        shop.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1h')")
        id = shop.enqueue("a", 1)
        watcher, rows = self.watcher(), []
        shop.rows("SELECT msg_release(id) FROM msg_claim('a')")
        shop.rows("SELECT msg_ack(id) FROM msg_claim('a')")
        until(lambda: rows.extend(watcher.rows("SELECT event, id FROM msg_watch('*', 100)")) or ("done", id) in rows)
        self.assertEqual(rows[-2:], [("claimed", id), ("done", id)])
        self.assertLessEqual({event for event, _ in rows}, {"claimed", "released", "done"})

    def test_a_wait_keeps_nobody_from_committing(self):
        shop = self.db("shop")
        shop.rows("CREATE TABLE orders(item)")
        shop.send("t", 0)
        for mode in "delete", "wal":
            shop.rows(f"PRAGMA journal_mode = {mode}")
            watcher = self.watcher()
            for statement in "SELECT 1", "BEGIN":
                with self.subTest(mode=mode, statement=statement):
                    watcher.rows(statement)
                    waiting = watcher.running(WAIT)
                    shop.rows("INSERT INTO orders VALUES ('tea')")
                    until(lambda: shop.one("PRAGMA wal_checkpoint(TRUNCATE)") == 0)
                    shop.send("t", 1)
                    self.assertEqual(woken(waiting.result), [(1,)])
            watcher.close()

    def test_an_interrupt_ends_the_wait_but_not_the_watch(self):
        shop, watcher = self.db("shop"), self.watcher()
        waiting = watcher.running(WAIT)
        watcher.interrupt()
        self.assertFails("interrupted", waiting.result)
        shop.send("t", 1)
        self.assertEqual(watcher.rows(WAIT), [(1,)])

    @support.local_only("Only a file can be opened read-only.")
    def test_a_file_that_is_opened_read_only(self):
        shop = self.db("shop")
        shop.send("t", 0)
        watcher = self.watcher(path=f"file:{self.path}?mode=ro", uri=True)
        waiting = watcher.running(WAIT)
        shop.send("t", 1)
        self.assertEqual(waiting.result(), [(1,)])

    def test_a_wait_that_would_lock_the_file_is_refused(self):
        db = self.db()
        db.rows("CREATE TABLE orders(item)")
        db.rows("BEGIN")
        db.rows("PRAGMA query_only = 1")  # The extension can no longer create its table in temp.
        self.assertFails("cannot wait", db.rows, WAIT)

    def test_a_view_in_the_file_cannot_watch(self):
        db = self.db()
        db.rows("CREATE VIEW spy AS SELECT * FROM msg_watch('*', 0)")
        self.assertFails("unsafe use", db.rows, "SELECT * FROM spy")


class Span(Case):
    """The span of an hour ends only when a test skips that time."""

    def capture(self, watcher, shop, on_event):
        """Captures messages that count up from 1, each sent once the capture has seen its predecessor."""
        begun = threading.Event()

        def drive(value):
            if value > 0 or not begun.is_set():
                begun.set()
                pinging.result()
                on_event()
                if value < 3:
                    shop.send("t", value + 1)
                else:
                    clock.skip(HOUR_MS)
            return value

        watcher.con.create_function("drive", 1, drive)
        pinging = Background(until, lambda: shop.send("t", 0) and begun.wait(0.1))
        span = "SELECT drive(value) AS n FROM msg_watch('*') WHERE duration_ms = '1h'"
        watcher.rows(f"CREATE TEMP TABLE capture AS {span}")
        return watcher.column("SELECT n FROM capture WHERE n > 0")

    @support.stores_differ
    def test_a_capture_is_the_first_call_and_holds_no_lock(self):
        shop = self.db("shop")
        shop.rows("CREATE TABLE orders(item)")

        def write():
            shop.rows("INSERT INTO orders VALUES ('tea')")
            until(lambda: shop.one("PRAGMA wal_checkpoint(TRUNCATE)") == 0)

        for mode in "delete", "wal":
            with self.subTest(mode=mode):
                shop.rows(f"PRAGMA journal_mode = {mode}")
                write()
                watcher = self.db("watcher", {"read_only": True}, path=self.path)
                self.assertEqual(self.capture(watcher, shop, write), [1, 2, 3])
                watcher.close()

    @support.local_only("The default node of such a connection is local.")
    def test_a_read_only_file_without_an_open_node(self):
        shop = self.db("shop")
        shop.send("other")
        watcher = self.db(path=f"file:{self.path}?mode=ro", uri=True, load=False)
        watcher.con.enable_load_extension(True)
        watcher.con.load_extension(support.MSG_SO)
        self.assertEqual(self.capture(watcher, shop, lambda: None), [1, 2, 3])

    @support.local_only("Only the local store creates tables at its first message.")
    def test_the_first_message_of_a_file_may_come_during_a_capture(self):
        self.plain().executescript("PRAGMA journal_mode = wal; CREATE TABLE orders(item)")
        watcher, begun = self.db("watcher", {"read_only": True}), threading.Event()
        watcher.rows("SELECT * FROM msg_watch('*', 0)")

        def drive(value):
            if value < 3:
                self.db("shop").send("t", value + 1)
            else:
                clock.skip(HOUR_MS)
            return value

        watcher.con.create_function("drive", 1, drive)
        watcher.con.create_function("begin_span", 0, lambda: begun.set() or "1h")
        span = "SELECT drive(value) AS n FROM msg_watch('*') WHERE duration_ms = begin_span()"
        sending = Background(lambda: begun.wait() and self.db("shop").send("t", 1))
        watcher.rows(f"CREATE TEMP TABLE capture AS {span}")
        sending.result()
        self.assertEqual(watcher.column("SELECT n FROM capture"), [1, 2, 3])

    @support.local_only("Only the local store creates tables at its first message.")
    def test_the_first_message_of_a_file_may_come_just_before_a_capture(self):
        self.plain().executescript("PRAGMA journal_mode = wal; CREATE TABLE orders(item)")
        watcher = self.db("watcher", {"read_only": True})
        watcher.rows("SELECT * FROM msg_watch('*', 0)")
        self.db("shop").send("t", 1)
        watcher.rows("CREATE TEMP TABLE capture AS SELECT value FROM msg_watch('*') WHERE duration_ms = 0")
        self.assertEqual(watcher.column("SELECT value FROM capture"), [1])

    @support.local_only("Only the local store reads the file.")
    def test_a_capture_waits_for_a_locked_file_only_once(self):
        self.db("shop").send("t", 1)
        watcher, starts = self.db("watcher", {"read_only": True, "busy_timeout_ms": 10}), []
        watcher.rows("PRAGMA busy_timeout = 10")
        watcher.rows("SELECT * FROM msg_watch('*', 0)")
        watcher.con.create_function("begin_span", 0, lambda: starts.append(True) or 0)
        writer = self.plain()
        writer.execute("BEGIN EXCLUSIVE")
        capture = "CREATE TEMP TABLE capture AS SELECT value FROM msg_watch('*') WHERE duration_ms = begin_span()"
        self.assertFails("msg: BUSY", watcher.rows, capture)
        self.assertEqual(len(starts), 1)

    def test_an_interrupt_ends_the_span(self):
        self.db("shop").send("t")
        watcher = self.db("watcher", {"read_only": True})
        watcher.rows("SELECT * FROM msg_watch('other', 0)")
        waiting = watcher.running("SELECT count(*) FROM msg_watch('*') WHERE duration_ms = '1h'")
        watcher.interrupt()
        self.assertFails("interrupted", waiting.result)

    @support.local_only("Only a file has all events ready at once.")
    def test_a_span_has_no_limit_of_rows(self):
        db = self.db()
        db.rows("SELECT * FROM msg_watch('*', 0)")
        db.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', key FROM json_each(?)", str([0] * 2500))
        with clock.paused():
            values = db.column("SELECT value FROM msg_watch('*') WHERE duration_ms = 0")
        self.assertEqual(values, list(range(2500)))

    @support.local_only("Only a file has all events ready at once.")
    def test_a_reader_that_is_too_slow_gets_a_gap(self):
        db = self.db()
        db.rows("SELECT * FROM msg_watch('*', 0)")
        db.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', key FROM json_each(?)", str([0] * 3500))
        db.con.create_function("dawdle", 1, lambda value: clock.skip(60_000) if value == 0 else None)
        rows = db.rows("SELECT event, value, dawdle(value) FROM msg_watch('*') WHERE duration_ms = 0")
        self.assertEqual(rows[-1][:2], ("missed", "the span ended before the watch had read all of its events"))

    def test_since_tells_when_the_wait_or_the_claim_began(self):
        shop = self.db("shop")
        shop.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '9h')")
        shop.enqueue("t", delay_ms="1h")
        due = shop.one("SELECT deliver_at FROM msg_jobs")
        clock.advance(2 * HOUR_MS)
        shop.rows("SELECT * FROM msg_watch('*', 0)")
        shop.rows("SELECT msg_ack(?)", until(lambda: shop.claim("t"))["id"])
        rows = []
        until(lambda: rows.extend(shop.rows("SELECT event, since, at FROM msg_watch('*', 100)")) or len(rows) == 2)
        self.assertEqual([row[:2] for row in rows], [("claimed", due), ("done", rows[0][2])])


@support.local_only("The plan of a join does not depend on the store.")
class Joins(Case):
    def events(self, sql):
        db = self.db()
        db.con.executescript("""CREATE TEMP TABLE t(name); INSERT INTO t VALUES ('c'), ('a'), ('b');
            CREATE TEMP TABLE few AS SELECT * FROM t; ANALYZE temp.few; SELECT * FROM msg_watch('*', 0);
            SELECT msg_send('a', 1), msg_send('b', 2), msg_send('x', 3)""")
        try:
            return sorted(db.column(sql))
        except sqlite3.Error as error:
            return str(error)

    def test_each_event_comes_once(self):
        counter = "(WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 14) SELECT i FROM n)"
        for other in "t", "few", counter, "json_each('[1,2,3]')":
            for tables in f"{other}, msg_watch('*', 0) AS w", f"msg_watch('*', 0) AS w, {other}":
                self.assertEqual(self.events(f"SELECT w.value FROM {tables}"), [1, 2, 3], tables)
        self.assertEqual(self.events("SELECT value FROM t, msg_watch('*') WHERE duration_ms = 1"), [1, 2, 3])

    def test_a_join_on_a_column_loses_no_event(self):
        for table in "t", "few":
            for on in "topic = name", "topic GLOB name":
                sql = f"SELECT value FROM {table} JOIN msg_watch('*', 0) ON {on}"
                self.assertEqual(self.events(sql), [1, 2], sql)

    def test_a_join_that_could_lose_an_event_is_refused_and_its_other_spelling_works(self):
        for join in "t JOIN {} ON msg_topic_matches(name, topic)", "t LEFT JOIN {} ON topic = name":
            self.assertIn("CROSS JOIN", self.events("SELECT value FROM " + join.format("msg_watch('*', 0)")), join)
        sql = "SELECT value FROM msg_watch('*', 0) CROSS JOIN t ON msg_topic_matches(name, topic)"
        self.assertEqual(self.events(sql), [1, 2])


if __name__ == "__main__":
    main()
