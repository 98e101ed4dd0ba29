"""msg_signal and the snooze that waits for it. tests/mongo/faults has their way through the outbox."""

import json
import random
import time
from concurrent.futures import ThreadPoolExecutor

import support
from support import HOUR_MS, clock, local_only

WAIT = "INSERT INTO msg_acks(id, token, action, delay_ms, signal) VALUES (?, ?, 'snooze', '1h', ?)"
WAIT_DIRECTLY = "SELECT msg_snooze(?1, '1h', ?2, NULL, ?3)"


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.me, self.other = self.db(), self.db()
        self.me.rows("PRAGMA journal_mode = wal")
        self.me.rows("CREATE TABLE done(value)")

    def claim(self):
        [job] = self.me.rows("SELECT id, token FROM msg_claim('t', 1, '1h')")
        return job

    def start(self, **options):
        self.me.enqueue("t", 1, **options)
        return self.claim()

    def signal(self, id, name="go", value=1):
        return self.other.one("SELECT msg_signal(?, ?, ?)", id, name, value)

    def signals(self, id, db=None):
        return (db or self.me).rows("SELECT name, value FROM msg_signals WHERE id = ? ORDER BY name", id)

    def status(self, id):
        return json.loads(self.me.one("SELECT msg_status(?)", id))

    def state(self, id):
        status = self.status(id)
        return status["state"], status.get("wait", {}).get("signal")


class Waking(Case):
    def test_only_the_awaited_signal_wakes_the_job(self):
        for sql in WAIT, WAIT_DIRECTLY:
            id, token = self.start(max_attempts=1)
            self.me.rows(sql, id, token, "$go.ü/")
            until = self.me.one("SELECT deliver_at FROM msg_jobs WHERE id = ?", id)
            self.assertEqual(self.signal(id, "other"), 1)
            self.assertEqual(self.status(id)["wait"], {"signal": "$go.ü/", "until": until})
            self.assertEqual(self.signal(id, "$go.ü/"), 1)
            self.assertEqual(self.state(id), ("ready", None))
            self.assertEqual((self.claim()[0], self.status(id)["attempts"]), (id, 1))

    def test_a_signal_that_comes_while_the_job_runs_ends_its_snooze_at_once(self):
        for sql in WAIT, WAIT_DIRECTLY:
            id, token = self.start()
            self.signal(id)
            self.me.rows(sql, id, token, "go")
            self.assertEqual(self.claim()[0], id)

    def test_no_other_delay_ends(self):
        ids = [self.me.enqueue("t", delay_ms=HOUR_MS)]
        for sql in "SELECT msg_release(?1, ?2, '2h')", "SELECT msg_snooze(?1, '2h', ?2, NULL, NULL, 'go')":
            self.me.rows(WAIT, *(job := self.start()), "go")
            self.me.rows("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", job[0])
            self.me.rows(sql, *self.claim())
            ids.append(job[0])
        self.assertEqual([(self.signal(id), *self.state(id)) for id in ids], [(1, "delayed", None)] * 3)
        self.assertEqual(self.status(ids[-1])["wait"]["sleep"], "go")

    def test_the_wait_ends_with_its_delay_and_lasts_without_one(self):
        first, second = self.start(), self.start()
        self.me.rows(WAIT, *first, "go")
        self.me.rows("INSERT INTO msg_acks(id, token, action, signal) VALUES (?, ?, 'snooze', 'go')", *second)
        clock.advance(2 * HOUR_MS)
        self.assertEqual([self.state(first[0]), self.state(second[0])], [("ready", None), ("delayed", "go")])

    def test_a_postponed_job_still_waits(self):
        self.me.rows(WAIT, *(job := self.start()), "go")
        self.me.rows("UPDATE msg_jobs SET deliver_at = deliver_at + 5000, priority = 1")
        self.signal(job[0])
        self.assertEqual(self.claim()[0], job[0])

    def test_a_job_behind_a_redriven_one_wakes_in_its_turn(self):
        older = self.start(group="g")
        self.me.rows("SELECT msg_reject(?1, 'no', ?2)", *older)
        self.me.rows(WAIT, *(job := self.start(group="g")), "go")
        self.me.rows("SELECT msg_redrive('t')")
        self.assertEqual(self.state(job[0]), ("blocked", "go"))
        self.signal(job[0])
        for id in older[0], job[0]:
            self.assertEqual(self.me.rows("SELECT id, msg_ack(id, token) FROM msg_claim('t', 9)"), [(id, 1)])

    def test_an_addressed_job_gets_its_signal(self):
        self.me = self.db(options={"sender_id": "addressee"})
        id = self.me.enqueue("t", recipient="addressee", delay_ms=HOUR_MS)
        self.signal(id, "early")
        self.me.rows("UPDATE msg_jobs SET state = 'ready'")
        self.me.rows(WAIT, *self.claim(), "go")
        self.signal(id)
        self.assertEqual((self.claim()[0], self.signals(id)), (id, [("early", 1), ("go", 1)]))

    @support.stores_differ
    def test_no_race_of_a_signal_and_a_snooze_loses_the_wake_up(self):
        chance = random.Random(1)

        def later(seconds, db, *statement):
            time.sleep(seconds)
            db.rows(*statement)

        sender = self.db(path=self.path + ".sender") if support.MONGODB else self.other
        with ThreadPoolExecutor() as pool:
            for sql in [WAIT, WAIT_DIRECTLY] * 15:
                id, token = self.start()
                sending = pool.submit(later, chance.random() / 200, sender, "SELECT msg_signal(?, 'go')", id)
                later(chance.random() / 200, self.me, sql, id, token, "go")
                sending.result()
                self.assertEqual((self.claim()[0], self.signals(id)), (id, [("go", "true")]))


