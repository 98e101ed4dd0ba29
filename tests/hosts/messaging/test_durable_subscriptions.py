"""A subscription turns each matching broadcast into one ordinary job."""

import json
import sqlite3
import time

import support
from support import HOUR_MS, Background, clock, until


class SubscriptionCase(support.Case):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE done(id, topic, value)")
        self.n = self.db()

    def subscribe(self, name="billing", topic="order.*", ttl=None, db=None):
        (db or self.n).rows("INSERT INTO msg_subscriptions VALUES (?, ?, ?)", name, topic, ttl)

    def jobs(self, columns="topic, value"):
        return self.n.rows(f"SELECT {columns} FROM msg_jobs ORDER BY topic, value")

    def listed(self):
        return self.n.rows("SELECT * FROM msg_subscriptions ORDER BY 1, 2")


class Table(SubscriptionCase):
    def test_a_row_is_identified_by_name_and_topic(self):
        self.subscribe(ttl="1h")
        self.subscribe(topic="[ab] [cd]")
        self.assertFails("'billing [order.*]' exists already", self.subscribe, kind=sqlite3.IntegrityError)
        self.n.rows("INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.*')")
        self.assertEqual(self.listed(), [("billing", "[ab] [cd]", None), ("billing", "order.*", HOUR_MS)])
        self.n.rows("UPDATE msg_subscriptions SET name = 'x y' WHERE topic = 'order.*'")
        self.n.rows("DELETE FROM msg_subscriptions WHERE name = 'billing'")
        self.assertEqual(self.listed(), [("x y", "order.*", HOUR_MS)])
        self.n.rows("UPDATE msg_subscriptions SET ttl_ms = d.ms FROM (SELECT 5 AS ms) AS d")
        self.assertEqual(self.listed(), [("x y", "order.*", 5)])
        self.n.rows("REPLACE INTO msg_subscriptions(name, topic) VALUES ('x y', 'order.*')")
        self.assertEqual(self.listed(), [("x y", "order.*", None)])

    def test_bad_rows_are_refused(self):
        for text, *row in [
            ("column name", None, "t"),
            ("column name", "a*", "t"),
            ("column name", "n" * 256, "t"),
            ("column topic", "n", None),
            ("column topic", "n", "["),
            ("column topic", "n", "/(/"),
            ("internal topic", "n", "morphium.status_info"),
            ("column ttl_ms", "n", "t", 0),
            ("column ttl_ms", "n", "t", "soon"),
        ]:
            self.assertIn("INVALID", self.assertFails(text, self.subscribe, *row))
        self.assertEqual(self.listed(), [])

    def test_the_longest_names(self):
        size = 100 if support.LAYOUT == "multi" else 255
        name, topic = "n" * size, "t" * size
        self.subscribe(name, "*" * 512)
        self.assertFails("exists already", self.subscribe, name, "*" * 512)
        event = self.n.send(topic)
        self.assertEqual(self.n.rows("SELECT event_id, event_topic FROM msg_claim(?)", name), [(event, topic)])

    def test_a_table_of_the_user_keeps_its_name(self):
        self.plain().executescript("CREATE TABLE msg_subscriptions(a, b); INSERT INTO msg_subscriptions VALUES (1, 2)")
        self.n = self.db()
        self.n.send("t")
        self.assertEqual(self.listed(), [(1, 2)])

    def test_subscriptions_follow_the_transaction(self):
        self.subscribe("audit")
        self.n.con.executescript("""
            BEGIN;
            SAVEPOINT s;
            INSERT INTO msg_subscriptions(name, topic) VALUES ('undone', '*');
            SELECT msg_send('order.placed', 1);
            ROLLBACK TO s;
            SELECT msg_send('other', 2);
            INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.*');
            SELECT msg_send('order.placed', 3);
            COMMIT;
            BEGIN; SELECT msg_send('order.placed', 4); ROLLBACK;""")
        self.assertEqual(self.jobs(), [("audit", 3), ("billing", 3)])

    @support.stores_differ
    def test_a_running_publisher_learns_of_changes(self):
        publisher = self.worker()

        def publish(value):
            time.sleep(1.01 if support.MONGODB else 0)
            publisher.rows("BEGIN IMMEDIATE")
            publisher.rows("SELECT msg_send('order.placed', ?)", value)
            publisher.rows("COMMIT")

        publish(0)
        self.subscribe()
        publish(1)
        self.n.rows("UPDATE msg_subscriptions SET name = 'shipping'")
        publish(2)
        self.assertEqual(self.jobs(), [("billing", 1), ("shipping", 2)])


