"""Jobs that wait for a set of other jobs: part_of, wait_for, on_failure and msg_sets."""

import itertools
import json
import random
import sqlite3

import support
from support import HOUR_MS, MONGODB, Background, clock, local_only, until, woken


class Sets(support.Case):
    def setUp(self):
        super().setUp()
        self.q = self.db()

    def add(self, topic, value=None, **options):
        return self.q.enqueue(topic, value, **options)

    def expect(self, job, state):
        """On MongoDB a decision may follow the call that causes it. Locally it is part of it."""
        if MONGODB:
            until(lambda: self.q.state(job) == state)
        self.assertEqual(self.q.state(job), state)

    def take(self, topic):
        job = self.q.claim(topic, HOUR_MS)
        self.assertIsNotNone(job, topic)
        return job["id"]

    def finish(self, topic):
        self.assertEqual(self.q.one("SELECT msg_ack(?)", self.take(topic)), 1)

    def kill(self, topic):
        self.assertEqual(self.q.one("SELECT msg_reject(?, 'no')", self.take(topic)), 1)

    def revive(self, job):
        self.q.rows("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", job)

    def column(self, name, job):
        return self.q.one(f"SELECT {name} FROM msg_jobs WHERE id = ?", job)

    def sets(self):
        return self.q.rows("SELECT * FROM msg_sets")

    def assert_blocked(self, job):
        self.assertIsNone(self.q.claim(self.column("topic", job)))
        self.assertEqual(self.q.state(job), "blocked")


class Waiting(Sets):
    def test_a_job_runs_after_the_last_member(self):
        self.q.rows(
            "INSERT INTO msg_jobs(topic, value, part_of)"
            " SELECT 'resize', value, 'album' FROM json_each('[1, 2]')"
        )
        self.add("tag", part_of="album")
        self.q.rows("INSERT INTO msg_jobs(topic, value, wait_for) VALUES ('zip', 7, 'album')")
        job = self.q.one("SELECT id FROM msg_jobs WHERE wait_for = 'album'")
        self.assertEqual(self.sets(), [("album", 3, 0, 1)])
        for topic in "resize", "tag", "resize":
            self.assert_blocked(job)
            self.finish(topic)
        self.expect(job, "ready")
        self.assertEqual(self.sets(), [])
        self.assertEqual(self.column("wait_for", job), "album")
        self.assertEqual(self.take("zip"), job)

    def test_an_empty_set_releases_at_once_and_for_good(self):
        job = self.add("w", wait_for="s")
        self.expect(job, "ready")
        self.add("m", part_of="s")
        self.assertEqual(self.take("w"), job)
        self.q.one("SELECT msg_release(?)", job)
        self.assertEqual(self.take("w"), job)

    def test_a_member_that_is_claimed_delayed_or_retried_is_unfinished(self):
        member = self.add("m", part_of="s", delay_ms=HOUR_MS)
        job = self.add("w", wait_for="s")
        self.assert_blocked(job)
        self.revive(member)
        self.take("m")
        self.assert_blocked(job)
        self.q.one("SELECT msg_retry(?, 'later')", member)
        self.assert_blocked(job)

    def test_members_that_are_acknowledged_together(self):
        for i in range(6):
            self.add("m", i, **({"part_of": "s"} if i % 2 else {}))
        job = self.add("w", wait_for="s")
        claims = json.dumps([{"id": c["id"], "token": c["token"]} for c in self.q.claims("m")])
        self.assertEqual(self.q.one("SELECT msg_ack(?)", claims), 6)
        self.expect(job, "ready")

    def test_a_set_belongs_to_its_queue(self):
        self.db("other", {"queue": "other"}).enqueue("m", part_of="s")
        self.expect(self.add("w", wait_for="s"), "ready")
        self.assertEqual(self.sets(), [])

    def test_a_waiting_claim_wakes(self):
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s")
        other = self.db()
        claim = Background(woken, other.claim, "w", HOUR_MS, 15000)
        self.finish("m")
        self.assertEqual(claim.result()["id"], job)

    def test_counts_and_filters_show_it_as_blocked_with_its_own_time(self):
        self.add("m", part_of="s")
        later = self.add("w", delay_ms=HOUR_MS)
        job = self.add("w", wait_for="s", deliver_at=5)
        counts = "SELECT depth, ready, delayed, blocked FROM msg_topics WHERE topic = 'w'"
        self.assertEqual(self.q.rows(counts), [(2, 0, 1, 1)])
        for where, expected in (
            ("state = 'blocked'", [job]),
            ("state = 'delayed'", [later]),
            ("deliver_at = 5", [job]),
            ("topic = 'w' AND deliver_at < 9", [job]),
            ("deliver_at > 9 AND topic = 'w' LIMIT 1", [later]),
            ("topic = 'w' ORDER BY priority, deliver_at", [job, later]),
            ("wait_for IN ('r', 's') AND state = 'blocked'", [job]),
            ("wait_for = 's' AND part_of = 's'", []),
            ("on_failure = 'fail'", [job]),
        ):
            self.assertEqual(self.q.column(f"SELECT id FROM msg_messages WHERE {where}"), expected)

    def test_no_update_releases_it(self):
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s", delay_ms=HOUR_MS)
        for change in "deliver_at = 1", "priority = 1", "ttl = 3600000", "ttl = 0", "state = 'ready'":
            self.q.rows(f"UPDATE msg_jobs SET {change} WHERE id = ?", job)
            self.assert_blocked(job)
        self.finish("m")
        self.expect(job, "ready")
        self.assertEqual((self.column("deliver_at", job), self.column("priority", job)), (1, 1))


