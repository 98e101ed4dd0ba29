"""on_duplicate: 'replace', and sending again after a DELETE."""


import support

REPLACE = "INSERT INTO msg_jobs(topic, value, key, on_duplicate) VALUES ('t', ?, 'k', 'replace')"


class Replace(support.Case):
    def setUp(self):
        super().setUp()
        self.node = self.db(timeout=support.PATIENCE_S)
        self.node.con.executescript("PRAGMA journal_mode = wal; CREATE TABLE edits(value)")

    def replace(self, value, topic="t", **options):
        return self.node.enqueue(topic, value, key="k", on_duplicate="replace", **options)

    def stored(self, topic="t"):
        return self.node.column("SELECT value FROM msg_messages WHERE topic = ? ORDER BY value", topic)

    def test_only_the_waiting_message_of_the_key_is_replaced(self):
        self.db(options={"key_window_ms": 1}).enqueue("t", 1, key="k", delay_ms="1h")
        self.node.enqueue("other", 0, key="k")
        self.replace(2)
        latest = self.replace(3)
        self.assertEqual(self.node.enqueue("t", 4, key="k", on_duplicate="ignore"), latest)
        self.assertFails("no key", lambda: self.node.enqueue("t", on_duplicate="replace"))
        self.assertFails("'ignore' or 'replace'", lambda: self.node.enqueue("t", on_duplicate="x"))
        self.assertFails("exists", lambda: self.replace(4, id=latest))
        self.assertEqual((self.stored(), self.stored("other")), ([3], [0]))
        self.assertEqual(self.node.claim("t")["id"], latest)
        self.replace(5)
        self.assertEqual(self.node.one("SELECT msg_reject(?, 'bad')", latest), 1)
        self.replace(6)
        self.assertEqual(self.stored(), [3, 6])
        self.node.one("SELECT msg_ack(?)", self.node.claim("t")["id"])
        self.replace(7)
        self.assertEqual(self.node.claim("t")["value"], 7)

    def test_groups_recipients_and_broadcasts(self):
        self.replace(1, group="g")
        self.node.enqueue("t", 2, group="g")
        self.replace(3, group="g")
        self.replace(4, group="g")
        for expected in (2, 4):
            [job] = self.node.claims("t")
            self.assertEqual(job["value"], expected)
            self.node.one("SELECT msg_ack(?)", job["id"])
        for value, delay in enumerate(["1h", "1h", 0, 0]):
            self.replace(value, "direct", recipient="r", delay_ms=delay)
            self.node.send("news", value, key="k", on_duplicate="replace", delay_ms=delay, ttl_ms="1h")
        self.assertEqual((self.stored("direct"), self.stored("news")), ([3], [2, 3]))

    def test_a_replacement_commits_and_rolls_back_with_the_transaction(self):
        self.node.enqueue("t", 1, key="k")
        self.node.rows(f"CREATE TRIGGER later AFTER INSERT ON edits BEGIN {REPLACE.replace('?', 'new.value')}; END")
        for end, expected in [("ROLLBACK", 1), ("COMMIT", 4)]:
            self.node.rows("BEGIN")
            self.node.enqueue("t", 2, key="k")
            self.node.rows("INSERT INTO edits VALUES (3), (4)")
            self.node.con.execute("SAVEPOINT s")
            self.replace(5)
            self.node.rows("ROLLBACK TO s")
            self.node.enqueue("t", 6, key="k")
            self.node.rows(end)
            self.assertEqual(self.stored(), [expected])
        self.node.rows(
            "WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 1200) "
            "INSERT INTO msg_jobs(topic, value, key, on_duplicate) SELECT 'many', i, i % 300, 'replace' FROM n"
        )
        self.assertEqual(self.stored("many"), list(range(900, 1200)))

    def test_delete_frees_the_key_of_that_message_only(self):
        self.node.enqueue("t", 1, key="k")
        self.node.rows("BEGIN")
        self.node.rows("DELETE FROM msg_jobs")
        self.node.rows("INSERT INTO msg_jobs(topic, value, key) VALUES ('t', 2, 'k')")
        self.node.rows("COMMIT")
        self.assertEqual(self.node.claim("t")["value"], 2)
        latest = self.replace(3)
        self.node.rows("DELETE FROM msg_jobs WHERE value = 2")
        self.assertEqual(self.node.enqueue("t", 4, key="k"), latest)
        for reason, expected in [("bad payload", [5]), ("migrate: in transit", [])]:
            self.node.one("SELECT msg_reject(?, ?)", self.node.claim("t")["id"], reason)
            self.node.rows("DELETE FROM msg_jobs")
            self.node.enqueue("t", 5, key="k")
            self.assertEqual(self.stored(), expected)

    def test_competing_and_killed_senders_leave_one_message(self):
        workers = [self.worker(timeout=support.PATIENCE_S) for _ in range(3)]
        for i in range(15):
            for worker in workers:
                worker.start(REPLACE, i)
            for worker in workers:
                worker.result()
            self.assertEqual(self.stored(), [i])
        for worker in workers:
            for i in range(50):
                worker.start(REPLACE, i)
            worker.result()
            worker.kill()
            self.assertEqual(len(self.stored()), 1)

    @support.mongodb_only("the local store has no outbox")
    def test_the_outbox_of_a_killed_offline_sender_keeps_the_order(self):
        self.node.enqueue("t", -1, key="k")
        sender = self.worker(options={"offline": True})
        for i in range(20):
            sender.rows(REPLACE, i)
        sender.kill()
        self.assertEqual(self.node.one("SELECT msg_flush(60000)"), 0)
        self.assertEqual(self.stored(), [19])


if __name__ == "__main__":
    support.main()
