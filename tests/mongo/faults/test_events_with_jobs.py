"""Merged batches and grouped events reach the server in one transaction with their jobs."""

import json

from harness import OwnServer, clock, costly, home, main, support

TOPIC = "order.placed"
PATIENT = {"write_timeout_ms": 60000}
SEND = """WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT ?)
          SELECT msg_send(?, printf('%.*c', ?, 'x'), ?) FROM n"""


@support.fresh_database
class PublishCase(OwnServer):
    def setUp(self):
        super().setUp()
        self.commands = self.link().commands
        self.n = self.db(None, PATIENT)
        self.n.con.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders(id)")

    def subscribe(self, count):
        self.names = [f"service{i}" for i in range(count)]
        sql = "INSERT INTO msg_subscriptions(name, topic) SELECT value, 'order.*' FROM json_each(?)"
        self.n.rows(sql, json.dumps(self.names))
        self.commands.clear()

    def send(self, db, count, size, **options):
        return [row[0] for row in db.rows(SEND, count, TOPIC, size, json.dumps({"ttl_ms": "1h", **options}))]

    def commit(self, db, count, size, **options):
        db.rows("BEGIN")
        db.rows("INSERT INTO orders VALUES (1)")
        events = self.send(db, count, size, **options)
        db.rows("COMMIT")
        return events

    def commit_during_outage(self, count, size, **options):
        """Leaves one batch for each event in the outbox of a process that has ended."""
        publisher = self.worker(None, {"offline": True}, self.path + ".offline")
        self.stall("find")
        events = [self.send(publisher, 1, size, **options)[0] for _ in range(count)]
        publisher.kill()
        self.fail_point("off")
        return events

    def deliver(self):
        successor = self.worker(None, {"offline": True, **PATIENT}, self.path + ".offline")
        successor.start("SELECT msg_flush('2m')")
        self.assertEqual(successor.result(120), [[0]])

    def assert_each_has(self, events):
        jobs = self.n.rows("SELECT topic, event_id FROM msg_jobs")
        self.assertCountEqual(jobs, [(name, event) for name in self.names for event in events])


class MergedBatches(PublishCase):
    def assert_published(self, events, transactions):
        """A copy would flag the events with an update."""
        names = [command.name for command in self.commands if b"fanout" in command.body]
        self.assertNotIn("update", names)
        self.assertEqual([command.name for command in self.commands].count("commitTransaction"), transactions)
        self.assert_each_has(events)

    @costly
    def test_the_relay_splits_a_backlog(self):
        self.subscribe(80)
        events = self.commit_during_outage(62, 2000)  # A new relay merges up to 64 batches.
        self.deliver()
        self.assert_published(events, 2)

    def test_the_relay_splits_a_backlog_of_one_group(self):
        self.subscribe(20)
        events = self.commit_during_outage(10, 100000, group="a")
        self.deliver()
        self.assert_published(events, 2)
        for event in events:
            [(id, got)] = self.n.rows("SELECT id, event_id FROM msg_claim('service0', 10, '1h')")
            self.assertEqual(got, event)
            self.n.rows("SELECT msg_ack(?)", id)

    def test_the_relay_splits_what_exceeds_the_cache_of_the_server(self):
        self.subscribe(2)
        events = self.commit_during_outage(4, 10)
        namespace = f"{self.database}.{home('service0')}"
        self.fail_point({"times": 1}, failCommands=["insert"], errorCode=388, namespace=namespace)
        self.deliver()
        self.assert_published(events, 2)

    def test_the_dispatch_writer_splits_its_buffer(self):
        self.subscribe(20)
        publisher = self.db(None, {"dispatch": "concurrent", "dispatch_delay_ms": 1000, **PATIENT})
        with clock.paused():
            events = [self.send(publisher, 1, 100000)[0] for _ in range(10)]
        self.assertEqual(publisher.one("SELECT msg_flush('2m')"), 0)
        self.assert_published(events, 2)