class OtherOptions(Sets):
    def test_the_delay_and_the_set_must_both_end(self):
        self.add("m", part_of="s")
        self.add("n", part_of="t")
        first = self.add("w", wait_for="s", delay_ms=HOUR_MS)
        second = self.add("v", wait_for="t", delay_ms=HOUR_MS)
        self.finish("m")
        self.expect(first, "delayed")
        clock.advance(HOUR_MS)
        self.assertEqual(self.take("w"), first)
        self.assert_blocked(second)

    def test_it_keeps_its_place_in_its_group(self):
        self.add("m", part_of="s")
        _, job, last = (self.add("w", group="g", **o) for o in ({}, {"wait_for": "s"}, {}))
        self.finish("w")
        self.assert_blocked(job)
        self.finish("m")
        self.expect(job, "ready")
        self.expect(last, "blocked")
        self.finish("w")
        self.assertEqual(self.take("w"), last)

    def test_a_released_job_still_waits_for_its_group(self):
        self.add("w", group="g")
        job = self.add("w", group="g", wait_for="s")
        head = self.take("w")
        self.assert_blocked(job)
        self.q.one("SELECT msg_ack(?)", head)
        self.assertEqual(self.take("w"), job)

    def test_its_death_frees_its_group(self):
        self.add("m", part_of="s")
        self.add("w", group="g", wait_for="s")
        last = self.add("w", group="g")
        self.kill("m")
        self.expect(last, "ready")

    def test_it_keeps_its_recipient_and_its_limit(self):
        bob = self.db("bob")
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s", recipient="bob", max_attempts=7)
        self.assertIsNone(bob.claim("w"))
        self.finish("m")
        self.assertIsNone(self.q.claim("w"))
        self.assertEqual(bob.claim("w", HOUR_MS, 15000)["id"], job)
        self.assertEqual(bob.one("SELECT max_attempts FROM msg_jobs WHERE id = ?", job), 7)

    def test_it_may_have_a_key(self):
        self.add("m", part_of="s")
        job = self.add("w", 1, wait_for="s", key="k")
        self.assertEqual(self.add("w", 2, wait_for="s", key="k"), job)
        self.add("w", 3, wait_for="s", key="k", on_duplicate="replace")
        self.assertEqual(self.q.column("SELECT value FROM msg_jobs WHERE topic = 'w'"), [3])
        self.assertEqual(self.sets(), [("s", 1, 0, 1)])

    def test_its_lifetime_runs_while_it_waits(self):
        self.add("m", part_of="s")
        self.add("w", wait_for="s", ttl_ms=HOUR_MS)
        clock.advance(HOUR_MS + 1)
        self.assertEqual(self.sets(), [("s", 1, 0, 0)])
        self.finish("m")
        self.assertIsNone(self.q.claim("w"))

    def test_drop_oldest_spares_members(self):
        self.q.rows(
            "INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('m', 3, 'drop_oldest')"
        )
        for i in range(6):
            self.add("m", i, **({"part_of": "s"} if i < 2 else {}))
        self.assertEqual(self.q.column("SELECT value FROM msg_jobs ORDER BY value"), [0, 1, 5])

    def test_schedules_take_the_options(self):
        self.q.rows("""INSERT INTO msg_jobs(topic, options) VALUES ('m', '{"part_of": 7}')""")
        self.q.rows(
            "INSERT INTO msg_schedules(name, schedule, topic, options)"
            """ VALUES ('hourly', '@every 1h', 'w', '{"wait_for": "7", "on_failure": "run"}')"""
        )
        clock.advance(HOUR_MS + 1000)
        self.assertIsNone(self.q.claim("w"))
        jobs = "SELECT state, wait_for, on_failure FROM msg_jobs WHERE topic = 'w'"
        self.assertEqual(until(lambda: self.q.rows(jobs)), [("blocked", "7", "run")])