class Storing(Case):
    def test_a_signal_commits_and_rolls_back_with_the_transaction(self):
        id, token = self.start()
        self.me.rows(WAIT, id, token, "go")
        for ending in "ROLLBACK", "COMMIT":
            self.other.rows("BEGIN")
            self.other.rows("INSERT INTO done VALUES (1)")
            self.assertEqual([self.signal(id, value=value) for value in (ending, "second", ending)], [1, 0, 1])
            self.assertEqual(self.signals(id, self.other), [("go", ending)])
            self.assertEqual((self.signals(id), self.state(id)), ([], ("delayed", "go")))
            self.other.rows(ending)
        self.assertEqual([self.signal(id, value=value) for value in ("third", "COMMIT")], [0, 1])
        self.assertEqual((self.signals(id), self.state(id)), ([("go", "COMMIT")], ("ready", None)))

    def test_a_trigger_and_a_query_over_a_table_can_signal(self):
        id = self.me.enqueue("t")
        self.me.rows("CREATE TRIGGER tell AFTER INSERT ON done BEGIN SELECT msg_signal(new.value, 'a', 1); END")
        self.me.rows("INSERT INTO done VALUES (?)", id)
        self.me.rows("SELECT msg_signal(value, 'b', 2) FROM done")
        self.me.rows("SELECT msg_signal(id, 'c', 3) FROM msg_jobs")
        self.assertEqual(self.signals(id, self.other), [("a", 1), ("b", 2), ("c", 3)])

    def test_a_signal_follows_the_send_of_its_transaction(self):
        first = self.me.enqueue("t", key="k")
        for begin in "BEGIN", "BEGIN IMMEDIATE":
            self.other.rows(begin)
            ids = [self.other.enqueue("new"), self.other.enqueue("t", key="k")]
            self.assertEqual([self.signal(id, begin, value) for value in (1, 2) for id in ids], [1, 1, 0, 0])
            self.other.rows("COMMIT")
            self.assertEqual(self.signals(ids[0]), [(begin, 1)])
            self.assertIn((begin, 1), self.signals(first))

    def test_a_replacement_does_not_get_the_signal_of_the_job_that_it_replaces(self):
        self.me.rows("BEGIN IMMEDIATE")
        self.assertEqual(self.me.one("SELECT msg_signal(?, 'go')", self.me.enqueue("t", key="k")), 1)
        later = self.me.enqueue("t", key="k", on_duplicate="replace")
        self.me.rows("COMMIT")
        self.assertEqual(self.me.column("SELECT id FROM msg_jobs"), [later])
        self.assertEqual(self.me.column("SELECT name FROM msg_signals WHERE id = ?", later), [])

    def test_a_job_keeps_a_signal_that_came_while_it_was_blocked(self):
        first = self.start(group="g", part_of="s")
        ids = [self.me.enqueue("t", group="g"), self.me.enqueue("t", wait_for="s")]
        self.assertEqual([(self.signal(id), *self.state(id)) for id in ids], [(1, "blocked", None)] * 2)
        self.me.rows("SELECT msg_ack(?, ?)", *first)
        self.assertEqual([self.signals(self.claim()[0]) for _ in ids], [[("go", 1)]] * 2)

    def test_signals_and_steps_have_separate_names(self):
        id, token = self.start()
        self.other.rows("BEGIN")
        self.signal(id, "charge", "signal")
        self.assertEqual(self.other.rows("SELECT * FROM msg_steps WHERE id = ? AND name = 'charge'", id), [])
        self.other.rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'charge', 'step')", id, token)
        self.other.rows("COMMIT")
        self.assertEqual(self.me.rows("SELECT result, value FROM msg_steps, msg_signals"), [("step", "signal")])

    def test_only_an_unfinished_or_dead_job_accepts_a_signal(self):
        done, cancelled, dead = self.start(), self.start(), self.start()
        self.other.rows("BEGIN")
        self.other.rows("SELECT msg_ack(?, ?), msg_reject(?, 'no', ?)", *done, *dead)
        self.assertEqual([self.signal(done[0]), self.signal(dead[0])], [0, 1])
        self.other.rows("COMMIT")
        self.me.rows("SELECT msg_cancel(?)", cancelled[0])
        broadcast = self.me.one("SELECT msg_send('news', 1)")
        self.assertEqual([self.signal(id) for id in (done[0], cancelled[0], broadcast, "1" * 24, None)], [0] * 5)
        self.assertEqual((self.signal(dead[0], "late"), self.state(dead[0])), (1, ("dead", None)))
        self.me.rows("SELECT msg_redrive('t')")
        self.me.rows(WAIT, *self.claim(), "late")
        self.assertEqual((self.claim()[0], self.signals(dead[0])), (dead[0], [("go", 1), ("late", 1)]))

    def test_a_later_job_with_the_same_id_has_no_signals(self):
        self.signal(id := self.me.enqueue("t"))
        self.me.rows("SELECT msg_cancel(?)", id)
        clock.advance(10)
        self.me.rows(WAIT, *self.start(id=id), "go")
        self.assertEqual((self.signals(id), self.state(id)), ([], ("delayed", "go")))

    def test_values_keep_their_types(self):
        id = self.me.enqueue("t")
        kinds = {"integer": "0", "real": "0.5", "text": "''", "blob": "x'00ff'", "json": "json_object('$a', 1)"}
        for kind, value in kinds.items():
            self.me.rows(f"SELECT msg_signal(?, ?, {value})", id, kind)
            sql = f"SELECT value_type, value = {value} FROM msg_signals WHERE id = ? AND name = ?"
            self.assertEqual(self.other.rows(sql, id, kind), [(kind, 1)])

    def test_a_repetition_must_have_the_same_type_and_content(self):
        id = self.me.enqueue("t")
        values = ["1", "1.0", "0.1", "'1'", "x'31'", "x''", "''", "'true'", "json('true')", "json_object('é', 1.50)"]
        for first in values:
            self.me.rows(f"SELECT msg_signal(?, ?, {first})", id, first)
            accepted = [value for value in values if self.other.one(f"SELECT msg_signal(?, ?, {value})", id, first)]
            self.assertEqual(accepted, [first])

    @support.stores_differ
    def test_only_one_of_two_racing_values_is_accepted(self):
        id = self.me.enqueue("t")
        senders = [self.me, self.db(path=self.path + ".sender") if support.MONGODB else self.other]
        with ThreadPoolExecutor() as pool:
            for name in "abcdefghij":
                sent = [pool.submit(senders[i].one, "SELECT msg_signal(?, ?, ?)", id, name, i) for i in (0, 1)]
                accepted = [i for i in (0, 1) if sent[i].result()]
                self.assertEqual(accepted, [dict(self.signals(id))[name]])

    def test_bad_input_is_refused_and_changes_nothing(self):
        id, token = self.start()
        for arguments, error in {
            "''": "1 to 200 bytes",
            f"'{'x' * 201}'": "1 to 200 bytes",
            "NULL": "name",
            "'go', NULL": "take for a timeout",
            "'go', json('null')": "take for a timeout",
            "'go', 1e999": "finite",
            "'go', CAST(x'ff' AS TEXT)": "UTF-8",
            "'go', char(0)": "without NUL",
            "'go', zeroblob(262145)": "TOOBIG",
        }.items():
            self.assertFails(error, self.me.rows, f"SELECT msg_signal(?, {arguments})", id)
        self.assertFails("1 to 200 bytes", self.me.rows, WAIT, id, token, "")
        self.assertFails("does not apply", self.me.rows, WAIT.replace("snooze", "retry"), id, token, "go")
        self.assertFails("only one", self.me.rows, "SELECT msg_snooze(?, 1, ?, NULL, 'a', 'b')", id, token)
        self.assertEqual((self.signals(id), self.state(id)), ([], ("claimed", None)))

    @local_only("The limit is the engine's, and a thousand calls of a server are slow.")
    def test_a_job_has_at_most_a_thousand_signals(self):
        id = self.me.enqueue("t")
        self.me.rows("INSERT INTO done SELECT msg_signal(?, 's' || key) FROM json_each(?)", id, str([0] * 1000))
        self.assertFails("limit of 1000", self.signal, id)
        self.assertEqual(self.me.one("SELECT msg_signal(?, 's0')", id), 1)

    @local_only("It reads the store's tables.")
    def test_nothing_is_stored_before_the_first_use_or_after_the_job(self):
        self.me.rows("SELECT msg_snooze(?1, '1h', ?2)", *self.start())
        self.assertEqual(self.me.rows("SELECT name FROM sqlite_schema WHERE name GLOB 'msg_store_step*'"), [])
        self.me.rows(WAIT, *(job := self.start()), "go")
        self.signal(job[0])
        self.me.rows("SELECT msg_ack(?, ?)", *self.claim())
        self.assertEqual(self.me.rows("SELECT id FROM msg_store_step UNION SELECT id FROM msg_store_progress"), [])


