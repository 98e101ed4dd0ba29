"""Claims of one process: they do not race for the same message. And of many at once."""
import json

from harness import Background, OwnServer, costly, java_message, main, support, until
from intercept import intercepted

CLAIMERS, HELD_MS = 12, 300


class Claims(OwnServer):
    def test_each_is_at_another(self):
        nodes = [self.db("n-%d" % i) for i in range(CLAIMERS)]
        for i, n in enumerate(nodes):
            n.enqueue("work", i)
        self.fail_point("alwaysOn", failCommands=["update"], blockConnection=True, blockTimeMS=HELD_MS)
        claims = [Background(n.claim, "work") for n in nodes]
        got = [b.result() for b in claims]
        self.assertEqual(sorted(m["value"] if m else -1 for m in got), list(range(CLAIMERS)))

    def test_what_is_left_over_is_claimed_next(self):
        """A claim that fails lets go of what it was at."""
        a, b = self.db("a"), self.db("b")
        a.enqueue("work", 1)
        self.fail_point({"times": 1}, failCommands=["update"], errorCode=2)
        self.assertRaises(Exception, a.claim, "work")
        self.assertEqual(b.claim("work")["value"], 1)

    def test_a_lease_that_is_over_before_the_claim_returns_has_its_token(self):
        """Without one an ack would be that of the node's next claim."""
        n = self.db("n")
        n.enqueue("work", 1)
        self.fail_point({"times": 1}, failCommands=["aggregate"], blockConnection=True,
                        blockTimeMS=HELD_MS)
        late = n.claim("work", lease_ms=20)
        self.assertTrue(late["token"])
        again = n.claim("work", wait_ms=5000)
        self.assertEqual(n.one("SELECT msg_ack(?, ?)", late["id"], late["token"]), 0)
        self.assertEqual(n.one("SELECT msg_ack(?, ?)", again["id"], again["token"]), 1)

    def test_a_claim_that_outlasts_its_lease_uses_one_attempt(self):
        n, sweeper = self.db("n"), self.db("sweeper")
        n.rows("CREATE TABLE sent AS SELECT msg_enqueue('work', 1)")  # This creates the outbox.
        self.fail_point("alwaysOn", failCommands=["aggregate"], blockConnection=True,
                        blockTimeMS=HELD_MS, namespace=self.database + ".msg_lck")
        for attempt in 1, 2:  # Only a redelivery also consults the outbox.
            claim = Background(n.claim, "work", 1)
            until(lambda c=claim: sweeper.claim("other") or c.seconds)  # An empty claim sweeps.
            self.assertEqual(claim.result()["attempts"], attempt)

    def test_a_slow_sweep_does_not_return_the_next_claim_of_its_job(self):
        updates = []

        def hold_the_first_sweep():
            updates.append(mine := object())
            if updates.index(mine) == 1:  # The update before it is the first claim.
                until(lambda: self.find()[0]["sq"]["attempts"] > 1)

        with intercepted(self, "update", "msg", hold_the_first_sweep):
            n, sweeper = self.db("n"), self.db("sweeper")
        n.enqueue("work", 1)
        n.claim("work", 1)
        self.fail_point("alwaysOn", failCommands=["aggregate"], blockConnection=True,
                        blockTimeMS=HELD_MS, namespace=self.database + ".msg_lck")
        sweep = Background(until, lambda: len(updates) > 1 or sweeper.claim("other"))
        until(lambda: len(updates) > 1)
        self.assertEqual(n.claim("work", 1)["attempts"], 2)
        sweep.result()


class Gone(OwnServer):
    """Lanes and topics come and go: what is dropped under a step of a claim has nothing."""

    NAMESPACE_NOT_FOUND, QUERY_PLAN_KILLED = 26, 175
    STEPS = [("find", QUERY_PLAN_KILLED), ("update", QUERY_PLAN_KILLED),
             ("aggregate", NAMESPACE_NOT_FOUND), ("aggregate", QUERY_PLAN_KILLED)]

    def test_each_step_is_taken_again(self):
        n = self.db("n")
        for i, (command, code) in enumerate(self.STEPS):
            topic = "work-%d" % i
            n.enqueue(topic, 1)
            n.enqueue(topic, 2)
            self.fail_point({"times": 2}, failCommands=[command], errorCode=code)
            self.assertEqual(n.claim(topic)["value"], 1)
            self.fail_point("alwaysOn", failCommands=[command], errorCode=code)
            self.assertFails("msg: ", n.claim, topic)  # it was asked
            self.fail_point("off")


