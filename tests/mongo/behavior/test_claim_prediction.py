"""Single claims in a backlog skip their query, and still get the job that the query would have found."""

import json
from collections.abc import Callable

from harness import HOUR_MS, Case, clock, date, home, locks, main, now_ms, oid, support

WARM_UP = 4  # After so many claims, the next one relies on a prediction.
JOBS = 12
LIST = "/^(t|u)$/"


class Standard(Case):
    layout = "standard"

    def setUp(self) -> None:
        super().setUp()
        self.other = self.db("other", {"layout": self.layout}, path=self.path + ".elsewhere")
        self.proxy = self.link()
        self.me = self.db("me", {"layout": self.layout})

    def start(self, pattern: str = "t", **options: object) -> list[str]:
        """Sends the values 0 to JOBS - 1, claims the first WARM_UP, and returns the ids of the others."""
        ids = [self.other.enqueue("t", i, **options) for i in range(JOBS)]
        self.assertEqual(self.claims(WARM_UP, pattern), list(range(WARM_UP)))
        return ids[WARM_UP:]

    def claims(self, count: int, pattern: str = "t", db: support.Db | None = None) -> list[object]:
        """Returns the values of single claims, none of which may have cost its job an attempt before."""
        jobs = [(db or self.me).claim(pattern, HOUR_MS) for _ in range(count)]
        self.assertEqual({job["attempts"] for job in jobs if job} - {1}, set())
        return [job and job["value"] for job in jobs]

    def commands(self, action: Callable[[], object]) -> list[str]:
        """Returns the names of the commands that look for ready jobs or mark them, without the periodic work."""
        self.proxy.commands.clear()
        action()
        marks = b"sq_claim", b"sq.token", b"$mergeObjects", b"$group"
        return [each.name for each in self.proxy.commands if any(mark in each.body for mark in marks)]

    def assert_rest(self, *values: object, pattern: str = "t") -> None:
        self.assertEqual(self.claims(len(values) + 1, pattern), [*values, None])

    def test_a_claim_takes_two_commands(self) -> None:
        self.start(ttl_ms=HOUR_MS)
        for value in range(WARM_UP, JOBS):
            sent = self.commands(lambda value=value: self.assertEqual(self.claims(1), [value]))
            self.assertEqual(sent, ["update", "aggregate"])
        self.assert_rest()

    def test_so_does_a_workers_claim_of_a_job_on_its_last_attempt(self) -> None:
        def claim() -> None:
            self.assertEqual(len(self.me.rows("SELECT id FROM msg_claim('t', 100, '1h') WHERE slots = 1")), 1)

        for value in range(JOBS):
            self.other.enqueue("t", value, max_attempts=1)
        for _ in range(WARM_UP):
            claim()
        self.assertEqual(self.commands(lambda: [claim(), claim()]), ["update", "aggregate"] * 2)

    def test_a_list_of_topics_needs_no_search_for_them(self) -> None:
        self.start(LIST)
        self.assertEqual(self.commands(lambda: self.claims(1, LIST)), ["update", "aggregate"])
        self.other.enqueue("u", "urgent", priority=1)
        self.assert_rest("urgent", *range(WARM_UP + 1, JOBS), pattern=LIST)

    def test_an_urgent_job_goes_first(self) -> None:
        self.start(max_attempts=1, ttl_ms=HOUR_MS)
        before = self.other.rows("SELECT id, state, attempts, delete_at FROM msg_jobs WHERE state = 'ready'")
        self.other.enqueue("t", "urgent", priority=1)
        self.assertEqual(self.claims(1), ["urgent"])
        after = self.other.rows("SELECT id, state, attempts, delete_at FROM msg_jobs WHERE state = 'ready'")
        self.assertEqual(after, before)
        self.assert_rest(*range(WARM_UP, JOBS))

    def test_an_urgent_job_for_this_node_goes_first(self) -> None:
        self.start()
        self.other.enqueue("t", "urgent", priority=1, recipient="me")
        self.assert_rest("urgent", *range(WARM_UP, JOBS))

    def test_an_urgent_job_of_a_new_topic_goes_first(self) -> None:
        self.start("t*")
        self.other.enqueue("t2", "urgent", priority=1)
        self.assert_rest("urgent", *range(WARM_UP, JOBS), pattern="t*")

    def test_a_released_job_keeps_its_place(self) -> None:
        self.start()
        self.me.rows("SELECT msg_release(id, NULL, NULL, 1) FROM msg_jobs WHERE value = 1")
        self.assert_rest(1, *range(WARM_UP, JOBS))

    def test_a_delayed_job_for_this_node_is_not_forgotten(self) -> None:
        self.other.enqueue("t", "urgent", priority=1, recipient="me", delay_ms=HOUR_MS // 2)
        self.start()
        clock.advance(HOUR_MS // 2 + 60_000)
        self.assert_rest("urgent", *range(WARM_UP, JOBS))

    def test_a_job_that_has_become_less_urgent_waits(self) -> None:
        self.other.rows("UPDATE msg_jobs SET priority = 2000 WHERE id = ?", self.start()[0])
        self.assert_rest(*range(WARM_UP + 1, JOBS), WARM_UP)

    def test_a_job_that_has_left_the_topic_stays(self) -> None:
        self.other.rows("UPDATE msg_jobs SET topic = 'u' WHERE id = ?", self.start()[0])
        self.assert_rest(*range(WARM_UP + 1, JOBS))

    def test_a_job_that_a_rival_has_taken_is_skipped(self) -> None:
        self.start()
        self.assertEqual(self.claims(1, db=self.other), [WARM_UP])
        self.assert_rest(*range(WARM_UP + 1, JOBS))

    def test_a_job_that_has_used_up_its_attempts_dies(self) -> None:
        job = self.start(max_attempts=1)[0]
        self.admin.update(self.database, home("t", self.layout), {"_id": oid(job)}, {"$set": {"sq.attempts": 1}})
        self.assert_rest(*range(WARM_UP + 1, JOBS))
        self.assertEqual(self.other.state(job), "dead")

    def test_a_job_that_a_java_node_has_locked_is_left_to_it(self) -> None:
        job = self.start()[0]
        lock = {"_id": oid(job), "lock_id": "Java", "delete_at": date(now_ms() + HOUR_MS)}
        self.insert(lock, collection=locks("t", self.layout))
        self.assert_rest(*range(WARM_UP + 1, JOBS))
        self.assertEqual(self.find({"_id": oid(job)}, home("t", self.layout))[0]["processed_by"], [])

    def test_another_node_of_the_process_does_not_get_the_jobs_for_this_one(self) -> None:
        self.start(recipient="me")
        self.assertEqual(self.claims(1, db=self.db("neighbour", {"layout": self.layout})), [None])
        self.assert_rest(*range(WARM_UP, JOBS))

    def test_a_wrong_prediction_is_not_followed_by_another(self) -> None:
        self.start()
        for i in range(5):
            self.other.enqueue("t", "urgent", priority=1)
            sent = self.commands(lambda: self.assertEqual(self.claims(1), ["urgent"]))
            self.assertEqual(sent.count("update"), 1 if i else 3)

    def test_the_server_does_not_read_the_backlog(self) -> None:
        insert = "INSERT INTO msg_jobs(topic, value, options) SELECT ?, value, ? FROM json_each(?)"
        many = json.dumps(list(range(500)))
        for topic, options in ("t", "{}"), ("t", '{"delay_ms": "1h"}'), ("u", '{"delay_ms": "1h"}'):
            self.other.rows(insert, topic, options, many)
        self.other.rows("INSERT INTO msg_messages(topic, recipient) SELECT 't', 'me' FROM json_each(?)", many)
        self.claims(WARM_UP, LIST)
        with self.profiling():
            self.assertEqual(self.claims(1, LIST), [WARM_UP])
        [read] = self.profile({"command.aggregate": home("t", self.layout), "command.hint": "sq_claim"})
        self.assertLess(max(read["keysExamined"], read["docsExamined"]), 20)


class Dual(Standard):
    layout, fresh_database = "dual", True


class Multi(Dual):
    layout = "multi"
    test_a_job_that_has_left_the_topic_stays = None  # A job cannot change its topic here.


if __name__ == "__main__":
    main()
