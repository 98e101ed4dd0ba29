"""Two processes on one file get the same results from deferred commits as from commits that wait."""

import json
import os
import random
import sqlite3
import threading
import time
import unittest

from harness import Between, Case, main, scaled, until

TOPICS = "a", "b"
QUERIES = (
    "SELECT topic, value, state, key, priority FROM msg_jobs ORDER BY value",
    "SELECT topic, ready, delayed, blocked, claimed, dead FROM msg_topics WHERE depth + dead",
    "SELECT o.value, j.state FROM orders o LEFT JOIN msg_jobs j ON j.id = o.job ORDER BY 1",
    "SELECT value, msg_status(job) ->> 'state' FROM orders ORDER BY value DESC LIMIT 2",
    "SELECT name, unfinished, waiting FROM msg_sets ORDER BY 1",
)
THREAD_IO = "/proc/thread-self/io"


def thread_reads():
    with open(THREAD_IO, encoding="ascii") as counters:
        return next(int(line.split()[1]) for line in counters if line.startswith("syscr:"))


class SlowRelay(Between):
    slows = False

    def observe(self, source, piece):
        if self.slows and b"commitTransaction\0" in piece:
            time.sleep(0.04)


class HeldFollowUp(Between):
    """While `holds` is set, a connection that has committed a transaction can send nothing more until `resumes`."""

    holds = False

    def __init__(self, host):
        super().__init__(host)
        self.committers, self.is_holding, self.resumes = set(), threading.Event(), threading.Event()

    def observe(self, source, piece):
        if source in self.committers:
            self.is_holding.set()
            self.resumes.wait()
        elif self.holds and b"commitTransaction\0" in piece:
            self.committers.add(source)


class Program:
    """Runs random operations one after another. No choice depends on the way of committing."""

    def __init__(self, processes, seed):
        self.processes, self.random, self.value = processes, random.Random(seed), 0
        self.values, self.claims = {}, []  # The former has the value of each job by its id.

    def send(self, db, has_row):
        choose, self.value = self.random.choice, self.value + 1
        key = {"key": choose("xy")}
        options = choose((
            {}, {"delay_ms": "1h"}, {"group": "g"}, {"part_of": "s"}, {"part_of": "s"}, {"wait_for": "s"},
            key, {**key, "on_duplicate": "keep"}, {**key, "on_duplicate": "replace"},
        ))  # fmt: skip
        job = db.one("SELECT msg_enqueue(?, ?, ?)", choose(TOPICS), self.value, json.dumps(options))
        if has_row:
            db.rows("INSERT INTO orders VALUES (?, ?)", self.value, job)
        return options, self.values.setdefault(job, self.value)

    def transaction(self, db):
        db.rows("BEGIN IMMEDIATE")
        results = [self.send(db, True) for _ in range(self.random.randint(1, 2))]
        db.rows("COMMIT" if self.random.random() < 0.9 else "ROLLBACK")
        return results

    def direct_send(self, db):
        return self.send(db, False)

    def query(self, db):
        return db.rows(self.random.choice(QUERIES))

    def edit(self, db):
        sql = self.random.choice((
            "SELECT count(msg_cancel(id)) FROM msg_jobs WHERE topic = ? AND key = 'x'",
            "SELECT msg_purge(?)",
            "DELETE FROM msg_jobs WHERE topic = ? AND state = 'delayed'",
            "UPDATE msg_jobs SET priority = priority + 1 WHERE topic = ? AND state = 'ready'",
        ))  # fmt: skip
        return sql, db.rows(sql, self.random.choice(TOPICS))

    def claim(self, db):
        sql = "SELECT value, id, token FROM msg_claim(?, 100, '1h') ORDER BY value"
        jobs = db.rows(sql, self.random.choice(TOPICS))
        self.claims += [(db, *job) for job in jobs]
        return [job[0] for job in jobs]

    def acknowledge(self, _):
        claims, self.claims = self.claims, []
        return [(value, db.one("SELECT msg_ack(?, ?)", job, token)) for db, value, job, token in claims]

    def step(self):
        """Each step begins with a commit, so that the other operation has something to overtake."""
        others = self.transaction, self.direct_send, self.query, self.query, self.edit, self.claim, self.acknowledge
        for operation in self.transaction, self.random.choice(others):
            db = self.random.choice(self.processes)
            try:
                yield operation.__name__, operation(db)
            except sqlite3.Error as error:
                raise AssertionError(f"{operation.__name__} has failed") from error


class Order(Case):
    def results(self, seed, defers):
        name = f"q{seed}_{defers:d}"
        path = os.path.join(self.directory, name + ".db")
        processes = [self.worker(None, {"queue": name}, path) for _ in range(2)]
        processes[0].rows("PRAGMA journal_mode = WAL")
        processes[0].rows("CREATE TABLE orders(value, job)")
        for db in processes:
            db.rows("SELECT msg_defer_commits(?)", defers)
        self.server.slows = defers
        program = Program(processes, seed)
        results = [result for _ in range(40) for result in program.step()]
        results.append(processes[0].rows(QUERIES[0]))
        for db in processes:
            db.close()
        return results

    def test_deferring_commits_changes_no_result(self):
        self.server = self.link(SlowRelay)
        for seed in range(scaled(8)):
            with self.subTest(seed=seed):
                self.assertEqual(self.results(seed, True), self.results(seed, False))

    def test_another_process_does_not_depend_on_the_writer_to_release_a_waiting_job(self):
        other = self.worker()
        other.rows("PRAGMA journal_mode = WAL")
        other.rows("CREATE TABLE orders(job)")
        link = self.link(HeldFollowUp)
        writer = self.worker()
        self.addCleanup(link.resumes.set)
        writer.rows("SELECT msg_defer_commits(1)")
        link.holds = True
        writer.rows("INSERT INTO orders SELECT msg_enqueue('a', 1, json_object('wait_for', 'empty'))")
        until(link.is_holding.is_set)
        self.assertEqual(other.rows("SELECT value, state FROM msg_jobs"), [[1, "ready"]])

    @unittest.skipUnless(os.path.exists(THREAD_IO), "Only Linux counts the reads of a thread.")
    def test_each_run_of_a_statement_reads_the_file_once(self):
        db = self.db()
        db.enqueue("a")

        def count_reads(calls):
            before = thread_reads()
            db.rows("SELECT count(msg_policy(value)) FROM json_each(?)", json.dumps(["a"] * calls))
            return thread_reads() - before

        count_reads(1)
        idle = -thread_reads() + thread_reads()
        self.assertGreater(count_reads(1), idle)
        self.assertLess(count_reads(500), 100)


if __name__ == "__main__":
    main()
