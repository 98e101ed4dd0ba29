"""What the dashboard's lists cost behind each kind of backlog, in keys and documents that the server examined."""

from harness import HOUR_MS, Background, Case, clock, costly, date, java_message, main, now_ms, support

MANY = 600
STATES = ("ready", "delayed", "claimed", "blocked", "dead")
JOBS = f"SELECT id FROM msg_jobs WHERE state = ? AND seq <= {2**62} ORDER BY seq DESC"
TABLES = (
    "SELECT * FROM msg_locks",
    "SELECT * FROM msg_lanes",
    "SELECT *, serves FROM msg_participants",
    "SELECT *, backlog, missed FROM msg_listeners",
)


@support.fresh_database
class Listings(Case):
    def setUp(self):
        super().setUp()
        self.node = self.db("me", {"use_change_stream": False})
        self.node.one("SELECT msg_listen('news.*')")
        self.node.enqueue("other", 1)
        self.reader = self.db("reader", {"read_only": True})

    def fill(self, options):
        sql = "INSERT INTO msg_jobs(topic, options) SELECT 't', ? FROM json_each(?)"
        self.node.rows(sql, options, str([0] * MANY))
        self.assertEqual(self.node.one("SELECT msg_flush(60000)"), 0)  # A commit does not wait for a slow server.

    def cheap(self, sql, *parameters):
        """Returns the rows of a query that must not read the backlog."""
        with self.profiling():
            rows = self.reader.rows(sql, *parameters)
        # The sweeps in the background name their indexes.
        reads = self.profile({"docsExamined": {"$exists": True}, "command.hint": None})
        with self.subTest(sql=sql, parameters=parameters):
            most = max(reads, key=lambda read: read["docsExamined"] + read["keysExamined"])
            self.assertLess(most["docsExamined"] + most["keysExamined"], MANY / 4, most["command"])
        return rows

    def test_no_list_reads_the_jobs_of_another_state(self):
        for backlog, options in {"ready": "{}", "delayed": '{"delay_ms": "1h"}', "blocked": '{"group": "g"}'}.items():
            self.fill(options)
            with self.subTest(backlog=backlog):
                for state in set(STATES) - {backlog}:
                    self.cheap(JOBS, state)
                for sql in TABLES:
                    self.cheap(sql)
            self.assertEqual(len(self.reader.rows(JOBS, backlog)), self.node.one(f"SELECT {backlog} FROM msg_queues"))
            self.node.one("SELECT msg_purge('t')")

    @costly
    def test_a_due_job_is_listed_while_a_sweep_moves_it(self):
        count = "SELECT count(*) FROM msg_jobs WHERE state = 'ready'"

        def sweep():
            self.node.rows("SELECT id FROM msg_claim('t') WHERE value = 'none'")
            return not self.find({"topic": "t", "sq.state": "delayed"}, limit=1)

        # This backlog makes the server prefer the indexes to a scan.
        self.node.rows("INSERT INTO msg_jobs(topic, delay_ms) SELECT 'later', '9d' FROM json_each(?)", str([0] * 3000))
        for rounds in range(1, 6):
            self.fill('{"delay_ms": "1h"}')
            clock.advance(2 * HOUR_MS)
            sweeping = Background(support.until, sweep)
            counts = {self.reader.one(count) for _ in range(10)}
            sweeping.result()
            self.assertEqual(counts, {1 + rounds * MANY})

    def test_no_list_reads_the_dead_letters(self):
        dead = {"exclusive": True, "ttl_ms": 0, "processed_by": ["~dead"], "sq": {"state": "dead"}}
        self.insert(*[java_message("t", **dead) for _ in range(MANY)])
        for state in set(STATES) - {"dead"}:
            self.cheap(JOBS, state)

    def test_the_lock_of_a_java_node_is_found_by_its_id(self):
        self.fill("{}")
        job = java_message("t", exclusive=True, ttl_ms=0)
        self.insert(job)
        self.insert({"_id": job["_id"], "lock_id": "java", "delete_at": date(now_ms() + HOUR_MS)}, collection="msg_lck")
        self.node.rows("SELECT id FROM msg_claim('other', 1, '1h')")
        self.assertCountEqual([row[2] for row in self.cheap(TABLES[0])], ["java", "me"])

    def test_no_list_reads_the_runs_of_another_outcome(self):
        self.node.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        self.fill("{}")
        self.assertEqual(self.node.one("SELECT msg_purge('t')"), MANY)
        self.assertEqual(self.node.one("SELECT count(*) FROM msg_runs"), MANY)
        sql = f"SELECT id FROM msg_runs WHERE outcome = ? AND finished_at <= {2**62} ORDER BY finished_at DESC"
        for outcome in "done", "failed", "lost", "dead":
            self.assertEqual(self.cheap(sql, outcome), [])


if __name__ == "__main__":
    main()
