"""Data that the released versions wrote (record_released.py) opens whole and can be worked off."""

import json

import support
from record_released import BATCH, DECADES_MS, TABLES
from released import dump

TYPED = [None, 2**63 - 1, 19.99, "Grüße", b"\x00\xff", "[1,{}]"]


@support.fresh_database
class ReleasedData(support.Case):
    def work_off(self, db, topic):
        """Claims and acknowledges everything that is or becomes ready. Returns the values."""
        values = []
        while jobs := db.claims(topic):
            db.rows("BEGIN")
            db.rows("INSERT INTO log VALUES (?)", topic)
            ids = json.dumps([job["id"] for job in jobs])
            self.assertEqual(db.one("SELECT msg_ack(?)", ids), len(jobs))
            db.rows("COMMIT")
            values += [job["value"] for job in jobs]
        return values

    def open_release(self, release):
        """Restores the data, checks that every message reads as it did, and returns the two nodes."""
        dump.restore(self, release)
        worker, shop = self.db("worker"), self.db("shop")
        worker.rows("CREATE TABLE log(topic)")
        recorded = dump.read_lines(release, dump.ROWS)
        self.assertEqual(dump.messages(shop, list(recorded[0])), recorded)
        return worker, shop

    def test_0_1_0(self):
        self.check_messages(*self.open_release("0.1.0"))

    def test_e213b4c(self):
        worker, shop = self.open_release("e213b4c")
        recorded = dump.read_lines("e213b4c", dump.TABLES)
        for name in TABLES:
            with self.subTest(f"{name} reads as it did in the release"):
                rows = [row for table, row in recorded if table == name]
                self.assertEqual(dump.table(shop, name, list(rows[0])), rows)

        checks = [self.check_schedules, self.check_locks, self.check_policies, self.check_samples]
        checks += [self.check_matches, self.check_messages]
        if support.MONGODB:
            checks.append(self.check_outboxes)
        for check in checks:
            with self.subTest(check.__name__):
                check(worker, shop)

    def check_schedules(self, worker, shop):
        """All ticks since the recording give one job, and the interval keeps its phase."""
        hourly, now = "SELECT next_at FROM msg_schedules WHERE name = 'hourly'", support.clock.now_ms()
        until_tick_ms = (shop.one(hourly) - now) % support.HOUR_MS
        support.clock.advance(until_tick_ms + 60_000)
        [job] = worker.claims("tick")
        self.assertEqual((job["value"], job["priority"]), (b"\x00\xff", 10))
        self.assertEqual(shop.claims("tick"), [])
        self.assertEqual(shop.one(hourly), now + until_tick_ms + support.HOUR_MS)

        postponed = "SELECT next_at FROM msg_schedules WHERE name = 'postponed'"
        next_at = shop.one(postponed)
        shop.rows(
            "INSERT OR REPLACE INTO msg_schedules(name, schedule, topic) VALUES ('postponed', ?, 'tick')",
            "30 6 * * mon-fri",
        )
        self.assertEqual(shop.one(postponed), next_at)
        self.assertGreater(next_at, DECADES_MS)
        shop.rows("DELETE FROM msg_schedules")
        self.assertEqual(worker.rows("SELECT name FROM msg_schedules"), [])

    def check_locks(self, worker, shop):
        lock = "SELECT msg_lock(?, '1h')"
        self.assertEqual(shop.one(lock, "freed"), 2)
        self.assertIsNone(worker.one(lock, "held"))  # The holder was another process.
        shop.rows("DELETE FROM msg_named_locks WHERE name = 'held'")
        self.assertEqual(worker.one(lock, "held"), 2)

    def check_policies(self, worker, shop):
        self.assertFails("FULL", shop.enqueue, "bounded", 4)  # It has not drained to low_water yet.

        shop.enqueue("sensor.a", 4)
        self.assertEqual(shop.one("SELECT dropped FROM msg_flow WHERE topic = 'sensor.a'"), 2)
        self.assertEqual(self.work_off(worker, "sensor.a"), [3, 4])

        self.assertEqual(worker.claims("paused.1"), [])
        shop.rows("UPDATE msg_policies SET paused = 0 WHERE paused")
        self.assertEqual(self.work_off(shop, "paused.1"), [1, 2, 3])

        self.assertEqual(worker.claims("limited"), [])
        self.assertEqual(shop.one("SELECT msg_ack(id, token) FROM msg_locks WHERE topic = 'limited'"), 1)
        for topic in ("limited", "throttled"):
            self.assertEqual([job["value"] for job in worker.claims(topic)], [2], topic)
            self.assertEqual(worker.one("SELECT msg_ack(id, token) FROM msg_locks WHERE topic = ?", topic), 1)

        for states in (["dead", "delayed"], ["dead", "dead"]):
            worker.rows("SELECT msg_retry(id, 'failed', token) FROM msg_claim('fragile', 2)")
            self.assertEqual(shop.column("SELECT state FROM msg_jobs WHERE topic = 'fragile' ORDER BY value"), states)
            support.clock.advance(60_000)

    def check_samples(self, _worker, shop):
        """Counting is still on, and new samples continue from the recorded totals."""
        newest = shop.one("SELECT max(time) FROM msg_history")
        shop.enqueue("counted", 4)
        since = "SELECT sum(sent), sum(acked) FROM msg_history WHERE topic = 'counted' AND time > ?"
        support.until(lambda: shop.one("SELECT msg_sample()") and shop.one(since, newest))
        self.assertEqual(shop.rows(since, newest), [(1, 0)])
        self.assertIn('msg_sent_total{queue="msg",topic="counted"} 4\n', shop.one("SELECT msg_metrics()"))

    def check_matches(self, worker, _shop):
        self.assertEqual(worker.values("log"), ["an ERROR here", "disk full"])

    def check_outboxes(self, worker, shop):
        for name, sql in dump.read_lines("e213b4c", dump.OUTBOXES):
            path = f"{self.path}.{name}"
            dump.restore_outbox(self, path, sql)
            self.assertEqual(self.db(path=path).one("SELECT msg_flush(20000)"), 0, name)

        self.assertEqual(self.work_off(worker, "offline"), ["due"])

        urgent = "SELECT msg, map, additional, sender_host FROM msg_jobs WHERE sender = 'waiting' AND priority = 1"
        self.assertEqual(shop.rows(urgent), [("note", '{"a":[1]}', '[2.5,"b"]', "example")])
        expected = ["urgent", *TYPED, "replacement", "head", "addressed", "second"]
        self.assertEqual(self.work_off(worker, "relayed"), expected)
        self.assertEqual(shop.column("SELECT value FROM msg_jobs WHERE topic = 'relayed'"), ["delayed"])

        support.clock.advance(support.HOUR_MS)  # This ends the backoff of the retry.
        attempts = {job["value"]: job["attempts"] for job in worker.claims("settled")}
        self.assertEqual(attempts, {"retry": 2, "snooze": 1})
        self.assertEqual(
            shop.rows("SELECT value, state, reason FROM msg_jobs WHERE topic = 'settled' ORDER BY value"),
            [("reject", "dead", "no stock"), ("retry", "claimed", "no route"), ("snooze", "claimed", None)],
        )

    def check_messages(self, worker, shop):
        with self.subTest("a key still deduplicates"):
            first = shop.one("SELECT id FROM msg_messages WHERE value = 'urgent'")
            self.assertEqual(shop.enqueue("ready", "again", key="k"), first)

        with self.subTest("ready messages keep their order and their types"):
            expected = ["urgent", *TYPED, "expiring", "addressed"]
            self.assertEqual(self.work_off(worker, "ready"), expected)

        with self.subTest("ended leases and delays return, acked and expired messages do not"):
            self.assertEqual(self.work_off(worker, "swept"), ["lease ended"] * BATCH + ["due"])

        with self.subTest("claims hold until they are settled by token or by name"):
            self.assertEqual(shop.claims("jobs"), [])
            locks = shop.dicts("SELECT id, token FROM msg_locks WHERE topic = 'jobs' ORDER BY id")
            self.assertEqual(shop.one("SELECT msg_release(?)", json.dumps(locks[:1])), 1)
            ids = json.dumps([lock["id"] for lock in locks])
            self.assertEqual(worker.one("SELECT msg_ack(?)", ids), BATCH)
            self.assertEqual(self.work_off(worker, "jobs"), [0, "second", "third"])

        with self.subTest("dead and delayed messages can be brought back"):
            self.assertEqual(shop.one("SELECT msg_redrive('jobs')"), 1)
            shop.rows("UPDATE msg_messages SET deliver_at = timestamp WHERE topic = 'jobs' AND state = 'delayed'")
            self.assertCountEqual(self.work_off(worker, "jobs"), ["rejected", "retried", "delayed"])

        with self.subTest("listeners get what they have not seen"):
            self.assertCountEqual(worker.values("news"), ["unseen", "direct"])
            self.assertEqual(shop.values("news"), ["answer"])


if __name__ == "__main__":
    support.main()
