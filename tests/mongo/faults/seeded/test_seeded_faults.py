"""Random work on two files breaks no guarantee while requests and replies are lost and primaries are isolated.

MSG_FAULT_SEED seeds the work and the faults. It cannot fix their timing, so two runs with one seed differ.
"""
# test-labels: slow

import contextlib
import os
import random
import tempfile
import time
import unittest
from collections import Counter
from itertools import product
from unittest import mock

from checker import check
from clients import EVENT_TOPIC, TOPICS, Client, Log
from harness import HOUR_MS, MAJORITY, Background, home, java_message, main, mongod, support, until
from history import History
from network import PATIENCE_S, Network

SEED = os.environ.get("MSG_FAULT_SEED") or "1"
FILES = "a", "b"
TIMEOUT_S = 2
ISOLATION_S = 3  # This is longer than a call's timeout and than a short lease.
ROUND_S, ROUND_ACKS = 12, 20  # Each isolation follows at least this much work.
MIN_S, MAX_ROUNDS = 60, 10  # The rounds go on after MIN_S while an event is missing.


def events(history):
    """Counts what a run must contain to prove anything."""
    jobs = history.jobs.values()
    acks = [(job, ack) for job in jobs for ack in job.of("ack")]
    calls = [op for op in history.kinds["send"] if op.job and op.result]
    event_jobs = [job for job in jobs if job.spec.event and job.of("claim")]
    pending = {job for look in history.kinds["outbox"] for job in look.result or ()}

    def stood(job, ack):
        others = [other.start for other in job.of("ack") if other is not ack]
        return any(op.result == "done" and all(op.end < start for start in others) for op in job.of("status"))

    return {
        "acks with a row": sum(ack.route == "row" and ack.result == 1 for _, ack in acks),
        "acks without a row": sum(ack.route == "no row" and ack.result == 1 for _, ack in acks),
        "acks seen in an outbox": sum(j.name in pending and j.send.route != "row" for j in jobs if j.row_acks()),
        "failed acks that stood": sum(stood(job, ack) for job, ack in acks if ack.error and ack.route == "no row"),
        "failed claims": sum(bool(op.error) for op in history.kinds["claim"]),
        "cancellations": sum(op.result == 1 for op in history.kinds["cancel"]),
        "waiting jobs that ran": sum(bool(job.spec.wait_for and job.of("claim")) for job in jobs),
        "sends that kept a job": sum(op.job != op.sends[0].name for op in calls if op.sends and not op.label),
        "retries that found their key": sum(op.job != op.sends[0].name for op in calls if op.sends and op.label),
        "retries with a given id": sum(not op.sends for op in calls),
        "events through an outbox": sum(job.send.route == "row" for job in event_jobs),
        "events with an ack": sum(job.send.kind == "ack" for job in event_jobs),
        "events of Java": sum(job.send.route == "java" for job in event_jobs),
        "failed events that stood": sum(bool(job.send.error) for job in event_jobs),
    }


