"""The rows of an intake table while the server fails."""
# test-labels: slow

from harness import OwnServer, support


class Outage(OwnServer):
    def setUp(self):
        super().setUp()
        self.app = self.plain(timeout=0)
        self.app.executescript(
            """PRAGMA journal_mode = wal;
               CREATE TABLE outgoing(id INTEGER PRIMARY KEY, topic TEXT NOT NULL, value, options TEXT, error TEXT)"""
        )
        self.node = self.db("worker", {"intake": "outgoing"})
        self.node.enqueue("other")
        self.node.claim("other")
        self.app.execute("INSERT INTO outgoing(topic, value) VALUES ('t', 1), ('t', 2)")

    def assert_jobs_arrive_later(self, rows, pending):
        self.assertFails("UNAVAILABLE", self.node.claims, "t")
        self.assertEqual(self.app.execute("SELECT value, error FROM outgoing").fetchall(), rows)
        self.assertEqual(self.node.column("SELECT value FROM msg_pending"), pending)
        self.fail_point("off")
        self.assertEqual(self.node.one("SELECT msg_flush(60000)"), 0)
        with support.clock.paused():  # A COMMIT waits only 100 ms for the relay to notice the end of an outage.
            self.assertEqual([job["value"] for job in self.node.claims("t")], [1, 2])

    def test_an_outage_before_the_transaction(self):
        self.fail_point("alwaysOn", failCommands=["find"], errorCode=50)
        self.assert_jobs_arrive_later(rows=[(1, None), (2, None)], pending=[])

    def test_an_outage_during_the_transaction(self):
        self.fail_point({"skip": 1}, failCommands=["find", "insert"], errorCode=50)
        self.assert_jobs_arrive_later(rows=[], pending=[1, 2])


if __name__ == "__main__":
    support.main()