class Transactions(Sets):
    def test_members_of_the_same_transaction_count_in_any_order(self):
        self.q.rows("BEGIN")
        job = self.add("w", wait_for="s")
        self.assertIsNone(self.q.claim("w"))
        self.add("m", part_of="s")
        self.q.rows("COMMIT")
        self.assert_blocked(job)

    def test_members_of_the_same_statement_count(self):
        self.q.rows(
            "INSERT INTO msg_jobs(topic, wait_for, part_of) VALUES ('w', 's', NULL), ('m', NULL, 's')"
        )
        self.assertEqual(self.sets(), [("s", 1, 0, 1)])

    def test_a_trigger_may_send_them(self):
        self.q.rows("CREATE TABLE steps(topic, options)")
        self.q.rows(
            "CREATE TRIGGER send AFTER INSERT ON steps"
            " BEGIN SELECT msg_enqueue(new.topic, 1, new.options); END"
        )
        self.q.rows(
            """INSERT INTO steps VALUES ('w', '{"wait_for": "s"}'), ('v', '{"wait_for": "t"}'),"""
            """ ('m', '{"part_of": "s"}')"""
        )
        self.assertEqual(self.q.claim("v", HOUR_MS, 15000)["topic"], "v")
        self.assertEqual(self.sets(), [("s", 1, 0, 1)])

    def test_the_last_member_may_add_another_after_its_acknowledgement(self):
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s")
        self.q.rows("BEGIN")
        self.finish("m")
        self.assertIsNone(self.q.claim("w"))
        self.add("m", part_of="s")
        self.q.rows("COMMIT")
        self.assert_blocked(job)
        self.q.rows("BEGIN")
        self.finish("m")
        self.q.rows("COMMIT")
        self.expect(job, "ready")

    def test_what_is_rolled_back_decides_nothing(self):
        self.q.rows("BEGIN")
        self.add("w", wait_for="first use")
        self.q.rows("ROLLBACK")
        self.q.rows("SAVEPOINT a")
        self.add("w", wait_for="first use")
        self.q.rows("ROLLBACK TO a")
        self.q.rows("RELEASE a")
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s")
        self.q.rows("BEGIN")
        self.finish("m")
        self.q.rows("ROLLBACK")
        self.assert_blocked(job)
        self.q.rows("SAVEPOINT a")
        self.finish("m")
        self.q.rows("SAVEPOINT b")
        self.add("m", part_of="s")
        self.q.rows("ROLLBACK TO b")
        self.q.rows("RELEASE a")
        self.expect(job, "ready")

    def test_handlers_add_members_and_the_waiting_job_runs_last(self):
        self.q.rows("CREATE TABLE log(n)")
        self.add("tree", 4, part_of="s")
        self.add("tree", -1, wait_for="s", priority=1)
        handler = (
            "INSERT INTO log VALUES (:value); INSERT INTO msg_jobs(topic, value, part_of)"
            " SELECT 'tree', :value - 1, 's' FROM (VALUES (1), (2)) WHERE :value > 0"
        )
        done = self.q.one("""SELECT msg_work('tree', ?, '{"max": 32, "batch": 50}')""", handler)
        self.assertEqual(done, 32)
        self.assertEqual(self.q.column("SELECT n FROM log").index(-1), 31)

    @local_only("it concerns the local store's decision at the commit")
    def test_the_commit_leaves_the_hosts_counters(self):
        self.q.rows("CREATE TABLE t(x)")
        self.q.rows("BEGIN")
        job = self.add("w", wait_for="s")
        self.q.rows("INSERT INTO t(rowid) VALUES (77), (78)")
        self.q.rows("COMMIT")
        self.assertEqual(self.q.one("SELECT last_insert_rowid()"), 78)
        self.expect(job, "ready")

    @local_only("it concerns the local store's decision at the commit")
    def test_a_commit_that_was_busy_decides_when_it_is_repeated(self):
        self.q.rows("PRAGMA journal_mode = delete")
        self.q.rows("PRAGMA busy_timeout = 0")
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s")
        reader = self.plain()
        self.q.rows("BEGIN")
        self.finish("m")
        reader.executescript("BEGIN; SELECT * FROM msg_store")
        self.assertFails("locked", self.q.rows, "COMMIT")
        reader.execute("ROLLBACK")
        self.q.rows("COMMIT")
        self.expect(job, "ready")

    @local_only("it concerns the local store's decision at the commit")
    def test_a_member_that_is_added_after_a_busy_commit_counts(self):
        self.q.rows("PRAGMA journal_mode = delete")
        self.q.rows("PRAGMA busy_timeout = 0")
        self.add("other")
        reader = self.plain()
        self.q.rows("BEGIN")
        job = self.add("w", wait_for="s")
        reader.executescript("BEGIN; SELECT * FROM msg_store")
        self.assertFails("locked", self.q.rows, "COMMIT")
        reader.execute("ROLLBACK")
        self.add("m", part_of="s")
        self.q.rows("COMMIT")
        self.assert_blocked(job)
        self.finish("m")
        self.expect(job, "ready")

    @local_only("it stops SQLite's virtual machine")
    def test_an_interrupt_never_separates_the_decision_from_its_cause(self):
        self.q.rows("PRAGMA synchronous = off")
        for script, outcome in (
            ("SELECT msg_ack('{}')", "ready"),
            ("INSERT INTO msg_acks(id) VALUES ('{}')", "ready"),
            ("BEGIN; SELECT msg_ack('{}'); COMMIT", "ready"),
            ("SELECT msg_cancel('{}')", "dead"),
        ):
            for stop in itertools.count(0, 7):
                self.add("m", part_of="s")
                job = self.add("w", wait_for="s")
                member = self.take("m")
                steps = itertools.count()
                self.q.con.set_progress_handler(lambda s=steps, n=stop: next(s) == n, 1)
                try:
                    self.q.con.executescript(script.format(member))
                except sqlite3.OperationalError as error:
                    self.assertIn("interrupt", str(error).lower())
                self.q.con.set_progress_handler(None, 0)
                self.q.con.rollback()
                states = self.q.state(member), self.q.state(job)
                self.assertIn(states, [("claimed", "blocked"), (None, outcome)], (script, stop))
                self.q.rows("DELETE FROM msg_jobs")
                if next(steps) <= stop:
                    break


