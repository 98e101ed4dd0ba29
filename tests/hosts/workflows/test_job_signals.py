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
            self.assertEqual([self.signal(id, value=ending), self.signal(id, value="second")], [1, 1])
            self.assertEqual(self.signals(id, self.other), [("go", ending)])
            self.assertEqual((self.signals(id), self.state(id)), ([], ("delayed", "go")))
            self.other.rows(ending)
        self.assertEqual(self.signal(id, value="third"), 1)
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
            self.assertEqual([self.signal(id, begin) for id in ids], [1, 1])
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
        self.assertEqual(self.signal(id, "s0"), 1)

    @local_only("It reads the store's tables.")
    def test_nothing_is_stored_before_the_first_use_or_after_the_job(self):
        self.me.rows("SELECT msg_snooze(?1, '1h', ?2)", *self.start())
        self.assertEqual(self.me.rows("SELECT name FROM sqlite_schema WHERE name GLOB 'msg_store_step*'"), [])
        self.me.rows(WAIT, *(job := self.start()), "go")
        self.signal(job[0])
        self.me.rows("SELECT msg_ack(?, ?)", *self.claim())
        self.assertEqual(self.me.rows("SELECT id FROM msg_store_step UNION SELECT id FROM msg_store_progress"), [])


if __name__ == "__main__":
    support.main()
