"""Statements with many rows do not ask the server again for what they know."""

import contextlib

from harness import HOUR_MS, Case, clock, costly, main

ROWS = 100
NUMBERS = f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})"
POLICIES = f"{NUMBERS} INSERT INTO msg_policies(topic, max_attempts) SELECT ? || i, 1 FROM n"
BATCH = 10
SWEEP = 45  # A write can start a sweep, whose commands the proxy also sees.
POLICY = "INSERT INTO msg_policies(topic, max_attempts) VALUES (?, 1)"


class Counting(Case):
    def setUp(self):
        super().setUp()
        self.enterContext(clock.paused())  # No periodic work becomes due.
        self.other = self.db("other", path=self.path + ".elsewhere")
        self.proxy = self.link()
        self.plain().execute("PRAGMA journal_mode = wal")
        self.me = self.db()
        self.me.enqueue("first", key="k")  # The first key creates an index.

    @contextlib.contextmanager
    def at_most(self, count, collection=None):
        """Limits the commands on a collection, or else all commands but those with which a watch waits."""
        self.proxy.commands.clear()
        yield
        commands = [each[:2] for each in list(self.proxy.commands) if each.name != "getMore"]
        self.assertLessEqual(sum(collection in (None, name) for _, name in commands), count, commands)

    def changes(self, sql, *parameters):
        self.me.rows(sql, *parameters)
        return self.me.one("SELECT changes()")