class Failures(Sets):
    def test_a_dead_member_kills_the_job_and_reviving_both_resumes(self):
        member = self.add("m", part_of="s")
        self.add("n", part_of="s")
        job = self.add("w", wait_for="s", deliver_at=5)
        self.kill("m")
        self.expect(job, "dead")
        self.assertIn(member, self.column("reason", job))
        self.assertEqual(self.column("deliver_at", job), 5)
        self.assertEqual(self.sets(), [("s", 1, 1, 0)])
        self.assertEqual(self.q.one("SELECT msg_redrive('w')"), 1)
        self.expect(job, "dead")
        self.revive(member)
        self.revive(job)
        self.finish("m")
        self.assert_blocked(job)
        self.finish("n")
        self.expect(job, "ready")

    def test_on_failure_run_waits_for_the_rest(self):
        self.add("m", part_of="s")
        self.add("n", part_of="s")
        job = self.add("w", wait_for="s", on_failure="run")
        self.kill("m")
        self.assert_blocked(job)
        self.finish("n")
        self.expect(job, "ready")
        self.expect(self.add("w", wait_for="s"), "dead")

    def test_a_member_whose_last_lease_ends_kills_the_job(self):
        self.add("m", part_of="s", max_attempts=1)
        job = self.add("w", wait_for="s")
        self.take("m")
        clock.advance(HOUR_MS + 1)
        self.assertIsNone(self.q.claim("m"))
        self.expect(job, "dead")

    def test_one_update_revives_jobs_in_any_order_without_another_death(self):
        self.q.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        self.q.rows(
            "INSERT INTO msg_jobs(topic, part_of, wait_for) VALUES ('a', NULL, 't'),"
            " ('b', 't', 's'), ('c', 's', NULL), ('d', 's', NULL), ('e', NULL, 's')"
        )
        self.add("cleanup", wait_for="s", on_failure="run", priority=1)
        for topic in ["c", "d"]:
            self.kill(topic)
        until(lambda: self.q.one("SELECT state FROM msg_jobs WHERE topic = 'cleanup'") == "ready")
        self.kill("cleanup")
        self.q.rows("UPDATE msg_jobs SET state = 'ready' WHERE state = 'dead'")
        self.assertEqual(self.sets(), [("s", 2, 0, 3), ("t", 1, 0, 1)])
        self.assertEqual(self.q.one("SELECT count(*) FROM msg_runs"), 6)

    def test_a_death_runs_down_a_chain_and_one_redrive_revives_it(self):
        self.add("z", part_of="0")
        chain = [self.add("a", wait_for=str(i), part_of=str(i + 1)) for i in range(3)]
        cleanup = self.add("cleanup", wait_for="3", on_failure="run")
        self.kill("z")
        self.expect(cleanup, "ready")
        self.assertEqual([self.q.state(job) for job in chain], ["dead"] * 3)
        self.assertIn(chain[1], self.column("reason", chain[2]))
        self.assertEqual(self.q.one("SELECT msg_redrive('*')"), 4)
        self.assertEqual([self.q.state(job) for job in chain], ["blocked"] * 3)
        self.finish("z")
        for job in chain:
            self.expect(job, "ready")
            self.finish("a")

    def test_the_death_of_a_waiting_job_is_recorded_once(self):
        self.q.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('w', '1d')")
        member = self.add("m", part_of="s")
        job = self.add("w", wait_for="s")
        self.q.rows("BEGIN")
        self.kill("m")
        self.q.rows("COMMIT")
        self.expect(job, "dead")
        [(outcome, error)] = self.q.rows("SELECT outcome, error FROM msg_runs WHERE id = ?", job)
        self.assertEqual(outcome, "dead")
        self.assertIn(member, error)

    def test_a_job_that_ran_and_died_waits_again(self):
        job = self.add("w", wait_for="s")
        self.expect(job, "ready")
        self.kill("w")
        self.add("m", part_of="s")
        self.revive(job)
        self.assert_blocked(job)


