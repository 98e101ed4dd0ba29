"""Batch leases, which version 0.1.0 writes, are honoured. These tests write them as it does."""
import json
import time

from harness import HOUR_MS, OwnServer, clock, date, end_sweep_pause, main, now_ms, oid, support, until
from intercept import intercepted

N = 40


class Leases(OwnServer):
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
        token = rows[0]["token"]
        self.admin.run(self.database, {"createIndexes": "msg_leases", "indexes": [
            {"name": "sq_over", "key": {"done": 1, "until": 1, "_id": 1}}]})
        self.insert({"_id": token, "in": "msg", "ids": [oid(r["id"]) for r in rows],
                     "until": date(now_ms() + lease_ms)}, collection="msg_leases")
        self.admin.update(self.database, "msg", {"sq.token": token}, {"$set": {"sq.lease": True}}, multi=True)
        return rows

    def ack_by_lease(self, rows):
        self.assertEqual(self.admin.update(self.database, "msg_leases", {"_id": rows[0]["token"]},
                                           {"$set": {"done": True, "at": date(now_ms()), "mark": "m"}}), 1)

    def ack(self, rows, db=None):
        return (db or self.n).one("SELECT msg_ack(?)", self.items(rows))

    @staticmethod
    def items(rows):
        return json.dumps([{"id": r["id"], "token": r["token"]} for r in rows])

    def leases(self):
        return self.find(collection="msg_leases")

    def test_what_a_lease_acked_cannot_be_settled_again(self):
        rows = self.claim()
        self.ack_by_lease(rows)
        self.assertEqual(self.n.one("SELECT msg_release(?)", self.items(rows)), 0)
        self.assertEqual(self.n.one("SELECT count(*) FROM msg_messages"), 0)

    def test_its_documents_go_when_it_is_over(self):
        self.ack_by_lease(self.claim())
        self.assertEqual(len(self.find()), N)  # until the lease's end
        clock.advance(HOUR_MS)
        until(lambda: [self.n.claim("work"), not self.find() and not self.leases()][1])

    def test_done_just_now_it_stays_for_ten_seconds(self):
        """So that what failed at a COMMIT whose end is unknown can be taken back."""
        self.ack_by_lease(self.claim())
        self.admin.update(self.database, "msg", {}, {"$set": {"sq.until": date(now_ms() - 1)}},
                          multi=True)
        self.assertIsNone(self.n.claim("work"))
        self.assertEqual((len(self.find()), len(self.leases())), (N, 1))
        self.assertIsNone(self.n.claim("work"))

    def test_an_operator_hands_one_out_again(self):
        rows = self.claim()
        self.ack_by_lease(rows)
        self.update(rows[0]["id"], {"$set": {"processed_by": []}})
        self.assertEqual(self.n.claim("work")["id"], rows[0]["id"])
        self.assertEqual(self.n.one("SELECT msg_ack(?)", rows[0]["id"]), 1)

    def test_without_its_document_the_messages_speak_for_themselves(self):
        rows = self.claim()
        self.admin.run(self.database, {"drop": "msg_leases"})
        self.assertEqual(self.ack(rows), N)
        self.assertEqual(self.n.one("SELECT count(*) FROM msg_messages"), 0)

    def test_a_claim_that_fails_after_its_mark_returns_the_batch(self):
        self.fail_point({"times": 1}, failCommands=["aggregate"], errorCode=2,
                        namespace=self.database + ".msg_lck")
        self.assertRaises(support.sqlite3.Error, self.n.claims, "work", N)
        until(lambda: self.n.rows("SELECT ready FROM msg_topics") == [(N,)])
        self.claim()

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

    def test_a_commit_fails_whose_lease_another_broke(self):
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
        self.assertEqual((self.leases(), self.n.one("SELECT count(*) FROM msg_locks")), ([], 0))

    def test_what_is_released_beside_its_messages_may_be_anothers_at_once(self):
        rows, other = self.claim(), self.db("other")
        self.fill()
        rows += self.n.claims("work", N // 2)
        self.n.claims("work", N // 2)  # what is freed is all there is
        held = self.hold("delete", "msg_leases")
        release = support.Background(self.n.one, "SELECT msg_release(?)", self.items(rows))
        held.arrived()
        theirs = []
        until(lambda: theirs.extend(other.claims("work", N // 2)) or len(theirs) == N // 2)
        held.release()
        self.assertEqual(release.result(), len(rows))
        self.assertEqual(self.ack(theirs, other), N // 2)

    def test_with_a_life_they_have_none(self):
        rows = self.claim()
        self.db("operator").rows("UPDATE msg_messages SET ttl = 60000 WHERE id = ?", rows[0]["id"])
        self.assertEqual(self.leases(), [])
        self.assertEqual(self.ack(rows), N)

    def examined(self, fn):
        """The most documents or keys of leases that a command of fn() read."""
        with self.profiling():
            fn()
        rows = self.profile({"ns": self.database + ".msg_leases"})
        self.assertTrue(rows)
        return max(max(r.get("keysExamined", 0), r.get("docsExamined", 0)) for r in rows)

    def test_among_many_they_are_found_by_an_index(self):
        rows, later, past = self.claim(2 * HOUR_MS), date(now_ms() + 2 * HOUR_MS), date(now_ms() - 60000)
        self.insert(*[{"_id": "%024x" % i, "in": "msg", "ids": [], "until": later,
                       **({"done": True} if i % 2 else {})} for i in range(1000)],
                    collection="msg_leases")
        self.assertLessEqual(self.examined(lambda: self.n.state(rows[0]["id"])), 1)
        self.ack(rows)  # A node tidies only after it has met a lease.

        def tidy():
            self.insert({"_id": "over", "in": "msg", "ids": [], "until": past}, collection="msg_leases")
            end_sweep_pause()
            until(lambda: [self.n.claim("work"), not self.find({"_id": "over"}, "msg_leases")][1])

        self.assertLessEqual(self.examined(tidy), 10)

    def test_a_purge_leaves_out_what_was_acked(self):
        self.ack_by_lease(self.claim())
        self.fill()
        self.claim()
        self.admin.update(self.database, "msg", {}, {"$set": {"sq.until": date(now_ms() - 1)}},
                          multi=True)
        self.assertEqual(self.n.one("SELECT msg_purge('work')"), N)

    def test_of_two_transactions_one_acks_it(self):
        rows, same = self.claim(), self.db("n")
        for db in (self.n, same):
            db.rows("BEGIN")
            self.assertEqual(self.ack(rows, db), N)
        self.n.rows("COMMIT")
        self.assertFails("have ended", same.rows, "COMMIT")


if __name__ == "__main__":
    main()
