"""Acting on one job: on_duplicate 'keep', and setting a job's state to 'ready'."""

import threading

import support
from support import clock

KEEP = "INSERT INTO msg_jobs(topic, value, key, on_duplicate) VALUES ('t', ?, 'k', 'keep')"


class Jobs(support.Case):
    def setUp(self):
        super().setUp()
        self.node = self.db(timeout=support.PATIENCE_S)
        self.node.con.executescript("PRAGMA journal_mode = wal; CREATE TABLE edits(value)")

    def states(self):
        return dict(self.node.rows("SELECT value, state FROM msg_jobs"))

    def settle(self, call):
        job = self.node.claim("t", lease_ms=support.HOUR_MS)
        self.assertEqual(self.node.one(f"SELECT {call}", job["id"]), 1)


class Keep(Jobs):
    def keep(self, value, topic="t", **options):
        return self.node.enqueue(topic, value, key="k", on_duplicate="keep", **options)

    def test_an_unfinished_job_keeps_its_key_however_old_it_is(self):
        first = self.db(options={"key_window_ms": 1}).enqueue("t", 1, key="k", delay_ms="1h")
        self.assertEqual(self.keep(2), first)
        clock.advance(2 * support.HOUR_MS)
        self.assertEqual(self.keep(3), first)
        self.node.claim("t", lease_ms=support.HOUR_MS)
        self.assertEqual(self.keep(4), first)
        self.node.one("SELECT msg_retry(?, 'later')", first)
        self.assertEqual(self.keep(5), first)
        self.keep(6, "other")
        self.assertEqual(sorted(self.states()), [1, 6])

    def test_a_finished_job_frees_its_key_at_once(self):
        self.keep(1)
        self.settle("msg_ack(?)")
        self.keep(2)
        self.settle("msg_reject(?, 'bad')")
        third = self.keep(3)
        self.assertEqual(self.states(), {2: "dead", 3: "ready"})
        self.assertEqual(self.node.enqueue("t", 4, key="k"), third)
        self.node.rows("DELETE FROM msg_jobs WHERE id = ?", third)
        self.keep(5, ttl_ms="1h")
        clock.advance(2 * support.HOUR_MS)
        self.keep(6)
        self.assertEqual(self.states(), {2: "dead", 6: "ready"})

    def test_a_blocked_job_is_unfinished_and_a_broadcast_is_no_job(self):
        self.node.send("t", 0, key="k", ttl_ms="1h")
        self.node.enqueue("t", 1, group="g")
        blocked = self.keep(2, group="g")
        self.assertEqual(self.keep(3), blocked)
        self.assertEqual(self.states(), {1: "ready", 2: "blocked"})

    def test_a_job_that_the_transaction_settles_is_finished_in_either_order(self):
        for writes in (False, True):
            for send_first in (False, True):
                for call, left in [("msg_ack(?)", [2]), ("msg_reject(?, 'x')", [1, 2]), ("msg_release(?)", [1])]:
                    with self.subTest(writes=writes, send_first=send_first, call=call):
                        self.node.rows("DELETE FROM msg_jobs")
                        job = self.keep(1)
                        self.node.claim("t", lease_ms=support.HOUR_MS)
                        steps = [(f"SELECT {call}", job), (KEEP, 2)][:: -1 if send_first else 1]
                        self.node.rows("BEGIN")
                        for step in [*steps, (KEEP, 3)] + [("INSERT INTO edits VALUES (?)", 0)] * writes:
                            self.node.rows(*step)
                        self.node.rows("COMMIT")
                        self.assertEqual(sorted(self.states()), left)

    def test_a_send_that_was_rolled_back_does_not_return_with_the_ack(self):
        job = self.keep(1)
        self.node.claim("t", lease_ms=support.HOUR_MS)
        self.node.con.executescript(f"BEGIN; SAVEPOINT s; {KEEP.replace('?', '2')}; ROLLBACK TO s")
        self.node.one("SELECT msg_ack(?)", job)
        self.node.rows("COMMIT")
        self.assertEqual(self.states(), {})

    def test_a_handler_enqueues_its_own_successor(self):
        self.keep(1)
        handler = KEEP.replace("?", ":value + 1")
        self.assertEqual(self.node.one("SELECT msg_work('t', ?, json_object('max', 3, 'idle_ms', 0))", handler), 3)
        self.assertEqual(self.states(), {4: "ready"})

    def test_a_send_that_the_window_ignores_does_not_hide_the_next(self):
        self.node.enqueue("t", 1, key="k")
        self.settle("msg_ack(?)")
        self.node.rows("BEGIN")
        self.node.enqueue("t", 2, key="k")
        self.keep(3)
        self.keep(4)
        self.node.rows("COMMIT")
        self.assertEqual(self.states(), {3: "ready"})

    def test_racing_senders_add_one_job(self):
        senders = [self.db(timeout=support.PATIENCE_S) for _ in range(4)]
        for _ in range(5):
            start, ids = threading.Barrier(len(senders)), []

            def send(sender, start=start, ids=ids):
                start.wait()
                ids.append(sender.enqueue("t", 1, key="k", on_duplicate="keep"))

            threads = [threading.Thread(target=send, args=(sender,)) for sender in senders]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            self.assertEqual(ids, self.node.column("SELECT id FROM msg_jobs") * len(senders))
            self.settle("msg_ack(?)")

    def test_bad_input_adds_nothing(self):
        self.assertFails("no key", lambda: self.node.enqueue("t", on_duplicate="keep"))
        self.assertFails("not a new job", lambda: self.node.send("t", key="k", on_duplicate="keep"))
        self.assertEqual(self.node.one("SELECT count(*) FROM msg_messages"), 0)