class Removals(Sets):
    WAYS = (
        "SELECT msg_cancel(id) FROM msg_jobs WHERE topic = 'm'",
        "DELETE FROM msg_jobs WHERE topic = 'm'",
        "BEGIN; INSERT INTO app VALUES (1); DELETE FROM msg_jobs WHERE topic = 'm'; COMMIT",
        "SELECT msg_purge('m')",
    )

    def setUp(self):
        super().setUp()
        self.q.rows("CREATE TABLE app(x)")

    def run_script(self, script):
        for sql in script.split(";"):
            self.q.rows(sql)

    def keep_history(self):
        self.q.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")

    def assert_cancelled_by(self, job, member):
        self.assertEqual(self.q.state(job), "dead")
        self.assertEqual(self.column("reason", job), f"job {member} of the set 's' was cancelled")

    def test_a_removed_member_kills_the_job_and_a_revival_goes_on_without_it(self):
        for script in self.WAYS:
            member = self.add("m", part_of="s")
            self.add("n", part_of="s")
            job = self.add("w", wait_for="s")
            cleanup = self.add("cleanup", wait_for="s", on_failure="run")
            self.run_script(script)
            self.assert_cancelled_by(job, member)
            self.revive(job)
            for waiting in job, cleanup:
                self.assert_blocked(waiting)
            self.finish("n")
            for waiting in job, cleanup:
                self.expect(waiting, "ready")
            self.q.rows("DELETE FROM msg_jobs")

    def test_the_death_is_recorded_and_frees_the_group(self):
        self.keep_history()
        member = self.add("m", part_of="s")
        job = self.add("w", wait_for="s", group="g")
        last = self.add("w", group="g")
        self.take("m")
        self.assertEqual(self.q.one("SELECT msg_cancel(?)", member), 1)
        runs = self.q.rows("SELECT outcome, error FROM msg_runs WHERE id = ?", job)
        self.assertEqual(runs, [("dead", self.column("reason", job))])
        self.assertEqual(self.take("w"), last)

    def test_one_statement_removes_a_workflow_without_a_death(self):
        self.keep_history()
        for sql in "DELETE FROM msg_jobs", "SELECT msg_purge('*')":
            self.q.rows(
                "INSERT INTO msg_jobs(topic, part_of, wait_for)"
                " VALUES ('a', 's', NULL), ('b', 't', 's'), ('c', NULL, 't')"
            )
            self.q.rows(sql)
            self.assertEqual(self.q.rows("SELECT * FROM msg_jobs"), [])
        self.assertEqual(self.q.column("SELECT outcome FROM msg_runs"), ["cancelled"] * 6)

    def test_one_statement_removes_a_cycle(self):
        self.q.rows(
            "INSERT INTO msg_jobs(topic, part_of, wait_for)"
            " VALUES ('c', NULL, 's'), ('a', 's', 't'), ('b', 't', 's')"
        )
        self.q.rows("DELETE FROM msg_jobs WHERE state = 'blocked'")
        self.assertEqual(self.q.rows("SELECT * FROM msg_jobs"), [])

    def test_one_transaction_cancels_a_workflow_and_sends_it_again(self):
        old = self.add("m", part_of="s"), self.add("w", wait_for="s")
        self.q.rows("BEGIN")
        self.assertEqual([self.q.one("SELECT msg_cancel(?)", job) for job in old], [1, 1])
        job = self.add("w", wait_for="s")
        self.add("m", part_of="s")
        self.q.rows("COMMIT")
        self.assert_blocked(job)

    def test_the_transaction_may_have_sent_the_member_or_the_job(self):
        for has_history, stored in itertools.product([False, True], ["", "m", "w"]):
            if has_history and not stored:
                self.keep_history()
            sends = {"m": {"part_of": "s"}, "w": {"wait_for": "s"}}
            self.add("n", part_of="s")
            jobs = {topic: self.add(topic, **sends.pop(topic)) for topic in stored}
            self.q.rows("BEGIN")
            jobs |= {topic: self.add(topic, **options) for topic, options in sends.items()}
            self.finish("n")
            self.assertEqual(self.q.one("SELECT msg_cancel(?)", jobs["m"]), 1)
            self.q.rows("COMMIT")
            self.assert_cancelled_by(jobs["w"], jobs["m"])
            runs = self.q.column("SELECT outcome FROM msg_runs WHERE id = ?", jobs["m"])
            self.assertEqual(runs, ["cancelled"] * has_history)
            self.q.rows("DELETE FROM msg_jobs")

    def test_a_member_that_is_rejected_and_deleted_at_once_kills_the_job(self):
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s")
        self.q.rows("BEGIN")
        self.kill("m")
        self.run_script("DELETE FROM msg_jobs WHERE topic = 'm'; COMMIT")
        self.assertEqual(self.q.state(job), "dead")

    def test_one_transaction_deletes_a_dead_member_and_revives_the_job(self):
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s")
        self.kill("m")
        self.expect(job, "dead")
        self.run_script("BEGIN; DELETE FROM msg_jobs WHERE topic = 'm'")
        self.revive(job)
        self.q.rows("COMMIT")
        self.expect(job, "ready")

    def test_a_removal_that_is_rolled_back_kills_nothing(self):
        self.add("m", part_of="s")
        job = self.add("w", wait_for="s")
        self.run_script("BEGIN; SAVEPOINT a; DELETE FROM msg_jobs WHERE topic = 'm'; ROLLBACK TO a")
        self.finish("m")
        self.q.rows("COMMIT")
        self.expect(job, "ready")
        self.assertIsNone(self.column("reason", job))


