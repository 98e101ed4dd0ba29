"""Events that reach MongoDB without their jobs still give each subscription exactly one."""
# test-labels: slow

import json
import time

from harness import HOUR_MS, LAYOUT, OwnServer, clock, golden, home, java_message, long, main, support, until
from intercept import intercepted
from stepped import SteppedWorker

TOPIC = "order.placed"
NUMBERS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT ?) "


@support.fresh_database
class EventCase(OwnServer):
    def setUp(self):
        super().setUp()
        self.n = self.db()
        self.subscribe("billing", "shipping")

    def subscribe(self, *names):
        sql = "INSERT INTO msg_subscriptions(name, topic) SELECT value, 'order.*' FROM json_each(?)"
        self.n.rows(sql, json.dumps(names))

    def from_java(self, *values, topic=TOPIC, **fields):
        events = [java_message(topic, **{"value": value, "ttl_ms": HOUR_MS, **fields}) for value in values]
        self.insert(*events, collection=home(topic))
        return [event["_id"]["$oid"] for event in events]

    def copy(self):
        """A change of the records makes the next claim copy at once."""
        self.n.rows("DELETE FROM msg_subscriptions WHERE name = 'none'")
        self.assertIsNone(self.n.claim("idle"))

    def unflagged(self):
        return self.find({"topic": TOPIC, "sq.fanout": None}, home(TOPIC), projection={"_id": 1})

    def copy_all(self):
        until(lambda: self.copy() or not self.unflagged())

    def jobs(self, name, column="value"):
        return self.n.column(f"SELECT {column} FROM msg_jobs WHERE topic = ? ORDER BY 1", name)

    def assert_each_has(self, values, column="value"):
        for name in self.n.column("SELECT name FROM msg_subscriptions"):
            self.assertEqual(self.jobs(name, column), sorted(values), name)


