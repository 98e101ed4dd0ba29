"""msg_backlogs names the cause of each backlog, and the doctor and the views agree with it."""

import json

import support
from support import HOUR_MS, clock


class Queue(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.n = self.db("worker")

    def add(self, topic: str, count: int = 3, **options: object) -> None:
        """Adds jobs that were sent ten minutes ago."""
        sql = "INSERT INTO msg_jobs(topic, options, timestamp, deliver_at) SELECT ?1, ?2, ?3, ?3 FROM json_each(?4)"
        self.n.rows(sql, topic, json.dumps(options), clock.now_ms() - 600_000, str([0] * count))

    def serve(self, pattern: str) -> None:
        self.n.rows("SELECT id FROM msg_claim(?, 1, '9h') WHERE renew = 1", pattern)

    def settle(self, topic: str, action: str, count: int = 1) -> None:
        sql = "INSERT INTO msg_acks(id, token, action, error) VALUES (?, ?, ?, ?)"
        for job in self.n.claims(topic, count, HOUR_MS):
            self.n.rows(sql, job["id"], job["token"], action, "broken" if action in ("retry", "reject") else None)

    def postpone(self, topic: str, text: str = "invoice", count: int = 1) -> None:
        for job in self.n.claims(topic, count, HOUR_MS):
            self.assertEqual(self.n.one("SELECT msg_snooze(?, '1h', ?, ?)", job["id"], job["token"], text), 1)

    def policy(self, topic: str, **limits: object) -> None:
        sql = f"INSERT INTO msg_policies(topic, {', '.join(limits)}) VALUES (?{', ?' * len(limits)})"
        self.n.rows(sql, topic, *limits.values())


class Causes(Queue):
    def check(self, topic: str, cause: str, words: str) -> None:
        [(found, text)] = self.n.rows("SELECT cause, explanation FROM msg_backlogs WHERE topic = ?", topic)
        self.assertEqual(found, cause, text)
        self.assertRegex(text, words)

    def test_fresh_running_and_scheduled_jobs_and_broadcasts_are_no_backlog(self) -> None:
        self.n.enqueue("a", part_of="set")
        self.serve("a")
        self.n.enqueue("a", delay_ms="9h")
        self.n.enqueue("a", wait_for="set")
        self.n.send("a", ttl_ms="9h")
        clock.advance(HOUR_MS)
        self.assertEqual(self.n.rows("SELECT * FROM msg_backlogs"), [])
        sent = clock.now_ms()
        self.n.enqueue("a")
        self.n.enqueue("b")
        clock.advance(sent + 1000 - clock.now_ms())
        self.assertEqual(self.n.rows("SELECT * FROM msg_backlogs"), [])
        clock.advance(HOUR_MS)
        self.assertEqual(self.n.column("SELECT topic FROM msg_backlogs"), ["a", "b"])

    def test_a_worker_is_missing_idle_or_busy(self) -> None:
        self.serve("a.*")
        for topic in "a.1", "a.2", "a.3", "b":
            self.add(topic)
        self.check("b", "no_worker", r"^Nobody claims it.* serve it\.$")
        self.check("a.1", "unknown", "runs none at this moment")
        self.serve("a.3")
        self.check("a.1", "busy", r"busy with 'a.3'\.")
        self.serve("a.2")
        self.check("a.1", "busy", "busy with 'a.2' and other topics")
        self.check("a.2", "unknown", "1 of its jobs is running.* not known without samples")
        self.db().claim("a.3", HOUR_MS)
        self.check("b", "no_worker", "does not say what it serves")
        found = self.n.rows("SELECT item, advice IS NULL FROM msg_doctor WHERE item IN ('backlog', 'stalled topic')")
        self.assertEqual(found, [("backlog", 1)] * 3 + [("stalled topic", 0)])

    def test_an_absent_recipient_is_named(self) -> None:
        self.add("a", 1, recipient="till")
        self.check("a", "no_recipient", r"^At least 1 job waits for the recipient 'till', which is not .*running\.$")
        self.serve("a")
        self.n.enqueue("a")
        self.check("a", "no_recipient", "'till'")
        advice = self.n.one("SELECT advice FROM msg_doctor WHERE item = 'stalled topic'")
        self.assertIn("sender_id 'till'", advice)
        self.add("a", 1, recipient="desk")
        self.check("a", "no_recipient", "2 jobs wait for the recipient 'till' or for others")
        self.db("till")
        self.check("a", "unknown", "; also, at least 1 job waits for the recipient 'desk'")
        self.db("desk")
        self.assertNotIn("recipient", self.n.one("SELECT explanation FROM msg_backlogs"))

    def test_samples_give_the_rates(self) -> None:
        for topic in "growing", "draining", "failing", "left":
            self.add(topic, 7)
        self.n.rows("SELECT msg_sample()")
        clock.advance(100_000_000)  # The test's own duration is too short to change a rate.
        for topic in "growing", "draining", "left":
            self.settle(topic, "ack", 2)
        self.settle("failing", "reject", 2)
        self.add("growing", 4)
        self.n.rows("SELECT msg_sample()")
        self.serve("growing")
        self.serve("draining")
        self.check("growing", "growing", r"faster than they end \(4e-05/s in, 2e-05/s out\).* drain in 5d 5h ")
        self.check("draining", "draining", r"\(0/s in, 2e-05/s out\), so it drains in 2d 21h")
        self.check("failing", "failing", "2e-05/s become dead letters, and 0/s succeed")
        self.check("left", "unknown", "ran recently")
        clock.advance(300_000_000)
        self.check("left", "no_worker", "Nobody claims it")

    def test_a_few_runs_give_the_rate_since_the_first_of_them(self) -> None:
        self.policy("a", keep_ms="1d")
        self.add("a", 6)
        jobs = self.n.claims("a", 4, 9 * HOUR_MS)
        clock.advance(20_000_000)
        for job in jobs:
            self.n.rows("SELECT msg_ack(?)", job["id"])
        self.serve("a")
        self.check("a", "unknown", "0.0002/s end, so it would drain in 2h 4[67]m")

    def test_a_lost_attempt_is_blamed_on_the_worker(self) -> None:
        self.policy("a", keep_ms="1d")
        self.add("a")
        self.n.claim("a", HOUR_MS)
        self.n.rows("DELETE FROM msg_locks")
        self.check("a", "no_worker", "Nobody claims it")
        self.serve("a")
        self.check("a", "failing", "A worker died or lost its lease in 1 of 1")

    def test_each_limit_is_named(self) -> None:
        self.serve("*")
        for name, value in {"paused": 1, "rate_per_s": 0.01, "max_claimed": 1, "high_water": 3}.items():
            self.add(name)
            self.policy(name, **{name: value})
        self.add("group", group="g")
        self.check("paused", "paused", "by the policy 'paused'")
        self.check("rate_per_s", "rate_per_s", "= 0.01 .* 5m or more")
        self.check("high_water", "unknown", "high_water = 3")
        for name in "max_claimed", "group":
            self.serve(name)
            self.check(name, name, name)

    def test_a_group_names_its_first_job_and_what_that_waits_for(self) -> None:
        self.n.enqueue("member", part_of="batch", delay_ms="9h")
        first = {topic: self.n.enqueue(topic, group="g") for topic in ("signal", "running")}
        first["set"] = self.n.enqueue("set", group="g", wait_for="batch")
        for topic in first:
            self.n.enqueue(topic, group="g")
        job = self.n.claim("signal")
        wait = "INSERT INTO msg_acks(id, token, action, signal) VALUES (?, ?, 'snooze', 'ok')"
        self.n.rows(wait, job["id"], job["token"])
        self.serve("running")
        clock.advance(120_000)
        states = {"signal": "waits for the signal 'ok'", "running": "is claimed", "set": "waits for the set 'batch'"}
        for topic, words in states.items():
            self.check(topic, "group", f"the group 'g' is behind the job {first[topic]}, which {words}")

    def test_jobs_behind_the_old_claim_of_a_node_that_has_left_are_a_warning(self) -> None:
        self.add("a")
        gone = self.db("gone")
        gone.claim("a", 9 * HOUR_MS)
        gone.rows("SELECT msg_close()")
        stalled = "SELECT count(*) FROM msg_doctor WHERE item = 'stalled topic' AND advice NOT NULL"
        self.assertEqual(self.n.one(stalled), 0)
        clock.advance(120_000)
        self.check("a", "unknown", "no sign of life")
        self.assertEqual(self.n.one(stalled), 1)

    def test_failures_show_with_and_without_history(self) -> None:
        self.policy("a", backoff_ms="9h", backoff_max_ms="9h")
        self.add("a")
        self.settle("a", "retry", 3)
        self.check("a", "failing", "3 jobs have failed")
        self.policy("b", keep_ms="1d")
        self.add("b", 4)
        self.settle("b", "ack")
        self.settle("b", "reject", 2)
        self.check("b", "failing", "2 of 3")

    @support.stores_differ
    def test_an_unknown_task_is_a_warning_after_a_minute(self) -> None:
        id = self.n.enqueue("a", max_attempts=1)
        self.postpone("a")
        job = self.n.rows("SELECT state, attempts, reason FROM msg_jobs WHERE id = ?", id)
        self.assertEqual(job, [("delayed", 0, "unknown_task: invoice")])
        self.check("a", "unknown_task", r"^At least 1 job waits because no worker that claimed it knows its task\.$")
        findings = "SELECT item, advice NOT NULL FROM msg_doctor WHERE value LIKE 'a: %'"
        self.assertEqual(self.n.rows(findings), [("backlog", 0)])
        clock.advance(61_000)
        self.assertEqual(self.n.rows(findings), [("stalled topic", 1)])
        clock.advance(2 * HOUR_MS)
        self.assertEqual(self.n.column("SELECT cause FROM msg_backlogs WHERE explanation LIKE '%its task%'"), [])

    @support.stores_differ
    def test_the_next_claim_removes_the_reason_of_an_unknown_task(self) -> None:
        self.policy("a", keep_ms="1d", backoff_ms=0)
        id = self.n.enqueue("a")
        self.n.rows("SELECT msg_retry(id, 'broken', token, 'traceback') FROM msg_claim('a')")
        self.postpone("a")
        status = "SELECT s ->> 'state', s ->> 'error', s ->> 'detail' FROM (SELECT msg_status(?) AS s)"
        self.assertEqual(self.n.rows(status, id), [("delayed", "unknown_task: invoice", None)])
        self.check("a", "unknown_task", "1 job waits")
        self.n.rows("UPDATE msg_jobs SET state = 'ready'")
        self.assertEqual(self.n.claim("a")["attempts"], 2)
        self.assertEqual(self.n.rows(status, id), [("claimed", None, None)])
        self.n.rows("SELECT msg_snooze(?, '1h')", id)
        self.assertEqual(self.n.rows("SELECT state, reason FROM msg_jobs"), [("delayed", None)])
        self.assertEqual(self.n.rows("SELECT * FROM msg_backlogs"), [])
        self.assertEqual(self.n.column("SELECT error FROM msg_runs"), ["broken"])

    @support.stores_differ
    def test_a_late_postponement_leaves_the_lost_run_alone(self) -> None:
        self.policy("a", keep_ms="1d")
        self.n.enqueue("a")
        job = self.n.claim("a")
        clock.advance(HOUR_MS)
        support.until(lambda: self.n.claim("a"))
        self.assertEqual(self.n.one("SELECT msg_snooze(?, 1, ?, 'invoice')", job["id"], job["token"]), 0)
        self.assertEqual(self.n.column("SELECT error FROM msg_runs"), ["the lease ended"])

    @support.stores_differ
    def test_an_unknown_task_is_found_among_scheduled_jobs(self) -> None:
        sql = "INSERT INTO msg_jobs(topic, deliver_at) SELECT 'a', ? FROM json_each(?)"
        self.n.rows(sql, clock.now_ms() + HOUR_MS // 2, str([0] * 250))
        self.n.enqueue("a")
        self.postpone("a")
        self.check("a", "unknown_task", "1 job waits")

    @support.stores_differ
    def test_unknown_tasks_do_not_hide_a_larger_backlog(self) -> None:
        self.add("a", 5)
        self.postpone("a", count=2)
        self.policy("a", max_claimed=1)
        self.serve("a")
        self.check("a", "max_claimed", "; also, at least 2 jobs wait because no worker that claimed them knows")


class Views(Queue):
    def test_they_show_a_pause_although_the_user_has_tables_of_our_names(self) -> None:
        self.add("mail")
        self.policy("m*", paused=1)
        self.n.con.executescript("CREATE TABLE msg_backlogs(mine); CREATE TABLE msg_flow(mine)")
        support.read_views(self.n)
        self.assertEqual(self.n.rows("SELECT topic, paused FROM msg_dashboard"), [("mail", 1)])
        self.assertEqual(self.n.column("SELECT paused FROM msg_topics"), [1])
        self.assertEqual(self.n.column("SELECT trouble FROM msg_check"), ["unclaimed", "backlog: paused"])

    def test_the_check_counts_exactly_the_unclaimed_jobs(self) -> None:
        support.read_views(self.n)
        self.n.enqueue("a", delay_ms=HOUR_MS)
        self.n.send("a", ttl_ms="9h")
        self.n.send("a", ttl_ms="9h", recipient="other")
        clock.advance(HOUR_MS + 1000)
        self.n.enqueue("a")
        found = "SELECT found FROM msg_check WHERE trouble = 'unclaimed'"
        self.assertIsNone(self.n.one(found))
        self.add("a", 5)
        self.assertEqual([self.n.one(found), self.n.one("SELECT count(*) FROM msg_check_unclaimed")], [5, 5])

    def steps(self, view: str) -> int:
        """Counts SQLite's instructions, including those of the local store."""
        ticks = []
        self.n.con.set_progress_handler(lambda: ticks.append(0), 1)
        self.n.rows(f"SELECT * FROM {view}")
        self.n.con.set_progress_handler(None, 0)
        return len(ticks)

    @support.local_only("Only the local store's work shows in SQLite's instructions.")
    def test_the_check_for_listeners_reads_no_topic_without_broadcasts(self) -> None:
        support.read_views(self.n)
        self.n.send("news", ttl_ms="9h")
        self.add("mail", 2000)
        self.assertEqual(self.n.rows("SELECT topic, messages FROM msg_check_deaf"), [("news", 1)])
        self.assertLess(self.steps("msg_check_deaf"), self.steps("msg_topics") + 2000)

    def test_the_ages_take_one_scan(self) -> None:
        support.read_views(self.n)
        plan = [row[3] for row in self.n.rows("EXPLAIN QUERY PLAN SELECT * FROM msg_dashboard_ages")]
        self.assertEqual(sum("msg_messages" in step for step in plan), 1, plan)

    @support.local_only("Only the local store's work shows in SQLite's instructions.")
    def test_every_view_is_at_most_linear(self) -> None:
        support.read_views(self.n)
        views = self.n.column("SELECT name FROM temp.sqlite_schema WHERE type = 'view'")
        costs = []
        for size in 0, 15, 30:
            for i in range(size, size + 15):
                self.add("grouped", group=f"g{i}")
                self.db(f"node{i}").claim("grouped", 9 * HOUR_MS)
                self.add(f"t{i}")
                self.settle(f"t{i}", "reject")
                self.n.send(f"t{i}", ttl_ms="9h")
                self.n.send(f"t{i}", ttl_ms="9h", recipient=f"absent{i}")
            clock.advance(HOUR_MS)
            costs.append([min(self.steps(view), self.steps(view)) for view in views])  # The first run also prepares.
        for view, small, middle, large in zip(views, *costs, strict=True):
            with self.subTest(view):
                self.assertLessEqual(large - middle, 1.05 * (middle - small) + 20)


if __name__ == "__main__":
    support.main()
