"""Java's events get their jobs while no claim comes, and while another transaction holds some of them."""

import contextlib
import os
import sys
from pathlib import Path

from harness import HOUR_MS, LAYOUT, OwnServer, clock, costly, home, java_message, long, main, mongod, support, until

sys.path.insert(1, os.path.join(support.SOURCE, "tests", "support"))
import move  # noqa: E402

TOPIC, RECORDS = "order", "sq.records.msg"
SUBSCRIBE = "INSERT INTO msg_subscriptions(name, topic) VALUES (?, ?)"
FINDING = "SELECT item, advice NOT NULL, value FROM msg_doctor WHERE value LIKE '%without its jobs%'"


def copiers():
    """Returns the ids of this process's copying threads."""
    found = set()
    for task in Path("/proc/self/task").iterdir():
        with contextlib.suppress(OSError):
            if (task / "comm").read_text() == "msg-copier\n":
                found.add(task.name)
    return found


@support.fresh_database
class Base(OwnServer):
    def subscriber(self, **settings):
        db = self.db(None, settings)
        db.rows(SUBSCRIBE, "billing", TOPIC)
        self.assertIsNone(db.claim("idle"))
        return db

    def from_java(self, count=1, topic=TOPIC, collection=None, **fields):
        events = [java_message(topic, ttl_ms=HOUR_MS, **fields) for _ in range(count)]
        self.insert(*events, collection=collection or home(topic))
        return [event["_id"]["$oid"] for event in events]

    def copied(self, db, name="billing"):
        return db.column("SELECT event_id FROM msg_jobs WHERE topic = ?", name)

    def await_jobs(self, db, events, name="billing"):
        until(lambda: set(self.copied(db, name)) >= set(events), 50)
        self.assertCountEqual(self.copied(db, name), events)


class LongJobs(Base):
    def test_a_long_job_keeps_no_event_from_any_subscription(self):
        db = self.subscriber()
        db.send(TOPIC, "slow")
        job = db.claim("billing", HOUR_MS)
        self.await_jobs(db, [job["event_id"], *self.from_java(3)])
        self.worker().rows(SUBSCRIBE, "shipping", "parcel")
        self.await_jobs(db, self.from_java(topic="parcel"), "shipping")

    def test_a_job_of_the_first_subscription_starts_the_thread(self):
        db, other = self.db(), self.worker()
        with clock.paused():  # The claims do not read the subscriptions again.
            self.assertIsNone(db.claim("idle"))
            other.rows(SUBSCRIBE, "billing", TOPIC)
            first = other.one("SELECT msg_send(?, 1)", TOPIC)
            self.assertEqual(db.claim("billing", HOUR_MS)["event_id"], first)
        self.await_jobs(db, [first, *self.from_java()])

    def test_the_index_is_there_before_the_first_event(self):
        """A later build would wait for any open transaction, and block all writers meanwhile."""
        db = self.db(None, {"layout": "standard"})
        db.rows(SUBSCRIBE, "billing", "order.*")
        db.claim("idle")
        indexes = self.admin.run(self.database, {"listIndexes": "msg"})["cursor"]["firstBatch"]
        self.assertIn("sq_event", [index["name"] for index in indexes])

    def test_regular_claims_leave_the_thread_nothing_to_do(self):
        link = self.link()
        with clock.paused():
            db = self.subscriber()
            link.commands.clear()
            for _ in range(3):
                clock.shared.elapse(1000)
                db.claim("idle")
            searches = [c for c in link.commands if b"sq.fanout" in c.body]
            reads = [c for c in link.commands if c.collection == RECORDS and b"subscription" in c.body]
        self.assertEqual((len(searches), len(reads)), (3, 3))

    def test_only_a_claim_from_a_queue_with_subscriptions_starts_the_one_thread(self):
        before = copiers()
        self.db(None, {"queue": "plain"}).claim("idle")
        self.db(None, {"queue": "sent"}).rows(SUBSCRIBE, "billing", TOPIC)
        self.assertFails("READONLY", self.db(None, {"queue": "sent", "read_only": True}).claim, "idle")
        self.assertEqual(copiers() - before, set())
        db = self.subscriber()
        self.db().claim("idle")
        self.await_jobs(db, self.from_java())
        self.assertEqual(len(copiers() - before), 1)

    def test_the_thread_works_while_a_node_of_its_queue_may_write(self):
        with clock.paused():
            claimers = self.subscriber(), self.subscriber(queue="second", layout="standard")
            reader = self.db(None, {"read_only": True})
            sender = self.db(None, {"queue": "second", "layout": "standard"})
            for claimer in claimers:
                claimer.close()
        self.from_java()
        events = []
        for _ in range(2):
            events += self.from_java(collection="mmsg_second")
            self.await_jobs(sender, events)
        self.assertEqual(self.copied(reader), [])

    def test_the_thread_goes_on_after_a_failure(self):
        db = self.subscriber()
        self.stall("aggregate", namespace=f"{self.database}.{RECORDS}")()
        self.fail_point("off")
        self.await_jobs(db, self.from_java())

    def test_a_forked_child_has_its_own_thread(self):
        parent = self.subscriber()

        def work():
            child = self.subscriber(queue="second", layout="standard")
            self.await_jobs(child, self.from_java(collection="mmsg_second"))

        self.assertEqual(self.in_child(work), "fine: None")
        self.await_jobs(parent, self.from_java())

    def test_a_stuck_copy_holds_up_neither_a_claim_nor_the_close(self):
        db = self.subscriber(write_timeout_ms=HOUR_MS)
        held = self.hold("update", home(TOPIC))
        events = self.from_java()
        held.arrived()
        self.assertIsNone(db.claim("idle"))
        support.woken(db.close)
        held.release()
        successor = self.db()
        successor.claim("idle")
        self.await_jobs(successor, events)


