"""Changes of jobs take effect at COMMIT or not at all, and the transaction reads its own changes meanwhile."""

import itertools
import json
import random
import sqlite3
import unittest

from between import is_sweep
from edits import EditCase, ProxyCase, add_jobs, begin, commit, reject_all
from harness import HOUR_MS, LAYOUT, WithoutTransactions, clock, costly, main, until

JOBS = """SELECT topic, value, map, state, priority, attempts, ttl, deliver_at > timestamp + 1800000 FROM msg_jobs
    ORDER BY id"""
# Each statement gets a condition. The second value says whether its jobs are dead letters.
EDITS = [
    ("UPDATE msg_jobs SET priority = 1 WHERE {}", False),
    (f"UPDATE msg_jobs SET deliver_at = deliver_at + {HOUR_MS} WHERE {{}}", False),
    (f"UPDATE msg_jobs SET ttl = {HOUR_MS} WHERE {{}}", False),
    ("UPDATE msg_jobs SET value = 'new' WHERE {}", False),
    ("UPDATE msg_jobs SET map = json_object('n', 1) WHERE {}", False),
    ("UPDATE msg_jobs SET priority = n FROM (SELECT 1 AS n) WHERE {}", False),
    ("UPDATE msg_jobs SET state = 'ready' WHERE {}", True),
    ("DELETE FROM msg_jobs WHERE {}", False),
    ("DELETE FROM msg_jobs WHERE {}", True),
    ("SELECT msg_cancel(id) FROM msg_jobs WHERE {}", False),
]
if LAYOUT != "multi":
    EDITS.append(("UPDATE msg_jobs SET topic = 'moved' WHERE {}", False))