class Jobs(Counting):
    def enqueue(self, key="NULL", group="NULL"):
        insert = f"INSERT INTO msg_jobs(topic, value, key, \"group\") SELECT 't', i, {key}, {group} FROM n"
        self.other.rows(f"{NUMBERS} {insert}")
        self.assertEqual(self.other.one("SELECT msg_flush(60000)"), 0)

    def reject(self):
        self.other.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t', ?, ?)", ROWS, HOUR_MS)

    def edit(self, sql):
        with self.at_most(BATCH + SWEEP):
            self.assertEqual(self.changes(sql), ROWS)
        commands = [each[:2] for each in list(self.proxy.commands) if each.in_transaction]
        self.assertLessEqual(len(commands), BATCH, commands)

    def delete(self):
        self.edit("DELETE FROM msg_jobs WHERE topic = 't'")
        self.assertEqual(self.other.column("SELECT topic FROM msg_jobs"), ["first"])

    def test_jobs_are_mended_and_moved_in_one_batch(self):
        self.enqueue()
        self.edit("UPDATE msg_jobs SET value = -value, topic = 'u' WHERE topic = 't'")
        self.assertEqual(self.other.one("SELECT count(*) FROM msg_jobs WHERE topic = 'u' AND value < 0"), ROWS)

    def test_jobs_are_deleted_in_one_batch(self):
        self.enqueue()
        self.delete()

    def test_so_they_are_inside_a_transaction(self):
        self.enqueue()
        with self.at_most(BATCH + SWEEP):
            self.me.rows("BEGIN")
            self.assertEqual(self.changes("DELETE FROM msg_jobs WHERE topic = 't'"), ROWS)
            self.me.rows("COMMIT")
        self.assertEqual(self.other.column("SELECT topic FROM msg_jobs"), ["first"])

    def test_so_are_dead_letters(self):
        self.enqueue()
        self.reject()
        self.delete()

    def test_so_are_jobs_in_groups(self):
        self.enqueue(group="'g' || (i % 20)")
        self.delete()

    def test_the_batch_frees_their_keys(self):
        self.enqueue("'k' || i")
        self.delete()
        self.assertEqual(self.me.state(self.me.enqueue("t", key="k1")), "ready")

    def test_the_batch_writes_their_runs(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        self.me.one("SELECT msg_cancel(msg_enqueue('other', 0))")  # The first run creates a collection.
        self.enqueue()
        self.delete()
        runs = self.me.rows("SELECT value, outcome FROM msg_runs WHERE topic = 't' ORDER BY value")
        self.assertEqual(runs, [(i + 1, "cancelled") for i in range(ROWS)])

    def test_jobs_are_postponed_and_revived_in_one_batch(self):
        states = "SELECT state, priority = value FROM msg_jobs WHERE topic = 't'"
        self.enqueue()
        self.edit(f"UPDATE msg_jobs SET deliver_at = deliver_at + {HOUR_MS}, priority = value WHERE topic = 't'")
        self.assertEqual(self.other.rows(states), [("delayed", 1)] * ROWS)
        self.edit("UPDATE msg_jobs SET state = 'ready' FROM (SELECT 't' AS name) WHERE topic = name")
        self.reject()
        self.edit("UPDATE msg_jobs SET state = 'ready' WHERE state = 'dead'")
        self.assertEqual(self.other.rows(states), [("ready", 1)] * ROWS)

    @costly
    def test_large_jobs_are_deleted_in_smaller_batches(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        for _ in range(12):
            self.other.enqueue("t", "x" * 900_000)
        self.proxy.commands.clear()
        self.me.rows("DELETE FROM msg_jobs WHERE topic = 't'")
        self.assertLess(max(each.size for each in list(self.proxy.commands)), 5_000_000)
        self.assertEqual(self.me.column("SELECT length(value) FROM msg_runs"), [900_000] * 12)

    def test_the_manuals_lookups_of_many_ids_take_two_commands(self):
        self.enqueue()
        self.me.rows("CREATE TABLE orders AS SELECT value AS id, id AS job_id FROM msg_jobs WHERE topic = 't'")
        jobs = "SELECT id, state FROM msg_jobs WHERE id IN (SELECT orders.job_id FROM orders)"
        joined = (
            f"WITH jobs AS MATERIALIZED ({jobs})"
            " SELECT orders.id, jobs.state FROM orders LEFT JOIN jobs ON jobs.id = orders.job_id"
        )
        for sql in jobs, joined:
            with self.subTest(sql), self.at_most(1, "msg"), self.at_most(1, "msg_lck"):
                self.assertEqual([state for _, state in self.me.rows(sql)], ["ready"] * ROWS)


class Records(Counting):
    RECORDS = "sq.records.msg"

    def test_a_statement_reads_once_for_all_its_rows(self):
        self.me.rows(POLICY, "first")  # The first commit through the outbox also registers it.
        for sql in (
            "INSERT INTO msg_policies(topic, max_attempts) SELECT 't' || i, 1 FROM n",
            "UPDATE msg_policies SET max_attempts = 2 WHERE topic <> 'first'",
            "DELETE FROM msg_policies WHERE topic <> 'first' AND max_attempts = 2",
            "INSERT INTO msg_subscriptions(name, topic) SELECT 's' || i, 'event' FROM n",
            "INSERT INTO msg_schedules(name, schedule, topic) SELECT 's' || i, '0 0 1 1 *', 't' FROM n",
        ):
            with self.subTest(sql), self.at_most(8, self.RECORDS), self.at_most(12 + SWEEP):
                self.assertEqual(self.changes(f"{NUMBERS} {sql}"), ROWS)
        for table, count in ("msg_policies", 1), ("msg_subscriptions", ROWS), ("msg_schedules", ROWS):
            self.assertEqual(self.other.one(f"SELECT count(*) FROM {table}"), count)

    def test_each_statement_of_a_transaction_reads_once(self):
        self.me.rows("BEGIN")
        with self.at_most(ROWS + 4, self.RECORDS):
            for i in range(ROWS):
                self.me.rows(POLICY, f"t{i}")
        self.me.rows("COMMIT")
        self.assertEqual(self.other.one("SELECT count(*) FROM msg_policies"), ROWS)

    def test_single_rows_do_not_download_a_large_table_again(self):
        size = 50_000
        for name in "ab":
            insert = "INSERT INTO msg_schedules(name, schedule, topic, value) VALUES (?, '0 0 1 1 *', 't', ?)"
            self.other.rows(insert, name, "x" * (size // 2))
        self.me.rows("BEGIN")
        before = self.proxy.downloaded_bytes
        for i in range(10):
            self.me.rows(insert, f"s{i}", "")
        self.assertLess(self.proxy.downloaded_bytes - before, 3 * size)

    def test_a_statement_sees_what_was_stored_before_it(self):
        def succeed():
            self.me.rows(POLICIES, "succeeded")

        def ignore():
            self.assertEqual(self.changes(POLICIES.replace("INSERT", "INSERT OR IGNORE"), "succeeded"), 0)

        def fail():
            self.assertFails("exists already", self.me.rows, POLICIES + " UNION ALL SELECT ?1 || 1, 1", "failed")

        self.me.rows("BEGIN")
        for earlier in succeed, ignore, fail:
            with self.subTest(earlier.__name__):
                earlier()
                self.other.rows(POLICY, earlier.__name__)
                self.assertFails("exists already", self.me.rows, POLICY, earlier.__name__)

    def test_all_rows_meet_the_stored_rows_the_pauses_and_the_limit(self):
        self.other.rows("INSERT INTO msg_policies(topic, max_attempts) VALUES ('t50', 7)")
        self.other.rows("SELECT msg_pause_topic('t9*'), msg_pause_topic('t90')")
        self.assertEqual(self.changes(POLICIES.replace("INSERT", "INSERT OR IGNORE"), "t"), ROWS - 1)
        self.assertEqual(self.me.one("SELECT max_attempts FROM msg_policies WHERE topic = 't50'"), 7)
        paused = self.me.rows("SELECT topic, max_attempts FROM msg_policies WHERE paused")
        self.assertCountEqual(paused, [("t9*", None), ("t90", 1)])
        for prefix in "abcdefgh":
            self.me.rows(POLICIES, prefix)
        self.assertFails("at most 1000", self.me.rows, POLICIES, "i")
        self.assertEqual(self.changes(POLICIES + " WHERE i > 1", "i"), ROWS - 1)


if __name__ == "__main__":
    main()