class Deleting(Case):
    STEPS = ["a", "signal:go:deadline", "signal:go:outcome"]

    def prepare(self, *, dies=True, **options):
        id, token = self.start(**options)
        self.assertEqual([self.signal(id), self.signal(id, "other")], [1, 1])
        for name in self.STEPS:
            self.me.rows("INSERT INTO msg_steps(id, token, name) VALUES (?, ?, ?)", id, token, name)
        if dies:
            self.me.rows("SELECT msg_reject(?, 'no', ?)", id, token)
        return id

    def steps(self, id):
        return self.other.column("SELECT name FROM msg_steps WHERE id = ? ORDER BY name", id)

    def test_a_signal_goes_with_its_outcome_and_is_awaited_again(self):
        id, bystander = self.prepare(), self.prepare()
        self.me.rows("DELETE FROM msg_signals WHERE id = ? AND name = 'go'", id)
        self.assertEqual(self.me.one("SELECT changes()"), 1)
        self.assertEqual((self.signals(id), self.steps(id)), ([("other", 1)], self.STEPS[:2]))
        self.assertEqual((len(self.signals(bystander)), self.steps(bystander)), (2, self.STEPS))
        self.me.rows("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", id)
        self.me.rows(WAIT, *self.claim(), "go")
        self.assertEqual(self.state(id), ("delayed", "go"))
        self.assertEqual((self.signal(id, value=2), self.state(id)), (1, ("ready", None)))

    def test_a_deleted_step_can_be_recorded_again(self):
        id = self.prepare()
        self.me.rows("DELETE FROM msg_steps WHERE name = 'a' OR (id = ? AND name LIKE '%outcome')", id)
        self.assertEqual((len(self.signals(id)), self.steps(id)), (2, ["signal:go:deadline"]))
        self.me.rows("SELECT msg_redrive('t')")
        self.me.rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'a', 2)", *self.claim())
        self.assertEqual(self.me.column("SELECT result FROM msg_steps WHERE name = 'a'"), [2])

    def test_one_job_that_is_not_dead_fails_the_whole_statement(self):
        ids = [self.prepare(), self.prepare(dies=False), self.prepare()]
        for table in "msg_signals", "msg_steps":
            self.assertFails(f"job '{ids[1]}' is not a dead letter", self.me.rows, f"DELETE FROM {table}")
        self.me.rows("DELETE FROM msg_steps WHERE name = 'none'")
        self.assertEqual([(len(self.signals(id)), self.steps(id)) for id in ids], [(2, self.STEPS)] * 3)
        for table in "msg_signals", "msg_steps":
            self.me.rows(f"DELETE FROM {table} WHERE id IN (SELECT id FROM msg_jobs WHERE state = 'dead')")
        self.assertEqual(self.other.rows("SELECT id FROM msg_steps UNION SELECT id FROM msg_signals"), [(ids[1],)])

    def test_a_statement_that_fails_after_its_delete_keeps_the_rows(self):
        id = self.prepare()
        self.me.rows(
            "CREATE TRIGGER fail AFTER INSERT ON done BEGIN DELETE FROM msg_steps; SELECT RAISE(ABORT, 'stop'); END"
        )
        self.assertFails("stop", self.me.rows, "INSERT INTO done VALUES (1)")
        self.me.rows("DELETE FROM msg_signals WHERE name = 'other'")
        self.me.rows("DELETE FROM msg_steps WHERE name = 'a'")
        self.assertEqual(self.steps(id), self.STEPS[1:])

    @support.stores_differ
    def test_a_transaction_can_undo_the_delete_or_else_refuses_it(self):
        id, _ = self.prepare(), self.prepare(dies=False)
        self.me.rows("BEGIN")
        for table in "msg_signals", "msg_steps":
            error = "outside a transaction" if support.MONGODB else "not a dead letter"
            self.assertFails(error, self.me.rows, f"DELETE FROM {table}")
        self.me.rows("COMMIT")
        if not support.MONGODB:
            self.me.rows("BEGIN")
            self.me.rows("DELETE FROM msg_signals WHERE id = ?", id)
            self.assertEqual(self.signals(id), [])
            self.me.rows("ROLLBACK")
        self.assertEqual((len(self.signals(id)), self.steps(id)), (2, self.STEPS))

    def test_other_writes_are_refused(self):
        id = self.prepare()
        for sql in "UPDATE msg_signals SET value = 2", "INSERT INTO msg_signals(name) VALUES ('a')":
            self.assertFails("takes no INSERT or UPDATE", self.me.rows, sql)
        self.assertFails("READONLY", self.db(options={"read_only": True}).rows, "DELETE FROM msg_signals")
        self.assertEqual(self.signals(id), [("go", 1), ("other", 1)])


if __name__ == "__main__":
    support.main()
