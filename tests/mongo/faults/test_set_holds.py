"""The outbox holds a set while it has more members: split, refused, offline and lost batches."""

import os
import re
import threading
from unittest import mock

from harness import HOUR_MS, Case, home, main, support
from intercept import intercepted

# These sends fill a batch, so that whatever follows them is delivered separately.
FULL_BATCH = (
    "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 1000)"
    " INSERT INTO msg_jobs(topic) SELECT 'filler' FROM n"
)
WAITER = "INSERT INTO msg_jobs(topic, wait_for) VALUES ('w', 's')"
MEMBER = "INSERT INTO msg_jobs(topic, value, part_of) VALUES ('m', 'early', 's')"
LATE_MEMBER = MEMBER.replace("early", "late")
OFFLINE = {"offline": True}


def begin(db, *statements):
    for sql in ("BEGIN IMMEDIATE", "INSERT INTO app VALUES (1)", *statements):
        db.rows(sql)


def commit(db, *statements):
    begin(db, *statements, "COMMIT")


class Holds(Case):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")
        self.other = self.db(path=self.path + ".other")  # This node does not share the file.

    def holds(self):
        return self.other.one("SELECT holds FROM msg_sets WHERE name = 's'") or 0

    def claim_member(self, db):
        """Returns the statement that acknowledges the only member of a set with a waiting job."""
        self.other.rows(MEMBER)
        self.other.rows(WAITER)
        return "SELECT msg_ack('{}')".format(db.one("SELECT id FROM msg_claim('m', 1, 600000)"))

    def assert_blocked(self):
        self.other.rows(WAITER)  # This makes the node decide about the set at once.
        states = self.other.column("SELECT DISTINCT state FROM msg_jobs WHERE topic = 'w'")
        self.assertEqual(states, ["blocked"])

    def assert_held(self):
        self.assert_blocked()
        self.assertEqual(self.other.column("SELECT value FROM msg_jobs WHERE topic = 'm'"), [])
        self.assertEqual(self.holds(), 1)

    def assert_released(self):
        self.assertIsNotNone(self.other.claim("w", HOUR_MS, 15000))
        self.assertEqual(self.holds(), 0)

    def assert_failed(self):
        states = "SELECT DISTINCT state FROM msg_jobs WHERE topic = 'w'"
        support.until(lambda: self.holds() == 0)
        self.assertEqual(self.other.column(states), ["dead"])

    def assert_late_member_counts(self):
        member = self.other.claim("m", HOUR_MS, 15000)
        self.assertEqual((member["value"], self.holds()), ("late", 0))
        self.assert_blocked()
        self.other.rows("SELECT msg_ack(?)", member["id"])
        self.assert_released()


class Interruptions(Holds):
    """The nodes on the file use a proxy that cuts every connection that carries the late member."""

    def setUp(self):
        super().setUp()
        self.cut, self.repaired = threading.Event(), False

        def cut():
            if not self.repaired:
                self.cut.set()
                raise OSError("the test cuts this connection")

        with intercepted(self, "value", "late", cut):
            uri = os.environ["MSG_TEST_MONGODB_URI"]
        self.enterContext(mock.patch.dict(os.environ, MSG_TEST_MONGODB_URI=uri))

    def kill_in_commit(self, worker, *statements):
        begin(worker, *statements)
        worker.start("COMMIT")
        self.assertTrue(self.cut.wait(support.PATIENCE_S))
        worker.kill()

    def test_a_kill_after_the_batch_with_the_waiting_job(self):
        self.kill_in_commit(self.worker(), WAITER, FULL_BATCH, LATE_MEMBER)
        self.assertEqual(self.other.one("SELECT waiting FROM msg_sets"), 1)
        self.assert_held()
        self.repaired = True
        self.db()
        self.assert_late_member_counts()

    def test_a_kill_after_the_acknowledgement_of_the_last_member(self):
        worker = self.worker()
        self.kill_in_commit(worker, FULL_BATCH, LATE_MEMBER, self.claim_member(worker))
        self.assert_held()
        self.repaired = True
        self.db()
        self.assert_late_member_counts()

    def test_a_kill_after_the_removal_of_the_last_member(self):
        self.other.rows(MEMBER)
        self.other.rows(WAITER)
        self.kill_in_commit(self.worker(), "DELETE FROM msg_jobs WHERE topic = 'm'", LATE_MEMBER)
        self.other.rows("UPDATE msg_jobs SET state = 'ready' WHERE topic = 'w'")
        self.assert_held()
        self.repaired = True
        self.db()
        self.assert_late_member_counts()

    def test_a_kill_before_the_failure_of_a_set_whose_member_was_never_stored(self):
        removal = "DELETE FROM msg_jobs WHERE topic = 'm'"
        late = "INSERT INTO msg_jobs(topic, value) VALUES ('other', 'late')"
        self.kill_in_commit(self.worker(), MEMBER, WAITER, removal, FULL_BATCH, late)
        self.assert_held()
        self.repaired = True
        self.db()
        self.assert_failed()

    def test_an_offline_discard_ends_the_hold_after_its_process_has_gone(self):
        self.kill_in_commit(self.worker(), WAITER, FULL_BATCH, LATE_MEMBER)
        operator = self.worker(None, OFFLINE)
        operator.rows("DELETE FROM msg_pending")
        self.assertEqual(operator.rows("SELECT * FROM msg_pending"), [])
        operator.kill()
        self.db()
        self.assert_failed()

    def test_a_removal_does_not_overtake_a_waiting_job(self):
        member = self.other.enqueue("m", part_of="s")
        db = self.db(None, OFFLINE)
        online = self.db(None, {"write_timeout_ms": 1000})
        db.enqueue("w", "late", wait_for="s")
        self.assertFails("msg: UNAVAILABLE", online.rows, "SELECT msg_cancel(?)", member)
        self.repaired = True
        self.assertEqual(db.one("SELECT msg_cancel(?)", member), 1)
        self.assert_failed()

    def test_nothing_of_a_set_overtakes_the_outbox(self):
        db = self.db(None, OFFLINE)
        ack = self.claim_member(db)
        self.other.enqueue("plain")
        plain = db.claim("plain", HOUR_MS, 15000)
        online = self.db(None, {"dispatch": "concurrent", "write_timeout_ms": 1000})
        db.rows(LATE_MEMBER)  # The cuts begin here, and could fail a node that is opening.
        self.assertFails("msg: UNAVAILABLE", db.rows, ack)
        for option in "part_of", "wait_for":
            self.assertFails("msg: UNAVAILABLE", lambda o=option: online.enqueue("t", **{o: "s"}))
        self.repaired = True
        self.assertEqual(db.one(ack), 1)
        self.assertEqual(db.one("SELECT msg_ack(?)", plain["id"]), 1)
        self.assert_late_member_counts()


