"""Moving to, from and within MongoDB by sql/migrate_*.sql: nothing lost, nothing twice."""
# test-labels: slow
import os
import sys
import unittest

from harness import Background, OwnServer, java_message, main, mongod, support, until

sys.path.insert(1, os.path.join(support.SOURCE, "tests", "support"))
import move  # noqa: E402

AFTER_CLAIMS = "DROP TABLE IF EXISTS temp.migrate_with_steps;"
# A job that the copier made later would count as left. These claims let it make all of them before the script lists them.
AWAIT_JOBS = """CREATE TEMP TABLE awaited AS WITH RECURSIVE c(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM c WHERE
  CASE WHEN n < 100 AND (SELECT count(*) FROM msg_jobs WHERE topic = 'billing' AND n NOT NULL) < {}
  THEN msg_claim('migrate.probe', 1, 1000, 500) IS NULL END) SELECT n FROM c;
"""


class Base(OwnServer):
    """On a server that gives up the transaction of a dead mover soon, not after a minute."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        with mongod.Admin(cls.cluster.uri()) as admin:
            admin.run("admin", {"setParameter": 1, "transactionLifetimeLimitSeconds": 3})

    def database_side(self, options=None, suffix=""):
        return move.Side(mongod.with_database(mongod.shared_uri(), self.database + suffix), options)

    def file_side(self):
        return move.Side("local", path=os.path.join(self.directory, "file.db"))

    def elsewhere(self, options):
        self.addCleanup(self.admin.run, self.database + "_to", {"dropDatabase": 1})
        return self.database_side(options, "_to")


class LocalToMongodb(move.Moves, Base):
    def setUp(self):
        super().setUp()
        self.old, self.new = self.file_side(), self.database_side()


class MongodbToLocal(move.Moves, Base):
    def setUp(self):
        super().setUp()
        self.old, self.new = self.database_side(), self.file_side()

    def slow_backlog_of_java_events(self):
        """Stores events for three copying transactions, of which the first two outlast one claim of the script."""
        self.side("old", "shop").rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.*')")
        events = [java_message("order.placed", ttl_ms=600000) for _ in range(2001)]
        self.insert(*events)
        self.fail_point({"times": 2}, failCommands=["commitTransaction"], blockConnection=True, blockTimeMS=1100)
        return [event["_id"]["$oid"] for event in events]

    def assert_one_job_for_each(self, events):
        claimed = self.side("new", "till").column("SELECT event_id FROM msg_claim('billing', ?)", len(events) + 1)
        self.assertCountEqual(claimed, events)

    def test_java_events_that_no_worker_has_copied_get_their_jobs(self):
        events = self.slow_backlog_of_java_events()
        self.assertEqual(self.mover().big_bang()["left"], 0)
        self.assert_one_job_for_each(events)

    def test_events_stay_until_all_their_jobs_are_made(self):
        events = self.slow_backlog_of_java_events()
        with open(move.BIG_BANG, encoding="utf-8") as script:
            with_one_claim = script.read().replace("claims < 30", "claims < 1")
        awaiting = with_one_claim.replace(AFTER_CLAIMS, AWAIT_JOBS.format(len(events)) + AFTER_CLAIMS)
        self.assertEqual(self.mover().run(awaiting)[-1]["left"], len(events))
        self.assertEqual(self.mover().big_bang()["left"], 0)
        self.assert_one_job_for_each(events)

    def test_an_event_that_comes_during_the_run_stays_until_it_has_its_job(self):
        self.side("old", "shop").rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.*')")
        event = java_message("order.placed", ttl_ms=600000)
        reached, published = (os.path.join(self.directory, name) for name in ("reached", "published"))
        waiter = os.path.join(self.directory, "wait.sh")
        with open(waiter, "w", encoding="utf-8") as file:
            file.write(f"touch {reached}; until [ -e {published} ]; do sleep 0.05; done")
        pause = f".system timeout 20 sh {waiter}\n"
        with open(move.BIG_BANG, encoding="utf-8") as script:
            paused = script.read().replace(AFTER_CLAIMS, pause + AWAIT_JOBS.format(1) + AFTER_CLAIMS)
        running = Background(self.mover().run, paused)
        until(lambda: os.path.exists(reached))
        self.insert(event)
        open(published, "w").close()
        self.assertEqual(running.result()[-1]["left"], 1)
        self.assertEqual(self.mover().big_bang()["left"], 0)
        self.assert_one_job_for_each([event["_id"]["$oid"]])

    def test_an_event_stays_while_its_job_is_refused_or_not_due(self):
        old = self.side("old", "shop")
        old.rows("SELECT msg_send('order.later', 1, json_object('delay_ms', '1h'))")
        old.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.*')")
        for topic in "order.copied", "other":
            old.rows("SELECT msg_send(?, 1, json_object('delay_ms', '1h'))", topic)
        refused = java_message("order.placed", ttl_ms=600000)
        self.insert(refused)
        validator = {"topic": {"$ne": "billing"}}
        self.admin.run(self.database, {"collMod": "msg", "validator": validator, "validationLevel": "moderate"})
        left = "SELECT topic FROM msg_messages WHERE topic NOT LIKE 'morphium.%' AND state <> 'expired'"
        self.mover().big_bang()
        self.assertCountEqual(old.column(left), ["order.later", "order.copied", "order.placed"])
        self.admin.run(self.database, {"collMod": "msg", "validator": {}})
        self.mover().big_bang()
        self.assertIn("order.later", old.column(left))
        self.assert_one_job_for_each([refused["_id"]["$oid"]])


class StandardToMulti(move.Moves, Base):
    """In one database."""

    def setUp(self):
        super().setUp()
        self.old, self.new = (self.database_side({"layout": layout, "implementation_check": "warn"})
                              for layout in ("standard", "multi"))

    def test_one_transaction_sends_to_both(self):
        db = move.Traffic(self, self.old, self.new).open("new", "multi")
        db.one("SELECT msg_open(?, ?)", self.old.target,
               '{"sender_id": "standard", "layout": "standard", "implementation_check": "warn"}')
        db.rows("BEGIN")
        for node in ("multi", "standard"):
            db.enqueue("work", node, node=node)
        db.rows("COMMIT")
        for node in ("multi", "standard"):
            self.assertEqual(db.column("SELECT value FROM msg_messages WHERE node = ?", node), [node])

    def test_a_program_with_default_settings_finds_the_moved_jobs(self):
        sender = self.db()
        sender.enqueue("work", 1)
        sender.close()
        self.assertEqual(self.mover().big_bang()["moved"], 1)
        self.assertEqual(self.worker().rows("SELECT value, msg_config('layout') FROM msg_claim('work')"), [[1, "multi"]])


class StandardToDual(move.Moves, Base):
    """In another database: in one, both have the same messages."""

    def setUp(self):
        super().setUp()
        self.old, self.new = self.database_side(), self.elsewhere({"layout": "dual"})


class SameMessages(Base):
    def setUp(self):
        super().setUp()
        how = {"layout": "dual", "implementation_check": "ignore"}
        self.old, self.new = self.database_side({**how, "layout": "standard"}), self.database_side(how)

    def test_nothing_moves(self):
        db = move.Traffic(self, self.old, self.new).open("old", "shop")
        for n in range(3):
            db.enqueue("work", n)
            db.send("news", n, ttl_ms=600000)
        mover = move.Mover(self.directory, self.old, self.new)
        row = mover.big_bang()
        self.assertEqual((row["moved"], row["left"], row["same_messages"]), (0, 0, 1))
        mover.run(".read '%s'\n" % move.BRIDGE * 2)
        there = move.Traffic(self, self.old, self.new).open("new", "dual")
        self.assertEqual(sorted(there.column("SELECT value FROM msg_claim('work', 10)")), [0, 1, 2])
        self.assertEqual(sorted(there.values("news", 20000)), [0, 1, 2])


if __name__ == "__main__":
    main()