class Copying(EventCase):
    def test_a_waiting_claim_copies_a_document_of_morphium(self):
        fields = "value, msg, map, additional, priority, sender, deliver_at"
        waiting = self.db().running(f"SELECT event_id, {fields} FROM msg_claim('billing', 1, '1h', '15s')")
        self.insert({**golden("broadcast_new"), "topic": TOPIC}, collection=home(TOPIC))
        event = self.n.rows(f"SELECT id, {fields} FROM msg_messages WHERE topic = ?", TOPIC)
        self.assertEqual(waiting.result(support.WAKE_S), event)

    def test_only_broadcasts_are_copied(self):
        [event] = self.from_java("plain")
        self.from_java("old", exclusive=None, processed_by=None)
        self.from_java("direct", recipients=["someone"])
        self.from_java("answer", in_answer_to={"$oid": event})
        self.from_java("job", exclusive=True)
        self.from_java("unmatched", topic="other")
        self.insert(java_message(TOPIC, _id="not an id"), collection=home(TOPIC))
        self.copy()
        self.copy()
        self.assert_each_has(["plain", "old"])

    def test_a_topic_may_be_longer_than_ours(self):
        topic = "order." + "x" * (100 if LAYOUT == "multi" else 1000)
        self.from_java("long", topic=topic)
        self.copy()
        self.assertEqual(self.n.claim("billing")["event_topic"], topic)

    def test_an_expired_event_reaches_only_the_subscriptions_of_its_lifetime(self):
        self.from_java("late", delete_at=None)  # No sweep removes this document.
        clock.advance(2 * HOUR_MS)
        self.subscribe("new")
        self.copy()
        self.assertEqual((self.jobs("billing"), self.jobs("new")), (["late"], []))

    def test_json_that_cannot_be_written_makes_dead_letters(self):
        self.from_java("deep", additional=json.loads("[" * 85 + "]" * 85))
        self.copy()
        self.assert_each_has(["dead" + "[" * 85 + "]" * 85], "state || (additional ->> 0)")

    def test_rivals_copy_a_backlog_once(self):
        events = self.from_java(*range(2500))
        workers = [self.worker() for _ in range(3)]
        for worker in workers:
            worker.start("SELECT msg_claim('idle', 1, '1h', '1h')")

        def is_copied():
            for worker in workers:
                self.assertRaises(TimeoutError, worker.result, 0)  # Its claim is still waiting.
            return not self.unflagged()

        until(is_copied, 60)
        self.assert_each_has(events, "event_id")

    def test_a_slow_rival_does_not_fail_a_claim(self):
        job = self.n.enqueue("other")
        rival, loser = self.worker(None, {"write_timeout_ms": 60000}), self.worker()
        events = self.from_java(*range(50))
        held = self.hold("insert", home("billing"))
        rival.start("SELECT msg_claim('idle')")
        held.arrived()
        with clock.paused(), self.profiling():
            self.assertEqual(loser.rows("SELECT id FROM msg_claim('other')"), [[job]])
            loser.kill()  # Its thread would go on copying.
        held.release()
        rival.result()
        self.assert_each_has(events, "event_id")
        attempts = self.profile({"command.find": home(TOPIC), "command.startTransaction": True})
        self.assertEqual([attempt["nreturned"] for attempt in attempts], [50, 1])

    def test_a_locked_collection_does_not_fail_a_claim(self):
        self.enterContext(clock.paused())  # Only the claims copy.
        [event] = self.from_java("a", timestamp=long(clock.now_ms() + 600000))  # A slow test does not age it.
        lock_timeout = {"errorCode": 24, "namespace": f"{self.database}.{home('billing')}"}
        self.fail_point("alwaysOn", failCommands=["insert"], **lock_timeout)
        self.copy()
        self.assertEqual(len(self.unflagged()), 1)
        finding = "SELECT item FROM msg_doctor WHERE value LIKE '%without its jobs is ' || ? || '%'"
        self.assertEqual(self.n.column(finding, event), ["events without jobs"])
        clock.advance(605000)
        self.assertEqual(self.n.column(finding, event), ["blocked copy of events"])
        self.assertIsNone(self.db(None, {"queue": "other"}).one(finding, ""))
        self.fail_point("off")
        self.copy()
        self.assert_each_has(["a"])
        self.assertIsNone(self.n.one(finding, ""))

    def test_a_process_has_one_copier_however_slow_it_is(self):
        first, second = self.db(None, {"write_timeout_ms": 60000}), self.db()
        self.from_java("a")
        held = self.hold("insert", home("billing"))
        copier = first.running("SELECT value FROM msg_claim('billing', 1, '1h', '1m')")
        held.arrived()
        with self.profiling():
            self.assertIsNone(second.one("SELECT msg_claim('idle', 1, '1h', 2500)"))
        held.release()
        self.assertEqual(copier.result(), [("a",)])
        self.assertEqual(self.profile({"command.hint": "sq_event"}), [])

    def test_a_copy_that_makes_progress_outlasts_the_timeout(self):
        worker = SteppedWorker(self, None)
        self.from_java("a", "b")
        holds = [self.hold("update", home(TOPIC)), self.hold("insert", home("billing"))]
        self.assertEqual(worker.run_through(holds, "SELECT msg_claim('idle')"), [[None]])
        self.assert_each_has(["a", "b"])

    def test_an_event_that_a_rival_copies_between_the_read_and_the_flag(self):
        self.from_java("raced")
        rival, raced = self.worker(), []

        def race():
            if not raced:
                raced.append(rival.rows("SELECT msg_claim('idle')"))

        with intercepted(self, "update", home(TOPIC), race):
            loser = self.worker()
        loser.rows("SELECT msg_claim('idle')")
        self.assertTrue(raced)
        self.assert_each_has(["raced"])

    def has_orphan(self):
        """Tells whether a transaction has lost its connection, and has been idle for long enough to be ended."""
        pipeline = [{"$currentOp": {"idleConnections": True, "idleSessions": True}}]
        reply = self.admin.run("admin", {"aggregate": 1, "pipeline": pipeline, "cursor": {"batchSize": 10000}})
        running = reply["cursor"]["firstBatch"]
        connections = {op.get("connectionId") for op in running if op["type"] != "idleSession"}
        return any(
            op["connectionId"] not in connections and op["transaction"]["timeInactiveMicros"] >= 200000
            for op in running
            if op["type"] == "idleSession"
        )

    def test_a_killed_copier_holds_up_its_events_for_two_passes(self):
        self.enterContext(clock.paused())  # Only the claims copy, and only their passes end transactions.
        worker = self.worker()
        self.from_java("a", "b")
        before = self.entered()
        self.fail_point("alwaysOn", failCommands=["commitTransaction"], closeConnection=True)
        worker.start("SELECT msg_claim('idle')")
        until(lambda: self.entered() > before)
        worker.kill()
        self.fail_point("off")
        until(self.has_orphan)
        # The first pass takes the transaction for a live rival's. The second skips the same event, and ends it.
        for is_open in True, False:
            self.copy()
            self.assertEqual((self.jobs("billing"), self.has_orphan()), ([], is_open))
        self.copy()
        self.assert_each_has(["a", "b"])

    def test_the_search_reads_no_other_document_and_restores_its_index(self):
        self.enterContext(clock.paused())  # Only the claims copy.
        for topic, recipient in (TOPIC, None), (TOPIC, "someone"), ("other", None):
            sql = NUMBERS + "INSERT INTO msg_messages(topic, recipient, ttl_ms) SELECT ?, ?, '1h' FROM n"
            self.n.rows(sql, 200, topic, recipient)
        self.copy()
        self.admin.run(self.database, {"dropIndexes": home(TOPIC), "index": "sq_event"})
        self.from_java("unindexed")
        self.copy()
        self.assertIn("unindexed", self.jobs("billing"))
        with self.profiling():
            self.copy()
        [search] = self.profile({"command.hint": "sq_event"})
        self.assertEqual(search["docsExamined"], 0)
        self.assertLess(search["keysExamined"], 20)

    def test_a_delayed_event_without_its_jobs_is_copied_when_it_is_due(self):
        """Version 0.5.0 stored such events."""
        subscriptions = self.n.rows("SELECT name, topic FROM msg_subscriptions")
        self.n.rows("DELETE FROM msg_subscriptions")
        self.n.send(TOPIC, 1, ttl_ms=HOUR_MS, delay_ms=500)
        update = {"q": {"topic": TOPIC}, "u": {"$unset": {"sq.fanout": ""}}}
        self.admin.run(self.database, {"update": home(TOPIC), "updates": [update]})
        self.subscribe(*(name for name, _ in subscriptions))
        self.n.send(TOPIC, 2, ttl_ms=HOUR_MS, delay_ms=500)
        time.sleep(0.6)
        until(lambda: self.copy() or len(self.find({"sq.fanout": True, "recipients": None}, home(TOPIC))) == 2)
        self.assert_each_has([1, 2])


