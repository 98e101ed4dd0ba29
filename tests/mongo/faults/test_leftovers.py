"""What a client leaves open when it dies before a commit, or is cut off, is in nobody's way."""
import json
import time

from harness import Background, OwnServer, clock, costly, java_message, main, until

N = 20


class Leftovers(OwnServer):
    def setUp(self):
        super().setUp()
        self.n = self.db("n")

    def die_before_the_commit(self, worker, sql, *args):
        before = self.entered()
        self.fail_point("alwaysOn", failCommands=["commitTransaction"], closeConnection=True)
        worker.start(sql, *args)
        until(lambda: self.entered() > before)
        worker.kill()
        self.fail_point("off")

    def test_claims_go_on_and_its_messages_come_back(self):
        self.n.rows("""INSERT INTO msg_messages(topic, value, exclusive)
            WITH RECURSIVE s(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM s WHERE i < ?)
            SELECT 'work', i, 1 FROM s""", N)
        worker = self.worker("dead")
        ids = [row[0] for row in worker.rows("SELECT id FROM msg_claim('work', ?, 60000)", N)]
        self.assertEqual(len(ids), N)
        self.die_before_the_commit(worker, "SELECT msg_ack(?)", json.dumps(ids))
        self.n.enqueue("work", "more")
        self.assertEqual(self.n.claim("work", 600000)["value"], "more")
        clock.advance(60000)
        got = []
        until(lambda: got.extend(r["id"] for r in self.n.claims("work", N)) or len(got) == N)
        self.assertEqual(sorted(got), sorted(ids))

    def test_a_batch_that_was_being_claimed_is_free(self):
        self.insert(*[java_message("work", exclusive=True, ttl_ms=0) for _ in range(N)])
        self.die_before_the_commit(self.worker("dead"), "SELECT id FROM msg_claim('work', ?)", N)
        self.assertEqual([job["attempts"] for job in self.n.claims("work", N)], [1] * N)

    def test_receipts_are_written_after_another_listener_died_over_its_own(self):
        self.insert(*[java_message("news", ttl_ms=0) for _ in range(N)])
        receive = "SELECT id FROM msg_await('news', 0, 100)"
        self.die_before_the_commit(self.worker("dead"), receive)
        self.assertEqual(len(self.n.rows(receive)), N)
        until(lambda: len(self.find({"processed_by": "n"})) == N, timeout_s=40)

    def test_single_claims_and_sends_go_on_within_the_default_timeout(self):
        self.n.claim("work")  # This creates the indexes.
        n = self.db("default")
        self.insert(*[java_message("work", exclusive=True, ttl_ms=0, value=str(i), priority=i)
                      for i in range(N)])
        self.die_before_the_commit(self.worker("dead"), "SELECT id FROM msg_claim('work', ?)", N)
        n.enqueue("work", "more")
        self.assertEqual([n.claim("work")["value"] for _ in range(N + 1)], [*map(str, range(N)), "more"])

    def test_a_blocked_receipt_does_not_keep_a_claim_blocked(self):
        """The thread that ends orphaned transactions also writes the receipts."""
        self.n.wait("other")  # This creates the indexes.
        n = self.db("default")
        n.claim("work")
        n.wait("news")
        self.insert(*[java_message("news", ttl_ms=0) for _ in range(N)])
        self.insert(*[java_message("work", exclusive=True, ttl_ms=0) for _ in range(N)])
        self.die_before_the_commit(self.worker("listener"), "SELECT id FROM msg_await('news', 0, 100)")
        self.die_before_the_commit(self.worker("dead"), "SELECT id FROM msg_claim('work', ?)", N)
        self.assertTrue(n.wait("news"))
        until(lambda: self.find({"processed_by": "default"}) or self.admin.run(
            "admin", {"currentOp": 1, "op": "update", "ns": self.database + ".msg"})["inprog"])
        self.assertEqual(n.claim("work")["attempts"], 1)
        until(lambda: self.find({"topic": "news", "processed_by": "default"}))

    @costly
    def test_workers_and_listeners_go_on_after_kills_under_load(self):
        """The survivors keep the default timeout, so a call that is held up for five seconds fails the test."""
        count, victims = 10 * N, [self.worker(f"dead-{i}") for i in range(3)]
        self.n.claim("work")  # This creates the indexes.
        self.insert(*[java_message("work", exclusive=True, ttl_ms=0) for _ in range(count)])
        self.insert(*[java_message("news", ttl_ms=0) for _ in range(N)])
        ids = [row[0] for row in victims[0].rows("SELECT id FROM msg_claim('work', ?, 600000)", N)]
        self.die_before_the_commit(victims[0], "SELECT msg_ack(?)", json.dumps(ids))
        self.die_before_the_commit(victims[1], "SELECT id FROM msg_await('news', 0, 100)")
        self.die_before_the_commit(victims[2], "SELECT id FROM msg_claim('work', ?)", N)
        workers = [self.worker(f"w-{i}", {"write_timeout_ms": 5000}) for i in range(4)]
        listener = self.db("default")
        for worker in workers:
            worker.start("""SELECT msg_work('work', 'SELECT 1', '{"idle_ms": 0, "batch": 10}')""")
        self.assertEqual(len(listener.values("news")), N)
        self.n.send("news", "more")
        self.assertEqual(listener.wait("news", 5000)["value"], "more")
        self.assertEqual(sum(worker.result()[0][0] for worker in workers), count - N)
        until(lambda: len(self.find({"processed_by": "default"})) == N + 1)

    def test_jobs_that_a_dead_process_was_removing_are_removed(self):
        self.insert(*[java_message("work", exclusive=True, ttl_ms=0) for _ in range(N)])
        worker = self.worker("dead")
        ids = [row[0] for row in worker.rows("SELECT id FROM msg_claim('work', ?, 60000)", N)]
        worker.rows("SELECT msg_ack(?)", json.dumps(ids))
        self.fail_point("alwaysOn", failCommands=["commitTransaction"], closeConnection=True)
        before = self.entered()
        clock.advance(60000)
        until(lambda: self.entered() > before)
        worker.kill()
        self.fail_point("off")
        clock.advance(60000)
        until(lambda: self.n.claim("work") or not self.find())

    def test_slow_calls_check_for_orphans_less_and_less_often(self):
        self.n.claim("work")
        self.fail_point("alwaysOn", failCommands=["find"], blockConnection=True, blockTimeMS=400,
                        namespace=self.database + ".msg")

        def aggregates():
            return self.admin.run("admin", {"serverStatus": 1})["metrics"]["aggStageCounters"]["$currentOp"]

        before, end = aggregates(), time.monotonic() + 5
        while time.monotonic() < end:
            self.n.claim("work")
        self.assertIn(aggregates() - before, range(1, 8))

    def test_a_key_is_free(self):
        self.die_before_the_commit(self.worker("dead"), "SELECT msg_enqueue('t', 1, ?)", '{"key": "k"}')
        self.n.enqueue("t", 2, key="k")
        self.assertEqual(self.n.claim("t")["value"], 2)

    def test_the_key_of_a_large_job_is_free(self):
        self.die_before_the_commit(self.worker("dead"), "SELECT msg_enqueue('t', zeroblob(600000), ?)", '{"key": "k"}')
        self.n.enqueue("t", 2, key="k")
        self.assertEqual(self.n.claim("t")["value"], 2)

    def test_a_group_has_a_head(self):
        self.die_before_the_commit(self.worker("dead"), "SELECT msg_enqueue('t', 1, ?)",
                                   '{"group": "g"}')
        self.n.enqueue("t", 2, group="g")
        self.assertEqual(self.n.claim("t")["value"], 2)

    def test_who_was_only_slow_runs_again(self):
        slow, before = self.db("slow"), self.entered()
        self.fail_point({"times": 1}, failCommands=["commitTransaction"], blockConnection=True,
                        blockTimeMS=60000)  # Ending the session ends this block too.
        sending = Background(lambda: slow.enqueue("t", 1, key="k"))
        until(lambda: self.entered() > before)
        id = self.n.enqueue("t", 2, key="k")
        self.assertEqual(sending.result(), id)
        # The block outlasts both calls, so the session was ended. Either sender may then win the key.
        self.assertIn(self.n.rows("SELECT id, value FROM msg_messages"), ([(id, 1)], [(id, 2)]))


if __name__ == "__main__":
    main()