class Basics:
    """These cases hold for each way in which a connection can write. `connect` opens `me`."""

    rules = ["ignore", "keep"]

    def connect(self):
        return self.db()

    def setUp(self):
        super().setUp()
        self.me = self.connect()

    def test_each_kind_of_edit_waits_for_the_commit(self):
        for (sql, is_dead), count in itertools.product(EDITS, (1, 5)):
            with self.subTest(sql=sql, is_dead=is_dead, count=count):
                self.other.rows("SELECT msg_purge('*')")
                ids = add_jobs(self.other, "t", count)
                if is_dead:
                    reject_all(self.other, "t")
                self.check_edit(sql.format(f"id = '{ids[0]}'" if count == 1 else "topic = 't'"), ids)

    def check_edit(self, sql, ids):
        def stored():
            cancelled = self.other.column("SELECT id FROM msg_runs WHERE outcome = 'cancelled'")
            return self.other.rows(JOBS), sum(id in ids for id in cancelled)

        before, _ = stored()
        try:
            begin(self.me, "SAVEPOINT s", sql)
            after = self.me.rows(JOBS)
            self.assertNotEqual(after, before)
            self.assertEqual(stored(), (before, 0))
            self.me.rows("ROLLBACK TO s")
            self.assertEqual(self.me.rows(JOBS), before)
            self.me.rows("COMMIT")
            begin(self.me, sql, "ROLLBACK")
            self.flush(self.me)
            self.assertEqual((self.me.rows(JOBS), stored()), (before, (before, 0)))
            commit(self.me, sql)
            self.assertEqual(stored(), (after, len(before) - len(after)))
        finally:
            self.me.con.rollback()

    def test_a_statement_that_fails_at_its_last_row_changes_nothing(self):
        add_jobs(self.other, "t", 6)
        bad = "UPDATE msg_jobs SET value = -1, priority = iif(value = 5, 'high', 1) {} WHERE topic = 't'"
        for source in "", "FROM (SELECT 1)":
            self.assertFails("msg: INVALID", self.me.rows, bad.format(source))
            begin(self.me, "UPDATE msg_jobs SET priority = priority + 1 WHERE topic = 't'")
            self.assertFails("msg: INVALID", self.me.rows, bad.format(source))
            self.me.rows("COMMIT")
        self.assertEqual(self.other.rows("SELECT value, priority FROM msg_jobs"), [(n, 1002) for n in range(6)])

    def test_a_transaction_changes_and_cancels_its_own_jobs(self):
        begin(self.me)
        kept, cancelled = self.me.enqueue("t", 1), self.me.enqueue("t", 2)
        self.assertEqual(self.me.one("SELECT msg_status(?) ->> 'state'", kept), "pending")
        self.assertEqual(self.me.rows("SELECT msg_cancel(?1), msg_cancel(?1)", cancelled), [(1, 0)])
        self.me.rows("UPDATE msg_jobs SET value = value + 10 WHERE topic = 't'")
        self.assertEqual(self.me.one("SELECT changes()"), 1)
        self.assertEqual((self.me.rows("SELECT id, value FROM msg_jobs"), self.values()), ([(kept, 11)], []))
        self.me.rows("COMMIT")
        self.assertEqual((self.values(), self.runs()), ([11], [(2, "cancelled", None)]))

    def test_the_statements_that_cannot_wait_are_refused_inside_begin(self):
        add_jobs(self.other, "t", 2)
        reject_all(self.other, "t")
        advice = {"SELECT msg_purge('t')": "DELETE", "SELECT msg_redrive('t')": "UPDATE", "DELETE FROM msg_runs": ""}
        begin(self.me)
        for sql, instead in advice.items():
            self.assertIn(instead, self.assertFails("msg: MISUSE", self.me.rows, sql))
        self.me.rows("COMMIT")
        self.assertRows(self.me, 1)
        self.assertEqual((self.other.column("SELECT state FROM msg_jobs"), len(self.runs())), (["dead"] * 2, 2))
        self.assertEqual(self.me.rows("SELECT msg_redrive('t'), msg_purge('t')"), [(2, 2)])
        self.me.rows("DELETE FROM msg_runs")
        self.assertEqual((self.values(), self.runs()), ([], []))

    def test_a_repeated_key_returns_the_stored_id(self):
        for rule in self.rules:
            stored = self.other.enqueue("t", 1, key=rule)
            begin(self.me)
            self.assertEqual(self.me.enqueue("t", 2, key=rule, on_duplicate=rule), stored)
            own = self.me.enqueue("u", 3, key=rule)
            self.assertEqual(self.me.enqueue("u", 4, key=rule, on_duplicate=rule), own)
            self.me.rows("COMMIT")
        self.assertEqual((self.values("t"), self.values("u")), ([1] * len(self.rules), [3] * len(self.rules)))
        self.assertEqual(self.other.rows("SELECT id, error FROM msg_runs"), [])

    def test_the_key_and_id_of_a_removed_job_can_be_used_again(self):
        by_key, by_id = self.other.enqueue("t", 1, key="k"), self.other.enqueue("t", 2)
        begin(self.me, "DELETE FROM msg_jobs WHERE topic = 't'")
        new = self.me.enqueue("t", 3, key="k")
        self.assertNotEqual(new, by_key)
        self.me.enqueue("t", 4, id=by_id)
        self.me.rows("COMMIT")
        self.assertEqual(self.other.rows("SELECT id, value FROM msg_jobs ORDER BY value"), [(new, 3), (by_id, 4)])
        self.assertEqual(self.runs(), [(1, "cancelled", None), (2, "cancelled", None)])

    def test_a_move_to_another_topic_happens_whole_or_not_at_all(self):
        add_jobs(self.other, "t", 30)
        move = ("INSERT INTO msg_jobs(topic, value) SELECT 'u', value FROM msg_jobs WHERE topic = 't'",
                "DELETE FROM msg_jobs WHERE topic = 't'")
        begin(self.me, *move, "ROLLBACK")
        self.assertEqual((self.values("t"), self.values("u")), (list(range(30)), []))
        commit(self.me, *move)
        self.assertEqual((self.values("t"), self.values("u")), ([], list(range(30))))


class Sets:
    """PoppyDB has no sets."""

    def test_exchanging_the_last_member_of_a_set_does_not_start_the_waiting_job(self):
        for name, order in ("a", 1), ("b", -1):
            member, waiting = self.other.enqueue("t", 1, part_of=name), self.other.enqueue("w", wait_for=name)
            statements = [f"DELETE FROM msg_jobs WHERE id = '{member}'",
                          f"INSERT INTO msg_jobs(topic, value, part_of) VALUES ('t', 2, '{name}')"]
            commit(self.me, *statements[::order])
            self.assertEqual((self.other.state(waiting), self.values()), ("dead", [2]))
            self.other.rows("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", waiting)
            self.assertEqual(self.other.state(waiting), "blocked")
            self.assertEqual(self.other.one("SELECT msg_ack(id, token) FROM msg_claim('t')"), 1)
            self.assertEqual(self.other.state(waiting), "ready")