class Publishing(EventCase):
    def publish_to_ten(self, count, size):
        self.subscribe(*(f"service{i}" for i in range(8)))
        publisher = self.db(None, {"write_timeout_ms": 60000})
        publisher.con.executescript("BEGIN; CREATE TABLE orders(id)")
        sql = NUMBERS + "SELECT msg_send(?, printf('%.*c', ?, 'x'), '{\"ttl_ms\":\"1h\"}') FROM n"
        events = publisher.column(sql, count, TOPIC, size)
        publisher.rows("COMMIT")
        self.assertEqual(publisher.one("SELECT msg_flush('2m')"), 0)
        self.assert_each_has(events, "event_id")  # No process has claimed yet.
        self.copy_all()
        self.assert_each_has(events, "event_id")

    def test_the_largest_batch_that_is_stored_with_its_jobs(self):
        self.publish_to_ten(1000, 10)

    def test_a_batch_whose_jobs_exceed_a_transaction(self):
        self.publish_to_ten(1000, 4000)

    def test_an_event_whose_jobs_exceed_a_transaction(self):
        self.publish_to_ten(1, 6 << 20)

    def test_an_offline_publisher_serves_the_subscriptions_at_its_delivery(self):
        publisher = self.worker(None, {"offline": True}, path=self.path + ".offline")
        stalled = self.stall("commitTransaction")
        event = publisher.one("SELECT msg_send(?, 1)", TOPIC)
        stalled()
        self.assertEqual(publisher.rows("SELECT id FROM msg_pending"), [[event]])
        publisher.kill()
        self.fail_point("off")
        self.subscribe("later")
        successor = self.worker(None, {"offline": True}, path=self.path + ".offline")
        self.assertEqual(successor.one("SELECT msg_flush('15s')"), 0)
        self.assert_each_has([event], "event_id")

    def test_a_commit_whose_reply_is_lost_makes_its_jobs_once(self):
        def through_the_outbox():
            self.n.con.executescript(f"BEGIN; CREATE TABLE orders(id); SELECT msg_send('{TOPIC}', 2); COMMIT")

        self.n.send(TOPIC, 0)
        for publish in lambda: self.n.send(TOPIC, 1), through_the_outbox, lambda: self.from_java(3):
            before = self.entered()
            lost = {"code": 91, "errmsg": "lost"}
            self.fail_point({"times": 2}, failCommands=["commitTransaction"], writeConcernError=lost)
            publish()
            self.assertEqual(self.n.one("SELECT msg_flush('15s')"), 0)
            self.copy_all()
            self.assertGreater(self.entered(), before)
        self.assert_each_has([0, 1, 2, 3])

    def test_a_refusal_for_size_or_rights_stores_the_event_alone(self):
        self.n.send(TOPIC, 0)
        for code in 388, 13:
            self.fail_point({"times": 1}, failCommands=["insert"], errorCode=code)
            self.n.send(TOPIC, code)
        self.assert_each_has([0, 388])
        self.copy()
        self.assert_each_has([0, 388, 13])

    def test_a_refused_job_holds_up_no_other_and_is_made_later(self):
        validator = {"$nor": [{"topic": "billing", "value": "bad"}]}
        self.admin.run(self.database, {"collMod": home("billing"), "validator": validator})
        publisher = "INSERT INTO msg_messages(topic, value, ttl_ms) SELECT ?, value, '1h' FROM json_each(?)"
        self.n.rows(publisher, TOPIC, '["a", "bad", "c"]')
        self.assertEqual((self.jobs("billing"), self.jobs("shipping")), (["a", "c"], ["a", "bad", "c"]))
        finding = self.n.one("SELECT value FROM msg_doctor WHERE item = 'last refused job of a subscription'")
        self.assertRegex(finding, "'billing'.*validation")
        self.admin.run(self.database, {"collMod": home("billing"), "validator": {}})
        self.copy_all()
        self.assert_each_has(["a", "bad", "c"])

    def test_only_a_broadcast_without_jobs_is_taken_back(self):
        publisher = self.db(None, {"outbox": False}, timeout=0)
        publisher.con.executescript("CREATE TABLE orders(id); BEGIN; INSERT INTO orders VALUES (1)")
        publisher.rows("INSERT INTO msg_messages(topic, value) VALUES (?, 'stays'), ('other', 'goes')", TOPIC)
        sql = "INSERT INTO msg_messages(topic, value, timestamp) VALUES (?, 'moved', ?)"
        publisher.rows(sql, TOPIC, clock.now_ms())
        self.plain().executescript("BEGIN; SELECT * FROM orders")
        self.assertFails("locked", publisher.rows, "COMMIT")
        publisher.rows("ROLLBACK")
        self.assertEqual(self.n.column("SELECT value FROM msg_messages WHERE NOT exclusive"), ["stays"])
        self.assert_each_has(["stays"])

    def test_the_layout_multi_refuses_names(self):
        settings = {"layout": "multi", "queue": "q"}
        first, second = self.db(None, settings), self.worker(None, settings)
        sql = "INSERT INTO msg_subscriptions(name, topic) VALUES (?, '*')"
        first.enqueue("c-d")
        first.rows(sql, "a-b")
        for name in "ab", "cd", "n" * 255, "a$":
            self.assertFails("INVALID: subscription", second.rows, sql, name)
        self.assertEqual(first.column("SELECT name FROM msg_subscriptions"), ["a-b"])


if __name__ == "__main__":
    main()
