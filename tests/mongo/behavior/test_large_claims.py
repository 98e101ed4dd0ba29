"""A claim of many jobs meets failures and rivals."""
import json
import time

from harness import HOUR_MS, OwnServer, costly, main, support, until
from intercept import intercepted

N = 40


class LargeClaims(OwnServer):
    def setUp(self):
        super().setUp()
        self.n = self.db("n")
        self.fill()

    def fill(self, db=None):
        (db or self.n).rows("""INSERT INTO msg_messages(topic, value, exclusive)
            WITH RECURSIVE s(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM s WHERE i < ?)
            SELECT 'work', i, 1 FROM s""", N)

    def claim(self, lease_ms=30000):
        rows = self.n.claims("work", N, lease_ms)
        self.assertEqual(len(rows), N)
        return rows

    def ack(self, rows, db=None):
        return (db or self.n).one("SELECT msg_ack(?)", self.items(rows))

    @staticmethod
    def items(rows):
        return json.dumps([{"id": r["id"], "token": r["token"]} for r in rows])

    def test_an_operator_hands_an_acknowledged_job_out_again(self):
        rows = self.claim()
        self.assertEqual(self.ack(rows), N)
        self.update(rows[0]["id"], {"$set": {"processed_by": []}})
        self.assertEqual(self.n.claim("work")["id"], rows[0]["id"])
        self.assertEqual(self.n.one("SELECT msg_ack(?)", rows[0]["id"]), 1)

    def test_a_claim_that_fails_after_its_mark_returns_the_batch(self):
        self.fail_point({"times": 1}, failCommands=["aggregate"], errorCode=2,
                        namespace=self.database + ".msg_lck")
        self.assertRaises(support.sqlite3.Error, self.n.claims, "work", N)
        until(lambda: self.n.rows("SELECT ready FROM msg_topics") == [(N,)])
        self.claim()

    @costly
    def test_a_commit_of_unknown_end_is_taken_back(self):
        """And nothing of it is done once another has them."""
        rows, other = self.claim(lease_ms=HOUR_MS), self.db("other")
        self.fill()
        rows = [r for two in zip(rows, self.claim(lease_ms=HOUR_MS)) for r in two]
        self.n = self.db("committer", {"outbox": False})
        self.n.rows("BEGIN")
        self.n.rows("CREATE TABLE work(x)")  # Without a change to roll back, the acknowledgements would stand.
        self.assertEqual(self.ack(rows), 2 * N)
        entered = self.entered()
        self.fail_point("alwaysOn", failCommands=["commitTransaction"],
                        writeConcernError={"code": 64, "errmsg": "slow"})
        self.assertRaises(support.sqlite3.Error, self.n.rows, "COMMIT")
        if self.n.con.in_transaction:
            self.n.rows("ROLLBACK")
        self.assertGreater(self.entered(), entered)
        self.fail_point("off")
        again = []
        until(lambda: again.extend(other.claims("work", N)) or len(again) == 2 * N)
        self.assertEqual(self.ack(again, other), 2 * N)
        end = time.monotonic() + 1
        while time.monotonic() < end:
            self.assertEqual(other.claims("work", N), [])

    def test_a_commit_fails_if_another_has_freed_one_of_its_jobs(self):
        rows = self.claim()
        self.n.rows("BEGIN")
        self.assertEqual(self.ack(rows), N)
        self.db("operator").rows("DELETE FROM msg_locks WHERE id = ?", rows[0]["id"])
        self.assertFails("have ended", self.n.rows, "COMMIT")
        if self.n.con.in_transaction:
            self.n.rows("ROLLBACK")
        self.assertEqual(self.n.rows("SELECT claimed, ready FROM msg_topics"), [(N - 1, 1)])

    def test_where_another_was_faster_with_some_they_are_acked_one_by_one(self):
        """A Java node is done with one of them between our mark and our look at its lock."""
        java, first = self.java("Java_1"), self.find({}, sort={"_id": 1})[0]
        self.assertTrue(java.lock(first))
        seen = []

        def finish():
            seen.extend(m["processed_by"] for m in self.find({"_id": first["_id"]}))
            java.mark("msg", first["_id"])
            java.unlock(first)

        with intercepted(self, "aggregate", "msg_lck", finish):
            self.n = self.db("slow")
        rows = self.n.claims("work", N)
        self.assertEqual(seen, [["slow"]])
        self.assertEqual(len(rows), N - 1)
        self.assertEqual(self.ack(rows), N - 1)
        self.assertEqual(self.n.one("SELECT count(*) FROM msg_locks"), 0)

    def test_of_two_transactions_one_acks_it(self):
        rows, same = self.claim(), self.db("n")
        for db in (self.n, same):
            db.rows("BEGIN")
            self.assertEqual(self.ack(rows, db), N)
        self.n.rows("COMMIT")
        self.assertFails("have ended", same.rows, "COMMIT")


if __name__ == "__main__":
    main()