class Revive(Jobs):
    def kill(self, value, **options):
        self.node.enqueue("t", value, **options)
        self.settle("msg_reject(?, 'bad')")

    def test_only_the_chosen_dead_and_delayed_jobs_change(self):
        self.kill("dead")
        self.kill("stays dead")
        self.node.enqueue("t", "claimed")
        held = self.node.claim("t", lease_ms=support.HOUR_MS)
        self.node.enqueue("t", "delayed", delay_ms="1h")
        self.node.enqueue("t", "head", group="g")
        self.node.enqueue("t", "blocked", group="g", delay_ms="1h")
        others = "SELECT * FROM msg_messages WHERE value NOT IN ('dead', 'delayed') ORDER BY value"
        before = self.node.rows(others)
        self.node.rows("UPDATE msg_jobs SET state = 'ready' WHERE value <> 'stays dead'")
        self.assertEqual(self.node.rows(others), before)
        claimed = {job["value"]: job["attempts"] for job in self.node.claims("t")}
        self.assertEqual(claimed, {"dead": 1, "delayed": 1, "head": 1})
        self.assertEqual(self.node.one("SELECT msg_ack(?, ?)", held["id"], held["token"]), 1)

    def test_a_revived_job_is_blocked_while_its_group_has_a_claimed_head(self):
        self.kill(1, group="g")
        second = self.node.enqueue("t", 2, group="g")
        self.node.claim("t", lease_ms=support.HOUR_MS)
        self.node.rows("UPDATE msg_jobs SET state = 'ready' WHERE state = 'dead'")
        self.assertEqual(self.states(), {1: "blocked", 2: "claimed"})
        self.node.one("SELECT msg_ack(?)", second)
        self.assertEqual(self.node.claim("t")["value"], 1)

    def test_other_columns_change_in_the_same_statement(self):
        self.kill(1)
        self.kill(2)
        later = self.node.one("SELECT max(timestamp) FROM msg_jobs") + support.HOUR_MS
        self.node.rows("UPDATE msg_jobs SET deliver_at = ? WHERE value = 1", later)
        self.node.rows("UPDATE msg_jobs SET state = 'ready', priority = 5 WHERE value = 1")
        self.node.rows("UPDATE msg_jobs SET state = 'ready', deliver_at = ? WHERE value = 2", later)
        self.assertEqual(self.states(), {1: "ready", 2: "delayed"})
        self.assertEqual(self.node.claim("t")["priority"], 5)

    def test_no_other_state_can_be_set(self):
        self.node.enqueue("t", 1)
        for state in ("dead", "done", "READY", None):
            self.assertFails("anything but 'ready'", lambda s=state: self.node.rows("UPDATE msg_jobs SET state = ?", s))
        self.assertEqual(self.states(), {1: "ready"})

    def test_the_holder_of_a_cancelled_job_can_neither_extend_nor_acknowledge(self):
        self.node.enqueue("t", 1)
        job = self.node.claim("t", lease_ms=support.HOUR_MS)
        self.db().rows("DELETE FROM msg_jobs")
        self.assertEqual(self.node.one("SELECT msg_extend(?, 1000, ?)", job["id"], job["token"]), 0)
        self.assertEqual(self.node.one("SELECT msg_ack(?, ?)", job["id"], job["token"]), 0)
        with self.assertRaisesRegex(Exception, "LOCKED"):
            self.node.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", job["id"], job["token"])


if __name__ == "__main__":
    support.main()
