"""One transaction with 1,000 items of a kind, or with many bytes, arrives once and does not block the outbox."""

import json
import secrets
from itertools import product
from unittest import mock

from distant import BYTES_PER_S, DELAY_S, ITEMS, STALL_S, Case
from installed import column
from support import HOUR_MS

SEND = "INSERT INTO msg_jobs(topic, value) VALUES ('work', ?)"
VALUES = "SELECT value FROM msg_jobs WHERE topic = 'work'"
NUMBERS = [(n,) for n in ITEMS]


class Write(Case):
    def setUp(self):
        super().setUp()
        self.db = self.open()

    def deliver(self, sql, rows=NUMBERS):
        """A second transaction follows at once, so it may have to commit during the delivery of the first."""
        with self.measured():
            self.write(self.db, sql, rows)
            self.write(self.db, "SELECT msg_enqueue('later', ?)", [(1,)])
            self.await_delivery(self.db)
        self.assert_rows("SELECT value FROM msg_jobs WHERE topic = 'later'", [(1,)])

    def claim(self, count=20):
        """Returns the id, token and value of 1,000 jobs, claimed `count` at a time. Adjacent tokens differ."""
        self.link.delay_s, self.link.bytes_per_s = 0, None
        sql = "SELECT id, token, value FROM msg_claim('work', ?, '1h')"
        claims = [row for _ in ITEMS[::count] for row in self.db.execute(sql, [count])]
        self.link.delay_s, self.link.bytes_per_s = DELAY_S, BYTES_PER_S
        self.assertEqual(len(claims), len(ITEMS))
        return sorted(claims, key=lambda row: row[2] % count)


class Jobs(Write):
    def test_each_is_stored(self):
        self.deliver(SEND)
        self.assert_rows(VALUES, NUMBERS)


class Keys(Write):
    on_duplicate, survivor = "ignore", "old"

    def test_each_key_has_one_job(self):
        sql = "INSERT INTO msg_jobs(topic, value, key, on_duplicate) VALUES ('work', ?, ?, ?)"
        self.write(self.near, sql, [("old", n, self.on_duplicate) for n in ITEMS[::2]])
        self.await_delivery(self.near)
        self.deliver(sql, [("new", n, self.on_duplicate) for n in ITEMS])
        expected = [(str(n), "new" if n % 2 else self.survivor) for n in ITEMS]
        self.assert_rows("SELECT key, value FROM msg_jobs WHERE topic = 'work'", expected)


class KeptKeys(Keys):
    on_duplicate = "keep"


class ReplacedKeys(Keys):
    on_duplicate, survivor = "replace", "new"


class Groups(Write):
    def test_the_first_job_of_each_is_ready(self):
        self.deliver("""INSERT INTO msg_jobs(topic, value, "group") VALUES ('work', ?1, ?1 / 2)""")
        expected = [(n, "blocked" if n % 2 else "ready") for n in ITEMS]
        self.assert_rows("SELECT value, state FROM msg_jobs WHERE topic = 'work'", expected)


