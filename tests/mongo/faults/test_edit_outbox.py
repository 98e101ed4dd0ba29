"""Nothing overtakes an edit that waits in the outbox, and its delivery leaves the runs that it should."""

import json
import sqlite3

from edits import TOO_SLOW, ProxyCase, add_jobs, begin, commit
from harness import HOUR_MS, Background, clock, costly, main, mongod, support, until

CANCEL = "SELECT msg_cancel('{}')"
DELETE = "DELETE FROM msg_jobs WHERE id = '{}'"


class Waiting(ProxyCase):
    def commit_undelivered(self, db, *statements):
        """Commits while the proxy refuses the delivery."""
        begin(db, *statements)
        self.time_out(db.rows, "COMMIT")
        self.assertNotEqual(db.rows("SELECT id FROM msg_pending"), [])

    def leave_in_outbox(self, *statements):
        """Commits in a process that is killed while the proxy refuses or holds its delivery."""
        worker, file = self.worker(), self.plain()
        count = "SELECT count(*) FROM app"
        before = file.execute(count).fetchall()
        begin(worker, *statements)
        worker.start("COMMIT")
        until(lambda: file.execute(count).fetchall() != before)
        worker.kill()
        # A held command can still begin a transaction, which would delay the drop of the database.
        self.addCleanup(support.databases.end_orphaned_transactions, mongod.shared_uri())

    def start_waiting(self, fn, *args):
        """Starts a call, and returns when it waits or has ended."""
        call = Background(fn, *args)
        is_waiting = clock.keeps_waiting(call.thread)
        until(lambda: is_waiting() or not call.thread.is_alive())
        return call


class Scans(Waiting):
    def test_msg_pending_lists_the_edits(self):
        ids = add_jobs(self.other, "t", 2)
        with self.no_delivery():
            self.commit_undelivered(self.me, "UPDATE msg_jobs SET value = 7 WHERE value = 0",
                                    "DELETE FROM msg_jobs WHERE value = 1")
            pending = self.me.rows("SELECT id, topic, operation, state FROM msg_pending")
            self.assertCountEqual(pending, [(ids[0], "t", "update", "waiting"), (ids[1], "t", "delete", "waiting")])
            self.assertEqual(self.values(), [0, 1])
        self.flush(self.me)
        self.assertEqual(self.values(), [7])

    def test_a_scan_never_misses_the_rows_of_its_connection(self):
        add_jobs(self.other, "t", 2)
        with self.no_delivery():
            self.commit_undelivered(self.me, "DELETE FROM msg_jobs WHERE value = 0", "SELECT msg_enqueue('t', 2)")
            self.assertFails("msg: UNAVAILABLE", self.time_out, self.me.rows, "SELECT value FROM msg_jobs")
        self.flush(self.me)
        self.assertEqual(self.me.column("SELECT value FROM msg_jobs ORDER BY value"), [1, 2])

    def test_the_search_for_a_duplicate_does_not_depend_on_the_rows_of_other_keys(self):
        add_jobs(self.other, "t", 2)
        stored = self.other.enqueue("u", key="k")
        with self.no_delivery():
            self.commit_undelivered(self.me, "UPDATE msg_jobs SET priority = 1 WHERE topic = 't'")
            begin(self.me)
            self.assertEqual(self.me.enqueue("u", key="k"), stored)
            self.me.rows("ROLLBACK")
        self.flush(self.me)

    def test_a_query_does_not_wait_for_another_process(self):
        add_jobs(self.other, "t", 1)
        with self.no_delivery():
            self.leave_in_outbox("SELECT msg_enqueue('t', 1)")
            self.assertEqual(self.me.column("SELECT value FROM msg_jobs"), [0])

    def test_the_scan_of_an_edit_fails_if_the_outbox_cannot_be_delivered(self):
        add_jobs(self.other, "t", 1)
        with self.no_delivery():
            self.leave_in_outbox("SELECT msg_enqueue('t', 1)")
            for sql in "DELETE FROM msg_jobs WHERE topic = 't'", "UPDATE msg_jobs SET value = 2 WHERE value = 1":
                self.assertFails("msg: UNAVAILABLE", self.time_out, self.me.rows, sql)
        self.flush(self.me)
        self.assertEqual(self.values(), [0, 1])