class Refusals(Sets):
    def test_bad_options_change_nothing(self):
        for text, options in (
            ("lifetime", {"part_of": "s", "ttl_ms": 5}),
            ("lifetime", {"part_of": "s", "timing_out": True}),
            ("cannot have a key", {"part_of": "s", "key": "k"}),
            ("its own set", {"part_of": "s", "wait_for": "s"}),
            ("needs wait_for", {"on_failure": "fail"}),
            ("'fail' or 'run'", {"wait_for": "s", "on_failure": "skip"}),
            ("takes text", {"wait_for": ["a", "b"]}),
            ("takes text", {"part_of": True}),
            ("512", {"part_of": "x" * 513}),
            ("did you mean 'wait_for'", {"waitfor": "s"}),
        ):
            error = self.assertFails(text, lambda options=options: self.add("m", **options))
            self.assertIn("INVALID", error)
        self.assertFails("one owner", lambda: self.q.send("m", part_of="s"))
        self.assertFails("one owner", lambda: self.q.send("m", wait_for="s"))
        for text, columns, values in (
            ("lifetime", "part_of, ttl", "'s', 5"),
            ("lifetime", "part_of, delete_at", "'s', 9000000000000"),
            ("cannot have a key", "key, options", """'k', '{"part_of": "s"}'"""),
            ("its own set", "part_of, wait_for", "1, '1'"),
            ("needs wait_for", "on_failure", "'run'"),
        ):
            insert = f"INSERT INTO msg_jobs(topic, {columns}) VALUES ('m', {values})"
            self.assertFails(text, self.q.rows, insert)
        self.assertEqual(self.q.one("SELECT count(*) FROM msg_messages"), 0)

    def test_an_update_gives_a_member_no_lifetime_and_no_other_set(self):
        member = self.add("m", part_of="s")
        self.assertFails("lifetime", self.q.rows, "UPDATE msg_jobs SET ttl = 5")
        self.assertFails("cannot be changed", self.q.rows, "UPDATE msg_jobs SET part_of = 't'")
        self.q.rows("UPDATE msg_jobs SET ttl = 0, part_of = 's'")
        self.assertIsNone(self.column("delete_at", member))

    def test_the_columns_are_hidden_and_a_users_table_takes_precedence(self):
        self.assertEqual(self.q.rows("SELECT id FROM msg_jobs WHERE part_of = 's'"), [])
        self.assertEqual(self.sets(), [])
        self.add("m", part_of="s")
        for table in "msg_jobs", "msg_messages":
            self.assertNotIn("part_of", self.q.dicts(f"SELECT * FROM {table}")[0])
        self.q.rows("CREATE TABLE msg_sets AS SELECT 'mine'")
        self.assertEqual(self.db().rows("SELECT * FROM msg_sets"), [("mine",)])
        self.assertEqual(self.sets(), [("mine",)])