class Jobs(SubscriptionCase):
    def test_each_name_gets_one_job_and_listeners_get_the_broadcast(self):
        listener = self.db()
        listener.one("SELECT msg_listen('order.placed')")
        for row in ("billing", "order.*"), ("billing", "/placed/"), ("billing 2", "order.placed"), ("mail", "user.*"):
            self.subscribe(*row)
        self.n.send("order.placed", 1)
        self.assertEqual(self.jobs(), [("billing", 1), ("billing 2", 1)])
        self.assertEqual(listener.values("order.placed", 20000), [1])

    def test_the_job_has_the_fields_of_its_event(self):
        self.subscribe()
        fields = "SELECT value, msg, map, additional, priority, sender, deliver_at FROM "
        for value in 7, 2.5, "text", b"\x00\xff", None:
            self.n.rows("BEGIN")
            self.n.rows("INSERT INTO done(id) VALUES (1)")
            event = self.n.send("order.placed", value, msg="m", map={"a": 1}, additional=[2], priority=3)
            self.n.rows("COMMIT")
            self.assertEqual(self.n.rows(fields + "msg_jobs"), self.n.rows(fields + "msg_messages WHERE id = ?", event))
            self.assertEqual(self.jobs("event_id, event_topic"), [(event, "order.placed")])
            job = self.n.claim("billing")
            self.assertEqual((job["key"], job["event_id"]), (f"{event} order.placed", event))
            self.assertNotEqual(job["id"], event)
            self.assertEqual(self.n.one("SELECT msg_ack(?)", json.dumps([job])), 1)

    def test_a_waiting_worker_gets_the_event_and_other_jobs_have_none(self):
        self.subscribe()
        sql = "SELECT msg_work('billing', 'INSERT INTO done VALUES (:event_id, :event_topic, :value)', '{\"max\":2}')"
        working = Background(self.db().one, sql)
        event = self.n.send("order.was placed", 1)
        self.n.enqueue("billing", 2, key="not an event")
        self.assertEqual(working.result(support.WAKE_S), 2)
        self.assertCountEqual(self.n.rows("SELECT * FROM done"), [(event, "order.was placed", 1), (None, None, 2)])

    def test_a_condition_on_the_event_leases_only_what_it_selects(self):
        self.subscribe()
        ids = [self.n.send(topic, topic) for topic in ("order.a", "order.b", "order.c")]
        for count in 1, 9:  # A job that SQLite drops after its lease would use up the count of 1.
            claim = f"SELECT value, id FROM msg_claim('billing', {count})"
            self.assertEqual(self.n.column(f"{claim} WHERE event_id = ?", ids[2]), ["order.c"])
            self.assertEqual(self.n.column(f"{claim} WHERE event_topic GLOB '*b'"), ["order.b"])
            self.assertEqual(self.n.column("SELECT state FROM msg_jobs WHERE event_topic = 'order.a'"), ["ready"])
            self.n.rows("DELETE FROM msg_locks")
        self.assertFails("read only", self.n.rows, "INSERT INTO msg_jobs(topic, event_id) VALUES ('t', 'x')")
        self.assertFails("cannot be changed", self.n.rows, "UPDATE msg_jobs SET event_topic = 'x'")

    def test_only_new_broadcasts_of_the_application_make_jobs(self):
        self.subscribe(topic="*")
        request = self.n.enqueue("job", 1)
        self.n.one("SELECT msg_reply(?, 2)", request)
        self.n.send("direct", 3, recipient="someone")
        self.n.rows("INSERT INTO msg_messages(topic, in_answer_to) VALUES ('answer', ?)", request)
        self.n.rows("INSERT INTO msg_messages(topic, timestamp) VALUES ('moved', ?)", clock.now_ms())
        for topic in "morphium.status_info", "cacheSyncType", "cacheSyncRecord", "kombu.bindings":
            self.n.send(topic)
        self.assertIsNone(self.n.one("SELECT msg_request('request', 4, 0)"))
        self.assertEqual([job["value"] for job in self.n.claims("billing")], [4])

    def test_a_broadcast_that_is_not_added_makes_no_job(self):
        self.subscribe()
        event = self.n.send("order.placed", 1, key="k")
        self.n.send("order.placed", 2, key="k")
        self.assertFails("EXISTS", lambda: self.n.send("order.placed", 3, id=event))
        self.assertEqual(self.jobs(), [("billing", 1)])

    def test_the_key_has_no_window(self):
        self.subscribe()
        event = self.n.send("order.placed", 1)
        self.n.enqueue("billing", 2, key=f"{event} order.placed")
        self.n.rows("DELETE FROM msg_messages WHERE id = ?", event)
        self.n.send("order.placed", 3, id=event)
        self.assertEqual(self.jobs("value"), [(1,), (2,), (3,)])

    def test_jobs_outlast_their_event_and_their_subscription(self):
        self.subscribe()
        for value in 1, 2:
            self.n.send("order.placed", value, delay_ms=HOUR_MS, key="k", on_duplicate="replace")
        self.n.rows("UPDATE msg_messages SET state = 'ready' WHERE topic = 'order.placed'")
        self.assertEqual(self.n.claims("billing"), [])
        self.n.rows("DELETE FROM msg_messages WHERE topic = 'order.placed'")
        self.n.rows("DELETE FROM msg_subscriptions")
        self.n.send("order.placed", 3)
        clock.advance(100 * HOUR_MS)
        self.assertEqual([job["value"] for job in self.n.claims("billing")], [1, 2])

    def test_the_longest_matching_lifetime_applies(self):
        for row in ("a", "order.*", "1h"), ("a", "*", "2h"), ("a", "x"), ("b", "*", "1h"), ("b", "order.*"):
            self.subscribe(*row)
        self.n.send("order.placed", 1, delay_ms=HOUR_MS)
        self.assertEqual(self.jobs("topic, delete_at - deliver_at"), [("a", 2 * HOUR_MS), ("b", None)])

    def test_a_full_subscription_neither_blocks_nor_drops(self):
        for on_full in "drop_oldest", "reject":
            self.subscribe(on_full)
            self.n.rows("INSERT INTO msg_policies(topic, high_water, on_full) VALUES (?, 1, ?)", on_full, on_full)
        for value in range(3):
            self.n.send("order.placed", value)
        self.assertEqual(self.jobs("value"), 2 * [(0,), (1,), (2,)])

    def test_concurrent_dispatch(self):
        self.subscribe()
        publisher, listener = self.db(None, {"dispatch": "concurrent"}), self.db()
        listener.one("SELECT msg_listen('order.*')")
        for value in range(20):
            publisher.send("order.placed", value, delete_after_processing=value % 2 == 0)
            self.assertEqual(listener.wait("order.*", 20000)["value"], value)
        publisher.one("SELECT msg_flush()")
        self.assertEqual([job["value"] for job in self.n.claims("billing")], list(range(20)))

    @support.local_only("It refuses a job with a trigger.")
    def test_a_send_whose_job_fails_leaves_nothing_in_the_transaction(self):
        self.subscribe("a")
        self.subscribe("b")
        self.n.con.executescript("""
            CREATE TRIGGER refuse BEFORE INSERT ON msg_store_message WHEN new.topic = 'b'
            BEGIN SELECT raise(ABORT, 'no room'); END;
            BEGIN IMMEDIATE;""")
        self.assertFails("no room", self.n.send, "order.placed")
        self.assertFails("no room", self.n.rows, "INSERT INTO msg_messages(topic) VALUES ('order.placed')")
        self.n.rows("COMMIT")
        self.assertEqual(self.n.rows("SELECT topic FROM msg_messages"), [])