class WithOutbox(Basics, Sets, EditCase):
    def test_a_kill_before_the_commit_keeps_rows_and_jobs(self):
        ids = add_jobs(self.other, "t", 6)
        before, worker = self.other.rows(JOBS), self.worker()
        begin(worker, "DELETE FROM msg_jobs WHERE topic = 't' AND value < 4", f"SELECT msg_cancel('{ids[4]}')",
              "UPDATE msg_jobs SET value = 'new' WHERE topic = 't'")
        worker.kill()
        self.flush(self.me)
        self.assertRows(self.me, 0)
        self.assertEqual((self.other.rows(JOBS), self.runs()), (before, []))

    def test_safe_updates_allow_edits_inside_a_transaction(self):
        ids = add_jobs(self.other, "t", 2)
        self.me.rows("SELECT msg_safe_updates(1)")
        begin(self.me, f"SELECT msg_cancel('{ids[0]}')", "DELETE FROM msg_jobs WHERE topic = 't'")
        self.assertFails("msg: MISUSE", self.me.rows, "SELECT msg_purge('t')")
        self.me.rows("COMMIT")
        self.assertEqual(self.values(), [])

    def test_a_duplicate_that_takes_the_place_of_a_rolled_back_send_is_hidden(self):
        self.other.enqueue("t", 1, key="stored")
        begin(self.me)
        self.me.rows("SAVEPOINT s")
        for key, values in ("new", [1, 2]), ("stored", [1]):
            self.me.rows("INSERT INTO msg_jobs(topic, value, key) VALUES ('t', 2, ?)", key)
            for _ in range(2):
                self.assertCountEqual(self.me.column("SELECT value FROM msg_jobs"), values)
            self.me.rows("ROLLBACK TO s")

    def test_own_jobs_that_wait_show_their_state(self):
        self.other.enqueue("t", 0, group="g", part_of="s")
        begin(self.me)
        ids = self.me.enqueue("t", 1, group="g"), self.me.enqueue("t", 2, wait_for="s")
        self.assertEqual([self.me.state(id) for id in ids], ["ready", "blocked"])
        self.me.rows("COMMIT")
        self.assertEqual([self.me.state(id) for id in ids], ["blocked", "blocked"])

    def test_a_dead_letter_cannot_be_revived_after_a_send_that_keeps_or_replaces_by_its_key(self):
        for rule in "keep", "replace":
            dead = self.other.enqueue(rule, "dead", key="k")
            reject_all(self.other, rule)
            begin(self.me)
            self.me.enqueue(rule, "new", key="k", on_duplicate=rule)
            revive = f"UPDATE msg_jobs SET state = 'ready' WHERE id = '{dead}'"
            self.assertIn("commit the send first", self.assertFails("msg: MISUSE", self.me.rows, revive))
            self.me.rows("COMMIT")
            self.assertEqual((self.values(rule), self.other.state(dead)), (["dead", "new"], "dead"))

    def test_a_removal_carries_the_setting_record_deletes(self):
        add_jobs(self.other, "t", 10)
        begin(self.me, "SELECT msg_config('record_deletes', false)", "DELETE FROM msg_jobs WHERE value < 9")
        self.me.rows("SELECT msg_config('record_deletes', true)")
        self.me.rows("DELETE FROM msg_jobs WHERE value = 9")
        self.me.rows("COMMIT")
        self.assertEqual((self.values(), self.runs()), ([], [(9, "cancelled", None)]))


class WithoutOutbox(Basics, Sets):
    def test_a_transaction_that_the_server_cannot_write_as_one_is_refused(self):
        add_jobs(self.other, "t", 1001)
        send = "SELECT msg_enqueue('u', 1)"
        begin(self.me, "DELETE FROM msg_jobs WHERE topic = 't'", send)
        self.assertFails("msg: UNSUPPORTED", self.me.rows, "COMMIT")
        self.assertRows(self.me, 0)
        self.assertEqual((len(self.values("t")), self.values("u")), (1001, []))
        commit(self.me, "DELETE FROM msg_jobs WHERE topic = 't' AND value > 0", send)
        self.assertEqual((self.values("t"), self.values("u")), ([0], [1]))

    def test_removing_from_one_queue_and_sending_to_another_is_refused(self):
        add_jobs(self.other, "t", 1)
        self.me.open("second", {**self.options, "queue": "second"})
        self.me.open("first", self.options)
        begin(self.me, "DELETE FROM msg_jobs WHERE topic = 't'")
        self.me.enqueue("u", 1, node="second")
        self.assertFails("msg: UNSUPPORTED", self.me.rows, "COMMIT")
        self.assertRows(self.me, 0)
        self.assertEqual((self.values(), self.me.rows("SELECT id FROM msg_jobs WHERE node = 'second'")), ([0], []))

    def test_a_send_that_fails_takes_the_removals_back(self):
        taken = self.other.enqueue("u", 0)
        add_jobs(self.other, "t", 5)
        begin(self.me, "DELETE FROM msg_jobs WHERE topic = 't'")
        self.me.enqueue("u", 1, id=taken)
        self.assertFails("msg: EXISTS", self.me.rows, "COMMIT")
        self.assertRows(self.me, 0)
        self.assertEqual((self.values(), self.runs()), (list(range(5)), []))