class Doctor(Sets):
    def cycles(self):
        return self.q.column("SELECT value FROM msg_doctor WHERE item = 'dependency cycle'")

    def test_it_names_each_cycle_once(self):
        self.add("m", part_of="a")
        self.add("w", wait_for="a", part_of="b")
        self.add("w", wait_for="b", part_of="c")
        self.add("w", wait_for="c")
        self.assertEqual(self.cycles(), [])
        closing = [self.add("w", wait_for="c", part_of="a") for _ in range(3)]
        [cycle] = self.cycles()
        for name in "abc":
            self.assertEqual(cycle.count(f"set '{name}'"), 1, cycle)
        self.q.rows("DELETE FROM msg_jobs WHERE id IN (?, ?, ?)", *closing)
        self.assertEqual(self.cycles(), [])

    def test_it_names_a_cycle_through_a_group(self):
        self.add("m", part_of="s")
        self.add("v", group="g")
        self.add("v", group="g", part_of="s")
        self.add("v", group="g", wait_for="s")
        job = self.add("w", group="g", wait_for="s")
        self.add("w", group="g")
        self.assertEqual(self.cycles(), [])
        self.add("w", group="g", part_of="s")
        [cycle] = self.cycles()
        self.assertIn("set 's'", cycle)
        self.assertIn("group 'g'", cycle)
        self.q.rows("DELETE FROM msg_jobs WHERE id = ?", job)
        self.assertEqual(self.cycles(), [])


class Model:
    """The rules of docs/jobs/steps.md, for jobs that are dicts of their options and state."""

    def __init__(self):
        self.jobs = {}

    def decide(self):
        changed = True
        while changed:
            changed = False
            for job in self.jobs.values():
                if job["state"] != "blocked":
                    continue
                members = [m for m in self.jobs.values() if m["part_of"] == job["wait_for"]]
                dead = [m for m in members if m["state"] == "dead"]
                if job.pop("fails", False) or (dead and job["on_failure"] != "run"):
                    job["state"], changed = "dead", True
                elif len(dead) == len(members):
                    job["state"] = "ready"

    def start(self, job):
        job["state"] = "blocked" if job["wait_for"] else "ready"

    def states(self):
        return {key: job["state"] for key, job in self.jobs.items()}

    def sets(self):
        counts = {}
        for job in self.jobs.values():
            if job["part_of"]:
                counts.setdefault(job["part_of"], [0, 0, 0])[job["state"] == "dead"] += 1
            if job["state"] == "blocked":
                counts.setdefault(job["wait_for"], [0, 0, 0])[2] += 1
        return [(name, *counts[name]) for name in sorted(counts)]


