"""A file that knows its queue takes orders without the server, and its process delivers them afterwards."""

import json
import os
import sqlite3
import threading
from contextlib import closing

from harness import LAYOUT, Background, Between, Case, clock, main, support, until

# A call that waited for its own timeout would hang the test.
PATIENT = {"write_timeout_ms": 3_600_000}


class Link(Between):
    """While `is_up` is clear, the server is silent."""

    def __init__(self, host):
        super().__init__(host)
        self.is_up = threading.Event()
        self.is_up.set()

    def observe(self, source, piece):
        self.is_up.wait()


def order(db, value, **options):
    db.rows("BEGIN IMMEDIATE")
    db.rows("INSERT INTO orders VALUES (?)", value)
    job = db.one("SELECT msg_enqueue('t', ?, ?)", value, json.dumps(options))
    db.rows("COMMIT")
    return job


class OrdersCase(Case):
    def setUp(self):
        super().setUp()
        with closing(sqlite3.connect(self.path)) as plain:
            plain.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders(value)")
        self.server = self.link(Link)
        self.addCleanup(self.server.is_up.set)
        os.environ["MSG_TARGET"] = support.target_of(self.path)

    def request(self, value, **options):
        """Places an order on a new connection, which opens its queue under the write lock."""
        with closing(support.Db(self.path, load=False)) as db:
            db.con.enable_load_extension(True)
            db.con.load_extension(support.MSG_SO)
            return order(db, value, **options)

    def reader(self):
        """Returns a node of another process and file."""
        return self.worker(path=os.path.join(self.directory, "other.db"))

    def stored(self):
        with closing(self.reader()) as reader:
            return [value for (value,) in reader.rows("SELECT value FROM msg_jobs ORDER BY value")]


class Outage(OrdersCase):
    def test_a_new_process_opens_and_takes_orders(self):
        self.db().close()
        self.server.is_up.clear()
        shop = self.worker(None, PATIENT)
        for value, options in enumerate(({}, {"key": "k"}, {"group": "g"}, {"part_of": "s"})):
            order(shop, value, **options)
        self.assertEqual(shop.one("SELECT count(*) FROM msg_pending"), 4)
        self.server.is_up.set()
        until(lambda: self.stored() == [0, 1, 2, 3])

    def test_a_running_process_gives_up_its_questions(self):
        db = self.db(None, PATIENT)
        db.rows("INSERT INTO msg_policies(topic, high_water) VALUES ('t', 5)")
        order(db, 0)
        db.rows("SELECT msg_flush()")
        self.server.is_up.clear()
        Background(lambda: [order(db, value, key=f"k{value}") for value in range(1, 40)]).result()
        self.server.is_up.set()
        until(lambda: len(self.stored()) == 40)

    @support.costly
    def test_what_needs_the_server_still_fails(self):
        self.db().close()
        self.server.is_up.clear()
        shop = self.worker()
        order(shop, 1)
        for sql in "SELECT * FROM msg_topics", "SELECT msg_enqueue('t', 2)":
            self.assertFails("UNAVAILABLE", shop.rows, sql)
        shop.rows("BEGIN IMMEDIATE")
        shop.rows("SELECT msg_enqueue('t', 3)")
        self.assertFails("UNAVAILABLE", shop.rows, "COMMIT")

    @support.costly
    def test_a_file_that_does_not_know_the_queue_does_not_open(self):
        self.db(None, {"queue": "other"}).close()
        self.server.is_up.clear()
        self.assertFails("UNAVAILABLE", self.worker)

    @support.fresh_database
    def test_a_refusal_after_the_outage_fails_the_next_send(self):
        self.db().close()
        self.server.is_up.clear()
        shop = self.worker(None, {"layout": "auto"})
        other = "dual" if LAYOUT == "multi" else "multi"
        self.admin.update(self.database, "msg_keys", {"_id": "queue"}, {"$set": {"layout": other}})
        self.server.is_up.set()

        def refusal():
            try:
                shop.rows("SELECT msg_ping()")
                order(shop, 1)
            except sqlite3.Error as error:
                return "UNAVAILABLE" not in str(error) and str(error)
            self.fail("The order was taken.")

        self.assertIn(f"has the layout '{other}'", until(refusal))

    def test_the_process_delivers_without_a_connection_and_may_fork(self):
        self.request(0)
        self.server.is_up.clear()
        for value in 1, 2, 3:
            self.request(value)
        self.assertEqual(self.in_child(lambda: len(self.request(4))), "fine: 24")
        self.server.is_up.set()
        until(lambda: self.stored()[:4] == [0, 1, 2, 3])

    def test_a_process_also_delivers_what_an_earlier_one_has_left(self):
        self.db().close()
        self.server.is_up.clear()
        earlier = self.worker()
        order(earlier, 1)
        earlier.kill()
        self.db().close()
        self.server.is_up.set()
        until(lambda: self.stored() == [1])


class Healthy(OrdersCase):
    def test_a_slow_server_gives_exact_answers(self):
        first = order(self.db(), 1, key="k")
        self.dbs[0].rows("SELECT msg_flush()")
        self.server.delay_s = 0.3  # The new process needs well over a second for all its round trips.
        shop = self.worker(None, PATIENT)
        self.assertEqual(order(shop, 2, key="k"), first)

    def test_a_later_connection_asks_nothing_under_the_write_lock(self):
        self.request(0)
        with closing(support.Db(self.path, load=False)) as db:
            db.con.enable_load_extension(True)
            db.con.load_extension(support.MSG_SO)
            clock.skip(2000)
            self.server.commands.clear()
            order(db, 1)
            self.assertEqual([each for each in self.server.commands if each.collection == "msg_participants"], [])
            stats = dict(db.rows("SELECT name, value FROM msg_stats"))
        self.assertEqual((stats["sent"], stats["policy_reads"]), (1, 0))

    def test_a_thread_refreshes_the_policies_of_an_idle_sender(self):
        db = self.db()
        order(db, 0)
        reader = self.reader()
        reader.rows("INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('t', 1, 'reject')")
        reader.close()
        self.server.commands.clear()
        until(lambda: sum(b"policy/" in each.body for each in self.server.commands) > 1)
        self.assertFails("FULL", order, db, 1)
        self.assertEqual(db.one("SELECT value FROM msg_stats WHERE name = 'policy_reads'"), 1)


if __name__ == "__main__":
    main()