class BesideJava(OwnServer):
    def test_a_java_node_is_done_between_our_mark_and_our_look_at_its_lock(self):
        """Its mark beside ours tells: ours goes at once, not when the lease ends."""
        java, seen = self.java("Java_1"), []

        def finish():
            seen.append(self.find()[0]["processed_by"])
            java.mark("msg", message["_id"])
            java.unlock(message)

        with intercepted(self, "aggregate", "msg_lck", finish):
            n = self.db("n")
        n.enqueue("work", 1)
        message = self.find()[0]
        self.assertTrue(java.lock(message))
        self.assertIsNone(n.claim("work"))
        self.assertEqual(seen, [["n"]])
        after = self.find()[0]
        self.assertEqual(after["processed_by"], ["Java_1"])
        self.assertNotIn("state", after["sq"])
        self.assertEqual(n.rows("SELECT state FROM msg_messages"), [("processed",)])


class Many(OwnServer):
    def test_processes_that_race(self):
        self.db("n").rows("""WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 600)
                             INSERT INTO msg_messages(topic, value, exclusive) SELECT 'work', i, 1 FROM s""")
        workers = [self.worker("w-%d" % i) for i in range(3)]
        got = []

        def claim_all():
            for w in workers:
                w.start("SELECT id FROM msg_claim('work', 40, 600000)")
            for w in workers:
                got.extend(row[0] for row in w.result())
            return len(got) >= 600

        until(claim_all, 120)
        self.assertEqual((len(got), len(set(got))), (600, 600))

    @costly
    def test_no_claim_is_empty_while_jobs_remain(self):
        """Slow marks make all eight go for the same jobs, and lose for most of their timeout."""
        self.fill(400)
        self.db("n").claim("other")
        workers = [self.worker("w-%d" % i) for i in range(8)]
        for w in workers:
            w.rows("SELECT id FROM msg_claim('other')")
        self.fail_point("alwaysOn", failCommands=["update"], blockConnection=True, blockTimeMS=700,
                        namespace=self.database + ".msg")
        for w in workers:
            w.start("SELECT id FROM msg_claim('work', 20, 600000)")
        batches = [[row[0] for row in w.result(120)] for w in workers]
        self.assertTrue(all(batches), [len(batch) for batch in batches])
        ids = sum(batches, [])
        self.assertEqual(len(ids), len(set(ids)))

    def test_a_claim_gets_past_many_jobs_without_attempts_left(self):
        self.fill(70, priority=1, sq={"attempts": 1, "max_attempts": 1})
        self.fill(1, value="good")
        self.assertEqual(self.db("n").claim("work")["value"], "good")

    def fill(self, count, **fields):
        self.insert(*[java_message("work", exclusive=True, ttl_ms=0, **fields) for _ in range(count)])

    @support.fresh_database
    def test_a_batch_is_marked_and_acked_in_transactions(self):
        n = self.db("n")
        self.fill(40)
        self.assertEqual(n.one("SELECT msg_ack(?)", json.dumps([m["id"] for m in n.claims("work", 40)])), 40)
        entries = self.admin.find("local", "oplog.rs", {"o.applyOps": {"$elemMatch": {
            "op": "u", "ns": self.database + ".msg"}}})
        self.assertEqual([len(entry["o"]["applyOps"]) for entry in entries], [40, 40])

    @support.fresh_database
    def test_a_batch_that_is_too_large_or_keeps_conflicting_is_marked_without_a_transaction(self):
        n = self.db("n")
        for code, ms in (388, 0), (112, 400):
            self.fill(40, value=str(code))
            self.fail_point({"times": 1}, failCommands=["update"], errorCode=code,
                            blockConnection=True, blockTimeMS=ms,
                            namespace=self.database + ".msg")
            self.assertEqual([(m["value"], m["attempts"]) for m in n.claims("work", 40)], [(str(code), 1)] * 40)
        self.assertEqual(len(self.admin.find("local", "oplog.rs", {"op": "u", "ns": self.database + ".msg"})), 80)

    def test_a_batch_whose_commit_is_unconfirmed_returns_to_the_queue(self):
        n = self.db("n")
        self.fill(40)
        n.claim("other")
        self.fail_point("alwaysOn", failCommands=["commitTransaction"],
                        writeConcernError={"code": 100, "errmsg": "too few members"})
        self.assertFails("claim", n.claims, "work", 40)
        self.fail_point("off")
        until(lambda: n.rows("SELECT ready FROM msg_topics") == [(40,)])


if __name__ == "__main__":
    main()