class RandomGraphs(Sets):
    def send(self, rng, model):
        part_of, wait_for = (rng.choice([name, name, None]) for name in rng.sample("abcdef", 2))
        on_failure = wait_for and rng.choice(["run", "fail"])
        job = {"part_of": part_of, "wait_for": wait_for, "on_failure": on_failure}
        key = self.add(rng.choice("xy"), **job)
        model.jobs[key] = job
        model.start(job)

    def act(self, rng, model, action):
        """Claims, settles, revives or cancels one job that the last commit left in a fit state."""
        if action == "claim":
            for claim in self.q.claims(rng.choice("xy"), 2, HOUR_MS):
                self.assertEqual(model.jobs[claim["id"]]["state"], "ready")
                model.jobs[claim["id"]]["state"] = "claimed"
            return
        fit = {"ack": ["claimed"], "reject": ["claimed"], "revive": ["dead"]}.get(action)
        keys = [key for key, job in model.jobs.items() if not fit or job["state"] in fit]
        if not keys:
            return
        key = rng.choice(keys)
        if action == "revive":
            self.revive(key)
            model.start(model.jobs[key])
        elif action == "reject":
            self.assertEqual(self.q.one("SELECT msg_reject(?, 'no')", key), 1)
            model.jobs[key]["state"] = "dead"
        else:
            sql = "SELECT msg_ack(?)" if action == "ack" else "DELETE FROM msg_jobs WHERE id = ?"
            self.q.rows(sql, key)
            part_of = model.jobs.pop(key)["part_of"]
            for job in model.jobs.values():
                if action == "cancel" and job["state"] == "blocked" and job["wait_for"] == part_of:
                    job["fails"] = job["on_failure"] != "run"

    def transaction(self, rng, model):
        """MongoDB revives and cancels at once, so there only settlements join the sends."""
        joining = ["ack", "ack", "claim"] + ([] if MONGODB else ["reject", "revive", "cancel"])
        self.q.rows("BEGIN")
        for _ in range(rng.randrange(3)):
            self.act(rng, model, rng.choice(joining))
        for _ in range(rng.randrange(4)):
            self.send(rng, model)
        self.q.rows("COMMIT")

    @support.stores_differ
    def test_the_store_agrees_with_the_model(self):
        def states():
            return dict(self.q.rows("SELECT id, state FROM msg_jobs"))

        seen = set()
        for seed in range(2 if MONGODB else 8):
            rng, model = random.Random(seed), Model()
            for step in range(60):
                if rng.random() < 0.3:
                    self.transaction(rng, model)
                else:
                    actions = ["claim", "claim", "ack", "ack", "reject", "revive", "cancel"]
                    self.act(rng, model, rng.choice(actions))
                model.decide()
                if MONGODB:
                    until(lambda model=model: states() == model.states())
                self.assertEqual(states(), model.states(), (seed, step))
                self.assertEqual(self.sets(), model.sets(), (seed, step))
                seen.update(model.states().values())
            self.q.rows("DELETE FROM msg_jobs")
        self.assertEqual(seen, {"blocked", "ready", "claimed", "dead"})


@local_only("it counts the steps of SQLite's virtual machine")
class Cost(Sets):
    """Twice the jobs may cost twice the steps, but not four times as many."""

    NUMBERS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ?) "

    def assert_linear(self, scenario):
        def steps(n):
            calls = []
            self.q.con.set_progress_handler(lambda: calls.append(1), 10)
            scenario(n)
            self.q.con.set_progress_handler(None, 0)
            self.assertEqual(self.q.one("SELECT count(*) FROM msg_jobs"), 0)
            return len(calls)

        self.q.rows("PRAGMA synchronous = off")
        self.assertLess(steps(600), 2.3 * steps(300))

    def insert(self, n, topic, part_of="NULL", wait_for="NULL"):
        self.q.rows(
            self.NUMBERS + "INSERT INTO msg_jobs(topic, part_of, wait_for)"
            f" SELECT '{topic}', {part_of}, {wait_for} FROM n",
            n,
        )

    def work_off(self, n, topic):
        for _ in range(n):
            self.finish(topic)

    def test_many_members_and_many_waiting_jobs_of_one_set(self):
        def scenario(n):
            self.insert(n, "m", part_of="'s'")
            self.insert(n, "w", wait_for="'s'")
            self.work_off(n, "m")
            self.work_off(n, "w")

        self.assert_linear(scenario)

    def test_more_members_than_drop_oldest_allows(self):
        def scenario(n):
            self.insert(n, "m", part_of="'s'")
            self.work_off(n, "m")

        self.q.rows(
            "INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('m', 3, 'drop_oldest')"
        )
        self.assert_linear(scenario)

    def test_many_sets(self):
        def scenario(n):
            self.insert(n, "m", part_of="i")
            self.insert(n, "w", wait_for="i")
            for i in range(n):
                self.q.rows("SELECT * FROM msg_sets WHERE name = ?", str(i))
                self.q.rows("SELECT id FROM msg_jobs WHERE part_of = ?", str(i))
            self.work_off(n, "m")
            self.work_off(n, "w")

        self.assert_linear(scenario)

    def test_a_chain_that_dies_and_is_revived(self):
        def scenario(n):
            self.insert(n, "c", part_of="i", wait_for="i - 1")
            self.kill("c")
            self.assertEqual(self.q.one("SELECT msg_redrive('c')"), n)
            self.work_off(n, "c")

        self.assert_linear(scenario)

    def test_a_queue_without_sets_has_no_tables_for_them(self):
        self.add("m")
        self.finish("m")
        names = "SELECT name FROM sqlite_schema WHERE name GLOB 'msg_store_dependency*'"
        self.assertEqual(self.q.rows(names), [])
        self.add("m", part_of="s")
        self.assertNotEqual(self.q.rows(names), [])


if __name__ == "__main__":
    support.main()