class SeededFaults(unittest.TestCase):
    def setUp(self):
        print("MSG_FAULT_SEED is", SEED, flush=True)
        self.network = self.enterContext(Network())
        self.folder = self.enterContext(tempfile.TemporaryDirectory(dir=mongod.roomy()))
        self.random, self.log, self.names, self.threads = random.Random(SEED), Log(), [], []

    def client(self, name, timeout_s=TIMEOUT_S):
        options = {"write_timeout_ms": 1000 * timeout_s, "busy_timeout_ms": 1000 * timeout_s}
        with mock.patch.dict(os.environ, MSG_TEST_MONGODB_URI=self.network.uri_of(name)):
            worker = support.Worker(os.path.join(self.folder, name[0]), options=options, timeout=timeout_s)
        for cleanup in worker.process.stdin.close, worker.process.stdout.close, worker.kill:
            self.addCleanup(cleanup)
        self.names.append(name)
        return Client(name, worker, self.log, self.network.proxies, SEED)

    def await_work(self):
        def acks():
            for thread in self.threads:
                if thread.error:
                    raise thread.error
            return sum(op.kind == "ack" for op in self.log.ops)

        goal = acks() + ROUND_ACKS
        time.sleep(ROUND_S)
        until(lambda: acks() >= goal, PATIENCE_S)

    def on_primary(self, command):
        with self.network.primary().admin() as admin:
            return admin.run(support.database_of(os.path.join(self.folder, FILES[0])), command)

    def publish_as_java(self, name):
        specs = tuple(self.log.event(name))
        event = java_message(EVENT_TOPIC, value=specs[0].event, ttl_ms=HOUR_MS)
        with self.log.record("send", route="java", sends=specs, result=1):
            self.on_primary({"insert": home(EVENT_TOPIC), "documents": [event], "writeConcern": MAJORITY})

    def has_events_to_copy(self):
        query = {"topic": EVENT_TOPIC, "sq.fanout": None}
        return mongod.plain(self.on_primary({"count": home(EVENT_TOPIC), "query": query})["n"]) > 0

    def isolate_primary(self, stranded):
        """The clients write to a primary without a majority, which is then replaced and rolls those writes back.

        If `stranded` names a file, its clients stay with the old primary while the others work with the new one.
        """
        network, old = self.network, self.network.primary()
        others = [node for node in network.nodes if node is not old]
        ports, rollback_id = [node.port for node in others], network.rollback_id(old)
        members, clients = list(product([old.port], ports)), list(product([old.port], self.names))
        if stranded:
            clients = list(product([name for name in self.names if name[0] == stranded], ports))
        with self.log.record("isolation", stranded):
            network.proxies.cut(*members)
            time.sleep(ISOLATION_S)
            until(lambda: network.last_write(old) > max(map(network.last_write, others)), PATIENCE_S)
            network.proxies.cut(*members, *clients)
            network.elect(others)
            time.sleep(ISOLATION_S)
            network.proxies.cut(*clients)
            until(lambda: network.rollback_id(old) > rollback_id, PATIENCE_S)
            network.proxies.cut()
            network.until_healthy(PATIENCE_S)

    def events(self):
        history = History(self.log.named())
        lost = {f"lost {kind}": self.network.proxies.count_lost(kind) for kind in ("request", "reply")}
        return {**events(history), **lost, "rollbacks": len(history.kinds["isolation"])}

    def finish(self, workers, judges):
        """Waits until all jobs have ended. If some never do, the checker reports them."""

        def idle():
            time.sleep(0.2)
            if self.has_events_to_copy():
                return False
            unfinished = "SELECT count(*) FROM msg_jobs WHERE state <> 'dead'"
            return not any(judge.one("SELECT msg_flush()") or judge.one(unfinished) for judge in judges)

        self.log.finishing = True
        self.join()
        self.threads = [Background(worker.work_off) for worker in workers]
        with contextlib.suppress(TimeoutError):
            until(idle, PATIENCE_S)
        self.log.finished = True
        self.join()

    def join(self):
        for thread in self.threads:
            thread.result(PATIENCE_S)

    def test_no_guarantee_is_broken(self):
        # The judges prepare the run and read its outcome, so none of their calls may time out.
        judges = [self.client(file + "judge", PATIENCE_S) for file in FILES]
        for judge in judges:
            judge.rows("PRAGMA journal_mode = WAL")
            judge.rows("CREATE TABLE work(job, label)")
        judges[0].rows("INSERT INTO msg_policies(topic, keep_ms, backoff_ms, max_attempts) VALUES ('*', '7d', 0, 20)")
        for name in TOPICS:
            judges[0].rows("INSERT INTO msg_subscriptions(name, topic) VALUES (?, 'order.*')", name)
        workers = [self.client(file + n) for file, n in product(FILES, "123")]
        observers = [self.client(file + "observer") for file in FILES]
        self.threads = [Background(w.work) for w in workers] + [Background(o.observe) for o in observers]
        for turn in range(MAX_ROUNDS):
            self.await_work()
            for n in range(5):  # The workers copy these while the primary is being isolated.
                self.publish_as_java(f"java {turn}.{n}")
            self.isolate_primary(stranded=self.random.choice(FILES) if turn % 2 else None)
            if self.log.now() > MIN_S and all(self.events().values()):
                break
        self.finish(workers, judges)
        for judge in judges:
            judge.record_rows()
        judges[0].record_final_states()

        counts, violations = self.events(), check(self.log.named())
        print(len(self.log.ops), "operations:", counts, flush=True)
        if violations:
            rules, texts = zip(*violations)
            self.fail("\n\n".join([f"MSG_FAULT_SEED={SEED}: {Counter(rules)}", *texts[:10]]))
        self.assertTrue(all(counts.values()), f"MSG_FAULT_SEED={SEED}: the run lacks an event: {counts}")


if __name__ == "__main__":
    main()
