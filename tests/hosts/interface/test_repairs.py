"""UPDATE and DELETE do no silent harm: safe updates, times in seconds, expiry, CSV and rowids."""

import csv
import io

import support
from support import HOUR_MS, MONGODB, clock


class Repairs(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db()

    def enqueue(self, count=3, **options):
        return [self.me.enqueue("t", i, **options) for i in range(count)]

    def values(self):
        return self.me.column("SELECT value FROM msg_jobs ORDER BY value")


class SafeUpdates(Repairs):
    def setUp(self):
        super().setUp()
        self.assertEqual(self.me.one("SELECT msg_safe_updates(1)"), 1)

    def test_the_mode_belongs_to_the_connection_and_opens_no_node(self):
        con = support.connect(self.path)
        self.addCleanup(con.close)
        modes = "SELECT msg_safe_updates(), msg_safe_updates('true'), msg_safe_updates(), msg_safe_updates(0)"
        self.assertEqual(con.execute(modes).fetchall(), [(0, 1, 1, 0)])
        self.assertEqual(con.execute("SELECT msg_node_serial()").fetchall(), [(None,)])
        self.me.open("another")
        self.assertEqual(self.me.one("SELECT msg_safe_updates()"), 1)

    def test_a_bad_argument_leaves_the_mode_on(self):
        for bad in None, 2, "maybe":
            self.assertFails("INVALID", self.me.one, "SELECT msg_safe_updates(?)", bad)
        self.assertEqual(self.me.one("SELECT msg_safe_updates()"), 1)

    def test_a_statement_without_a_condition_changes_nothing(self):
        self.enqueue()
        self.me.rows("CREATE TABLE archive(job_id)")
        self.me.rows("INSERT INTO archive VALUES ('x')")
        for where in (
            "",
            "WHERE value = 1",
            "WHERE priority > 0",
            "WHERE topic LIKE 't%'",
            "WHERE topic = 't' OR value = 1",
            "WHERE id IN (SELECT id FROM archive)",
            "WHERE EXISTS (SELECT 1 FROM msg_jobs WHERE topic = 't')",
        ):
            for verb in "DELETE FROM msg_jobs", "DELETE FROM msg_messages", "UPDATE msg_jobs SET priority = 1":
                with self.subTest(f"{verb} {where}"):
                    self.assertFails("MISUSE: safe updates are on", self.me.rows, f"{verb} {where}")
        self.assertEqual(self.me.column("SELECT priority FROM msg_jobs"), [1000] * 3)
        self.me.one("SELECT msg_safe_updates(0)")
        self.me.rows("DELETE FROM msg_jobs")
        self.assertEqual(self.values(), [])

    def test_each_named_condition_is_enough(self):
        for i, sql in enumerate((
            "msg_jobs WHERE id IN (SELECT id FROM msg_jobs)",
            "msg_jobs WHERE rowid IN (SELECT rowid FROM msg_jobs LIMIT 5)",
            "msg_jobs WHERE seq > 0",
            "msg_jobs WHERE key NOT NULL",
            "msg_jobs WHERE \"group\" = 'g'",
            "msg_jobs WHERE topic NOT NULL",
            "msg_jobs WHERE state <> 'dead'",
            "msg_jobs WHERE part_of = 's'",
        )):  # fmt: skip
            with self.subTest(sql):
                self.me.enqueue("t", group="g", **({"part_of": "s"} if "part_of" in sql else {"key": f"k{i}"}))
                self.me.rows(f"DELETE FROM {sql}")
                self.assertEqual(self.values(), [])

    @support.stores_differ
    def test_an_edit_inside_a_transaction_is_refused_unless_a_rollback_undoes_it(self):
        self.enqueue(2)
        self.me.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t')")
        rows = "SELECT id, state, priority FROM msg_jobs ORDER BY id"
        before = self.me.rows(rows)
        for sql in (
            "DELETE FROM msg_jobs WHERE topic = 't'",
            "UPDATE msg_messages SET priority = 1 WHERE topic = 't'",
            "SELECT msg_cancel(id) FROM msg_jobs",
            "SELECT msg_purge('t')",
            "SELECT msg_redrive('t')",
        ):
            with self.subTest(sql):
                self.me.rows("BEGIN")
                if MONGODB and ("purge" in sql or "redrive" in sql):
                    self.assertFails("outside a transaction", self.me.rows, sql)
                else:
                    self.me.rows(sql)
                    self.assertNotEqual(self.me.rows(rows), before)
                self.me.rows("ROLLBACK")
                self.assertEqual(self.me.rows(rows), before)

    def test_sends_and_settlements_are_not_affected(self):
        self.enqueue(1)
        self.me.rows("BEGIN IMMEDIATE")
        self.me.rows("INSERT INTO msg_acks(id, token) SELECT id, token FROM msg_claim('t')")
        self.me.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 'next')")
        self.me.rows("COMMIT")
        self.assertEqual(self.values(), ["next"])


