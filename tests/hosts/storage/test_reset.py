"""What test tools do between two tests: reset counters, empty or drop tables, and fork."""

# test-labels: one-layout
import json

import support

COUNTER_RESETS = ("DELETE FROM sqlite_sequence", "UPDATE sqlite_sequence SET seq = 0")


def tables(db):
    return db.column("SELECT name FROM main.sqlite_schema WHERE type = 'table'")


def empty(db, names):
    db.con.executescript("BEGIN;" + "".join(f"DELETE FROM main.{name};" for name in names) + "COMMIT")


@support.local_only("MongoDB does not number messages in the file")
class Counters(support.Case):
    def setUp(self):
        super().setUp()
        self.sender, self.listener = self.db("sender"), self.db("listener")
        self.listener.one("SELECT msg_listen('news')")

    def send(self, values):
        for value in values:
            self.sender.send("news", value, ttl_ms=support.HOUR_MS)

    def test_broadcasts_are_not_taken_for_received(self):
        for reset in COUNTER_RESETS:
            self.send([1, 2, 3])
            self.assertEqual(self.listener.values("news"), [1, 2, 3], reset)
            self.sender.one("SELECT msg_purge('news')")
            self.sender.rows(reset)
            self.sender.enqueue("work", 0)  # A job is the first to get a new number.
            self.send([4, 5])
            self.assertEqual(self.listener.values("news"), [4, 5], reset)

    def test_a_listener_that_has_only_looked_misses_nothing(self):
        for reset in COUNTER_RESETS:
            for _ in range(3):
                self.sender.enqueue("work", 0)
            self.assertEqual(self.listener.values("news"), [])
            self.sender.one("SELECT msg_purge('*')")
            self.sender.rows(reset)
            self.send(range(5))
            self.assertEqual(self.listener.values("news"), list(range(5)), reset)

    def test_waiting_broadcasts_reach_only_those_who_listened_before(self):
        self.assertEqual(self.listener.values("news"), [])
        self.send([1, 2])
        self.sender.rows(COUNTER_RESETS[0])
        late = self.db("late", {"catch_up": False})
        late.one("SELECT msg_listen('news')")
        self.assertEqual(self.listener.values("news"), [1, 2])
        self.send([3])
        self.assertEqual(late.values("news"), [3])

    def test_a_delayed_broadcast_becomes_due(self):
        for reset in COUNTER_RESETS:
            self.sender.send("news", "later", delay_ms=support.HOUR_MS, ttl_ms=3 * support.HOUR_MS)
            self.send([1, 2])
            self.assertEqual(self.listener.values("news"), [1, 2], reset)
            self.sender.rows(reset)
            support.clock.advance(support.HOUR_MS)
            self.assertEqual(self.listener.values("news"), ["later"], reset)


@support.local_only("the messages are not in the file")
class EmptiedTables(support.Case):
    def fill(self, db):
        db.rows("INSERT OR REPLACE INTO msg_policies(topic, high_water) VALUES ('work', 3)")
        db.one("SELECT msg_sample()")
        db.one("SELECT msg_lock('lock', ?)", support.HOUR_MS)
        db.enqueue("work", "old", key="key")
        db.enqueue("work", "old")
        db.claim("work")
        db.send("news", "old")

    def resets(self, db):
        """Fills the store and clears it in each of the ways that tools have."""
        for select in (list, reversed, lambda names: sorted(set(names) - {"sqlite_sequence"})):
            self.fill(db)
            empty(db, select(tables(db)))
            yield
        self.fill(db)
        for name in sorted(set(tables(db)) - {"sqlite_sequence"}):
            db.rows(f"DROP TABLE main.{name}")
        yield

    def check_queue(self, db):
        self.assertEqual(db.rows("SELECT * FROM msg_messages"), [])
        db.enqueue("work", 1, key="key")
        db.enqueue("work", 2)
        self.assertEqual(db.rows("SELECT value, msg_ack(id) FROM msg_claim('work', 5)"), [(1, 1), (2, 1)])

    def test_a_new_connection_finds_an_empty_queue(self):
        for _ in self.resets(self.db()):
            self.check_queue(self.db())
            self.assertEqual(self.plain().execute("SELECT version FROM msg_store").fetchall(), [(1,)])

    def test_any_table_may_be_emptied_first(self):
        db = self.db()
        self.fill(db)
        names = tables(db)
        for first in names:
            empty(db, [first, *names])
            self.check_queue(db)
            self.fill(db)

    def test_an_open_connection_goes_on(self):
        db = self.db()
        for _ in self.resets(db):
            self.check_queue(db)

    def test_a_read_only_connection_finds_an_empty_queue(self):
        for _ in self.resets(self.db()):
            reader = self.db(path=f"file:{self.path}?mode=ro", uri=True)
            self.assertEqual(reader.rows("SELECT * FROM msg_topics"), [])

    def test_the_next_await_subscribes_again(self):
        sender, listener = self.db("sender"), self.db("listener")
        self.assertEqual(listener.values("news"), [])
        for _ in self.resets(sender):
            self.assertEqual(listener.values("news"), [])
            sender.send("news", "new")
            self.assertEqual(listener.values("news"), ["new"])
            self.assertIn("listener", sender.column("SELECT node FROM msg_participants"))