class HeldEvents(Base):
    def setUp(self):
        super().setUp()
        self.n = self.db()
        self.n.rows(SUBSCRIBE, "billing", TOPIC)
        self.n.send(TOPIC, "first", ttl_ms=HOUR_MS)
        self.n.rows("DELETE FROM msg_messages WHERE topic IN (?, 'billing')", TOPIC)
        first = self.worker()
        first.rows("SELECT msg_claim('idle')")  # This makes the index, which an open transaction would delay.
        first.kill()

    @contextlib.contextmanager
    def holding(self, events):
        """Another client changes the events in a transaction. Its driver uses one session for all commands."""
        transaction = {"txnNumber": long(1), "autocommit": False}
        change = {"q": {"_id": {"$in": [{"$oid": id} for id in events]}}, "u": {"$set": {"msg": "held"}}, "multi": True}
        with mongod.Admin(mongod.shared_uri()) as other:
            command = {"update": home(TOPIC), "updates": [change], "startTransaction": True, **transaction}
            self.assertEqual(other.run(self.database, command)["n"], len(events))
            try:
                yield
            finally:
                other.run("admin", {"abortTransaction": 1, **transaction})

    def test_one_claim_copies_all_other_events_and_gets_its_job(self):
        job, events = self.n.enqueue("mail"), self.from_java(10)
        with self.holding([events[0], events[6]]):
            self.assertEqual(self.n.claim("mail")["id"], job)
            self.assertCountEqual(self.copied(self.n), set(events) - {events[0], events[6]})
        self.await_jobs(self.n, events)

    def test_a_held_event_costs_a_pass_two_attempts(self):
        with self.holding(self.from_java()), clock.paused(), self.profiling():
            self.n.claim("idle")
            self.assertEqual(len(self.profile({"command.startTransaction": True})), 2)

    @costly
    def test_events_behind_more_held_ones_than_a_pass_reads(self):
        held = self.from_java(1100, timestamp=long(clock.now_ms() - 1000))
        with self.holding(held):
            with clock.paused(), self.profiling():
                self.n.claim("idle")
                self.assertEqual(len(self.profile({"command.startTransaction": True})), 2)
            free = self.from_java(20)
            self.await_jobs(self.n, free)
        self.await_jobs(self.n, held + free)

    def test_events_between_held_ones(self):
        events = self.from_java(40)
        with self.holding(events[:2] + events[-1:]):
            self.n.claim("idle")
            self.await_jobs(self.n, events[2:-1])

    @costly
    def test_a_random_pass_reaches_events_that_both_ends_hide(self):
        """A pass gives up before it gets past 20 held events, whether it begins at the oldest or at the newest."""
        oldest, free, newest = (
            self.from_java(count, timestamp=long(clock.now_ms() - age_ms))
            for count, age_ms in ((20, 2 * HOUR_MS), (200, HOUR_MS), (20, 0))
        )

        def copies_some():
            clock.shared.elapse(1000)
            self.n.claim("idle")
            return self.copied(self.n)

        with self.holding(oldest + newest), clock.paused():
            self.assertLessEqual(set(until(copies_some)), set(free))
        self.await_jobs(self.n, oldest + free + newest)

    def test_the_doctor_of_another_process_warns_if_it_lasts(self):
        doctor = self.worker(None, {"read_only": True})
        [event] = self.from_java(timestamp=long(clock.now_ms() + 600000))
        text = f"the oldest event without its jobs is {event} on the topic 'order'"
        with self.holding([event]):
            self.n.claim("idle")
            self.assertEqual(doctor.rows(FINDING), [["events without jobs", 0, text]])
            clock.advance(605000)
            self.assertEqual(doctor.rows(FINDING), [["blocked copy of events", 1, text]])
        self.await_jobs(self.n, [event])
        self.assertEqual(doctor.rows(FINDING), [])

    @costly
    def test_the_move_leaves_an_event_that_the_doctor_does_not_warn_of_yet(self):
        old = move.Side(mongod.with_database(mongod.shared_uri(), self.database), {"layout": LAYOUT})
        new = move.Side("local", path=os.path.join(self.directory, "new.db"))
        mover = move.Mover(self.directory, old, new)
        events = self.from_java(timestamp=long(clock.now_ms() + 600000))
        with self.holding(events):
            self.assertEqual(mover.big_bang()["left"], 1)
        self.assertEqual(mover.big_bang()["left"], 0)
        sql = "SELECT event_id FROM msg_jobs WHERE node = 'new' AND topic = 'billing'"
        self.assertEqual(mover.run(sql + ";"), [{"event_id": events[0]}])


if __name__ == "__main__":
    main()
