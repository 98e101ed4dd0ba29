"""How runs are stored on MongoDB, and what history costs while it is on and while it is off."""

import json
import struct

from endings import RUNS, ack, check_endings, keep_history, runs
from harness import HOUR_MS, Case, clock, costly, home, java_message, main, oid, support, until

ACK_TAGS = [1, 2, 3, 22, 31, 32, 38]  # These are the tags that commit e213b4c writes.


def tags_of(body):
    tags, at = [], 1
    while at < len(body):
        tag, length = struct.unpack_from("<BI", body, at)
        tags.append(tag)
        at += 5 + length
    return tags


@support.fresh_database
class Storage(Case):
    def test_every_ending_on_the_other_layouts(self):
        for layout in "dual", "multi":
            with self.subTest(layout):
                options = {"layout": layout, "queue": layout, "indexes": "lean"}
                db = self.db("node", options, path=self.path + layout)
                keep_history(db)
                check_endings(self, db, "t")
                direct = db.enqueue("t", recipient="node")
                ack(db, db.claim("t"))
                delayed = db.enqueue("t", recipient="node", delay_ms=HOUR_MS)
                db.rows("DELETE FROM msg_jobs WHERE id = ?", delayed)
                self.assertEqual(runs(db, direct), [(1, "done", None, None)])
                self.assertEqual(runs(db, delayed), [(0, "cancelled", None, None)])
                self.assertIn(f"sq.runs.{layout}", self.admin.collections(self.database))
                self.assertLessEqual(set(db.column("SELECT topic FROM msg_topics")), {"t"})
                self.assertLessEqual(set(db.column("SELECT queue FROM msg_queues")), {"dual", "multi"})

    def test_the_server_expires_runs_and_finds_them_by_indexes(self):
        db = self.db()
        self.assertEqual(db.rows("SELECT * FROM msg_runs"), [])
        self.assertNotIn(RUNS, self.admin.collections(self.database))
        keep_history(db)
        db.rows("INSERT INTO msg_jobs(topic) SELECT 'many' FROM json_each(?)", json.dumps([0] * 1200))
        self.assertEqual(db.one("SELECT msg_purge('many')"), 1200)
        self.assertEqual(db.one("SELECT count(DISTINCT id) FROM msg_runs"), 1200)
        clock.advance(HOUR_MS)
        since = clock.now_ms() - HOUR_MS // 2
        job = db.enqueue("many")
        ack(db, db.claim("many"))

        indexes = self.admin.run(self.database, {"listIndexes": RUNS})["cursor"]["firstBatch"]
        self.assertIn(({"delete_at": 1}, 0), [(i["key"], i.get("expireAfterSeconds")) for i in indexes])
        [run] = self.find({"outcome": "done"}, RUNS)
        self.assertEqual(run["delete_at"]["$date"] - run["finished_at"]["$date"], 7 * 24 * HOUR_MS)

        with self.profiling():
            self.assertEqual(len(runs(db, job)), 1)
            recent = db.column("SELECT id FROM msg_runs WHERE topic = 'many' AND finished_at > ?", since)
            self.assertEqual(recent, [job])
            for where in ("1", "topic = 'many'", "outcome = 'done'"):
                latest = db.one(f"SELECT id FROM msg_runs WHERE {where} ORDER BY finished_at DESC LIMIT 1")
                self.assertEqual(latest, job)
        queries = self.profile({"ns": f"{self.database}.{RUNS}"})
        examined = [query["docsExamined"] for query in queries if query["op"] == "query"]
        self.assertEqual(examined[:2] + examined[4:], [1, 1, 1])
        self.assertLess(max(examined), 110)  # The server fills its first batch of 101 documents.

    def test_a_document_that_is_no_run_is_skipped(self):
        db = self.db()
        keep_history(db)
        when = {"finished_at": {"$date": {"$numberLong": "1"}}}
        self.insert({"_id": 1, **when}, {"_id": "x/y", "topic": "t", "outcome": "done", **when}, collection=RUNS)
        job = db.enqueue("t")
        ack(db, db.claim("t"))
        self.assertEqual(db.column("SELECT id FROM msg_runs"), [job])

    def test_an_undeliverable_job_is_dead(self):
        db = self.db()
        keep_history(db)
        bad = java_message("t", exclusive=True, delete_at="soon")
        self.insert(bad, collection=home("t"))
        self.assertIsNone(db.claim("t"))
        id = db.one("SELECT id FROM msg_jobs WHERE state = 'dead'")
        self.assertEqual(runs(db, id), [(0, "dead", None, "undeliverable: delete_at is not a date")])

    def test_a_finished_job_is_not_cancelled_when_its_document_expires(self):
        db = self.db()
        keep_history(db)
        ours = db.enqueue("t", ttl_ms=HOUR_MS)
        ack(db, db.claim("t"))
        self.insert(java_message("t", exclusive=True, processed_by=["Java"], ttl_ms=HOUR_MS), collection=home("t"))
        clock.advance(2 * HOUR_MS)
        db.claim("t")
        self.assertEqual(self.find(collection=home("t")), [])
        self.assertEqual(db.rows("SELECT id, outcome FROM msg_runs"), [(ours, "done")])

    def test_a_refused_run_does_not_fail_its_settlement(self):
        self.admin.run(self.database, {"create": RUNS, "validator": {"never": True}})
        db = self.db()
        keep_history(db)
        db.rows("CREATE TABLE app(x)")
        for sql in "SELECT msg_ack(?)", "INSERT INTO app VALUES (msg_ack(?))":
            job = db.enqueue("t")
            db.rows(sql, db.claim("t")["id"])
            self.assertEqual(self.find({"_id": oid(job)}, home("t"))[0]["sq"]["state"], "done")
        self.assertEqual(db.rows("SELECT * FROM msg_pending"), [])
        self.assertIn("a run was not recorded", db.one("SELECT value FROM msg_doctor WHERE item = 'history'"))

    def test_a_run_that_is_too_large_for_the_server_is_cut_further(self):
        small = {"$expr": {"$lt": [{"$bsonSize": "$$ROOT"}, 10000]}}
        self.admin.run(self.database, {"create": RUNS, "validator": small})
        db = self.db()
        keep_history(db)
        job = db.enqueue("t")
        ack(db, db.claim("t"), "x" * 20000)
        self.assertRegex(runs(db, job)[0][2], r"^x{900,}\[truncated from 20000 bytes\]$")
        job = db.enqueue("t")
        db.one("SELECT msg_reject(?, 'boom', NULL, ?)", db.claim("t")["id"], "x" * 20000 + "last")
        self.assertIn("xlast[truncated from 20004 bytes]", db.one("SELECT detail FROM msg_runs WHERE id = ?", job))

    @costly
    def test_large_values_do_not_make_a_transaction_large(self):
        db = self.db(None, {"write_timeout_ms": 30000})
        keep_history(db)
        db.rows("CREATE TABLE app(x)")
        # A call is divided into transactions. A commit cannot be, and cuts values after 16 MB.
        for sql, whole in ("SELECT msg_ack(?)", 18), ("INSERT INTO app VALUES (msg_ack(?))", 17):
            for _ in range(18):
                db.enqueue("t", "x" * 1000000)
            db.rows(sql, db.one("SELECT json_group_array(id) FROM msg_claim('t', 18, ?)", HOUR_MS))
            self.assertEqual(db.rows("SELECT count(*), sum(length(value) = 1000000) FROM msg_runs"), [(18, whole)])
            db.rows("DELETE FROM msg_runs")