@support.fresh_database
class Refusals(Holds):
    def setUp(self):
        super().setUp()
        self.node = self.db()
        self.node.enqueue("m")
        self.node.rows("SELECT msg_purge('m')")
        self.validate({"value": {"$ne": "late"}})

    def validate(self, validator):
        self.admin.run(self.database, {"collMod": home("m"), "validator": validator})

    def test_a_refused_member_holds_its_set_until_it_is_stored(self):
        commit(self.node, LATE_MEMBER, self.claim_member(self.node))
        self.assert_held()
        self.assertEqual(self.node.one("SELECT msg_flush()"), 1)
        self.assert_held()
        self.validate({})
        self.assertEqual(self.node.one("SELECT msg_flush()"), 0)
        self.assert_late_member_counts()

    def test_a_refused_transaction_holds_its_set_against_later_ones(self):
        commit(self.node, LATE_MEMBER)
        commit(self.node, WAITER)
        self.assert_held()

    def test_a_commit_between_two_rejections_does_not_put_off_the_hold(self):
        attempts, arrived, committed = [], threading.Event(), threading.Event()

        def pause_second_attempt():
            attempts.append(True)
            if len(attempts) == 2:
                arrived.set()
                committed.wait(support.PATIENCE_S)

        self.node.close()
        with intercepted(self, "value", "late", pause_second_attempt):
            node, self.other = self.db(), self.db(path=self.path + ".third")
        commit(node, LATE_MEMBER)
        self.assertTrue(arrived.wait(support.PATIENCE_S))
        commit(node, "SELECT msg_enqueue('later', 1)")
        committed.set()
        self.assert_held()
        self.assertEqual(len(attempts), 3)  # After five failures, calls no longer wait for the relay.

    def test_a_refused_first_batch_holds_its_set(self):
        commit(self.node, LATE_MEMBER, FULL_BATCH, WAITER)
        self.assert_held()
        self.assertEqual(self.other.one("SELECT waiting FROM msg_sets"), 2)

    def test_the_doctor_shows_the_way_out_of_a_hold_whose_file_is_lost(self):
        commit(self.node, WAITER, FULL_BATCH, LATE_MEMBER)
        self.node.close()
        held = "SELECT value, advice FROM msg_doctor WHERE item = 'held set'"
        [(name, advice)] = self.other.rows(held)
        self.assertEqual(name, "s")
        document, collection = re.findall("'(.*?)'", advice)
        self.admin.delete(self.database, collection, {"_id": document})
        self.assert_released()

    def test_a_member_is_not_discarded_without_the_job_that_waits_behind_it(self):
        commit(self.node, LATE_MEMBER, WAITER)
        self.assertFails("delete that job too", self.node.rows, "DELETE FROM msg_pending WHERE topic = 'm'")
        self.node.rows("DELETE FROM msg_pending")
        self.assertEqual(self.other.rows("SELECT * FROM msg_sets"), [])

    def test_the_hold_ends_with_the_last_discarded_member(self):
        commit(self.node, MEMBER, LATE_MEMBER, "SELECT msg_enqueue('m', 'no member')")
        self.node.rows("DELETE FROM msg_pending WHERE value = 'early'")
        self.node.rows("BEGIN")
        self.node.rows("DELETE FROM msg_pending")
        self.node.rows("ROLLBACK")
        self.assert_held()
        self.node.rows("DELETE FROM msg_pending WHERE value = 'late'")
        self.assertEqual(self.node.column("SELECT value FROM msg_pending"), ["no member"])
        self.assert_failed()


if __name__ == "__main__":
    main()
