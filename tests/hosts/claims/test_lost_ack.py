"""In a transaction, msg_ack and msg_ack_results fail if a claim is lost, and then change nothing."""

# test-labels: one-layout
import json

import support
from support import HOUR_MS, clock, until

Job = dict[str, object]


def array(*jobs: Job) -> str:
    return json.dumps([{"id": job["id"], "token": job["token"]} for job in jobs])


class LostAck(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.me, self.other = self.db("me"), self.db("other")
        self.me.rows("CREATE TABLE ledger(entry)")

    def held(self, **options: object) -> Job:
        self.me.enqueue("t", **options)
        return self.me.claim("t", HOUR_MS)

    def lost(self) -> Job:
        """Return a claim whose job another node has taken over."""
        job = self.held()
        self.me.rows("SELECT msg_release(?)", job["id"])
        self.assertEqual(self.other.claim("t", 9 * HOUR_MS)["id"], job["id"])
        return job

    def lapse(self, job: Job) -> None:
        clock.advance(HOUR_MS + 1000)
        sweep = "SELECT id FROM msg_claim('t') WHERE value = 'none'"
        until(lambda: not self.other.rows(sweep) and self.other.state(job["id"]) == "ready")

    def work(self, handler: str) -> int:
        return self.me.one("SELECT msg_work('work', ?, json_object('idle_ms', 0))", handler)

    def states(self, *jobs: Job) -> list[str | None]:
        return [self.other.state(job["id"]) for job in jobs]

    def assert_locked(self, job: Job, sql: str, *args: object) -> None:
        self.assertFails(f"msg: LOCKED: the lease on message '{job['id']}'", self.me.rows, sql, *args)

    def test_the_call_fails_and_leaves_the_transaction_open(self) -> None:
        job = self.lost()
        for begin in ("BEGIN", "SAVEPOINT work"):
            for call in ("msg_ack(?1, ?2)", "msg_ack(?1), ?2", "msg_ack_results(?1, ?2, 'result')"):
                with self.subTest(begin=begin, call=call):
                    self.me.rows(begin)
                    self.me.rows("INSERT INTO ledger VALUES (1)")
                    self.assert_locked(job, f"SELECT {call}", job["id"], job["token"])
                    self.assertEqual(self.me.column("SELECT entry FROM ledger"), [1])
                    self.me.rows("ROLLBACK")
        self.assertEqual(self.other.one("SELECT msg_ack(?)", job["id"]), 1)

    def test_outside_a_transaction_the_functions_count(self) -> None:
        lost, first, second = self.lost(), self.held(), self.held()
        self.assertEqual(self.me.one("SELECT msg_ack(?, ?)", lost["id"], lost["token"]), 0)
        self.assertEqual(self.me.one("SELECT msg_ack(?) FROM (SELECT count(*) FROM ledger)", array(lost, first)), 1)
        self.assertEqual(self.me.one("SELECT msg_ack_results(?, NULL, 1, 2)", array(second, lost)), 1)
        self.assertEqual(self.states(lost, first, second), ["claimed", None, None])

    def test_the_other_settlements_count_in_a_transaction_too(self) -> None:
        claims = array(self.lost())
        self.me.rows("BEGIN")
        for call in ("release(?)", "retry(?, 'e')", "reject(?, 'e')", "snooze(?, 1)", "extend(?, 1)"):
            self.assertEqual(self.me.one(f"SELECT msg_{call}", claims), 0, call)
        self.assertEqual(self.me.one("SELECT msg_ack('[]')"), 0)
        self.me.rows("COMMIT")

    def test_an_array_with_a_lost_claim_acknowledges_nothing(self) -> None:
        lost, earlier, plain, grouped = self.lost(), self.held(), self.held(), self.held(group="g")
        self.me.rows("CREATE TEMP TABLE counts(n)")
        self.me.rows("BEGIN")
        self.assertEqual(self.me.one("SELECT msg_ack(?)", array(earlier)), 1)
        for sql in (
            "SELECT msg_ack(?)",
            "SELECT msg_ack_results(?, NULL, 1, 2, 3)",
            "INSERT INTO ledger VALUES (msg_ack(?))",  # SQLite gives this statement no savepoint.
            "INSERT OR IGNORE INTO counts SELECT msg_ack(?)",
        ):
            self.assert_locked(lost, sql, array(plain, lost, grouped))
        self.me.rows("COMMIT")
        self.assertEqual(self.states(earlier, plain, grouped), [None, "claimed", "claimed"])
        self.me.rows("BEGIN")
        self.assertEqual(self.me.one("SELECT msg_ack(?)", array(plain, grouped)), 2)
        self.me.rows("COMMIT")
        self.assertEqual(self.states(plain, grouped), [None, None])

    def test_a_writing_statement_is_undone_as_a_whole(self) -> None:
        lost, held = self.lost(), self.held()
        self.me.rows("CREATE TABLE finished(id, token)")
        self.me.rows("CREATE TRIGGER ack AFTER INSERT ON finished BEGIN SELECT msg_ack(new.id, new.token); END")
        claims = "FROM (SELECT value ->> 'id' AS id, value ->> 'token' AS token FROM json_each(?))"
        for begin in ("SELECT 1", "BEGIN"):
            for sql in (
                f"INSERT INTO ledger SELECT msg_ack(id, token) {claims}",
                f"INSERT INTO ledger SELECT id {claims} WHERE msg_ack(id, token)",
                f"INSERT INTO finished SELECT id, token {claims}",
                f"CREATE TEMP TABLE counts AS SELECT msg_ack(id, token) {claims}",
                "INSERT INTO ledger VALUES (1) RETURNING msg_ack(?)",
            ):
                with self.subTest(begin=begin, sql=sql):
                    self.me.rows(begin)
                    self.assert_locked(lost, sql, array(held, lost))
                    self.me.con.commit()
                    self.assertEqual(self.me.rows("SELECT entry FROM ledger UNION ALL SELECT id FROM finished"), [])
                    self.assertEqual(self.states(held), ["claimed"])

    def test_a_claim_is_acknowledged_only_once(self) -> None:
        job = self.held()
        self.me.rows("BEGIN")
        self.assert_locked(job, "SELECT msg_ack(?)", array(job, job))
        self.me.rows("SAVEPOINT first")
        self.assertEqual(self.me.one("SELECT msg_ack(?)", job["id"]), 1)
        self.assert_locked(job, "SELECT msg_ack(?)", job["id"])
        self.me.rows("ROLLBACK TO first")
        self.assertEqual(self.me.one("SELECT msg_ack(?)", job["id"]), 1)
        self.me.rows("COMMIT")
        self.assertEqual(self.states(job), [None])

    @support.stores_differ
    def test_a_lease_that_has_only_ended_is_not_lost(self) -> None:
        lost, first, second = self.lost(), self.held(), self.held()
        self.lapse(first)
        self.me.rows("BEGIN")
        for sql in ("SELECT msg_ack(?)", "INSERT INTO ledger VALUES (msg_ack(?))"):
            self.assert_locked(lost, sql, array(first, lost))
        self.me.rows("COMMIT")
        # MongoDB finds out that a late claim holds by extending its lease for some seconds.
        self.assertEqual(self.states(first), ["claimed" if support.MONGODB else "ready"])
        self.assertEqual(self.me.one("INSERT INTO ledger VALUES (msg_ack(?)) RETURNING entry", array(first, second)), 2)
        self.assertEqual(self.states(first, second), [None, None])

    def test_the_renewal_does_not_give_up_the_other_claims_of_a_failed_call(self) -> None:
        lost = self.lost()
        self.me.enqueue("t")
        [job] = self.me.dicts("SELECT id, token FROM msg_claim('t', 1, '1h') WHERE renew = 1")
        self.me.rows("BEGIN")
        self.assert_locked(lost, "SELECT msg_ack(?)", array(job, lost))
        self.me.rows("COMMIT")
        self.assertEqual(self.me.one("SELECT msg_claim_state(?, ?)", job["id"], job["token"]), "held")

    def test_a_handler_with_a_lost_claim_fails_and_commits_no_rows(self) -> None:
        lost = self.lost()
        id = self.me.enqueue("work", lost["id"], max_attempts=1)
        handler = "INSERT INTO ledger VALUES (1); SELECT msg_ack(:value)"
        self.assertEqual(self.work(handler), 0)
        self.assertEqual(self.me.rows("SELECT entry FROM ledger"), [])
        self.assertIn("msg: LOCKED", self.me.one("SELECT reason FROM msg_jobs WHERE id = ?", id))

    def test_a_handler_that_ignores_the_error_has_not_settled_its_job(self) -> None:
        lost = self.lost()
        id = self.me.enqueue("work")

        def ack(own: str) -> None:
            self.assert_locked(lost, "SELECT msg_ack(?)", json.dumps([own, lost["id"]]))

        self.me.con.create_function("ack", 1, ack)
        self.assertEqual(self.work("INSERT INTO ledger VALUES (ack(:id))"), 1)
        self.assertIsNone(self.other.state(id))

    def test_jobs_that_were_handed_over_in_memory_are_stored_first(self) -> None:
        self.me.rows("PRAGMA journal_mode = wal")
        lost = self.lost()
        sender = self.db("sender", {"dispatch": "concurrent", "dispatch_delay_ms": 60000})
        for begin in ("BEGIN", "BEGIN IMMEDIATE"):
            for sql in ("SELECT msg_ack(?)", "INSERT INTO ledger VALUES (msg_ack(?))"):
                sender.rows("SELECT msg_enqueue('quick', 1), msg_enqueue('quick', 2)")
                first, second = self.me.claims("quick")
                self.me.rows(begin)
                self.assert_locked(lost, sql, array(first, second, lost))
                self.me.rows(sql, array(first, second))
                self.me.rows("COMMIT")
                self.assertEqual(sender.one("SELECT msg_flush()"), 0)
                self.assertEqual(self.states(first, second), [None, None])

    def test_an_offline_node_checks_its_claims_too(self) -> None:
        lost, held = self.lost(), self.held()
        self.me = self.db("offline", {"offline": True})
        self.me.rows("BEGIN IMMEDIATE")
        self.assert_locked(lost, "SELECT msg_ack(?)", array(held, lost))
        self.me.rows("COMMIT")
        self.assertEqual(self.me.one("SELECT msg_flush()"), 0)
        self.assertEqual(self.states(held), ["claimed"])


if __name__ == "__main__":
    support.main()