@support.fresh_database
class Cost(Case):
    def commands(self, db, sql, *args):
        """Returns what a statement does with messages, policies and runs. The profiler lists no commits."""
        with self.profiling():
            db.rows(sql, *args)
        rows = self.profile()
        commands = []
        for row in rows:
            collection, command = row["ns"].partition(".")[2], row["command"]
            periodic = "sq.until" in json.dumps(command.get("filter", {}).get("$or"))  # This is the sweep.
            if not periodic and (collection in ("msg", "msg_lck", RUNS) or "policy/" in json.dumps(command)):
                commands.append(f"{next(iter(command)) if row['op'] == 'command' else row['op']} {collection}")
        return commands

    def check_cycle(self, one_ack, many_acks):
        """Sends, claims and acknowledges one job and then twenty, while background work is stopped."""
        with clock.paused():
            with self.profiling():
                db = self.db(None, {"layout": "standard", "use_change_stream": False})
                db.enqueue("t")
                until(lambda: self.profile({"command.hint": "sq_head"}))  # This ends the cursor thread's first round.
            ack(db, db.claim("t"))
            for count, acks in (1, one_ack), (20, many_acks):
                send = "INSERT INTO msg_jobs(topic) SELECT 't' FROM json_each(?)"
                self.assertEqual(self.commands(db, send, json.dumps([0] * count)), ["insert msg"])
                claim = self.commands(db, "SELECT id FROM msg_claim('t', ?, ?)", count, HOUR_MS)
                self.assertEqual(claim, ["query msg", "update msg", "aggregate msg_lck"])
                ids = db.one("SELECT json_group_array(id) FROM msg_jobs")
                self.assertEqual(self.commands(db, "SELECT msg_ack(?)", ids), acks)

    def test_without_history_the_commands_are_as_they_always_were(self):
        self.check_cycle(["update msg"], ["update msg"])
        self.assertNotIn(RUNS, self.admin.collections(self.database))

    def test_history_adds_at_most_two_commands_to_an_ack(self):
        operator = self.db()
        keep_history(operator)
        operator.close()
        self.check_cycle(["findAndModify msg", f"insert {RUNS}"], ["query msg", "update msg", f"insert {RUNS}"])

    def test_outbox_rows_change_only_for_topics_with_history(self):
        db = self.db()
        keep_history(db, "kept")
        db.rows("CREATE TABLE app(x)")

        def row_tags(topic, sql):
            db.enqueue(topic)
            claim = db.claim(topic)
            for statement in ("BEGIN",), ("INSERT INTO app VALUES (1)",), (sql, claim["id"]), ("COMMIT",):
                db.rows(*statement)
            return tags_of(db.one("SELECT body FROM msg_store_outbox ORDER BY seq DESC LIMIT 1"))

        with_result = "INSERT INTO msg_acks(id, result) VALUES (?, 'x')"
        self.assertEqual(row_tags("t", with_result), ACK_TAGS)
        self.assertEqual(row_tags("t", "SELECT msg_retry(?, 'why', NULL, 'trace')"), sorted([*ACK_TAGS, 35, 36, 37]))
        self.assertEqual(row_tags("kept", with_result), sorted([*ACK_TAGS, 29, 90, 91, 95, 98, 99]))


if __name__ == "__main__":
    main()