class Held(Waiting):
    """Each call begins while a delivery is under way, and succeeds after it."""

    options = {"write_timeout_ms": 60000}

    def edit_after_a_send(self, sql):
        with self.held_delivery():
            self.leave_in_outbox("SELECT msg_enqueue('t', 1)")
            edit = self.start_waiting(self.me.rows, sql)
        edit.result()
        self.flush(self.me)
        return self.values()

    def test_the_scan_of_an_update_waits_for_the_whole_outbox(self):
        self.assertEqual(self.edit_after_a_send("UPDATE msg_jobs SET value = 2 WHERE topic = 't'"), [2])

    def test_so_does_that_of_a_delete(self):
        self.assertEqual(self.edit_after_a_send("DELETE FROM msg_jobs WHERE topic = 't'"), [])

    def acknowledge_alone(self, id):
        self.assertEqual(self.me.one("SELECT msg_ack(?)", id), 0)

    def acknowledge_with_rows(self, id):
        self.assertFails("msg: LOCKED", commit, self.me, f"INSERT INTO msg_acks(id) VALUES ('{id}')")
        self.me.con.rollback()

    def commit_in_background(self, sql):
        db = self.db(None, self.options)
        begin(db, sql)
        self.addCleanup(Background(db.rows, "COMMIT").result)
        until(lambda: self.me.one("SELECT count(*) FROM app"))

    def check_no_overtaking(self, commit_removal, sql, acknowledge):
        id = self.other.enqueue("t")
        self.assertEqual(self.me.claim("t", HOUR_MS)["id"], id)
        with self.held_delivery():
            commit_removal(sql.format(id))
            self.assertEqual(self.other.state(id), "claimed")
            settling = self.start_waiting(acknowledge, id)
        settling.result()
        self.flush(self.me)
        self.assertRows(self.me, 1)
        self.assertEqual(self.other.column("SELECT outcome FROM msg_runs WHERE id = ?", id), ["cancelled"])

    def test_a_lone_acknowledgement_follows_a_cancellation_of_its_process(self):
        self.check_no_overtaking(self.commit_in_background, CANCEL, self.acknowledge_alone)

    def test_it_follows_a_cancellation_of_another_process(self):
        self.check_no_overtaking(self.leave_in_outbox, CANCEL, self.acknowledge_alone)

    def test_it_follows_a_delete_of_another_process(self):
        self.check_no_overtaking(self.leave_in_outbox, DELETE, self.acknowledge_alone)

    def test_an_acknowledgement_with_rows_follows_a_delete_of_its_process(self):
        self.check_no_overtaking(self.commit_in_background, DELETE, self.acknowledge_with_rows)

    def test_with_rows_it_also_follows_a_cancellation_of_another_process(self):
        self.check_no_overtaking(self.leave_in_outbox, CANCEL, self.acknowledge_with_rows)


class History(Waiting):
    def test_sends_that_commit_in_an_outage_leave_the_runs_of_a_hidden_duplicate_and_of_a_replaced_job(self):
        stored = self.other.enqueue("t", "first", key="k")
        self.other.enqueue("u", "first", key="k")
        with self.outage():
            begin(self.me)
            dropped = self.time_out(lambda: self.me.enqueue("t", "second", key="k"))
            self.time_out(lambda: self.me.enqueue("u", "second", key="k", on_duplicate="replace"))
            self.time_out(self.me.rows, "COMMIT")
        self.reconnect(self.me)
        self.flush(self.me)
        status = json.loads(self.me.one("SELECT msg_status(?)", dropped))
        self.assertEqual((status["state"], status["error"]), ("cancelled", f"duplicate of {stored}"))
        self.assertEqual(self.values("t"), ["first"])
        self.assertEqual((self.values("u"), self.runs("u")), (["second"], [("first", "cancelled", "replaced")]))

    def check_unreadable_policies(self, options):
        """Each removal either fails and leaves its job, or leaves a run. It succeeds once the policies can be read."""
        replace = "SELECT msg_enqueue('t', 'new', json_object('key', '{}', 'on_duplicate', 'replace'))"
        self.me.close()  # The process forgets the policies with its last node.
        for sql in DELETE, CANCEL, replace:
            for has_rows in False, True:
                with self.subTest(sql=sql, has_rows=has_rows):
                    id = f"{len(self.runs()) + 1:024x}"
                    self.other.enqueue("t", "old", id=id, key=id)
                    with self.refusing(lambda command: b"policy/" in command.body, TOO_SLOW):
                        db = self.db(None, options)
                        has_succeeded = self.try_to_write(db, sql.format(id), has_rows)
                    self.reconnect(db)
                    self.flush(db)
                    if not has_succeeded:
                        self.assertEqual(self.other.state(id), "ready")
                        db.rows(sql.format(id))
                    db.close()
                    runs = self.other.column("SELECT outcome FROM msg_runs WHERE id = ?", id)
                    self.assertEqual((self.other.state(id), runs), (None, ["cancelled"]))

    def try_to_write(self, db, sql, has_rows):
        try:
            self.time_out(commit if has_rows else type(db).rows, db, sql)
        except sqlite3.Error as error:
            db.con.rollback()
            self.assertIn("msg: UNAVAILABLE", str(error))
            return False
        return True

    @costly
    def test_a_removal_does_not_go_on_without_the_policies(self):
        self.check_unreadable_policies({})

    @costly
    def test_nor_does_it_without_an_outbox(self):
        self.check_unreadable_policies({"outbox": False})


if __name__ == "__main__":
    main()
