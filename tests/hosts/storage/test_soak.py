"""What the store keeps for nodes and topics levels off, although ever new ones come and go.

MSG_FAULT_SEED chooses the work. The test moves the clock by ten minutes after each round.
"""

# test-labels: slow soak one-layout
import json
import os
import random
import re

import support
from support import HOUR_MS, clock, until

SEED = int(os.environ.get("MSG_FAULT_SEED", "1"))
OFTEN = {"registry_update_interval_s": 1}
ROUNDS, ROUND_MS = 6, 600_000
REQUESTS, KILLS = 12, 3  # Each round has so many.
PLACES, IDLE_SAMPLES = 1000, 60


class Soak(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.random = random.Random(SEED)
        self.file = self.plain()
        self.file.execute("PRAGMA journal_mode = wal")
        self.owner = self.db("owner", OFTEN)
        self.topics = 0

    def new_topic(self, kind: str) -> str:
        self.topics += 1
        return f"{kind}.{self.topics}"

    def records(self, kind: str) -> int:
        if support.MONGODB:
            name = support.database_of(self.path)
            return len(self.class_admin().find(name, "sq.records.msg", {"_id": {"$regex": f"^{kind}/"}}))
        return int(self.owner.one("SELECT count(*) FROM msg_store_record WHERE kind = ?", kind))

    def nodes(self) -> list[str]:
        """Returns the participants and listeners after a write."""
        clock.advance(100)
        self.owner.send("tick", ttl_ms=1)
        return self.owner.column("SELECT node FROM msg_participants UNION SELECT node FROM msg_listeners")

    def work(self, db: support.Db | support.Worker) -> None:
        """Listens to a new topic, and claims a job of another one."""
        room, topic = self.new_topic("room"), self.new_topic("job")
        db.rows("SELECT msg_listen(?, json_object('match', '.'))", room)
        self.owner.send(room, "hello", ttl_ms=ROUND_MS // 2)
        self.owner.enqueue(topic)
        self.assertEqual(db.one("SELECT msg_work(?, 'SELECT 1', json_object('max', 1))", topic), 1)

    def request(self) -> None:
        db = support.Db(self.path, None, OFTEN)
        self.work(db)
        is_locked = self.random.random() < 0.5
        if is_locked:
            self.file.execute("BEGIN IMMEDIATE")
        db.close()
        if is_locked:
            self.file.execute("COMMIT")

    def crash(self) -> None:
        worker = self.worker(None, OFTEN)
        self.work(worker)
        if self.random.random() < 0.5:
            self.owner.enqueue("held")
            self.assertTrue(worker.one("SELECT msg_claim('held')"))
        worker.kill()

    def test_nodes_and_their_records(self) -> None:
        self.owner.rows("INSERT INTO msg_policies(topic, rate_per_s) VALUES ('job.*', 100)")
        steps = [self.request] * REQUESTS + [self.crash] * KILLS
        for _ in range(ROUNDS):
            self.random.shuffle(steps)
            for step in steps:
                step()
            clock.advance(ROUND_MS)
            until(lambda: self.nodes() == ["owner"])
            for kind in "match", "serves", "throttle":
                self.assertLessEqual(self.records(kind), 2 * len(steps), kind)
        if not support.MONGODB:
            for table in "floor", "seen", "listener":
                self.assertEqual(self.owner.one(f"SELECT count(*) FROM msg_store_{table}"), 0, table)

    def test_counters(self) -> None:
        """When all places are taken, the topics that have been empty and idle for 60 samples fold into `*`."""
        self.owner.rows("SELECT msg_sample()")
        sent = 0
        for _ in range(3):
            rooms = [self.new_topic("room") for _ in range(PLACES + self.random.randrange(100))]
            self.owner.rows(
                "INSERT INTO msg_messages(topic, ttl_ms) SELECT value, ? FROM json_each(?)", HOUR_MS, json.dumps(rooms)
            )
            clock.advance(2 * HOUR_MS)
            for _ in range(IDLE_SAMPLES + 10):
                clock.advance(1000)
                self.owner.rows("SELECT msg_sample()")
            topic = self.new_topic("job")
            job = self.owner.enqueue(topic)
            self.owner.rows("SELECT msg_cancel(?), msg_sample()", job)
            sent += len(rooms) + 1
            metrics = self.owner.one("SELECT msg_metrics()")
            totals = dict(re.findall(r'^msg_sent_total\{.*topic="(.*)"\} (\d+)$', metrics, re.MULTILINE))
            self.assertEqual(sum(map(int, totals.values())), sent)
            self.assertEqual(totals.get(topic), "1")
            self.assertLess(len(totals), 10)


if __name__ == "__main__":
    support.main()