@support.mongodb_only("only MongoDB has an outbox")
class EmptiedOutbox(support.Case):
    def test_rows_with_reused_numbers_are_delivered(self):
        db = self.db()
        db.rows("CREATE TABLE orders(id INTEGER PRIMARY KEY AUTOINCREMENT)")
        for value in range(4):
            sender = db if value < 3 else self.db()
            sender.rows("BEGIN")
            sender.rows("INSERT INTO orders DEFAULT VALUES")
            sender.enqueue("work", value)
            sender.rows("COMMIT")
            self.assertEqual(sender.one("SELECT msg_flush(?)", support.PATIENCE_S * 1000), 0)
            self.assertIn("msg_store_outbox", tables(db))
            empty(db, tables(db))
        self.assertEqual([job["value"] for job in db.claims("work")], [0, 1, 2, 3])


class ForkedMemory(support.Case):
    @support.local_only("a node on MongoDB belongs to the parent")
    def test_the_child_goes_on_with_its_copy(self):
        for path in (":memory:", "file:forked?mode=memory&cache=shared", "file:/forked?vfs=memdb"):
            db = self.db("a", {"queue": "orders"}, path=path, uri=True)
            db.enqueue("work", "before")

            def child(db=db):
                db.enqueue("work", "child")
                jobs = db.rows("SELECT value, sender, msg_ack(id) FROM msg_claim('work', 5)")
                result = jobs, db.one("SELECT msg_config('queue')"), db.one("SELECT msg_close()")
                db.close()
                return result

            expected = [("before", "a", 1), ("child", "a", 1)], "orders", 1
            self.assertEqual(self.in_child(child), f"fine: {expected}", path)
            self.assertEqual([job["value"] for job in db.claims("work")], ["before"])

    @support.stores_differ
    def test_the_child_may_open_a_node(self):
        db = self.db("parent", path=":memory:")
        topic = support.database_of(self.path)
        self.assertIsNone(db.claim(topic))

        def child():
            if support.MONGODB:
                self.assertFails("msg: FORKED", db.enqueue, topic, 0)
            db.one("SELECT msg_open(?, ?)", support.target_of(self.path), json.dumps({"sender_id": "child"}))
            db.con.executescript(f"BEGIN; SELECT msg_enqueue('{topic}', 1); COMMIT")
            jobs = db.rows("SELECT value, sender FROM msg_claim(?, 5)", topic)
            db.close()
            return jobs

        self.assertEqual(self.in_child(child), "fine: [(1, 'child')]")

    def test_an_attached_file_is_still_refused(self):
        db = self.db("a", path=":memory:")
        db.rows("ATTACH ? AS file", self.path)
        self.assertRegex(self.in_child(db.open), "^msg: FORKED: ")


if __name__ == "__main__":
    support.main()