class OutboxOff(WithoutOutbox, EditCase):
    options = {"outbox": False}

    def connect(self):
        return self.db(None, self.options)


class InMemory(WithoutOutbox, EditCase):
    options = {}

    def connect(self):
        db = self.db(path=f"file:{self.directory}/t.db?mode=memory", uri=True)
        db.rows("CREATE TABLE app(x)")
        return db


class PoppyDb(Basics, EditCase, WithoutTransactions):
    rules = ["ignore"]  # The rule 'keep' needs transactions.

    def test_without_an_outbox_a_transaction_cannot_both_remove_and_send(self):
        add_jobs(self.other, "t", 5)
        db = self.db(None, {"outbox": False})
        begin(db, "DELETE FROM msg_jobs WHERE topic = 't'", "SELECT msg_enqueue('u', 1)")
        self.assertFails("msg: UNSUPPORTED", db.rows, "COMMIT")
        self.assertRows(db, 0)
        self.assertEqual((self.values("t"), self.values("u")), (list(range(5)), []))
        commit(db, "DELETE FROM msg_jobs WHERE topic = 't'")
        self.assertEqual(self.values("t"), [])


class ForbiddenOutbox(EditCase):
    def connect(self, action, verdict, **options):
        db = self.db(None, options)
        db.con.set_authorizer(lambda *asked: verdict if asked[:2] == (action, "msg_store_outbox") else 0)
        return db

    def test_a_transaction_that_changes_rows_and_the_queue_is_refused(self):
        [id] = add_jobs(self.other, "t", 1)
        before = self.other.rows(JOBS)
        writes = ("SELECT msg_enqueue('t', 1)", "DELETE FROM msg_jobs WHERE topic = 't'", f"SELECT msg_cancel('{id}')",
                  "UPDATE msg_jobs SET priority = 1 WHERE topic = 't'")
        actions = sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_INSERT
        for action, verdict in itertools.product(actions, (sqlite3.SQLITE_DENY, sqlite3.SQLITE_IGNORE)):
            db = self.connect(action, verdict)
            for sql in writes:
                with self.subTest(action=action, verdict=verdict, sql=sql):
                    begin(db, sql)
                    self.assertRegex(self.assertFails("msg: AUTH", db.rows, "COMMIT"), "outbox\\W+false")
                    self.assertRows(db, 0)
                    self.assertEqual(self.other.rows(JOBS), before)

    def test_rows_alone_and_a_lone_send_or_cancellation_need_no_outbox(self):
        db = self.connect(sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_DENY)
        commit(db)
        ids = [db.enqueue("t", n) for n in range(2)]
        self.assertEqual(db.one("SELECT msg_cancel(?)", ids[0]), 1)
        self.assertRows(db, 1)
        self.assertEqual(self.values(), [1])

    def test_the_setting_allows_the_transaction(self):
        add_jobs(self.other, "t", 1)
        db = self.connect(sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_DENY, outbox=False)
        commit(db, "DELETE FROM msg_jobs WHERE topic = 't'", "SELECT msg_enqueue('t', 1)")
        self.assertRows(db, 1)
        self.assertEqual(self.values(), [1])


