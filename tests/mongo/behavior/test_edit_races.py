"""A statement changes only what it saw, although others go on between its scan and its writes."""

import itertools
import sqlite3

from harness import HOUR_MS, Background, Case, OwnServer, clock, date, home, java_message, locks, main, now_ms, oid
from support import until

NUMBERS = "WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < ?)"


class Race(Case):
    COUNT = 3  # So few jobs are written one by one.

    def setUp(self):
        super().setUp()
        self.me = self.db("operator")
        self.other = self.db("worker", path=self.path + ".elsewhere")

    def enqueue(self, count):
        self.other.rows(f"{NUMBERS} INSERT INTO msg_jobs(topic, value) SELECT 't', i FROM n", count)
        self.assertEqual(self.other.one("SELECT msg_flush(60000)"), 0)

    def racing(self, sql, action, *parameters, db=None):
        """Runs the statement. Its first call of meanwhile(), which follows the scan, runs `action`."""
        results = []

        def meanwhile(_):
            if not results:
                results.append(action())
            return 1

        db = db or self.me
        db.con.create_function("meanwhile", 1, meanwhile)
        db.rows(sql, *parameters)
        self.assertTrue(results)
        return results[0]

    def claim(self, db=None):
        [job] = (db or self.other).claims("t", 1, HOUR_MS)
        return job


