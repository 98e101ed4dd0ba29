"""A scan returns exactly once each message that matches from its start to its end, whatever changes meanwhile.

MSG_PUSHDOWN="SEED QUERIES" runs other or more scans.
"""
# test-labels: one-layout

import collections
import itertools
import json
import random
from collections.abc import Iterable

import support
from support import HOUR_MS, clock
from test_pushdown import QUERIES, SEED

# No change in this file makes a job stop matching one of these, unless it removes the job.
STEADY_TERMS = ["1", "topic = 'a'", "topic IN ('a', 'b')", "topic = 'a' AND \"group\" = 'g'", '"group" NOT NULL']
STEADY_TERMS += ["key NOT NULL", "seq > 0", "state IN ('ready', 'delayed', 'claimed', 'blocked', 'dead')"]
TERMS = [*STEADY_TERMS, "state = 'ready'", "state <> 'dead'", "state IN ('ready', 'blocked')", "attempts < 9"]
TERMS += ["topic = 'a' AND state IN ('ready', 'claimed', 'delayed')", "state = 'ready' AND topic = 'b'", "priority > 0"]
ORDERS = [""] * 5 + ["ORDER BY seq", "ORDER BY seq DESC", "ORDER BY id", "ORDER BY priority, deliver_at, seq"]
ORDERS += ["ORDER BY attempts DESC, seq DESC", "ORDER BY deliver_at"]
CHANGES = [
    "SELECT msg_cancel(:id)",
    "DELETE FROM msg_jobs WHERE id = :id",
    "UPDATE msg_jobs SET priority = :priority WHERE id = :id AND state <> 'claimed'",
    "UPDATE msg_jobs SET priority = :priority WHERE topic = :topic AND state = 'ready'",
    "UPDATE msg_jobs SET state = 'ready' WHERE topic = :topic AND state IN ('dead', 'delayed')",
    "UPDATE msg_jobs SET deliver_at = :later WHERE id = :id AND state = 'ready'",
    "SELECT msg_enqueue(:topic, 'new', json_object('priority', :priority))",
    "SELECT msg_redrive(:topic)",
    "SELECT id FROM msg_claim(:topic, 3, '9h')",
    "SELECT msg_release(:claimed)",
    "SELECT msg_retry(:claimed, 'again')",
    "SELECT msg_reject(:claimed, 'bad')",
    "SELECT msg_ack(:claimed)",
]
BROADCAST_TERMS = ["1", "topic = 'a'", "topic IN ('a', 'b')", "seq > 0", "priority > 0"]
BROADCAST_TERMS += ["state IN ('ready', 'delayed')"]
# On the file, each of these gives broadcasts a new seq. The last one does so by its sweep.
BROADCAST_CHANGES = [
    "UPDATE msg_messages SET priority = priority + 1 WHERE id = :id",
    "UPDATE msg_messages SET priority = priority + 1 WHERE topic = :topic",
    "UPDATE msg_messages SET deliver_at = 1000 * unixepoch() - 5000 WHERE topic = :topic AND state = 'delayed'",
    "SELECT msg_claim('no_jobs', 1)",
]


