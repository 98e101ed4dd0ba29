"""Workers that compete for one topic: the window of a claim, and who removes the finished jobs."""

import json

from harness import Background, OwnServer, clock, costly, java_message, main, now_ms, oid, until
from intercept import intercepted

WINDOW, FIRST_EVERY, FORGET_MS = 64, 8, 3000
LEASE_MS = 600000


class Window(OwnServer):
    def setUp(self):
        super().setUp()
        self.steals = 0  # A rival takes this many ready jobs before each mark of the worker.
        self.losses_left = self.marks = 0
        with intercepted(self, "update", "msg", self.before_mark):
            self.worker_db = self.db("worker")
        self.worker_db.claim("work")  # This creates the indexes.
        self.enterContext(clock.paused())

    def fill(self, count, priority=lambda _: 1000):
        start = now_ms() - count
        jobs = (
            java_message("work", exclusive=True, ttl_ms=0, value=str(i), priority=priority(i), timestamp=start + i)
            for i in range(count)
        )
        self.insert(*jobs)

    def ready(self, limit=0):
        return self.find({"processed_by": []}, sort={"priority": 1, "timestamp": 1}, limit=limit)

    def steal(self, count):
        values = [job["value"] for job in self.ready(count)]
        change = {"$set": {"processed_by": ["rival"]}}
        self.admin.update(self.database, "msg", {"value": {"$in": values}}, change, multi=True)

    def before_mark(self):
        self.marks += 1
        if self.losses_left:
            self.losses_left -= 1
            self.steal(self.steals)

    def claim(self):
        return int(self.worker_db.claim("work", LEASE_MS)["value"])

    def lose(self, rounds, steals=WINDOW):
        self.losses_left, self.steals = rounds, steals
        return self.claim()

    def places_of_claims(self, count):
        """Claims jobs, and returns how many ready jobs stood before each."""
        ready, places = [int(job["value"]) for job in self.ready()], []
        for _ in range(count):
            places.append(ready.index(self.claim()))
            del ready[places[-1]]
        return places

    def test_a_worker_that_always_loses_the_first_job_gets_a_later_one(self):
        self.fill(200)
        self.lose(1000, steals=1)
        self.assertLess(self.marks, 20)

    def test_the_next_claims_remember_the_window_and_wins_close_it(self):
        self.fill(800)
        self.lose(8)
        places = self.places_of_claims(100)
        self.assertGreater(max(places[:10]), 0)
        self.assertLess(max(places), WINDOW)
        self.assertEqual(places[-20:], [0] * 20)

    def test_the_first_job_is_never_passed_over_for_long(self):
        self.fill(800)
        self.lose(8)
        places = self.places_of_claims(3 * FIRST_EVERY)
        for start in range(2 * FIRST_EVERY):
            self.assertIn(0, places[start : start + FIRST_EVERY])

    @costly
    def test_the_order_is_exact_again_soon_after_the_rivals_have_left(self):
        self.fill(800)
        self.lose(8)
        clock.shared.elapse(FORGET_MS)
        self.assertEqual(self.places_of_claims(10), [0] * 10)

    @costly
    def test_the_window_stays_open_while_rivals_take_the_first_jobs(self):
        self.fill(1500)
        self.lose(8)
        places = []
        for _ in range(16):
            self.steal(1)
            clock.shared.elapse(FORGET_MS // 8)
            places += self.places_of_claims(1)
        self.assertGreater(max(places[-7:]), 0)

    def test_one_lost_job_does_not_change_the_order(self):
        self.fill(40)
        for _ in range(3):
            self.lose(1, steals=1)
            self.assertEqual(self.places_of_claims(5), [0] * 5)

    def test_another_topic_has_its_own_window(self):
        self.fill(800)
        self.lose(8)
        for value in range(10):
            self.worker_db.enqueue("other", value)
        self.assertEqual([self.worker_db.claim("other")["value"] for _ in range(10)], list(range(10)))

    def test_an_urgent_job_goes_first_in_any_window(self):
        self.fill(800)
        self.lose(8)
        for value in range(-1, -6, -1):
            self.worker_db.enqueue("work", value, priority=1)
            self.assertEqual(self.claim(), value)

    def test_a_worker_that_always_loses_gets_a_job_although_all_priorities_differ(self):
        self.fill(300, priority=lambda i: i)
        self.lose(1000, steals=1)
        self.assertIn(self.marks, range(33, 45))


class Waiting(OwnServer):
    def test_a_lone_worker_keeps_the_order_beside_processes_that_wait_for_other_topics(self):
        others = [
            {"_id": f"other-{i}", "last_seen": now_ms(), "sq": {"claims": True, "process": f"process-{i}"}}
            for i in range(8)
        ]
        self.insert(*others, collection="msg_participants")
        worker, sender = self.db("worker"), self.db("sender")
        waiters = "SELECT sum(waiters) FROM msg_cursors WHERE state = 'running'"
        for _ in range(10):
            waiting = Background(worker.claim, "work", LEASE_MS, 20000)
            until(lambda: sender.one(waiters))
            sender.rows(
                "INSERT INTO msg_jobs(topic, value, priority) SELECT 'work', key, value FROM json_each('[5,5,5,1,5]')"
            )
            order = [waiting.result()["value"]] + [worker.claim("work", LEASE_MS)["value"] for _ in range(4)]
            self.assertEqual(order, [3, 0, 1, 2, 4])


class Finished(OwnServer):
    def finish(self, node, count, lease_ms=LEASE_MS):
        self.insert(*[java_message("work", exclusive=True, ttl_ms=0) for _ in range(count)])
        ids = [row[0] for row in node.rows("SELECT id FROM msg_claim('work', ?, ?)", count, lease_ms)]
        self.assertEqual(node.one("SELECT msg_ack(?)", json.dumps(ids)), count)
        return ids

    def test_a_process_removes_its_own_jobs_and_leaves_those_of_others(self):
        mine, other = self.db("mine"), self.worker("other")
        theirs = self.finish(other, 2)
        other.kill()
        self.finish(mine, 3)
        clock.advance(LEASE_MS - 60000)
        mine.claim("work")
        self.assertEqual(len(self.find()), 5)
        clock.advance(60000)
        mine.claim("work")
        until(lambda: len(self.find()) < 5)
        self.assertEqual(len(self.find({"_id": {"$in": [oid(job) for job in theirs]}})), 2)
        clock.advance(5000)
        until(lambda: mine.claim("work") or not self.find())

    def test_an_idle_process_removes_its_jobs_too(self):
        self.finish(self.db("n"), 3, lease_ms=60000)
        clock.advance(60000)
        until(lambda: not self.find(), timeout_s=4)  # After 5 s any sweep would do it.

    def test_a_claim_does_not_wait_for_another_process_that_removes_the_same_jobs(self):
        slow, node = self.worker("slow"), self.db("n")
        node.claim("work")
        self.finish(slow, 20, lease_ms=20000)
        held = self.hold("commitTransaction")
        clock.advance(30000)
        slow.start("SELECT msg_claim('work')")
        held.arrived()
        self.insert(java_message("work", exclusive=True, ttl_ms=0, value="next"))
        self.assertEqual(node.claim("work")["value"], "next")
        self.assertEqual(len(self.find({"sq.state": "done"})), 20)
        held.release()
        until(lambda: not self.find({"sq.state": "done"}))

    def test_a_group_goes_on_although_the_acknowledgement_could_not_promote_its_next_job(self):
        node = self.db("n")
        for value in 1, 2:
            node.enqueue("work", value, group="g")
        job = node.claim("work", LEASE_MS)
        self.fail_point("alwaysOn", failCommands=["aggregate"], errorCode=2, namespace=self.database + ".msg")
        self.assertEqual(node.one("SELECT msg_ack(?)", job["id"]), 1)
        self.assertEqual(len(self.find({"sq.state": "blocked"})), 1)
        self.fail_point("off")
        self.assertEqual(node.claim("work", LEASE_MS, 10000)["value"], 2)


if __name__ == "__main__":
    main()
