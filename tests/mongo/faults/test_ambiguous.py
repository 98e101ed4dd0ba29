"""Writes whose outcome the client does not learn: done, but answered with an error. The server's
own fail points make them. Nothing is lost by them, nothing is owned or handed out twice.
"""
import threading
import time

from harness import OwnServer, clock, java_message, main, until
from intercept import intercepted
import support


class Ambiguous(OwnServer):
    def setUp(self):
        super().setUp()
        self.n = self.db("c-node")
        self.sender = self.db("sender")
        self.n.one("SELECT msg_listen('news')")

    def unknown(self, *commands, times=1):
        """The next ones are carried out, and answered as if no majority had confirmed them."""
        self.fail_point({"times": times}, failCommands=list(commands),
                        writeConcernError={"code": 64, "errmsg": "replication timed out"})

    def test_a_claim(self):
        self.sender.enqueue("work", "x")
        self.unknown("update")
        self.assertRaises(support.sqlite3.Error, self.n.claim, "work")
        self.assertEqual(self.n.claim("work", wait_ms=10000)["value"], "x")
        self.assertIsNone(self.n.claim("work"))

    def stays(self, topic):
        """For two seconds: longer than an undo takes."""
        end = time.monotonic() + 2
        while time.monotonic() < end:
            self.assertEqual(len(self.find({"topic": topic})), 1)
            time.sleep(0.1)

    def test_a_removal_after_processing(self):
        """It is the caller's: whether the removal is answered or not."""
        for how in ({"errorCode": 2}, {"writeConcernError": {"code": 64, "errmsg": "slow"}}):
            self.insert(java_message("news", value="x", delete_after_processing=True))
            self.fail_point({"times": 1}, failCommands=["delete"], **how)
            self.assertEqual(self.n.wait("news", 10000)["value"], "x")
            self.n.rows("SELECT id FROM msg_messages")  # waits for the mark
            self.assertIsNone(self.n.wait("news", 300))

    def test_a_send(self):
        for value in ("x", "y"):
            self.unknown("insert")
            self.assertFails("timed out", self.sender.enqueue, "work", value)
            until(lambda: not self.find({"topic": "work"}))

    def test_a_send_by_key_stays_because_its_repetition_adds_nothing(self):
        for topic, how in {"key": {}, "key and id": {"id": "%024x" % 1}}.items():
            with self.subTest(topic):
                self.unknown("commitTransaction", times=1000)
                self.assertFails("UNAVAILABLE", lambda: self.n.enqueue(topic, "x", key="k", **how))
                self.fail_point("off")
                id = self.sender.enqueue(topic, "y", key="k", **how)
                self.stays(topic)
                job = self.n.claim(topic)
                self.assertEqual((job["id"], job["value"]), (id, "x"))

    def test_a_send_that_waits_or_is_in_a_group(self):
        for how in ({"wait_for": "empty"}, {"group": "g"}):
            self.unknown("commitTransaction", times=1000)
            self.assertRaises(support.sqlite3.Error, self.n.enqueue, "work", "x", **how)
            self.fail_point("off")
            until(lambda: not self.find({"topic": "work"}))
            self.sender.enqueue("work", "y", **how)
            self.stays("work")
            self.assertEqual(self.n.claim("work")["value"], "y")
            self.admin.delete(self.database, "msg", {"topic": "work"})

    def test_a_send_that_arrives_after_its_call(self):
        """The network delays it, because the server's time limit starts only when it arrives."""
        failed = threading.Event()
        with intercepted(self, "insert", "msg", failed.wait):
            late = self.db("late")
        self.assertFails("msg: UNAVAILABLE", late.enqueue, "late", "x")
        failed.set()
        inserted = {"op": "i", "ns": self.database + ".msg", "o.topic": "late"}
        until(lambda: self.admin.find("local", "oplog.rs", inserted))
        until(lambda: not self.find({"topic": "late"}))

    def test_an_id_sent_again(self):
        """The first send stays, and its repetition succeeds at once or later."""
        id = "%024x" % 1
        send = """INSERT INTO msg_messages(id, topic, value, exclusive)
                  VALUES ('%s', 'work', 'x', 1)""" % id
        for after in (lambda: None, lambda: self.stays("work")):
            self.unknown("insert")
            self.assertRaises(support.sqlite3.Error, self.sender.rows, send)
            after()
            self.sender.rows(send)
            self.stays("work")
            self.assertEqual(self.n.claim("work")["id"], id)
            self.admin.delete(self.database, "msg", {"topic": "work"})

    def test_an_id_that_was_there(self):
        """A send that fails takes nothing with it that another sent under that id."""
        id = self.sender.enqueue("work", "first")
        self.unknown("insert")
        self.assertRaises(support.sqlite3.Error, self.n.rows,
                          """INSERT INTO msg_messages(id, topic, value, exclusive)
                             VALUES (?, 'work', 'second', 1)""", id)
        self.stays("work")

    def acks_in_a_transaction(self, n, claimed):
        n.rows("BEGIN")
        try:
            n.rows("INSERT INTO app VALUES (1)")
            done = n.one("SELECT msg_ack(?, ?)", claimed["id"], claimed["token"])
            n.rows("COMMIT")
            return done
        finally:
            if n.con.in_transaction:
                n.rows("ROLLBACK")

    def test_an_ack_in_a_transaction(self):
        """It is undone with its row whenever it arrives, or never does; what is done after that stays."""
        self.n = self.db("direct", {"outbox": False})
        self.n.rows("CREATE TABLE app(x)")
        for hangs in (False, True):
            id = self.sender.enqueue("work", "x")
            claimed = self.n.claim("work", 60000)
            if hangs:
                commit = self.hold("commitTransaction")
            else:
                self.unknown("commitTransaction", times=1000)
            self.assertRaises(support.sqlite3.Error, self.acks_in_a_transaction, self.n, claimed)
            if hangs:
                commit.release()
            self.fail_point("off")
            until(lambda: self.open_transactions() == 0)
            # An ack that took effect is given back. An aborted one leaves the claim to its lease.
            until(lambda id=id: self.sender.state(id) in ("ready", "claimed"))
            clock.advance(60000)
            again = self.sender.claim("work", wait_ms=10000)
            self.assertEqual(again["id"], id)
            self.assertEqual(self.acks_in_a_transaction(self.sender, again), 1)
            end = time.monotonic() + 2
            while time.monotonic() < end:
                self.assertIsNone(self.sender.claim("work", wait_ms=100))

    def open_transactions(self):
        return self.admin.run("admin", {"serverStatus": 1})["transactions"]["currentOpen"]

    def test_a_transaction_that_stayed_open(self):
        """Its messages are nobody's for as long as the server keeps it, a minute."""
        id = self.sender.enqueue("work", "x")
        claimed = self.n.claim("work", 600000)
        self.fail_point("alwaysOn", failCommands=["commitTransaction", "abortTransaction"],
                        closeConnection=True)
        self.assertRaises(support.sqlite3.Error, self.acks_in_a_transaction, self.n, claimed)
        until(lambda: self.open_transactions() == 0)
        self.fail_point("off")
        self.assertEqual(self.n.one("SELECT msg_ack(?, ?)", id, claimed["token"]), 1)


if __name__ == "__main__":
    main()