@support.stores_differ
class ChangingScans(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.random = random.Random(SEED)
        self.node = self.db("me", {"use_change_stream": False})
        self.node.rows("PRAGMA journal_mode = wal")
        self.node.rows("PRAGMA synchronous = off")
        self.node.rows("INSERT INTO msg_policies(topic, backoff_ms, backoff_max_ms) VALUES ('*', '9h', '9h')")
        self.keys = itertools.count()

    def refill(self) -> None:
        """Replaces the jobs. The larger number exceeds what either store reads first."""
        pick = self.random.choice
        choices = {"group": ["g", "g", "h"], "priority": [1, 2000], "delay_ms": [HOUR_MS], "ttl_ms": [99 * HOUR_MS]}
        jobs = [
            {name: pick(values) for name, values in choices.items() if self.random.random() < 0.3}
            | pick([{}, {"key": f"k{next(self.keys)}"}])
            for _ in range(pick([30, 30, 30, 150 if support.MONGODB else 800]))
        ]
        self.node.rows("DELETE FROM msg_jobs")
        self.node.rows(
            "INSERT INTO msg_jobs(topic, options) SELECT iif(key % 3, 'a', 'b'), value FROM json_each(?)",
            json.dumps(jobs),
        )
        self.node.one("SELECT msg_flush(60000)")
        for job in self.node.claims("*", 6, 9 * HOUR_MS)[::2]:
            self.node.one("SELECT msg_reject(?, 'bad')", job["id"])

    def matches(self, terms: str) -> set[str]:
        return set(self.node.column(f"SELECT id FROM msg_jobs WHERE {terms}"))

    def change(self) -> str:
        """Makes a random change with a statement of its own, and returns that statement."""
        pick = self.random.choice
        states = dict(self.node.rows("SELECT id, state FROM msg_jobs ORDER BY seq"))
        values = {
            "id": pick(list(states)),
            "claimed": pick([id for id, state in states.items() if state == "claimed"] or list(states)),
            "topic": pick("ab"),
            "priority": pick([1, 500, 3000]),
            "later": clock.now_ms() + HOUR_MS,
        }
        sql = pick(CHANGES)
        self.node.con.execute(sql, values).fetchall()
        self.node.one("SELECT msg_flush(60000)")
        return sql

    def assert_once(self, returned: Iterable[str], steady: set[str], *context: object) -> None:
        counts = collections.Counter(returned)
        self.assertEqual({id: counts[id] for id in steady if counts[id] != 1}, {}, context)

    def test_cancelling_a_group_cancels_all_of_its_jobs(self) -> None:
        for is_running in False, True:
            ids = [self.node.enqueue("order", group="g") for _ in range(5)]
            if is_running:
                self.node.claim("order", HOUR_MS)
            rows = self.node.rows("""SELECT id, msg_cancel(id) FROM msg_jobs WHERE topic = 'order' AND "group" = 'g'""")
            self.assertCountEqual(rows, [(id, 1) for id in ids])
            self.assertEqual(self.matches("1"), set())

    @support.local_only("The file chooses among its indexes and one pass by the number of matches.")
    def test_long_scans_return_each_job_once_on_every_path(self) -> None:
        self.node.rows(
            """INSERT INTO msg_jobs(topic, key, "group") SELECT iif(key % 10, 'dense', 'sparse'), key,"""
            " iif(key % 7, NULL, key % 3) FROM json_each(?)",
            json.dumps([0] * 6000),
        )
        keys = ", ".join(f"'{n}'" for n in range(1, 700))
        unfinished = "state IN ('ready', 'claimed', 'blocked')"
        for terms in "topic = 'dense'", "topic = 'sparse'", unfinished, f"topic = 'dense' AND key IN ({keys})":
            with self.subTest(terms[:30]):
                steady = self.matches(f"({terms}) IS TRUE")
                self.assertGreater(len(steady), 500)
                self.assertEqual(self.node.one("SELECT count(*) FROM msg_jobs"), 6000)
                self.node.rows("BEGIN")
                returned = []
                for (id,) in self.node.con.execute(f"SELECT id FROM msg_jobs WHERE {terms}"):
                    returned.append(id)
                    self.node.rows("SELECT msg_cancel(?)", id)
                    if len(returned) % 50 == 0:
                        self.node.rows("SELECT id FROM msg_claim('*', 20, '9h')")
                        self.node.enqueue("dense")
                self.node.rows("ROLLBACK")
                self.assertCountEqual(returned, steady)

    def test_a_statement_that_changes_jobs_for_each_row(self) -> None:
        calls = ["msg_cancel(id)", "msg_redrive(topic)", "msg_claim(topic, 1, '9h')", "msg_release(id)"]
        calls += ["msg_reject(id, 'bad')", """msg_enqueue('c', 1, '{"priority": 1}')"""]
        for call in itertools.islice(itertools.cycle(calls), max(len(calls), QUERIES // (5 if support.MONGODB else 1))):
            self.refill()
            terms = self.random.choice(STEADY_TERMS)
            steady = self.matches(terms)
            sql = f"SELECT id, {call} FROM msg_jobs WHERE {terms} {self.random.choice(ORDERS)}"
            rows = self.node.con.execute(sql)
            # A scan may also return the jobs that its statement adds, and would then never end.
            returned = [id for id, _ in itertools.islice(rows, 2000)]
            rows.close()
            self.assert_once(returned, steady, sql)

    def test_other_statements_change_jobs_between_the_rows(self) -> None:
        checked = 0
        for _ in range(rounds := QUERIES // (5 if support.MONGODB else 1)):
            self.refill()
            terms = self.random.choice(TERMS)
            steady = self.matches(terms)
            share = 8 / (len(steady) + 8)
            sql = f"SELECT id FROM msg_jobs WHERE {terms} {self.random.choice(ORDERS)}"
            returned, changes = [], []
            for (id,) in itertools.islice(self.node.con.execute(sql), 2000):
                returned.append(id)
                if self.random.random() < share:
                    changes.append(self.change())
                    steady &= self.matches(terms)
            self.assert_once(returned, steady, sql, changes)
            checked += len(steady)
        self.assertGreater(checked, rounds)

    def send_broadcasts(self, count: int) -> list[str]:
        """Replaces the messages by broadcasts, of which every second one is delayed."""
        self.node.rows("DELETE FROM msg_messages")
        self.node.rows(
            "INSERT INTO msg_messages(topic, options) SELECT iif(key % 3, 'a', 'b'), value FROM json_each(?)",
            json.dumps([{"ttl_ms": 99 * HOUR_MS, "delay_ms": n % 2 * 1000 * (n + 20)} for n in range(count)]),
        )
        self.node.one("SELECT msg_flush(60000)")
        return self.node.column("SELECT id FROM msg_messages ORDER BY id")

    def test_broadcasts_change_between_the_rows(self) -> None:
        pick = self.random.choice
        for _ in range(QUERIES // (5 if support.MONGODB else 1)):
            ids = self.send_broadcasts(pick([30, 30, 150 if support.MONGODB else 800]))
            terms = pick(BROADCAST_TERMS)
            steady = set(self.node.column(f"SELECT id FROM msg_messages WHERE {terms}"))
            sql = f"SELECT id FROM msg_messages WHERE {terms} {pick(ORDERS)}"
            returned, changes = [], []
            for (id,) in itertools.islice(self.node.con.execute(sql), 2000):
                returned.append(id)
                if self.random.random() < 3 / len(steady):
                    clock.advance(0 if support.MONGODB else 10000)
                    changes.append(pick(BROADCAST_CHANGES))
                    self.node.con.execute(changes[-1], {"id": pick(ids), "topic": pick("ab")}).fetchall()
            self.assert_once(returned, steady, sql, changes)

    @support.local_only("Only the file gives a broadcast a new seq.")
    def test_a_scan_keeps_renumbered_broadcasts_in_their_places(self) -> None:
        self.send_broadcasts(1200)
        queries = [
            f"SELECT {column} FROM msg_messages WHERE {terms} {order}"
            for column in ("id", "1")
            for terms in ("1", "topic = 'a'")
            for order in ("", "ORDER BY seq DESC", "ORDER BY id", "ORDER BY id LIMIT 700 OFFSET 5")
        ]
        for sql, before, is_undone in itertools.product(queries, (1, 600), (False, True)):
            with self.subTest(sql=sql, before=before, is_undone=is_undone):
                expected = self.node.rows(sql)
                self.assertGreaterEqual(len(expected), 700)
                self.node.rows("BEGIN")
                self.node.rows("SAVEPOINT change")
                scan = self.node.con.execute(sql)
                returned = scan.fetchmany(before)
                self.node.rows("UPDATE msg_messages SET priority = 1 WHERE seq % 10 < 2")
                self.node.send("a")
                returned += scan.fetchmany(50)
                self.node.rows("ROLLBACK TO change" if is_undone else "RELEASE change")
                returned += scan.fetchall()
                self.node.rows("ROLLBACK")
                self.assertTrue(returned == expected, f"{len(returned)} rows differ from the {len(expected)} before")

    @support.local_only("Only the file gives a broadcast a new seq.")
    def test_another_node_of_the_connection_makes_broadcasts_due(self) -> None:
        ids = self.send_broadcasts(30)
        self.node.open("second")
        newest = self.node.one("SELECT max(seq) FROM msg_messages")
        scan = self.node.con.execute("SELECT id FROM msg_messages WHERE node = 'me' ORDER BY id")
        returned = scan.fetchmany(3)
        clock.advance(60000)
        self.assertIsNone(self.node.claim("no_jobs"))
        self.assertEqual([id for (id,) in returned + scan.fetchall()], ids)
        self.assertEqual(self.node.one("SELECT max(seq) FROM msg_messages"), newest + 15)


if __name__ == "__main__":
    support.main()