class Sets(Write):
    def test_each_waits_for_its_member(self):
        rows = [(n, None, n // 2) if n % 2 else (n, n // 2, None) for n in ITEMS]
        self.deliver("INSERT INTO msg_jobs(topic, value, part_of, wait_for) VALUES ('work', ?, ?, ?)", rows)
        expected = [(n, "blocked" if n % 2 else "ready") for n in ITEMS]
        self.assert_rows("SELECT value, state FROM msg_jobs WHERE topic = 'work'", expected)


class Events(Write):
    def test_each_subscription_gets_a_job(self):
        self.db.execute("INSERT INTO msg_subscriptions(name, topic) VALUES ('mail', 'news'), ('audit', 'new*')")
        self.deliver("SELECT msg_send('news', ?)")
        for name in "mail", "audit":
            self.assert_rows(f"SELECT value FROM msg_jobs WHERE topic = '{name}'", NUMBERS)


class Acks(Write):
    def test_each_has_its_result(self):
        self.enqueue()
        self.deliver("INSERT INTO msg_acks(id, token, result) VALUES (?, ?, -?)", self.claim(1))
        self.assert_rows("SELECT value, outcome, result FROM msg_runs", [(n, "done", -n) for n in ITEMS])
        self.assert_rows(VALUES, [])


class AcksInGroups(Write):
    first, second = "group", "group"

    def test_each_frees_the_next_job(self):
        self.enqueue(self.first)
        claims = self.claim()
        self.enqueue(self.second)
        self.deliver("SELECT msg_ack(?)", [(json.dumps([{"id": id, "token": token} for id, token, _ in claims]),)])
        self.assert_rows("SELECT value, outcome FROM msg_runs", [(n, "done") for n in ITEMS])
        # The next jobs become ready after the server's commit, or else in the sweep of a later claim.
        values, claim = [], f"SELECT value FROM msg_claim('work', 100, '1h', '{STALL_S}s')"
        while len(values) < len(ITEMS):
            self.assertTrue(more := column(self.db, claim), f"Only {len(values)} jobs became ready.")
            values += more
        self.assertCountEqual(values, ITEMS)


class AcksInSets(AcksInGroups):
    first, second = "part_of", "wait_for"


class Retries(Write):
    def test_each_has_its_delay_and_error(self):
        self.enqueue()
        sql = "INSERT INTO msg_acks(id, token, action, error, delay_ms) VALUES (?, ?, 'retry', ?, ?)"
        self.deliver(sql, [(id, token, f"e{n}", (n + 1) * HOUR_MS) for id, token, n in self.claim()])
        self.assert_rows("SELECT value, outcome, error FROM msg_runs", [(n, "failed", f"e{n}") for n in ITEMS])
        hours = "round((deliver_at / 1000 - unixepoch()) / 3600.0)"
        self.assert_rows(f"SELECT value, {hours} FROM msg_jobs WHERE state = 'delayed'", [(n, n + 1) for n in ITEMS])


class Rejects(Write):
    def test_each_has_its_reason(self):
        self.enqueue()
        self.deliver("SELECT msg_reject(?1, 'e' || ?3, ?2)", self.claim())
        expected = [(n, "dead", f"e{n}") for n in ITEMS]
        self.assert_rows("SELECT value, outcome, error FROM msg_runs", expected)
        self.assert_rows("SELECT value, state, reason FROM msg_jobs WHERE topic = 'work'", expected)


class Waits(Write):
    def test_each_job_waits_for_its_signal(self):
        self.enqueue()
        self.deliver("SELECT msg_snooze(?1, '1h', ?2, NULL, 's' || ?3)", self.claim())
        sql = "SELECT value, msg_status(id) ->> '$.wait.signal' FROM msg_jobs WHERE state = 'delayed'"
        self.assert_rows(sql, [(n, f"s{n}") for n in ITEMS])


class Steps(Write):
    def test_each_job_has_its_step(self):
        self.enqueue()
        claims = self.claim()
        self.deliver("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'charge', ?)", claims)
        self.assert_rows("SELECT id, result FROM msg_steps", [(id, n) for id, _, n in claims])


class Signals(Write):
    def test_each_arrives_and_wakes_a_job_that_waits(self):
        self.enqueue()
        claims = self.claim()
        for id, token, _ in claims[::10]:
            self.assertEqual(column(self.db, "SELECT msg_snooze(?, '1h', ?, NULL, 'approval')", id, token), [1])
        jobs = [(id, n) for id, _, n in claims]
        self.deliver("SELECT msg_signal(?, 'approval', ?)", jobs)
        self.assert_rows("SELECT id, value FROM msg_signals", jobs)
        self.assert_rows(f"{VALUES} AND state = 'ready'", [(n,) for *_, n in claims[::10]])


class Schedules(Write):
    def test_each_is_stored(self):
        self.deliver("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s' || ?, '@every 1d', 'work')")
        self.assert_rows("SELECT name FROM msg_schedules", [(f"s{n}",) for n in ITEMS])


class Policies(Write):
    def test_each_is_stored(self):
        self.deliver("INSERT INTO msg_policies(topic, max_attempts) VALUES ('t' || ?1, ?1 + 1)")
        self.assert_rows("SELECT topic, max_attempts FROM msg_policies", [(f"t{n}", n + 1) for n in ITEMS])


class LargeJob(Write):
    def test_5_mb_arrive(self):
        rows = [(secrets.token_hex(2_500_000),)]
        self.deliver(SEND, rows)
        self.assert_rows(VALUES, rows)
        self.assert_rows("SELECT value FROM msg_claim('work')", rows, self.db)


class ConcurrentDispatch(Case):
    def test_10_mb_arrive(self):
        db, rows = self.open(dispatch="concurrent"), [(secrets.token_hex(5000),) for _ in ITEMS]
        with self.measured():
            for row in rows:
                column(db, "SELECT msg_enqueue('work', ?)", *row)
            self.assertEqual(column(db, "SELECT msg_flush('2m')"), [0])
        self.assert_rows(VALUES, rows)


class WithoutOutbox(Write):
    def test_jobs_are_claimed_rejected_redriven_and_purged(self):
        self.enqueue()
        with self.measured():
            for _ in ITEMS[::100]:
                ids = column(self.db, "SELECT id FROM msg_claim('work', 100, '1h')")
                self.assertEqual(column(self.db, "SELECT msg_reject(?, 'why')", json.dumps(ids)), [100])
            self.assertEqual(column(self.db, "SELECT msg_redrive('work')"), [len(ITEMS)])
            self.assertEqual(column(self.db, "SELECT msg_purge('work')"), [len(ITEMS)])
        self.assert_rows("SELECT value, outcome FROM msg_runs", product(ITEMS, ["dead", "cancelled"]))
        self.assert_rows(VALUES, [])


class OfflineBacklog(Case):
    def test_10_mb_arrive_in_order(self):
        rows = [(f"{n:04}{secrets.token_hex(5000)}",) for n in ITEMS]
        self.link.observe = mock.Mock(side_effect=ConnectionResetError)  # The link drops every connection.
        db = self.open(offline=True)
        for row in rows:
            self.write(db, SEND, [row])
        self.assertEqual(column(db, "SELECT count(*) FROM msg_pending"), [len(rows)])
        with self.measured():
            del self.link.observe
            self.await_delivery(db)
        self.assert_rows(VALUES, rows)
        self.assertEqual(column(self.near, "SELECT 0 + substr(value, 1, 4) FROM msg_claim('work', 1000)"), list(ITEMS))
