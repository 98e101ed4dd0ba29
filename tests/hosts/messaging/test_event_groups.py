"""An event passes its group to the jobs of its subscriptions."""

import json
import sqlite3

import support
from support import HOUR_MS, clock


class EventGroups(support.Case):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders(id)")
        self.n = self.db()
        self.n.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('status', 'order.*'), ('mail', 'order.*')")

    def claim(self, name="status"):
        return dict(self.n.rows("SELECT value, id FROM msg_claim(?, 10, '9h')", name))

    def rounds(self, name="status"):
        """Handles all jobs of a subscription, and returns the values that each claim has got."""
        rounds = []
        while jobs := self.claim(name):
            rounds.append(sorted(jobs))
            self.n.rows("SELECT msg_ack(?)", json.dumps(list(jobs.values())))
        return rounds

    def publish(self, db):
        for topic, value in ("order.placed", "a1"), ("order.paid", "a2"), ("order.placed", "b1"):
            db.send(topic, value, group=value[0])

    def assert_in_order(self):
        first = self.claim()
        self.assertEqual(sorted(first), ["a1", "b1"])
        self.n.rows("SELECT msg_snooze(?, '1h')", first["a1"])
        self.assertEqual(self.claim(), {})
        self.assertEqual(self.rounds("mail"), [["a1", "b1"], ["a2"]])
        clock.advance(HOUR_MS + 60000)
        self.assertEqual(self.rounds(), [["a1"], ["a2"]])

    def test_sends_outside_a_transaction(self):
        self.publish(self.n)
        self.assert_in_order()

    def test_sends_in_a_transaction(self):
        self.n.con.executescript("BEGIN; INSERT INTO orders VALUES (1)")
        self.publish(self.n)
        self.n.rows("COMMIT")
        self.assertEqual(self.n.one("SELECT msg_flush('15s')"), 0)
        self.assert_in_order()

    def test_concurrent_dispatch_stores_them_at_once(self):
        self.publish(self.db(None, {"dispatch": "concurrent"}))
        self.assert_in_order()

    def test_inserted_rows(self):
        self.n.rows("""INSERT INTO msg_messages(topic, value, "group")
                       VALUES ('order.placed', 'a1', 'a'), ('order.paid', 'a2', 'a')""")
        self.n.rows("""INSERT INTO msg_messages(topic, value, options) VALUES ('order.paid', 'b1', '{"group":"b"}')""")
        self.assert_in_order()

    def test_only_the_jobs_store_the_group(self):
        self.n.rows("SELECT msg_listen('order.*')")
        self.db("publisher").send("order.paid", group=7, ttl_ms=HOUR_MS)
        stored = self.n.rows('SELECT topic, "group" FROM msg_messages ORDER BY 1')
        self.assertEqual(stored, [("mail", "7"), ("order.paid", None), ("status", "7")])
        self.assertNotIn("group", self.n.wait("order.*", 15000))

    def test_a_dead_letter_lets_the_next_event_run(self):
        self.publish(self.n)
        self.n.rows("SELECT msg_reject(?, 'bad')", self.claim()["a1"])
        self.assertEqual(self.rounds(), [["a2"]])

    def test_a_duplicate_adds_no_job_and_a_replacement_follows(self):
        for value, rule in (1, "ignore"), (2, "ignore"), (3, "replace"):
            self.n.send("order.paid", value, group="a", key="k", on_duplicate=rule)
        self.assertEqual(self.rounds(), [[1], [3]])

    def test_messages_that_make_no_jobs_refuse_a_group(self):
        for sql in [
            """SELECT msg_request('order.paid', 1, 0, '{"group":"a"}')""",
            """SELECT msg_send('order.paid', 1, '{"group":"a","recipient":"ann"}')""",
            """SELECT msg_send('order.paid', 1, '{"group":"a","in_answer_to":"aaaaaaaaaaaaaaaaaaaaaaaa"}')""",
            """SELECT msg_reply('aaaaaaaaaaaaaaaaaaaaaaaa', 1, '{"group":"a"}')""",
            """SELECT msg_send('kombu.bindings', 1, '{"group":"a"}')""",
            """INSERT INTO msg_messages(topic, recipient, options) VALUES ('order.paid', 'ann', '{"group":"a"}')""",
            """INSERT INTO msg_messages(topic, "group", timestamp) VALUES ('order.paid', 'a', 1800000000000)""",
        ]:
            self.assertIn("INVALID", self.assertFails("group", self.n.rows, sql), sql)
        self.assertEqual(self.n.rows("SELECT * FROM msg_messages"), [])

    @support.local_only("MongoDB has rights instead of an authorizer.")
    def test_an_authorizer_that_hides_the_subscriptions_refuses_a_group(self):
        publisher = self.db()
        publisher.send("other")
        publisher.con.set_authorizer(
            lambda _, table, *rest: sqlite3.SQLITE_DENY if table == "msg_store_record" else sqlite3.SQLITE_OK
        )
        self.assertFails("authorizer forbids", lambda: publisher.send("order.paid", group="a"))
        self.assertEqual(self.n.column("SELECT DISTINCT topic FROM msg_messages"), ["other"])


if __name__ == "__main__":
    support.main()
