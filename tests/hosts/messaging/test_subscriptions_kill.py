"""Publishers and the replicas of two services are killed at random. Each event still gives each service one job.

On MongoDB every process has a file of its own, one publisher is offline, and Java's documents arrive meanwhile.
"""
# test-labels: slow-on-mongodb

import collections
import itertools
import os
import random
import subprocess
import sys
import time

import support
from support import HOUR_MS, MONGODB, Background, until

SERVICES, TOPIC, KILLS = ("billing", "shipping"), "order.placed", 2 + support.scaled(6)
HANDLER = "INSERT INTO handled VALUES (:topic, :event_id, :id)"


def publish(db, _):
    db.rows("BEGIN IMMEDIATE")
    db.rows("""INSERT INTO orders VALUES (msg_send(?, 1, '{"ttl_ms": "1h"}'))""", TOPIC)
    db.rows("COMMIT")
    time.sleep(0.005)


def work(db, service):
    db.rows("""SELECT msg_work(?, ?, '{"max": 3, "batch": 3, "idle_ms": 20, "lease_ms": 1500}')""", service, HANDLER)


def loop(role, path):
    db, parent = support.Db(path, None, {"offline": role == "offline"}, timeout=60), os.getppid()
    step = work if role in SERVICES else publish
    step(db, role)
    print(flush=True)
    while os.getppid() == parent:
        step(db, role)


class Kill(support.Case):
    def kill_repeatedly(self, role, path):
        rng = random.Random(role + os.path.basename(path))
        for _ in range(KILLS):
            with subprocess.Popen([sys.executable, __file__, "--loop", role, path], stdout=subprocess.PIPE) as child:
                child.stdout.readline()
                time.sleep(rng.uniform(0, 0.2))
                child.kill()
                self.assertEqual(child.wait(), -9)

    def publish_as_java(self):
        from harness import home, java_message

        event = java_message(TOPIC, ttl_ms=HOUR_MS)
        self.class_admin().insert(support.database_of(self.path), home(TOPIC), event)
        return event["_id"]["$oid"]

    @support.fresh_database
    def test_each_event_gives_each_service_one_job(self):
        roles = ["online", "offline" if MONGODB else "online", *SERVICES, *SERVICES]
        paths = [self.path + (str(n) if MONGODB else "") for n in range(len(roles))]
        for path in set(paths):
            plain = support.connect(path, load=False)
            plain.executescript("""PRAGMA journal_mode = wal; CREATE TABLE orders(event);
                CREATE TABLE handled(service, event, job)""")
            plain.close()
        operator = self.db()
        operator.rows("INSERT INTO msg_policies(topic, max_attempts, backoff_ms) VALUES ('*', 1000, 0)")
        for service in SERVICES:
            operator.rows("INSERT INTO msg_subscriptions(name, topic) VALUES (?, 'order.*')", service)

        killers, from_java = [Background(self.kill_repeatedly, *process) for process in zip(roles, paths)], []
        while MONGODB and any(killer.thread.is_alive() for killer in killers):
            from_java.append(self.publish_as_java())
            time.sleep(0.1)
        for killer in killers:
            killer.result(600)

        files = [self.db(path=path, timeout=60) for path in sorted(set(paths))]

        def rows(sql):
            return [row for db in files for row in db.rows(sql)]

        events = [event for [event] in rows("SELECT event FROM orders")] + from_java
        expected = set(itertools.product(SERVICES, events))

        def worked_off():
            for db in files:
                db.one("SELECT msg_flush('1m')")
            files[0].one("""SELECT msg_work('*ing', ?, '{"batch": 100, "idle_ms": 100}')""", HANDLER)
            return expected <= set(rows("SELECT service, event FROM handled")) and not rows("SELECT id FROM msg_jobs")

        self.assertTrue(rows("SELECT * FROM handled"), "No job was handled between the kills.")
        until(worked_off, 120)
        # Two files can both handle a job whose lease ends while its acknowledgement is in an outbox.
        jobs = collections.Counter((service, event) for service, event, _ in set(rows("SELECT * FROM handled")))
        self.assertEqual(jobs, dict.fromkeys(expected, 1))
        self.assertEqual(rows("SELECT job FROM handled GROUP BY job HAVING count(*) > 1"), [])


if __name__ == "__main__":
    if sys.argv[1:2] == ["--loop"]:
        loop(*sys.argv[2:])
    else:
        support.main()