class Seconds(Repairs):
    def test_a_write_with_a_bound_in_seconds_fails(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        self.me.rows("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s', '0 0 1 1 *', 's')")
        self.enqueue()
        self.me.rows("SELECT msg_ack(id, token) FROM msg_claim('t')")
        self.me.claim("t", HOUR_MS)
        for sql, table in (
            ("DELETE FROM msg_jobs WHERE deliver_at > ?", "msg_jobs"),
            ("DELETE FROM msg_jobs WHERE id IN (SELECT id FROM msg_messages WHERE timestamp >= ?)", "msg_jobs"),
            ("UPDATE msg_jobs SET priority = 1 WHERE timestamp > ?", "msg_jobs WHERE priority = 1000"),
            ("DELETE FROM msg_runs WHERE finished_at > ?", "msg_runs"),
            ("DELETE FROM msg_locks WHERE until > ?", "msg_locks"),
            ("DELETE FROM msg_schedules WHERE next_at > ?", "msg_schedules"),
        ):
            count = self.me.one(f"SELECT count(*) FROM {table}")
            for bound in 10**9, 1.8e9, "1800000000", 10**11:
                with self.subTest(sql, bound=bound):
                    self.assertFails("looks like seconds", self.me.rows, sql, bound)
                    self.assertEqual(self.me.one(f"SELECT count(*) FROM {table}"), count)

    def test_other_bounds_work(self):
        self.enqueue()
        bounds = [10**9 - 1, 10**11 + 1, 0]
        for value, bound in enumerate(bounds):
            self.me.rows("DELETE FROM msg_jobs WHERE value = ? AND deliver_at > ?", value, bound)
        self.assertEqual(self.values(), [])


@support.stores_differ
class Expiry(Repairs):
    def postpone(self, id, ms, also=""):
        self.me.rows(f"UPDATE msg_jobs SET deliver_at = deliver_at + ? {also} WHERE id = ?", ms, id)
        return self.me.one("SELECT delete_at - deliver_at FROM msg_jobs WHERE id = ?", id)

    def assertLasts(self, ms, expected_ms):
        self.assertAlmostEqual(ms, expected_ms, delta=60000)  # The server's clock is only estimated.

    def test_a_job_that_is_postponed_beyond_its_expiry_still_runs(self):
        id = self.me.enqueue("t", ttl_ms=HOUR_MS)
        self.assertLasts(self.postpone(id, 2 * HOUR_MS), HOUR_MS)
        clock.advance(2 * HOUR_MS + 60000)
        self.assertEqual(self.me.claim("t", wait_ms=15000)["id"], id)

    def test_the_expiry_stays_otherwise(self):
        id = self.me.enqueue("t", ttl_ms=2 * HOUR_MS, delay_ms=5 * HOUR_MS)
        self.assertLasts(self.postpone(id, HOUR_MS), HOUR_MS)
        self.assertLasts(self.postpone(id, -4 * HOUR_MS), 5 * HOUR_MS)
        self.assertIsNone(self.postpone(self.me.enqueue("t"), HOUR_MS))

    def test_a_new_lifetime_counts_from_the_new_time(self):
        self.assertLasts(self.postpone(self.me.enqueue("t"), 5 * HOUR_MS, ", ttl = '2h'"), 2 * HOUR_MS)
        self.assertIsNone(self.postpone(self.me.enqueue("t", ttl_ms=HOUR_MS), 5 * HOUR_MS, ", ttl = NULL"))

    def test_a_new_lifetime_counts_from_when_a_delayed_job_is_due(self):
        for options in {}, {"ttl_ms": HOUR_MS}:
            id = self.me.enqueue("t", delay_ms=5 * HOUR_MS, **options)
            for hours in 2, 2, 1, 6:
                self.assertLasts(self.postpone(id, 0, f", ttl = '{hours}h'"), hours * HOUR_MS)
            self.assertLasts(self.postpone(id, 0, ", ttl = '3h', state = 'ready'"), 3 * HOUR_MS)

    def test_delayed_jobs_with_a_short_new_lifetime_still_run(self):
        self.me.rows("INSERT INTO msg_jobs(topic, value, delay_ms) VALUES ('t', 1, '1d'), ('t', 2, '1d')")
        self.me.rows("UPDATE msg_jobs SET ttl = '1h'")
        clock.advance(24 * HOUR_MS + 60000)
        self.assertEqual(sorted(self.me.claim("t", wait_ms=15000)["value"] for _ in range(2)), [1, 2])

    def test_a_new_lifetime_bounds_an_endless_wait_for_a_signal(self):
        for _ in range(2):
            self.me.enqueue("t")
            id = self.me.claim("t")["id"]
            self.me.rows("INSERT INTO msg_acks(id, action, signal) VALUES (?, 'snooze', 'go')", id)
        self.me.rows("UPDATE msg_jobs SET ttl = '1h'")
        first, second = self.me.column("SELECT delete_at FROM msg_jobs")
        for delete_at in first, second:
            self.assertLasts(delete_at - clock.now_ms(), HOUR_MS)

    def test_a_dead_letter_that_is_revived_for_later_still_runs(self):
        id = self.me.enqueue("t", ttl_ms=HOUR_MS)
        self.me.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t')")
        self.assertLasts(self.postpone(id, 5 * HOUR_MS, ", state = 'ready'"), HOUR_MS)
        self.assertEqual(self.me.state(id), "delayed")

    def test_a_revival_starts_the_lifetime_when_the_job_is_due(self):
        for ms, also in (0, ""), (-2 * HOUR_MS, ""), (-2 * HOUR_MS, ", ttl = '1h'"):
            id = self.me.enqueue("t", ttl_ms=HOUR_MS)
            self.me.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t')")
            self.assertIsNone(self.postpone(id, 5 * HOUR_MS))
            self.assertLasts(self.postpone(id, ms, ", state = 'ready'" + also), HOUR_MS)
            self.assertEqual(self.me.state(id), "delayed" if ms else "ready")
            self.me.rows("SELECT msg_cancel(?)", id)

    def test_a_call_keeps_its_expiry(self):
        id = self.me.enqueue("t", call_timeout_ms=HOUR_MS)
        self.assertLasts(self.postpone(id, 3 * HOUR_MS), -2 * HOUR_MS)


class Copies(Repairs):
    def test_jobs_pass_through_csv(self):
        self.enqueue()
        self.me.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t')")
        columns = 'topic, value, timestamp, sender, attempts, deliver_at, delete_at, key, "group", reason, owner'
        columns += ", ttl, timing_out, delete_after_processing_time"
        text = io.StringIO()
        csv.writer(text).writerows([*self.me.rows(f"SELECT {columns} FROM msg_jobs"), ["t", 3] + [None] * 12])
        self.me.rows("DELETE FROM msg_jobs")
        insert = f"INSERT INTO msg_jobs({columns}) VALUES ({', '.join('?' * 14)})"
        self.me.con.executemany(insert, csv.reader(text.getvalue().splitlines()))
        rows = self.me.rows("SELECT state, reason FROM msg_jobs ORDER BY value")
        self.assertEqual(rows, [("dead", "bad")] + [("ready", None)] * 3)


@support.stores_differ
class Transactions(Repairs):
    def test_a_job_can_be_cancelled_after_its_release(self):
        self.me.rows("CREATE TABLE mine(id)")
        for settle in "msg_retry(?1, 'later', ?2)", "msg_release(?1, ?2)", "msg_snooze(?1, 1000, ?2)":
            for cancel in "SELECT msg_cancel(?)", "DELETE FROM msg_jobs WHERE id = ?":
                with self.subTest(settle=settle, cancel=cancel):
                    self.enqueue(1)
                    job = self.me.claim("t", HOUR_MS)
                    self.me.rows("BEGIN IMMEDIATE")
                    self.me.rows("INSERT INTO mine VALUES (?)", job["id"])
                    self.me.rows(f"SELECT {settle}", job["id"], job["token"])
                    self.me.rows(cancel, job["id"])
                    self.me.rows("COMMIT")
                    self.assertIn(job["id"], self.me.column("SELECT id FROM mine"))
                    self.assertEqual(self.values(), [])

    def test_each_statement_of_a_trigger_sees_the_one_before(self):
        self.enqueue(12)
        self.me.con.executescript("""
            CREATE TABLE steps(upto); CREATE TABLE counts(jobs);
            CREATE TEMP TRIGGER step AFTER INSERT ON steps BEGIN
              DELETE FROM msg_jobs WHERE rowid IN (SELECT rowid FROM msg_jobs) AND value < new.upto;
              INSERT INTO counts SELECT count(*) FROM msg_jobs;
            END;
            INSERT INTO steps VALUES (5), (10)""")
        self.assertEqual(self.me.column("SELECT jobs FROM counts"), [7, 2])


@support.stores_differ
class EveryState(Repairs):
    def fill(self, count):
        for i in range(count):
            self.me.enqueue("dead", key=f"k{i}")
            self.me.enqueue("claimed")
            self.me.enqueue("lapsed")
            self.me.enqueue("waiting", delay_ms=HOUR_MS)
            self.me.enqueue("grouped", group="g")
            self.me.enqueue("short", ttl_ms=1000)
            self.me.send("news", ttl_ms=HOUR_MS)
            self.me.send("later", delay_ms=HOUR_MS)
            self.me.send("direct", recipient="absent", ttl_ms=HOUR_MS)
        self.me.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('dead', 100)")
        for topic, lease_ms in ("claimed", HOUR_MS), ("lapsed", 1000):
            self.me.claims(topic, lease_ms=lease_ms)
        clock.advance(2000)

    def check(self, count):
        self.fill(count)
        for state in "blocked", "delayed", "claimed", "dead", "ready":
            with self.subTest(state):
                rows = "SELECT id, priority FROM msg_messages WHERE state = ?"
                chosen = self.me.column(rows, state)
                others = self.me.column("SELECT id FROM msg_messages WHERE state NOT IN (?, 'expired')", state)
                self.assertTrue(chosen)
                self.me.rows("UPDATE msg_messages SET priority = 7 WHERE state = ?", state)
                self.assertCountEqual(self.me.rows(rows, state), [(id, 7) for id in chosen])
                self.me.rows("DELETE FROM msg_messages WHERE state = ?", state)
                self.assertCountEqual(self.me.column("SELECT id FROM msg_messages WHERE state <> 'expired'"), others)

    def test_a_few_messages_of_each_state(self):
        self.check(2)

    def test_a_batch_of_each_state(self):
        self.check(6)

    def test_a_statement_does_not_skip_the_jobs_that_it_has_unblocked(self):
        self.me.enqueue("t", "head", group="g", delay_ms=HOUR_MS)
        self.enqueue(2, group="g")
        self.me.rows("DELETE FROM msg_jobs WHERE state IN ('delayed', 'blocked')")
        self.assertEqual(self.values(), [])

    def test_groups_go_on_in_order_after_a_batch(self):
        for i in range(20):
            self.me.enqueue("t", i, group=f"g{i % 2}")
        self.me.rows("DELETE FROM msg_jobs WHERE topic = 't' AND value < 11")
        self.assertEqual([job["value"] for job in self.me.claims("t")], [11, 12])


class Rowids(Repairs):
    @support.stores_differ
    def test_a_rowid_of_an_earlier_statement_finds_its_job(self):
        ids = [self.me.enqueue("t", 0, id=f"{1:024x}"), self.me.enqueue("t", 1, part_of="s")]
        ids += [self.me.enqueue("t", 2, wait_for="s"), self.me.enqueue("t", 3)]
        rowids = [self.me.one("SELECT rowid FROM msg_jobs WHERE id = ?", id) for id in ids]
        for id, rowid in zip(ids, rowids, strict=True):
            for given in rowid, str(rowid):
                self.assertEqual(self.me.column("SELECT id FROM msg_jobs WHERE rowid = ?", given), [id])
        for absent in None, 0.5, "x", -(2**63), 2**63 - 1:
            found = self.me.column("SELECT id FROM msg_jobs WHERE rowid IN (?, ?)", absent, rowids[3])
            self.assertEqual(found, ids[3:])
            self.assertEqual(self.me.column("SELECT id FROM msg_jobs WHERE rowid = ?", absent), [])
        self.me.rows("DELETE FROM msg_jobs WHERE rowid IN (?, ?)", rowids[0], rowids[2])
        self.assertEqual(self.values(), [1, 3])

    def test_a_limited_delete_visits_only_its_jobs(self):
        self.enqueue(50)
        visited = []
        self.me.con.create_function("visit", 1, lambda value: visited.append(value) or 1)
        limited = "SELECT rowid FROM msg_jobs ORDER BY seq LIMIT 3"
        self.me.rows(f"DELETE FROM msg_jobs WHERE visit(value) AND rowid IN ({limited})")
        self.assertCountEqual(visited, range(3))
        self.assertEqual(self.values(), list(range(3, 50)))


if __name__ == "__main__":
    support.main()
