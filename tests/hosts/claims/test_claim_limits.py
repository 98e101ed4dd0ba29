"""The policies paused, max_claimed and rate_per_s, which bind all workers."""
import time

import support
from support import until
from test_flow import INSERT_MANY, drain, limit

CLAIM = "SELECT id FROM msg_claim(?, ?, 600000, ?)"


def claim_together(workers, topic, count, wait_ms=0):
    for worker in workers:
        worker.start(CLAIM, topic, count, wait_ms)
    return [[row[0] for row in worker.result()] for worker in workers]


class ClaimLimits(support.Case):
    def test_a_paused_topic_is_not_claimed(self):
        db, worker = self.db("a"), self.worker("w")
        limit(db, "t.h*", paused=1)
        limit(db, "t.held", paused=0)
        held, free = db.enqueue("t.held"), db.enqueue("t.open")
        db.enqueue("t.held", recipients=["w"])
        self.assertEqual(worker.rows(CLAIM, "t.held", 9, 20), [])
        self.assertEqual(worker.rows(CLAIM, "t.*", 9, 0), [[free]])
        db.send("t.held", "news", recipients=["a"])
        self.assertEqual(db.values("t.held", 15000), ["news"])

        worker.start(CLAIM, "t.*", 1, 15000)
        db.rows("DELETE FROM msg_policies")
        self.assertEqual(worker.result(support.WAKE_S), [[held]])

    @support.stores_differ
    def test_max_claimed_holds_across_processes_and_kills(self):
        db = self.db("a")
        limit(db, "t", max_claimed=3)
        db.rows(INSERT_MANY, 30, "t")
        workers = [self.worker(f"w{i}") for i in range(3)]
        for pattern in ("t", "t*", "t", "t*"):
            held = claim_together(workers, pattern, 2)
            self.assertLessEqual(sum(map(len, held)), 3)
            self.assertEqual(sum(map(len, held)) + len(drain(db, "t", 9)), 3)
            for worker, ids in zip(workers, held, strict=True):
                for job in ids:
                    worker.one("SELECT msg_ack(?)", job)

        victim, waiter, _ = workers
        own = db.claim("t")
        lost = victim.rows(CLAIM, "t", 9, 0)
        self.assertEqual(len(lost), 2)
        waiter.rows("BEGIN")
        waiter.start(CLAIM, "t", 9, 15000)
        db.one("SELECT msg_ack(?)", own["id"])
        self.assertEqual(len(waiter.result(support.WAKE_S)), 1)
        waiter.rows("COMMIT")

        if support.MONGODB:  # There, only the end of a lease reveals that its worker has died.
            for (job,) in lost:
                victim.one("SELECT msg_extend(?, 300)", job)
        victim.kill()
        taken = []
        until(lambda: taken.extend(waiter.rows(CLAIM, "t", 9, 100)) or len(taken) >= 2)
        self.assertEqual((len(taken), db.claims("t")), (2, []))

    def test_rate_per_s_holds_across_processes_and_kills(self):
        db = self.db("a")
        limit(db, "t", rate_per_s=20)
        limit(db, "rare", rate_per_s=0.001)
        db.rows(INSERT_MANY, 40, "t")
        workers = [self.worker(f"w{i}") for i in range(3)]
        start, claimed = time.monotonic(), 0
        while claimed < 40:
            claimed += sum(map(len, claim_together(workers, "t", 15, 200)))
            self.assertLessEqual(claimed, 20 + 20 * (time.monotonic() - start) + 1)
            self.assertLess(time.monotonic() - start, support.PATIENCE_S)

        self.assertEqual(db.claims("rare"), [])
        db.rows(INSERT_MANY, 2, "rare")
        self.assertEqual(sum(map(len, claim_together(workers, "rare", 2))), 1)
        for worker in workers:
            worker.kill()
        self.assertEqual(self.worker("new").rows(CLAIM, "rare", 2, 50), [])

    def test_a_pattern_serves_limited_and_other_topics(self):
        db = self.db("a")
        limit(db, "l.*", max_claimed=2)
        for topic in ("l.a", "l.b", "free"):
            db.rows(INSERT_MANY, 3, topic)
        self.assertEqual(sorted(job["topic"] for job in db.claims("*")), ["free"] * 3 + ["l.a"] * 2 + ["l.b"] * 2)
        db.enqueue("l.c", "late", delay_ms=50)
        self.assertEqual(db.claim("*", wait_ms=15000)["value"], "late")


if __name__ == "__main__":
    support.main()
