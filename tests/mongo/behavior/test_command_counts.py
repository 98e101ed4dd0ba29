"""Many writes take few commands, so that they also reach a distant server in time."""

import collections
import contextlib
import functools
import json

from harness import HOUR_MS, Case, WithoutTransactions, clock, costly, main, until

MOST = 30  # This covers a commit's check, its delivery, and the work on groups and sets that follows.
# A write can start a sweep, whose commands the proxy also sees. Even so, a command for each of 100 items is too many.
SWEEP = 45
ACK = "INSERT INTO msg_acks(id, token, result) VALUES (?, ?, ?)"
WAIT = "INSERT INTO msg_acks(id, token, action, signal) VALUES (?, ?, 'snooze', ?)"


def for_10_and_100(test):
    @functools.wraps(test)
    def run(self):
        for n in 10, 100:
            self.topic = f"t{n}"
            test(self, n)

    return run


class Counting(Case):
    layout, topic = "standard", "t"

    def setUp(self):
        super().setUp()
        self.enterContext(clock.paused())  # No periodic work becomes due.
        self.other = self.db("other", {"layout": self.layout}, path=self.path + ".elsewhere")
        self.proxy = self.link()
        self.plain().executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        self.me = self.node()
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        self.me.enqueue("first", key="k")  # The first key and the first run create indexes.
        self.me.rows(ACK, *self.other.rows("SELECT id, token, 0 FROM msg_claim('first')")[0])

    def node(self, **settings):
        return self.db(None, {"layout": self.layout, **settings})

    @contextlib.contextmanager
    def counted(self, most=MOST):
        self.proxy.commands.clear()
        yield
        self.commands = list(self.proxy.commands)
        if most:
            summary = collections.Counter(command[:3] for command in self.commands)
            self.assertLessEqual(sum(command.in_transaction for command in self.commands), most, summary)
            self.assertLessEqual(len(self.commands), most + SWEEP, summary)

    @contextlib.contextmanager
    def delivered(self, db=None, most=MOST):
        """Runs the block in a transaction that uses the outbox, and counts the commands from its COMMIT on."""
        db = db or self.me
        db.rows("BEGIN")
        db.rows("INSERT INTO done VALUES (1)")
        yield
        with self.counted(most):
            db.rows("COMMIT")
            self.assertEqual(db.one("SELECT msg_flush(60000)"), 0)

    def enqueue(self, n, **options):
        """Sends the values 0 to n - 1. Each of them replaces the {} in the options."""
        with self.delivered(most=None):
            return [self.me.enqueue(self.topic, i, **{k: v.format(i) for k, v in options.items()}) for i in range(n)]

    def claims(self, n, **options):
        """Returns the id and token of n new jobs, each with a claim of its own, in the order of their values."""
        ids = self.enqueue(n, **options)
        tokens = dict(self.other.rows("SELECT id, token FROM msg_claim(?, 1, '1h')", self.topic)[0] for _ in ids)
        return [(id, tokens[id]) for id in ids]

    def signals(self, ids):
        values = dict(self.me.rows("SELECT id, value FROM msg_signals"))
        return [values.get(id) for id in ids]

    def stored(self, columns, table="msg_jobs"):
        return self.me.rows(f"SELECT {columns} FROM {table} WHERE topic = ? ORDER BY value, {columns}", self.topic)