class Jobs(Race):
    def setUp(self):
        super().setUp()
        self.enqueue(self.COUNT)

    def states(self):
        return self.me.column("SELECT state FROM msg_jobs ORDER BY value")

    def reclaim(self, job):
        self.assertEqual(self.other.one("SELECT msg_release(?, ?)", job["id"], job["token"]), 1)
        return self.other.claims("t", lease_ms=HOUR_MS)

    def test_a_delete_spares_a_job_that_it_saw_unclaimed(self):
        for sql in (
            "msg_jobs WHERE state = 'ready' AND meanwhile(value)",
            "msg_jobs WHERE state <> 'claimed' AND meanwhile(value)",
            "msg_messages WHERE state IN ('ready', 'delayed') AND meanwhile(value)",
            "msg_jobs WHERE upper(state) = 'READY' AND meanwhile(value)",
            "msg_jobs WHERE owner IS NULL AND meanwhile(value)",
            "msg_jobs WHERE attempts = 0 AND meanwhile(value)",
            "msg_jobs WHERE rowid IN (SELECT rowid FROM msg_jobs WHERE state = 'ready' AND meanwhile(value) LIMIT 99)",
        ):
            with self.subTest(sql):
                job = self.racing(f"DELETE FROM {sql}", self.claim)
                self.assertEqual(self.states(), ["claimed"])
                self.assertEqual(self.other.one("SELECT msg_ack(?, ?)", job["id"], job["token"]), 1)
                self.enqueue(self.COUNT)

    def test_a_delete_that_admits_a_claimed_job_cancels_it(self):
        for where in "topic = 't'", "id IN (SELECT id FROM msg_jobs)", "state <> 'dead'":
            with self.subTest(where):
                self.racing(f"DELETE FROM msg_jobs WHERE {where} AND meanwhile(value)", self.claim)
                self.assertEqual(self.states(), [])
                self.enqueue(self.COUNT)

    def test_a_delete_by_owner_spares_a_later_claim(self):
        jobs = self.other.claims("t", lease_ms=HOUR_MS)
        self.racing("DELETE FROM msg_jobs WHERE owner = 'worker' AND meanwhile(value)", lambda: self.reclaim(jobs[0]))
        self.assertEqual(self.me.column("SELECT id FROM msg_jobs"), [jobs[0]["id"]])

    def test_a_delete_spares_a_job_that_a_java_node_has_locked(self):
        id = self.me.one("SELECT id FROM msg_jobs")
        lock = {"_id": oid(id), "lock_id": "Java_Node", "delete_at": date(now_ms() + HOUR_MS)}
        sql = "DELETE FROM msg_jobs WHERE state = 'ready' AND meanwhile(value)"
        self.racing(sql, lambda: self.insert(lock, collection=locks("t")))
        self.assertEqual(self.me.rows("SELECT id, state FROM msg_jobs"), [(id, "claimed")])

    def test_a_skipped_job_keeps_its_key_and_gets_no_run(self):
        self.me.rows("DELETE FROM msg_jobs")
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        ids = [self.me.enqueue("t", i, key=f"k{i}") for i in range(self.COUNT)]
        job = self.racing("DELETE FROM msg_jobs WHERE state = 'ready' AND meanwhile(value)", self.claim)
        self.assertCountEqual(self.me.column("SELECT id FROM msg_runs"), set(ids) - {job["id"]})
        again = {self.me.enqueue("t", key=f"k{i}") for i in range(self.COUNT)}
        self.assertEqual(again & set(ids), {job["id"]})

    def test_an_update_skips_a_job_that_is_claimed_meanwhile(self):
        for where in "state = 'ready'", "topic = 't'":
            with self.subTest(where):
                sql = f"UPDATE msg_jobs SET deliver_at = deliver_at + ? WHERE {where} AND meanwhile(value)"
                self.racing(sql, self.claim, HOUR_MS)
                self.assertCountEqual(self.states(), ["claimed"] + ["delayed"] * (self.COUNT - 1))
                self.me.rows("DELETE FROM msg_jobs")
                self.enqueue(self.COUNT)

    def test_an_update_fails_for_a_claim_that_it_saw_or_a_job_that_it_named(self):
        first = self.me.one("SELECT id FROM msg_jobs ORDER BY seq")
        sql = "UPDATE msg_jobs SET deliver_at = deliver_at + 60000 WHERE"
        self.assertFails("MISUSE", self.racing, f"{sql} id = ? AND meanwhile(value)", self.claim, first)
        self.assertFails("MISUSE", self.me.rows, f"{sql} topic = 't'")
        self.assertEqual(self.states(), ["claimed"] + ["ready"] * (self.COUNT - 1))

    def test_an_update_writes_only_the_columns_that_it_changes(self):
        def change():
            self.other.rows("UPDATE msg_jobs SET priority = 5")
            job = self.claim()
            self.other.one("SELECT msg_retry(?, 'failed', ?)", job["id"], job["token"])

        self.me.rows("CREATE TABLE wanted AS SELECT 't' AS topic")
        for sql in (
            "SET ttl = '1d' FROM wanted WHERE msg_jobs.topic = wanted.topic AND meanwhile(value)",
            "SET ttl = '1d', priority = priority, state = state, attempts = attempts WHERE meanwhile(value)",
        ):
            with self.subTest(sql):
                self.racing(f"UPDATE msg_jobs {sql}", change)
                self.assertEqual(self.me.rows("SELECT priority, ttl FROM msg_jobs"), [(5, 24 * HOUR_MS)] * self.COUNT)
                self.assertEqual(self.me.column("SELECT reason FROM msg_jobs WHERE attempts"), ["failed"])
                self.me.rows("DELETE FROM msg_jobs")
                self.enqueue(self.COUNT)

    def test_a_longer_lifetime_outlasts_a_delay_that_is_given_meanwhile(self):
        self.me.rows("UPDATE msg_jobs SET ttl = '10m'")
        postpone = f"UPDATE msg_jobs SET deliver_at = deliver_at + {5 * HOUR_MS}"
        self.racing("UPDATE msg_jobs SET ttl = '1h' WHERE meanwhile(value)", lambda: self.other.rows(postpone))
        self.assertEqual(self.me.column("SELECT delete_at > deliver_at FROM msg_jobs"), [1] * self.COUNT)

    def test_a_revival_skips_a_job_that_runs_again(self):
        def revive_and_claim():
            self.other.one("SELECT msg_redrive('t')")
            return self.claim()

        self.other.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t', 100)")
        sql = "UPDATE msg_jobs SET state = 'ready', priority = 1 WHERE state = 'dead' AND meanwhile(value)"
        job = self.racing(sql, revive_and_claim)
        self.assertEqual(self.me.column("SELECT DISTINCT priority FROM msg_jobs"), [1000])
        self.assertEqual(self.other.one("SELECT msg_ack(?, ?)", job["id"], job["token"]), 1)

    def test_freeing_locks_spares_a_later_claim(self):
        jobs = self.other.claims("t", lease_ms=HOUR_MS)
        self.me.rows("BEGIN")
        self.me.rows("DELETE FROM msg_locks WHERE id = ?", jobs[0]["id"])
        [again] = self.reclaim(jobs[0])
        self.me.rows("COMMIT")
        self.me.one("SELECT msg_flush(60000)")
        self.assertEqual(self.me.column("SELECT token FROM msg_locks WHERE id = ?", again["id"]), [again["token"]])
        sql = "DELETE FROM msg_locks WHERE id IN (SELECT id FROM msg_locks WHERE owner = 'worker' AND meanwhile(id))"
        [again] = self.racing(sql, lambda: self.reclaim(jobs[1]))
        self.me.one("SELECT msg_flush(60000)")
        self.assertEqual(self.me.rows("SELECT id, token FROM msg_locks"), [(again["id"], again["token"])])


