"""In a claim by pattern, a limit only decides whether a topic may give a job. Priority decides the rest."""
import collections
import json
import random

import support
from support import HOUR_MS, clock
from test_flow import limit

WIDE_LIMITS = ({"max_claimed": 1000}, {"rate_per_s": 100000})
CLAIM = f"SELECT topic, priority FROM msg_claim(?, ?, {HOUR_MS})"


def add(db, topic, *priorities):
    db.rows("INSERT INTO msg_jobs(topic, value, priority) SELECT ?, key, value FROM json_each(?)",
            topic, json.dumps(priorities))


def priorities(db, pattern, count=1, where=""):
    return db.column(CLAIM.replace("topic, priority", "priority, id") + where, pattern, count)


def store_calls(db):
    return db.one("SELECT value FROM msg_stats WHERE name = 'store_calls'")


def cost(db, pattern, count=1):
    """Returns the store calls of a claim that follows another one, which has filled the caches."""
    with clock.paused():
        db.rows(CLAIM, pattern, count)
        before = store_calls(db)
        db.rows(CLAIM, pattern, count)
        return store_calls(db) - before


class Priorities(support.Case):
    def test_urgent_jobs_go_first_whichever_topic_is_limited(self):
        db = self.db("a")
        for i, policy in enumerate(WIDE_LIMITS):
            for j, limited in enumerate(("bulk", "urgent", "*")):
                with self.subTest(policy=policy, limited=limited):
                    prefix = f"t{i}{j}."
                    limit(db, prefix + limited, **policy)
                    add(db, prefix + "bulk", *[5000] * 9)
                    add(db, prefix + "urgent", *[1] * 8)
                    self.assertEqual([priorities(db, prefix + "*") for _ in range(9)], [[1]] * 8 + [[5000]])

    def test_a_topic_that_may_not_give_a_job_is_passed_over(self):
        db = self.db("a")
        limit(db, "t.full", max_claimed=1)
        limit(db, "t.rare", rate_per_s=0.0001)
        limit(db, "t.paused", paused=1)
        for priority, topic in enumerate(("t.paused", "t.full", "t.rare", "t.free")):
            add(db, topic, *[priority] * 4)
        first = db.claim("t.*")
        self.assertEqual([first["priority"]] + [priorities(db, "t.*")[0] for _ in range(3)], [1, 2, 3, 3])
        db.one("SELECT msg_ack(?)", first["id"])
        self.assertEqual(priorities(db, "t.*", 9), [1, 3, 3])

    def test_random_claims_get_the_best_jobs_that_the_limits_allow(self):
        db, chance = self.db("a"), random.Random(7)
        places = {"t.a": 1, "t.b": 3, "t.c": 8, "t.d": 1000, "t.e": 1000}
        for topic in "t.a", "t.b", "t.c":
            limit(db, topic, max_claimed=places[topic])
        ready, held = {topic: [] for topic in places}, []
        for step in range(30):
            for topic in chance.sample(sorted(places), 2):
                new = [chance.randrange(-2, 8) for _ in range(chance.randint(1, 3))]
                add(db, topic, *new)
                ready[topic] = sorted(ready[topic] + new)
            count, used = chance.choice((1, 1, 2, 5, 9)), collections.Counter(job["topic"] for job in held)
            allowed = sorted(p for topic, jobs in ready.items() for p in jobs[:places[topic] - used[topic]])
            jobs = db.claims("t.*", count, HOUR_MS)
            self.assertEqual([job["priority"] for job in jobs], allowed[:count], step)
            for job in jobs:
                ready[job["topic"]].remove(job["priority"])
            held += jobs
            chance.shuffle(held)
            db.one("SELECT msg_ack(?)", json.dumps([job["id"] for job in held[4:]]))
            del held[4:]

    def test_only_selected_jobs_give_a_topic_its_priority(self):
        db = self.db("a")
        limit(db, "t.limited.*", max_claimed=100)
        add(db, "t.limited.a", 1, 13, 16, 19)
        add(db, "t.limited.b", 2, 12, 15, 18)
        add(db, "t.free", 3, 11, 14, 17)
        got = [priorities(db, "t.*", count, " WHERE priority > 10") for count in (1, 1, 1, 4, 9)]
        self.assertEqual(got, [[11], [12], [13], [14, 15, 16, 17], [18, 19]])

    def test_a_job_competes_from_the_moment_that_it_is_ready(self):
        db = self.db("a")
        limit(db, "t.limited.*", max_claimed=100)
        add(db, "t.bulk", *[5000] * 9)
        db.enqueue("t.limited.others", priority=0, recipients=["b"])
        db.enqueue("t.limited.delayed", priority=1, delay_ms=HOUR_MS // 4)
        db.enqueue("t.limited.grouped", priority=6000, group="g")
        db.enqueue("t.limited.grouped", priority=2, group="g")
        self.assertEqual(priorities(db, "t.*"), [5000])
        clock.advance(HOUR_MS // 4)
        self.assertEqual(db.claim("t.*", HOUR_MS // 4)["priority"], 1)
        clock.advance(HOUR_MS // 4 + 1000)  # The lease of that job ends.
        self.assertEqual(priorities(db, "t.*"), [1])
        db.one("SELECT msg_ack(?)", db.claim("t.limited.grouped")["id"])
        db.enqueue("t.limited.mine", priority=3, recipients=["a"])
        self.assertEqual([priorities(db, "t.*") for _ in range(3)], [[2], [3], [5000]])

    def test_a_transaction_gets_a_job_that_has_become_due(self):
        for i, (first, wait_ms) in enumerate((("SELECT 1", 0), ("SELECT 1", 50), ("SELECT * FROM msg_jobs", 50))):
            with self.subTest(first=first, wait_ms=wait_ms):
                db = self.db("a")
                limit(db, f"t{i}.limited", max_claimed=9)
                add(db, f"t{i}.bulk", 5000)
                db.enqueue(f"t{i}.limited", priority=1, delay_ms=HOUR_MS)
                clock.advance(HOUR_MS)
                db.rows("BEGIN")
                db.rows(first)
                self.assertEqual(db.claim(f"t{i}.*", wait_ms=wait_ms)["priority"], 1)
                db.rows("COMMIT")

    def test_no_job_passes_one_that_must_be_isolated(self):
        db = self.db("a")
        limit(db, "t.limited.*", max_claimed=100)
        add(db, "t.free", 1, 4, 7)
        add(db, "t.limited.a", 2, 5)
        db.enqueue("t.limited.b", priority=3, max_attempts=1)
        db.enqueue("t.free", priority=6, max_attempts=1)
        got = [priorities(db, "t.*", 9, " WHERE slots = 9 AND prefetch = 1") for _ in range(6)]
        self.assertEqual(got, [[1, 2], [3], [4, 5], [6], [7], []])

    def test_workers_that_race_for_an_urgent_job_take_nothing_from_behind_it(self):
        db, workers = self.db("a"), [self.worker(f"w{i}") for i in range(3)]
        limit(db, "t.limited", max_claimed=1000)
        add(db, "t.limited", *[5000] * 30)
        add(db, "t.free", *[10] * 30)
        for _ in range(10):
            add(db, "t.limited", 1)
            for worker in workers:
                worker.start(CLAIM, "t.*", 1)
            self.assertEqual(sorted(worker.result()[0][1] for worker in workers), [1, 10, 10])


class Turns(support.Case):
    def test_a_batch_is_shared_among_equal_priorities(self):
        db = self.db("a")
        limit(db, "t.limited.*", max_claimed=100)
        for topic, jobs in ("t.limited.a", 30), ("t.limited.b", 30), ("t.limited.few", 2), ("t.free", 30):
            add(db, topic, *[7] * jobs)
        shares = collections.Counter(topic for topic, _ in db.rows(CLAIM, "t.*", 20))
        self.assertEqual(shares, {"t.limited.a": 6, "t.limited.b": 6, "t.limited.few": 2, "t.free": 6})

    def test_topics_without_limits_keep_the_order_of_delivery(self):
        db = self.db("a")
        limit(db, "t.limited", max_claimed=100)
        topics = ["t.a", "t.a", "t.a", "t.b", "t.a", "t.b", "t.b", "t.b"]
        for topic in ["t.limited", *topics]:
            db.enqueue(topic)
        claimed = [db.claim("t.*")["topic"] for _ in range(9)]
        self.assertEqual([topic for topic in claimed if topic != "t.limited"], topics)

    def test_new_connections_take_even_turns_beside_topics_that_give_nothing(self):
        """An even draw leaves one of the three topics fewer than 12 of 120 jobs in 2 of 10**9 runs."""
        db, claims = self.db("a"), 120
        limit(db, "t.limited.*", max_claimed=1000)
        limit(db, "t.limited.full*", max_claimed=1)
        for i in range(10):
            add(db, f"t.limited.full{i}", 7, 7)
            add(db, f"t.limited.late{i}", 8)
        self.assertEqual(len(db.claims("t.limited.full*", lease_ms=HOUR_MS)), 10)
        topics = "t.free", "t.limited.y", "t.limited.z"
        for topic in topics:
            add(db, topic, *[7] * claims)
        shares = collections.Counter()
        for _ in range(claims):
            new = self.db()
            shares[new.claim("t.*", HOUR_MS)["topic"]] += 1
            new.close()
        self.assertEqual(tuple(sorted(shares)), topics)
        self.assertGreaterEqual(min(shares.values()), 12, shares)


class Cost(support.Case):
    def test_limits_and_pauses_of_other_topics_cost_nothing(self):
        db = self.db("a")
        add(db, "t.a", *[1] * 4)
        without = cost(db, "t.*")
        limit(db, "u", max_claimed=1)
        limit(db, "u.*", rate_per_s=1)
        limit(db, "v*", paused=1)
        self.assertEqual(cost(db, "t.*"), without)

    def test_busy_topics_of_one_priority_add_no_store_calls(self):
        db, costs = self.db("a"), []
        for topics in 3, 12:
            limit(db, f"t{topics}.*", max_claimed=9)
            for i in range(topics):
                add(db, f"t{topics}.{i}", 1, 1, 1)
                db.rows(CLAIM, f"t{topics}.{i}", 1)  # The first claim of a topic also looks for idle records.
            costs.append(cost(db, f"t{topics}.*"))
        self.assertEqual(costs[0], costs[1])

    def test_exhausted_topics_of_distinct_priorities_add_a_few_store_calls_each(self):
        db, topics = self.db("a"), 20
        limit(db, "t.*", rate_per_s=0.0001)
        for i in range(topics):
            add(db, f"t.{i}", i, i)
        self.assertEqual(len(db.claims("t.*")), topics)
        self.assertLessEqual(cost(db, "t.*"), 2 * topics + 3)


if __name__ == "__main__":
    support.main()
