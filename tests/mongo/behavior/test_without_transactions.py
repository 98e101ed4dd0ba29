"""A server that is announced as PoppyDB, so that no transactions are used. Waits poll, as without change streams."""
import contextlib
import json
import sqlite3

from endings import check_endings, keep_history
from harness import Background, JavaNode, WithoutTransactions, date, main, support, until


class PoppyDb(WithoutTransactions):
    def db(self, name=None, options=None):
        return super().db(name, {"use_change_stream": False, **(options or {})})

    def test_send_and_await(self):
        a, b = self.db("a"), self.db("b")
        b.one("SELECT msg_listen('t')")
        waiting = Background(b.wait, "t", 15000)
        a.send("t", "x")
        self.assertEqual(waiting.result()["value"], "x")

    def test_a_claim_that_waits(self):
        a, b = self.db("a"), self.worker("b")
        b.start("SELECT value FROM msg_claim('t', 1, 30000, 15000)")
        a.enqueue("t", "work")
        self.assertEqual(b.result(), [["work"]])

    def test_an_ack_is_undone_if_the_send_behind_it_fails(self):
        n = self.db("a")
        job = n.enqueue("t")
        n.rows("BEGIN")
        n.rows("SELECT msg_ack(?), msg_enqueue('next', 1)", n.claim("t")["id"])
        self.fail_point("alwaysOn", failCommands=["insert"], errorCode=2)
        self.assertRaises(sqlite3.Error, n.rows, "COMMIT")
        until(lambda: n.state(job) == "ready")

    def test_a_repetition_with_the_same_id_completes_a_send_that_stored_only_its_key(self):
        n, options = self.db("a"), {"key": "k", "id": "%024x" % 1}
        self.fail_point("alwaysOn", failCommands=["insert"], namespace=self.database + ".msg", errorCode=2)
        self.assertRaises(sqlite3.Error, n.enqueue, "t", **options)
        self.fail_point("off")
        self.assertEqual((len(self.find({"_id.k": "k"}, "msg_keys")), self.find({"topic": "t"})), (1, []))
        self.assertEqual(n.state(n.enqueue("t", **options)), "ready")
        self.assertEqual((n.enqueue("t", **options), len(self.find({"topic": "t"}))), (options["id"], 1))

    def test_signals_are_refused_but_a_sleep_has_its_name(self):
        n = self.db("a")
        id = n.enqueue("t")
        n.claim("t")
        for sql in (
            "SELECT msg_signal(?, 'go')",
            "SELECT msg_snooze(?, '1h', NULL, NULL, 'go')",
            "SELECT * FROM msg_signals WHERE id = ? AND name = 'go'",
        ):
            self.assertFails("UNSUPPORTED: signals need a server with transactions", n.rows, sql, id)
        self.assertEqual(n.rows("SELECT * FROM msg_signals WHERE id = ?", id), [])
        n.rows("SELECT msg_snooze(?, '1h', NULL, NULL, NULL, 'rest')", id)
        self.assertEqual(n.one("SELECT msg_status(?) ->> '$.wait.sleep'", id), "rest")

    def test_a_step_cannot_be_deleted(self):
        n = self.db("a")
        n.enqueue("t")
        [job] = n.rows("SELECT id, token FROM msg_claim('t')")
        n.rows("INSERT INTO msg_steps(id, token, name) VALUES (?, ?, 'a')", *job)
        n.rows("SELECT msg_reject(?1, 'no', ?2)", *job)
        self.assertFails("UNSUPPORTED: deleting a step needs", n.rows, "DELETE FROM msg_steps")
        self.assertEqual(n.column("SELECT name FROM msg_steps"), ["a"])

    def test_claim_ack_reject_redrive(self):
        n = self.db("a")
        n.enqueue("t", "work")
        self.assertEqual(n.one("SELECT msg_reject(?, 'no')", n.claim("t")["id"]), 1)
        self.assertEqual(n.one("SELECT msg_redrive('t')"), 1)
        self.assertEqual(n.one("SELECT msg_ack(?)", n.claim("t")["id"]), 1)
        self.assertIsNone(n.claim("t"))

    def test_history(self):
        n = self.db("a")
        keep_history(n)
        check_endings(self, n, "t", may_replace=False)

    def test_options_that_need_transactions_fail_at_the_call(self):
        n = self.db("a", {"dispatch": "concurrent"})
        keyed = [{"key": "k", "on_duplicate": rule} for rule in ("keep", "replace")]
        for options in {"part_of": "s"}, {"wait_for": "s"}, *keyed:
            for begin in "SELECT 1", "BEGIN":
                n.rows(begin)
                self.assertFails("msg: UNSUPPORTED", lambda o=options: n.enqueue("t", **o))
                n.con.commit()
        self.assertEqual((self.find(), n.rows("SELECT * FROM msg_sets")), ([], []))

    def test_subscriptions_are_refused(self):
        n = self.db("a")
        sql = "INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES ('billing', '*')"
        self.assertFails("UNSUPPORTED: subscription 'billing': it needs transactions", n.rows, sql)
        self.assertEqual(n.rows("SELECT * FROM msg_subscriptions"), [])

    def test_a_grouped_event_is_refused(self):
        n = self.db("a")
        self.assertFails("UNSUPPORTED: send: the group of an event needs transactions", lambda: n.send("t", group="g"))
        self.assertEqual(self.find(), [])

    def test_a_request(self):
        node = JavaNode(self.database, "Java_1", topics=["ask"], answer=lambda m: "a").start()
        self.addCleanup(node.stop)
        self.assertEqual(self.db("a").one("SELECT msg_request('ask', 'q', 15000)"), "a")

    def test_sends_at_commit(self):
        n = self.db("a")
        n.rows("CREATE TABLE t(x)")
        n.rows("BEGIN")
        n.rows("INSERT INTO t VALUES (1)")
        n.enqueue("t", "work")
        self.assertEqual(self.find(), [])
        n.rows("COMMIT")
        self.assertEqual((n.one("SELECT msg_flush()"), len(self.find())), (0, 1))
        n.rows("BEGIN")
        n.enqueue("t", "never")
        n.rows("ROLLBACK")
        self.assertEqual(len(self.find()), 1)

    @support.fresh_database
    def test_a_delayed_message_survives_a_move_that_fails_half_way(self):
        n = self.db("a", {"layout": "multi", "indexes": "lean"})

        def failures():
            with contextlib.suppress(sqlite3.Error):
                n.claim("other")  # Every claim first moves the messages that are due.
            name = "failpoint.failCommand"
            return self.admin.run("admin", {"getParameter": 1, name: 1})[name]["timesEntered"]

        for command in ("insert", "delete"):
            id = n.enqueue("t", command, delay_ms=3600000, recipient="a")
            before = failures()
            self.fail_point("alwaysOn", failCommands=[command], errorCode=13)
            self.admin.update(self.database, "msg_delayed", {}, {"$set": {"sq.until": date(1)}})
            until(lambda before=before: failures() > before)
            self.assertEqual(len(self.find(collection="msg_delayed")), 1)
            self.fail_point("off")
            until(lambda: not n.claim("other") and not self.find(collection="msg_delayed"))
            self.assertEqual([m["id"] for m in n.claims("t", lease_ms=600000)], [id])

    def test_that_it_polls_is_said(self):
        n = self.db("a")
        Background(n.wait, "t", 500).result()
        self.assertIn("poll", json.dumps(n.rows("SELECT * FROM msg_cursors")))
        self.assertIn("no transactions", n.one("SELECT advice FROM msg_doctor WHERE item = 'topology'"))


if __name__ == "__main__":
    main()