class Races(EditCase):
    """Another node acts between a statement and its COMMIT."""

    def setUp(self):
        super().setUp()
        self.me = self.db()

    def act(self, verb, id):
        if verb in ("claim", "ack", "reject"):
            self.assertEqual(self.other.column("SELECT id FROM msg_claim('t', 1, ?) WHERE id = ?", HOUR_MS, id), [id])
        sql = {"ack": "SELECT msg_ack(?)", "reject": "SELECT msg_reject(?, 'bad')", "cancel": "SELECT msg_cancel(?)",
               "mend": "UPDATE msg_jobs SET value = 'theirs' WHERE id = ?", "claim": "SELECT ?",
               "prefer": "UPDATE msg_jobs SET priority = 7 WHERE id = ?"}[verb]
        self.other.rows(sql, id)

    def check_locked(self, sql, *verbs):
        """A transaction whose only write is the edit takes another path than one with rows and a send."""
        for verb, is_alone in itertools.product(verbs, (False, True)):
            with self.subTest(verb=verb, is_alone=is_alone):
                id = self.other.enqueue("t", "old")
                if is_alone:
                    self.me.rows("BEGIN")
                else:
                    begin(self.me, "SELECT msg_enqueue('u', 1)")
                self.me.rows(sql, id)
                self.act(verb, id)
                before = self.other.rows(JOBS), self.runs()
                # A lone edit reports what its statement would have reported a moment later.
                code = "MISUSE" if is_alone and verb == "claim" else "LOCKED"
                self.assertFails(f"msg: {code}", self.me.rows, "COMMIT")
                self.assertRows(self.me, 0)
                self.flush(self.me)
                self.assertEqual((self.other.rows(JOBS), self.runs()), before)
            self.me.con.rollback()  # A failed subtest must not fail the next one.

    def test_a_cancellation_fails_the_commit_if_its_job_has_ended(self):
        self.check_locked("SELECT msg_cancel(?)", "ack", "reject", "cancel")

    def test_so_does_an_update_by_one_id(self):
        self.check_locked("UPDATE msg_jobs SET priority = 1 WHERE id = ?", "ack", "reject", "cancel")

    def test_new_content_also_fails_it_if_the_job_was_claimed_or_mended(self):
        self.check_locked("UPDATE msg_jobs SET value = 'mine' WHERE id = ?", "ack", "claim", "mend")

    def test_other_changes_do_not_fail_the_commit(self):
        cancelled, preferred, mended = add_jobs(self.other, "t", 3)
        begin(self.me, f"SELECT msg_cancel('{cancelled}')",
              f"UPDATE msg_jobs SET priority = 1 WHERE id = '{preferred}'",
              f"UPDATE msg_jobs SET value = 'mine' WHERE id = '{mended}'")
        for verb, id in ("claim", cancelled), ("mend", preferred), ("prefer", mended):
            self.act(verb, id)
        self.me.rows("COMMIT")
        self.assertCountEqual(self.other.rows("SELECT value, priority FROM msg_jobs"), [("theirs", 1), ("mine", 7)])
        self.assertEqual(self.other.one("SELECT msg_ack(?)", cancelled), 0)

    def test_a_cancellation_that_was_rolled_back_is_not_checked(self):
        [id] = add_jobs(self.other, "t", 1)
        begin(self.me, "SAVEPOINT s", f"SELECT msg_cancel('{id}')", "ROLLBACK TO s")
        self.act("ack", id)
        self.me.rows("COMMIT")
        self.assertRows(self.me, 1)

    def race_with_many(self, sql, *verbs):
        ids = add_jobs(self.other, "t", 8)
        begin(self.me, sql)
        self.assertEqual(self.me.one("SELECT changes()"), 8)
        for number, verb in enumerate(verbs):
            self.act(verb, ids[number])
        self.me.rows("COMMIT")
        self.assertRows(self.me, 1)
        return self.other.rows("SELECT value, state FROM msg_jobs ORDER BY id")

    def test_a_delete_of_many_spares_the_jobs_that_have_changed(self):
        sql = "DELETE FROM msg_jobs WHERE topic = 't' AND state = 'ready' AND value < 100"
        left = self.race_with_many(sql, "claim", "reject", "mend", "ack")
        self.assertEqual(left, [(0, "claimed"), (1, "dead"), ("theirs", "ready")])
        cancelled = [(n, "cancelled", None) for n in range(4, 8)]
        self.assertEqual(self.runs(), [(1, "dead", "bad"), (3, "done", None), *cancelled])

    def test_so_does_an_update_of_many(self):
        sql = "UPDATE msg_jobs SET value = 'mine' WHERE topic = 't'"
        left = self.race_with_many(sql, "claim", "reject", "mend", "ack")
        self.assertEqual(left, [(0, "claimed"), (1, "dead"), ("theirs", "ready"), *[("mine", "ready")] * 4])

    def test_a_new_job_with_the_id_of_a_deleted_one_is_spared(self):
        ids = add_jobs(self.other, "t", 5)
        begin(self.me, "DELETE FROM msg_jobs WHERE topic = 't'")
        self.act("cancel", ids[0])
        clock.advance(10)
        self.other.enqueue("t", "new", id=ids[0])
        self.me.rows("COMMIT")
        self.assertEqual(self.values(), ["new"])

    def test_the_id_of_a_duplicate_that_a_race_has_hidden_gets_a_run(self):
        for rule in "ignore", "keep":
            begin(self.me)
            dropped = self.me.enqueue(rule, "mine", key="k", on_duplicate=rule)
            stored = self.other.enqueue(rule, "theirs", key="k")
            self.me.rows("COMMIT")
            status = json.loads(self.me.one("SELECT msg_status(?)", dropped))
            self.assertEqual((status["state"], status["error"]), ("cancelled", f"duplicate of {stored}"))
            self.assertEqual(self.values(rule), ["theirs"])
            self.assertEqual(self.runs(rule), [("mine", "cancelled", f"duplicate of {stored}")])

    def test_it_gets_none_if_the_topic_keeps_no_history(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', 0)")
        begin(self.me)
        dropped = self.me.enqueue("t", "mine", key="k")
        self.other.enqueue("t", "theirs", key="k")
        self.me.rows("COMMIT")
        self.assertEqual((self.me.one("SELECT msg_status(?)", dropped), self.values()), (None, ["theirs"]))

    def test_the_delivery_adds_a_duplicate_whose_key_has_become_free(self):
        stored = self.other.enqueue("t", "theirs", key="k")
        begin(self.me)
        self.assertEqual(self.me.enqueue("t", "mine", key="k", on_duplicate="keep"), stored)
        self.act("ack", stored)
        self.me.rows("COMMIT")
        self.assertEqual(self.values(), ["mine"])


class Room(EditCase):
    def test_a_statement_beyond_the_outboxs_limit_changes_nothing(self):
        add_jobs(self.other, "t", 500)
        db, before = self.db(None, {"outbox_max_bytes": 10000}), self.other.rows(JOBS)
        for sql in (
            "DELETE FROM msg_jobs WHERE topic = 't'",
            "UPDATE msg_jobs SET priority = 1 WHERE topic = 't'",
            "UPDATE msg_jobs SET priority = 1 FROM (SELECT 1) WHERE topic = 't'",
            "UPDATE msg_jobs SET value = printf('%.6000c', 'x') WHERE value < 2",
        ):
            with self.subTest(sql):
                self.assertRegex(self.assertFails("msg: TOOBIG", db.rows, sql), "outbox_max_bytes.*LIMIT.*msg_purge")
                begin(db)
                self.assertFails("msg: TOOBIG", db.rows, sql)
                self.assertEqual(db.rows(JOBS), before)
                db.rows("COMMIT")
                self.assertEqual(self.other.rows(JOBS), before)
        db.rows("DELETE FROM msg_jobs WHERE id IN (SELECT id FROM msg_jobs WHERE topic = 't' LIMIT 10)")
        self.assertEqual(db.one("SELECT msg_purge('t')"), 490)


class Chains(EditCase):
    """Each job of a chain waits for the one before it, and has its position as its value."""

    def setUp(self):
        super().setUp()
        self.me, self.names = self.db(), itertools.count()

    def chain(self, positions, filler=0):
        """Sends the jobs in the given order, with `filler` ordinary jobs after each. Returns the chain's topic."""
        topic = f"chain{next(self.names)}"
        rows = []
        for n in positions:
            rows.append([n, f"{topic}-{n}", f"{topic}-{n - 1}" if n else None])
            rows += [[-1, None, None]] * filler
        self.other.rows("INSERT INTO msg_jobs(topic, value, part_of, wait_for)"
                        " SELECT ?, value ->> 0, value ->> 1, value ->> 2 FROM json_each(?)", topic, json.dumps(rows))
        self.flush(self.other)
        return topic

    def states(self, topic):
        return self.other.column("SELECT state FROM msg_jobs WHERE topic = ? AND value >= 0 ORDER BY value", topic)

    def kill(self, topic, length):
        while self.other.one("SELECT count(*) FROM msg_jobs WHERE topic = ? AND state = 'ready'", topic):
            reject_all(self.other, topic)
        # The deaths spread after the commit, and a sweep goes on where a slow server has interrupted that.
        until(lambda: self.other.claim(topic) is None and self.states(topic) == ["dead"] * length)

    def check_revival(self, topic, length, conditions):
        self.kill(topic, length)
        runs = len(self.runs(topic))
        commit(self.me, *(f"UPDATE msg_jobs SET state = 'ready' WHERE topic = '{topic}' AND {c}" for c in conditions))
        self.flush(self.me)
        self.assertEqual(self.states(topic), ["ready"] + ["blocked"] * (length - 1))
        self.assertEqual(len(self.runs(topic)), runs, "A job has died again.")

    def check_removal(self, topic, conditions):
        """The condition on the state would spare a job that the removal of its member has started."""
        commit(self.me, *(f"DELETE FROM msg_jobs WHERE topic = '{topic}' AND state = '{state}' AND {condition}"
                          for state, condition in conditions))
        self.flush(self.me)
        self.assertEqual(self.values(topic), [])

    def test_one_statement_revives_a_chain_that_was_sent_in_any_order(self):
        for order in itertools.permutations(range(3)):
            with self.subTest(order):
                self.check_revival(self.chain(order), 3, ["state = 'dead'"])

    def test_separate_statements_revive_a_chain_in_any_order(self):
        topic = self.chain(range(3))
        for order in itertools.permutations(range(3)):
            with self.subTest(order):
                self.check_revival(topic, 3, [f"value = {n}" for n in order])

    def test_separate_statements_remove_a_chain_in_any_order(self):
        for order in itertools.permutations(range(3)):
            with self.subTest(order):
                conditions = [("blocked" if n else "ready", f"value = {n}") for n in order]
                self.check_removal(self.chain(order[::-1]), conditions)

    @costly
    def test_a_chain_whose_jobs_fall_into_different_batches_is_revived_and_removed(self):
        topic = self.chain([2, 0, 3, 1], filler=350)
        self.check_revival(topic, 4, ["state = 'dead'"])
        self.check_removal(topic, [("ready", "1"), ("blocked", "1")])
        self.assertEqual([outcome for _, outcome, _ in self.runs(topic)].count("cancelled"), 4 * 351)

    def test_a_long_chain_in_random_order_is_revived_and_removed(self):
        topic = self.chain(random.Random(1).sample(range(12), 12))
        self.check_revival(topic, 12, ["value % 2 = 1", "value % 2 = 0"])
        self.check_removal(topic, [("ready", "1"), ("blocked", "1")])


@unittest.skipIf(LAYOUT != "standard", "The other layouts must first find the collection of each job.")
class RoundTrips(ProxyCase):
    def count_commands(self, sql):
        self.proxy.commands.clear()
        self.me.rows(sql)
        # Only the getMore with which the watch waits has a time limit.
        own = [each for each in list(self.proxy.commands) if each.name != "getMore" or b"maxTimeMS" not in each.body]
        commands = [each[:2] for each in own if not is_sweep(each)]
        self.assertEqual(self.me.one("SELECT changes()"), 200)
        self.assertEqual(self.me.rows("SELECT * FROM msg_pending"), [])
        return commands

    def test_editing_200_jobs_takes_at_most_15(self):
        self.enterContext(clock.paused())  # No periodic work becomes due.
        # A process checks its rights at its first update and its first removal.
        for sql in "UPDATE msg_jobs SET priority = 1", "DELETE FROM msg_jobs":
            self.me.enqueue("first", key="k")
            commit(self.me, sql)
        self.other.rows("INSERT INTO msg_jobs(topic, value, key) SELECT 't', value, 'k' || value FROM json_each(?)",
                        str(list(range(200))))
        for sql in (
            "UPDATE msg_jobs SET priority = 1 WHERE topic = 't'",
            "UPDATE msg_jobs SET value = value + 1 WHERE topic = 't'",
            "UPDATE msg_jobs SET state = 'ready' WHERE state = 'dead'",
            "DELETE FROM msg_jobs WHERE topic = 't'",
        ):
            with self.subTest(sql):
                if "dead" in sql:
                    reject_all(self.other, "t")
                commands = self.count_commands(sql)
                self.assertLessEqual(len(commands), 15, commands)
        self.assertEqual([value for value, outcome, _ in self.runs() if outcome == "cancelled"], list(range(1, 201)))


if __name__ == "__main__":
    main()
