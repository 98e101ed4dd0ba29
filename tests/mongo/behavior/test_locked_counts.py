"""The counts show a job under the lock of a Java node as claimed, while the limits leave it out as before."""

from harness import HOUR_MS, Case, date, home, java_message, locks, long, main, now_ms, oid
from poppydb import PoppyDbProxy

COUNTS = "SELECT depth, ready, claimed, dead FROM "


class Standard(Case):
    layout = "standard"

    def setUp(self) -> None:
        super().setUp()
        self.n = self.db("worker", {"layout": self.layout})

    def lock(self, id: dict, left_ms: int = HOUR_MS) -> None:
        lock = {"_id": id, "lock_id": "java", "delete_at": date(now_ms() + left_ms)}
        self.insert(lock, collection=locks("t", self.layout))

    def add(self, **fields: object) -> dict:
        job = java_message("t", **{"ttl_ms": 0, "exclusive": True, **fields})
        self.insert(job, collection=home("t", self.layout))
        return job["_id"]

    def check(self, ready: int, claimed: int, dead: int = 0) -> None:
        for table in "msg_topics", "msg_topics WHERE topic = 't'", "msg_queues":
            self.assertEqual(self.n.rows(COUNTS + table), [(ready + claimed, ready, claimed, dead)], table)
        self.assertEqual(self.n.one("SELECT count(*) FROM msg_locks"), claimed)
        self.assertIn(f'topic="t",state="claimed"}} {claimed}\n', self.n.one("SELECT msg_metrics()"))

    def test_a_running_job_is_claimed_with_or_without_a_mark_and_after_its_lifetime(self) -> None:
        self.lock(self.add(processed_by=["java"], timestamp=long(now_ms() - HOUR_MS)))
        self.check(ready=0, claimed=1)
        self.assertGreater(self.n.one("SELECT oldest_age_ms FROM msg_topics"), HOUR_MS - 1000)
        self.lock(self.add())
        self.lock(self.add(delete_at=date(now_ms() - 1000)))
        self.add()
        self.check(ready=1, claimed=3)

    def test_other_locks_change_nothing(self) -> None:
        dead, ours = self.n.enqueue("t"), self.n.enqueue("t")
        self.n.claims("t", 2, HOUR_MS)
        self.n.rows("SELECT msg_reject(?, 'declined')", dead)
        for id in oid(dead), oid(ours), oid(), self.add(exclusive=False):
            self.lock(id)
        for id in self.add(), self.add(processed_by=["java"]):
            self.lock(id, -5000)
        self.check(ready=2, claimed=1, dead=1)

    def test_the_limits_count_as_before(self) -> None:
        self.n.rows("INSERT INTO msg_policies(topic, high_water, max_claimed) VALUES ('t', 3, 1)")
        self.lock(self.add(processed_by=["java"]))
        self.lock(self.add())
        self.add(timestamp=long(now_ms() - HOUR_MS))
        self.check(ready=1, claimed=2)
        self.assertEqual(self.n.rows("SELECT depth, is_full FROM msg_flow"), [(2, 0)])
        self.assertNotRegex(self.n.one("SELECT explanation FROM msg_backlogs"), "max_claimed|high_water")
        self.n.enqueue("t")
        self.assertEqual(len(self.n.claims("t", 2)), 1)


class Dual(Standard):
    layout = "dual"


class Multi(Standard):
    layout = "multi"


class PoppyDb(Standard):
    def db(self, *args: object) -> object:
        self.link(PoppyDbProxy)
        db = super().db(*args)
        self.assertIn("PoppyDB", db.one("SELECT value FROM msg_doctor WHERE item = 'server'"))
        return db


if __name__ == "__main__":
    main()