class Downloads(Case):
    def test_only_its_claim_downloads_a_job_without_history(self):
        size, link = 1_000_000, self.link()
        db = self.db()
        db.rows("CREATE TABLE done(value)")
        job = db.enqueue("t", "x" * size)
        token = db.claim("t", HOUR_MS)["token"]
        db.rows("INSERT INTO msg_steps(id, token, name) VALUES (?, ?, 'step')", job, token)
        self.assertEqual(db.column("SELECT name FROM msg_steps WHERE id = ?", job), ["step"])
        db.rows("INSERT INTO done VALUES (msg_signal(?1, 'go')), (msg_retry(?1, 'why', ?2))", job, token)
        self.assertEqual(db.state(job), "delayed")
        self.assertEqual(link.downloaded_bytes // size, 1)

    def test_a_worker_does_not_download_a_running_job_again(self):
        size, link = 1_000_000, self.link()
        db = self.db()
        job = bytes.fromhex(db.enqueue("t", "x" * size))

        def await_two_checks():
            link.commands.clear()
            until(lambda: sum(each.name == "find" and job in each.body for each in link.commands) >= 2)

        db.con.create_function("work", 0, await_two_checks)
        self.assertEqual(db.one("SELECT msg_work('t', 'SELECT work()', json_object('max', 1))"), 1)
        self.assertEqual(link.downloaded_bytes // size, 1)

    def test_no_question_about_a_job_downloads_its_value(self):
        size = 1_000_000
        worker = self.db(path=self.path + ".elsewhere")
        link, db = self.link(), self.db()
        worker.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        job = worker.enqueue("t", "x" * size)

        def check(expected, sql, *parameters):
            self.assertEqual((db.one(sql, job, *parameters), link.downloaded_bytes // size), (expected, 0))

        check("ready", "SELECT msg_status(?) ->> 'state'")
        token = worker.claim("t", HOUR_MS)["token"]
        link.commands.clear()
        check("claimed", "SELECT msg_status(?) ->> 'state'")
        self.assertEqual(sum(bytes.fromhex(job) in each.body for each in link.commands), 1)
        check("held", "SELECT msg_claim_state(?, ?)", token)
        worker.rows("SELECT msg_reject(?, 'bad', ?, 'trace')", job, token)
        check("lost", "SELECT msg_claim_state(?, ?)", token)
        check("dead", "SELECT msg_attempt_state(?, 1)")
        check("trace", "SELECT msg_status(?) ->> 'detail'")
        job = worker.enqueue("t", "x" * size)
        worker.rows(ACK, job, worker.claim("t", HOUR_MS)["token"], 7)
        worker.rows("SELECT msg_flush(60000)")
        check(7, "SELECT msg_status(?) ->> 'result'")


class Settlements(Counting):
    @for_10_and_100
    def test_acks_of_several_nodes(self, n):
        jobs = self.claims(n)
        for node in "a", "b":
            self.me.open(node, {"layout": self.layout})
        with self.delivered():
            for i, job in enumerate(jobs):
                self.me.rows("INSERT INTO msg_acks(id, token, result, node) VALUES (?, ?, ?, ?)", *job, -i, "ab"[i % 2])
        self.assertEqual(self.stored("state"), [])
        self.assertEqual(self.stored("outcome, result", "msg_runs"), [("done", -i) for i in range(n)])

    @for_10_and_100
    def test_acks_without_history(self, n):
        self.me.rows("DELETE FROM msg_policies")
        jobs = self.claims(n)
        with self.delivered():
            for job in jobs:
                self.me.rows(ACK, *job, None)
        self.assertEqual((self.stored("state"), self.stored("outcome", "msg_runs")), ([], []))

    @for_10_and_100
    def test_direct_acks_of_which_one_is_too_late(self, n):
        jobs = self.claims(n)
        self.me.rows("SELECT msg_reject(?, 'bad', ?)", *jobs[0])
        with self.counted():
            acked = self.me.one("SELECT msg_ack(?)", json.dumps([{"id": id, "token": token} for id, token in jobs]))
        self.assertEqual((acked, self.stored("state")), (n - 1, [("dead",)]))
        self.assertEqual(self.stored("outcome", "msg_runs"), [("dead",)] + [("done",)] * (n - 1))

    @for_10_and_100
    def test_different_verbs_delays_and_reasons(self, n):
        self.me.rows("UPDATE msg_policies SET backoff_ms = '1h', backoff_max_ms = '1h'")
        jobs, start_ms = self.claims(n), clock.now_ms()
        with self.delivered():
            for i in range(0, n, 5):
                self.me.rows(ACK, *jobs[i], i)
                self.me.rows("SELECT msg_reject(?1, ?3, ?2, 'trace')", *jobs[i + 1], f"bad {i}")
                self.me.rows("SELECT msg_retry(?1, ?3, ?2)", *jobs[i + 2], f"again {i}")
                self.me.rows("SELECT msg_snooze(?1, ?3, ?2)", *jobs[i + 3], (i + 2) * HOUR_MS)
                self.me.rows("SELECT msg_release(?, ?)", *jobs[i + 4])
        states, runs = [], []
        for i in range(0, n, 5):
            states += [("dead", 1, f"bad {i}"), ("delayed", 1, f"again {i}"), ("delayed", 0, None), ("ready", 1, None)]
            runs += [("done", i, None, None), ("dead", None, f"bad {i}", "trace"), ("failed", None, f"again {i}", None)]
        self.assertEqual(self.stored("state, attempts, reason"), states)
        self.assertEqual(self.stored("outcome, result, error, detail", "msg_runs"), runs)
        hours = [(at - start_ms + HOUR_MS // 2) // HOUR_MS for at, in self.stored("deliver_at")[2::4]]
        self.assertEqual(hours, list(range(2, n, 5)))

    @costly
    @for_10_and_100
    def test_late_acks_hold_and_late_rejections_are_skipped(self, n):
        jobs, late = self.claims(n), self.node(offline=True)  # Its COMMIT checks no lease.
        with self.delivered(late):
            for i, job in enumerate(jobs):
                late.rows(ACK if i % 2 else "SELECT msg_reject(?1, 'bad ' || ?3, ?2)", *job, i)
            for id, _ in jobs[4:]:
                self.other.rows("DELETE FROM msg_locks WHERE id = ?", id)
            self.assertEqual([job["value"] for job in self.other.claims(self.topic, 2, HOUR_MS)], [4, 5])
        self.assertEqual(self.stored("state"), [("dead",)] * 2 + [("claimed",)] + [("ready",)] * (n // 2 - 3))
        runs = [("done", 1, i) if i % 2 else ("dead" if i < 4 else "lost", 1, None) for i in range(n)]
        self.assertEqual(self.stored("outcome, attempt, result", "msg_runs"), runs)

    @costly
    def test_1000_late_acks(self):
        self.enqueue(1000)
        jobs = [job for _ in range(250) for job in self.other.claims(self.topic, 4, HOUR_MS)]
        late = self.node(offline=True)
        with self.delivered(late, most=3 * MOST):
            late.rows("SELECT msg_ack(?)", json.dumps([{"id": job["id"], "token": job["token"]} for job in jobs]))
            clock.advance(2 * HOUR_MS)
            until(lambda: not self.other.claim("idle") and len(self.stored("outcome", "msg_runs")) == 1000)
        self.assertEqual(self.stored("state"), [])
        self.assertEqual(self.stored("outcome, attempt", "msg_runs"), [("done", 1)] * 1000)

    @for_10_and_100
    def test_the_heads_of_groups(self, n):
        jobs = self.claims(n, group="g{}")
        with self.delivered():
            for i in range(n):
                self.me.enqueue(self.topic, n + i, group=f"g{i}")
        self.assertEqual(self.stored("state")[n:], [("blocked",)] * n)
        with self.delivered():
            for i, job in enumerate(jobs):
                self.me.rows("SELECT msg_reject(?1, ?3, ?2)", *job, f"bad {i}")
        self.assertEqual(self.stored("state"), [("dead",)] * n + [("ready",)] * n)


class Batches(Counting):
    """A worker's claim and its settlement take the same commands for 10 jobs as for 100."""

    searches = ["find"]
    ACKS = ["find", "update", "insert", "commitTransaction"]  # They read the jobs for their runs.

    def assert_sent(self, job, *names):
        """Checks the commands that are in a transaction, name the job or look for ready jobs."""
        marks = bytes.fromhex(job), b"sq_claim"
        sent = [each for each in self.commands if each.in_transaction or any(mark in each.body for mark in marks)]
        self.assertEqual([each.name for each in sent], list(names))

    def claim(self, n):
        with self.counted():
            jobs = self.me.rows("SELECT id, token FROM msg_claim(?, ?, '1h')", self.topic, n)
        self.assertEqual(len(jobs), n)
        return [id for id, _ in jobs], jobs[0][1]

    def ack(self, ids, token):
        results = ", ".join(map(str, range(len(ids))))
        self.assertEqual(self.me.one(f"SELECT msg_ack_results(?, ?, {results})", json.dumps(ids), token), len(ids))

    def assert_results(self, n):
        self.assertEqual((self.stored("state"), self.stored("result", "msg_runs")), ([], [(i,) for i in range(n)]))

    @for_10_and_100
    def test_a_claim(self, n):
        self.enqueue(n + 1)
        self.me.claim(self.topic, HOUR_MS)  # The first claim checks the indexes.
        ids, _ = self.claim(n)
        self.assert_sent(ids[0], *self.searches, "update", "commitTransaction", "aggregate")

    @for_10_and_100
    def test_a_refund_under_a_limit_of_attempts(self, n):
        self.me.rows("UPDATE msg_policies SET max_attempts = 1")
        self.enqueue(n)
        ids, token = self.claim(n)
        with self.counted():
            self.assertEqual(self.me.one("SELECT msg_release(?, ?, NULL, 1)", json.dumps(ids), token), n)
        self.assert_sent(ids[-1], "update", "commitTransaction")
        self.assertEqual(self.stored("state, attempts"), [("ready", 0)] * n)

    @for_10_and_100
    def test_direct_acks_with_results(self, n):
        self.enqueue(n)
        ids, token = self.claim(n)
        with self.counted():
            self.ack(ids, token)
        self.assert_sent(ids[0], *self.ACKS)
        self.assert_results(n)

    @for_10_and_100
    def test_acks_with_results_through_the_outbox(self, n):
        self.enqueue(n)
        ids, token = self.claim(n)
        with self.delivered():
            self.ack(ids, token)
        self.assert_sent(ids[0], "find", "update", *self.ACKS)  # These check the claims and advance the receipt.
        self.assert_results(n)

    @for_10_and_100
    def test_answers_with_their_acks(self, n):
        for _ in range(n + 1):
            self.other.enqueue(self.topic, call_timeout_ms=HOUR_MS)
        for count in 1, n:  # The first answer checks the indexes.
            ids, token = self.claim(count)
            with self.counted():
                self.me.rows("BEGIN")
                for id in ids:
                    self.me.rows("SELECT msg_reply(?, 'answer')", id)
                self.ack(ids, token)
                self.me.rows("COMMIT")
        self.assert_sent(ids[0], "find", "find", "update", "insert", "insert", "commitTransaction")
        self.assertEqual(self.other.values(self.topic), ["answer"] * (n + 1))


class DualBatches(Batches):
    layout, searches, fresh_database = "dual", ["find", "find"], True


class MultiBatches(DualBatches):
    layout = "multi"


class OtherWrites(Counting):
    @for_10_and_100
    def test_waits_and_their_signals(self, n):
        jobs = self.claims(n)
        with self.delivered():
            for i, job in enumerate(jobs):
                self.me.rows(WAIT, *job, f"s{i}")
        with self.delivered():
            for i, (id, _) in enumerate(jobs):
                self.me.rows("SELECT msg_signal(?, ?, ?)", id, f"s{i}" if i else "other", i)
        self.assertEqual([state == "ready" for state, in self.stored("state")], [False] + [True] * (n - 1))
        self.assertEqual(self.signals(id for id, _ in jobs), list(range(n)))

    @costly
    @for_10_and_100
    def test_the_signals_of_duplicates(self, n):
        with self.delivered():
            for i in range(n):
                self.me.rows("SELECT msg_signal(?, 'go', ?)", self.me.enqueue(self.topic, key=f"k{i}"), i)
            ids = [self.other.enqueue(self.topic, key=f"k{i}") for i in range(n)]
            self.me.rows("SELECT msg_signal(?, 'go', 'second')", ids[0])
        self.assertEqual(self.signals(ids), list(range(n)))

    @for_10_and_100
    def test_steps(self, n):
        jobs, late = self.claims(n), self.node(offline=True)  # A check would read each step.
        with self.delivered(late):
            for i, job in enumerate(jobs):
                late.rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 's', ?)", *job, i)
        results = dict(self.me.rows("SELECT id, result FROM msg_steps"))
        self.assertEqual([results[id] for id, _ in jobs], list(range(n)))

    @for_10_and_100
    def test_record_changes(self, n):
        insert = "INSERT INTO msg_policies(topic, max_attempts) VALUES (?, ?)"
        with self.delivered():
            for i in range(n):
                self.me.rows(insert, f"{self.topic}.{i}", 1)
        with self.delivered():
            self.me.rows("DELETE FROM msg_policies")
            self.me.rows(insert, f"{self.topic}.1", 2)
        self.assertEqual(self.me.rows("SELECT topic, max_attempts FROM msg_policies"), [(f"{self.topic}.1", 2)])

    @costly
    @for_10_and_100
    def test_kept_keys(self, n):
        self.enqueue(n, key="k{}")
        self.other.rows("SELECT msg_ack(id, token) FROM msg_claim(?, ?)", self.topic, n - 2)
        with self.delivered():
            for i in range(n):
                self.me.enqueue(self.topic, n + i, key=f"k{i}", on_duplicate="keep")
        self.assertEqual(self.stored("value"), [(i,) for i in range(n - 2, 2 * n - 2)])

    @for_10_and_100
    def test_sets(self, n):
        jobs = self.claims(n, part_of=self.topic + ".{}")
        with self.delivered(most=None):
            for _ in range(6 * n):  # The first set fills a sample of members.
                self.me.enqueue(self.topic, -1, part_of=f"{self.topic}.0")
            self.me.enqueue(self.topic, -1, part_of=f"{self.topic}.2")
        with self.delivered():
            for i in range(n):
                self.me.enqueue(self.topic, n + i, wait_for=f"{self.topic}.{i}")
        with self.delivered():
            for i, job in enumerate(jobs):
                self.me.rows("SELECT msg_reject(?1, 'bad', ?2)" if i % 2 else "SELECT msg_ack(?, ?)", *job)
        for i, (state, reason) in enumerate(self.stored("state, reason")[-n:]):
            self.assertEqual(state, "dead" if i % 2 else "blocked" if i < 4 else "ready")
            self.assertEqual(jobs[i][0] in (reason or ""), state == "dead")
        with self.delivered():
            for i in range(n):
                self.me.enqueue(self.topic, 2 * n, wait_for=f"empty.{i}")
        self.assertEqual(self.stored("state")[-n:], [("ready",)] * n)

    @for_10_and_100
    def test_a_key_counts_only_in_its_topic(self, n):
        for value, shift, rule in ("a", 0, "keep"), ("b", 1, "keep"), ("c", 0, "replace"), ("d", 1, "keep"):
            with self.delivered():
                for i in range(n):
                    row = f"{self.topic}.{i}", value, f"k{i + shift}", rule
                    self.me.rows("INSERT INTO msg_jobs(topic, value, key, on_duplicate) VALUES (?, ?, ?, ?)", *row)
        count = "SELECT value, count(*) FROM %s WHERE topic GLOB ? GROUP BY 1"
        self.assertEqual(self.me.rows(count % "msg_jobs", self.topic + ".*"), [("b", n), ("c", n)])
        self.assertEqual(self.me.rows(count % "msg_runs", self.topic + ".*"), [("a", n)])

    def test_a_set_that_the_server_refuses_holds_back_no_other(self):
        self.fresh_database = True
        validator = {"$or": [{"sq.wait_for": {"$ne": "s1"}}, {"sq.deliver_at": {"$exists": True}}]}
        self.admin.run(self.database, {"collMod": "msg", "validator": validator})
        self.enqueue(3, wait_for="s{}")
        until(lambda: self.stored("state") == [("ready",), ("blocked",), ("ready",)])


class Multi(Counting):
    layout = "multi"
    test_verbs = Settlements.test_different_verbs_delays_and_reasons
    test_signals = OtherWrites.test_waits_and_their_signals

    @costly
    def test_a_transaction_settles_at_most_100_topics(self):
        self.fresh_database = True
        jobs = [self.me.enqueue(f"t{i}") and self.other.claim(f"t{i}", HOUR_MS) for i in range(101)]
        with self.delivered(most=None):
            for job in jobs:
                self.me.rows(ACK, job["id"], job["token"], 1)
        self.assertGreaterEqual(sum(command.name == "commitTransaction" for command in self.commands), 2)
        self.assertEqual(self.me.one("SELECT sum(result) FROM msg_runs"), 101)


@costly
class PoppyDb(Counting, WithoutTransactions):
    test_verbs = Settlements.test_different_verbs_delays_and_reasons
    test_late_acks = Settlements.test_late_acks_hold_and_late_rejections_are_skipped


if __name__ == "__main__":
    main()