class Operating(SubscriptionCase):
    def unserved(self):
        return self.n.column("SELECT value FROM msg_doctor WHERE item = 'unserved subscription' AND advice IS NOT NULL")

    def test_the_doctor_reports_a_subscription_without_a_worker(self):
        for row in ("billing", "order.*"), ("billing", "refund"), ("shipping", "order.*"):
            self.subscribe(*row)
        self.assertEqual(self.unserved(), ["billing", "shipping"])
        worker = self.worker()
        worker.rows("SELECT id FROM msg_claim('bill*') WHERE renew = 1")
        self.assertEqual(self.unserved(), ["shipping"])
        worker.close()
        self.n.send("order.placed")
        self.n.claim("shipping")
        until(lambda: self.unserved() == ["billing"])

    def test_the_registry_counts_a_subscription_as_a_listener(self):
        self.subscribe()
        settings = {"registry_enabled": True, "registry_check_topics": "throw", "registry_update_interval_s": 1}
        publisher = self.db(None, settings)
        publisher.send("order.placed", 1)
        self.assertFails("nobody alive listens", publisher.send, "other")
        self.assertEqual(self.jobs(), [("billing", 1)])

    def test_the_jobs_count_as_sent(self):
        self.subscribe()
        self.n.one("SELECT msg_sample()")
        self.n.send("order.placed")
        self.n.one("SELECT msg_sample()")
        self.assertRegex(self.n.one("SELECT msg_metrics()"), r'sent_total\{.*topic="billing"\} 1\n')


if __name__ == "__main__":
    support.main()