class GroupedEvents(PublishCase):
    def assert_nothing_is_stored(self):
        for table in "msg_messages", "msg_pending", "orders":
            self.assertEqual(self.n.one(f"SELECT count(*) FROM {table}"), 0, table)

    def refuse_jobs(self, validator):
        self.admin.run(self.database, {"collMod": home("service0"), "validator": validator})

    def test_jobs_that_exceed_a_transaction_fail_the_send_or_the_commit(self):
        self.subscribe(20)
        for publish, count, size in (self.send, 1, 1 << 20), (self.commit, 10, 100000):
            error = self.assertFails("TOOBIG", lambda p=publish, c=count, s=size: p(self.n, c, s, group="a"))
            self.assertRegex(error, "16 MB.*'order.placed' has a group.*fewer or smaller events")
            self.assert_nothing_is_stored()

    def test_large_events_without_a_group_do_not_count(self):
        self.subscribe(20)
        self.n.rows("BEGIN")
        events = self.send(self.n, 1, 1 << 20) + self.send(self.n, 2, 10, group="a")
        self.n.rows("COMMIT")
        self.assert_each_has(events)
        self.assertEqual(self.n.one("SELECT count(*) FROM msg_jobs WHERE state = 'blocked'"), 20)

    def test_a_refused_job_fails_the_send(self):
        self.subscribe(2)
        self.refuse_jobs({"topic": {"$ne": "service0"}})
        error = self.assertFails("validation", lambda: self.send(self.n, 1, 10, group="a"))
        self.assertIn("'order.placed' has a group", error)
        self.refuse_jobs({})
        self.fail_point({"times": 1}, failCommands=["insert"], errorCode=13)
        self.assertFails("AUTH", lambda: self.send(self.n, 1, 10, group="a"))
        self.assert_nothing_is_stored()

    def test_the_outbox_keeps_an_event_whose_job_is_refused(self):
        self.subscribe(2)
        self.refuse_jobs({"topic": {"$ne": "service0"}})
        events = self.commit(self.n, 2, 10, group="a")
        self.assertEqual(self.n.one("SELECT msg_flush('15s')"), 2)
        pending = self.n.rows("SELECT id, state, last_error LIKE '%has a group%' FROM msg_pending")
        self.assertEqual(pending, [(event, "refused", 1) for event in events])
        self.assertEqual(self.n.rows("SELECT * FROM msg_messages"), [])
        self.refuse_jobs({})
        self.assertEqual(self.n.one("SELECT msg_flush('15s')"), 0)
        self.assert_each_has(events)

    def test_the_outbox_keeps_an_offline_event_that_is_too_large(self):
        self.subscribe(20)
        publisher = self.db(None, {"offline": True, **PATIENT})
        [large], small = self.send(publisher, 1, 1 << 20, group="a"), self.send(publisher, 1, 10, group="b")
        self.assertEqual(publisher.one("SELECT msg_flush('1m')"), 1)
        [(id, state, error)] = publisher.rows("SELECT id, state, last_error FROM msg_pending")
        self.assertEqual((id, state), (large, "refused"))
        self.assertRegex(error, "16 MB.*has a group.*msg_pending")
        self.assert_each_has(small)

    def test_only_the_delivery_confirms_that_an_event_has_no_subscription(self):
        with clock.paused():
            self.commit(self.n, 1, 1, group=7)
            self.assertEqual(self.n.one("SELECT msg_flush()"), 0)
            self.commands.clear()
            for _ in range(5):
                self.commit(self.n, 1, 1, group=7)
                self.assertEqual(self.n.one("SELECT msg_flush()"), 0)
            reads = [c for c in self.commands if c.name == "find" and b"subscription" in c.body]
        self.assertEqual(len(reads), 5)

    def test_the_first_subscription_of_another_process_gets_the_next_event(self):
        self.names, subscriber = ["service0"], self.worker()
        self.n.enqueue("service0")  # This creates the indexes before the clock stops.
        self.n.rows("DELETE FROM msg_jobs")
        with clock.paused():
            self.send(self.n, 1, 10, group="a")
            subscriber.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('service0', 'order.*')")
            events = self.send(self.n, 1, 10, group="a")
        self.assertIsNone(subscriber.one("SELECT msg_claim('idle')"))
        self.assert_each_has(events)


if __name__ == "__main__":
    main()