class BatchedJobs(Jobs):
    COUNT = 12


class OtherTables(Race):
    def test_a_named_lock_that_is_taken_again_stays(self):
        def lock_again():
            self.other.one("SELECT msg_unlock('a')")
            return self.other.one("SELECT msg_lock('a', '1h')")

        self.other.rows("SELECT msg_lock('a', '1h'), msg_lock('b', '1h')")
        fence = self.racing("DELETE FROM msg_named_locks WHERE meanwhile(name)", lock_again)
        self.assertEqual(self.me.rows("SELECT name, fence FROM msg_named_locks"), [("a", fence)])

    def test_a_participant_that_comes_back_stays(self):
        for name in "back", "gone":
            self.worker(name, path=f"{self.path}.{name}").kill()
        dead = "SELECT node FROM msg_participants WHERE NOT alive AND node IN ('back', 'gone')"
        clock.advance(HOUR_MS)
        self.assertCountEqual(self.me.column(dead), ["back", "gone"])
        sql = "DELETE FROM msg_participants WHERE NOT alive AND node IN ('back', 'gone') AND meanwhile(node)"
        self.racing(sql, lambda: self.db("back", path=self.path + ".back").enqueue("t"))
        self.assertEqual(self.me.column("SELECT node FROM msg_participants WHERE node IN ('back', 'gone')"), ["back"])

    def test_a_lane_that_gets_a_message_stays(self):
        self.fresh_database = True
        db = self.db("lanes", {"layout": "dual", "queue": "lanes"})
        for name in "busy", "idle":
            db.send("t", recipient=name)
        db.rows("DELETE FROM msg_messages")
        sql = "DELETE FROM msg_lanes WHERE orphan AND NOT depth AND meanwhile(lane)"
        sender = self.db("sender", {"layout": "dual", "queue": "lanes"}, path=self.path + ".sender")
        self.racing(sql, lambda: sender.send("t", recipient="busy"), db=db)
        self.assertEqual(db.column("SELECT depth FROM msg_lanes WHERE orphan"), [1])

    RECORDS = (
        ("msg_policies", "(topic, max_attempts) VALUES ('a', 1), ('b', 1)", "topic", "max_attempts"),
        ("msg_subscriptions", "(name, topic, ttl_ms) VALUES ('a', 'e', 1), ('b', 'e', 1)", "name", "ttl_ms"),
        (
            "msg_schedules",
            "(name, schedule, topic, value) VALUES ('a', '0 0 1 1 *', 't', 1), ('b', '0 0 1 1 *', 't', 1)",
            "name",
            "value",
        ),
    )

    def change(self, sql):
        self.other.rows(sql)
        return self.other.one("SELECT msg_flush(60000)")

    def test_a_delete_skips_a_record_only_if_it_has_read_what_changed(self):
        for table, rows, key, column in self.RECORDS:
            with self.subTest(table):
                self.change(f"INSERT INTO {table}{rows}")
                update = f"UPDATE {table} SET {column} = {column} + 1 WHERE {key} = 'a'"
                for where, left in (f"{column} = 1", ["a"]), (f"{key} <> 'x'", []):
                    sql = f"DELETE FROM {table} WHERE {where} AND meanwhile({key})"
                    self.racing(sql, lambda update=update: self.change(update))
                    self.assertEqual(self.me.column(f"SELECT {key} FROM {table}"), left)

    def test_an_update_from_keeps_the_other_columns_of_a_record(self):
        self.me.rows("CREATE TABLE wanted AS SELECT 'b' AS old")
        for table, rows, key, column in self.RECORDS:
            with self.subTest(table):
                self.change(f"INSERT INTO {table}{rows}")
                sql = f"UPDATE {table} SET {key} = 'c' FROM wanted WHERE {key} = old AND meanwhile({key})"
                self.racing(sql, lambda sql=f"UPDATE {table} SET {column} = 2": self.change(sql))
                self.assertCountEqual(self.me.rows(f"SELECT {key}, {column} FROM {table}"), [("a", 2), ("c", 2)])

    def test_a_run_that_is_gone_is_skipped(self):
        self.change("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        self.enqueue(2)
        self.other.rows("SELECT msg_ack(id, token) FROM msg_claim('t', 2)")
        self.racing("DELETE FROM msg_runs WHERE meanwhile(id)", lambda: self.change("DELETE FROM msg_runs WHERE value"))
        self.assertEqual(self.me.one("SELECT count(*) FROM msg_runs"), 0)


class Workers(Race):
    def test_no_job_that_a_worker_has_claimed_is_lost(self):
        self.enqueue(1500)
        done = []

        def work():
            while jobs := self.other.claims("t", 2, HOUR_MS):
                done.extend(self.other.one("SELECT msg_ack(?, ?)", job["id"], job["token"]) for job in jobs)

        worker = Background(work)
        until(lambda: done)
        self.me.rows("DELETE FROM msg_jobs WHERE topic = 't' AND state = 'ready'")
        worker.result()
        self.assertEqual(set(done), {1})
        self.assertEqual(self.me.one("SELECT count(*) FROM msg_jobs"), 0)


class Endings(Race, OwnServer):
    def setUp(self):
        super().setUp()
        self.enqueue(10)
        self.me.rows("CREATE TABLE mine(a)")

    def left(self):
        return self.other.one("SELECT count(*) FROM msg_jobs")

    def refuse(self):
        self.fail_point("alwaysOn", failCommands=["delete"], errorCode=13, namespace=f"{self.database}.{home('t')}")

    def test_the_rows_before_an_error_are_not_written(self):
        sql = "UPDATE msg_jobs SET priority = iif(value < 6, 1, 'bad') WHERE topic = 't'"
        self.assertFails("INVALID", self.me.rows, sql)
        self.assertEqual(self.other.column("SELECT value FROM msg_jobs WHERE priority = 1"), [])

    def test_an_interrupted_statement_deletes_all_rows_or_none(self):
        outcomes = set()
        for steps in range(1, 120, 3):
            countdown = itertools.count(steps, -1)
            self.me.con.set_progress_handler(lambda countdown=countdown: next(countdown) == 1, 3)
            try:
                self.me.rows("DELETE FROM msg_jobs")
                expected = 0
            except sqlite3.OperationalError:
                expected = 10
            self.me.con.set_progress_handler(None, 0)
            self.assertEqual((self.me.one("SELECT msg_flush(60000)"), self.left()), (0, expected), steps)
            outcomes.add(expected)
            if expected == 0:
                self.enqueue(10)
        self.assertEqual(outcomes, {0, 10})

    def test_the_statement_reports_a_missing_right(self):
        self.refuse()
        self.me.rows("BEGIN")
        self.me.rows("INSERT INTO mine VALUES (1)")
        self.assertFails("AUTH", self.me.rows, "DELETE FROM msg_jobs")
        self.me.rows("COMMIT")
        self.assertEqual((self.left(), self.me.column("SELECT a FROM mine")), (10, [1]))


class Topics(Race):
    def sizes(self, operation):
        entries = self.profile({"op": operation, "ns": f"{self.database}.{home('t')}"})
        return [size for entry in entries if (size := entry.get("ndeleted") or entry.get("nModified"))]

    def test_a_redrive_and_a_purge_take_bounded_steps(self):
        dead = "INSERT INTO msg_jobs(topic, timestamp, reason) SELECT 't', ?, 'bad' FROM n"
        self.me.rows(f"{NUMBERS} {dead}", 2100, now_ms())
        self.me.one("SELECT msg_flush(60000)")
        for function, operation in ("msg_redrive", "update"), ("msg_purge", "remove"):
            with self.profiling():
                self.assertEqual(self.me.one(f"SELECT {function}('t')"), 2100)
            self.assertEqual(self.sizes(operation), [1000, 1000, 100])

    def test_a_foreign_document_does_not_end_a_purge(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        foreign = java_message("t", _id="foreign", exclusive=True), java_message("t", exclusive="yes", value={})
        self.insert(*foreign, collection=home("t"))
        self.enqueue(600)
        self.assertEqual(self.me.one("SELECT msg_purge('t')"), 602)
        self.assertEqual(self.find({"topic": "t"}, home("t")), [])


if __name__ == "__main__":
    main()
