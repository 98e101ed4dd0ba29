"""The queue works within the limits of a hosted server, and outlasts its overload."""

import itertools
import json

import wire
from atlas import Atlas
from harness import HOUR_MS, Case, clock, costly, main, until

SHED = {"code": 463, "errmsg": "too many operations", "errorLabels": ["SystemOverloadedError", "RetryableError"]}
ENDED = {"code": 9999, "errmsg": "interrupted", "errorLabels": ["SystemOverloadedError"]}
REFUSED = {"code": 8000, "errmsg": "this is not allowed in this atlas tier"}
SEND_ALL = "INSERT INTO msg_jobs(topic, value) SELECT 'mail', value FROM json_each(?)"


def doctor(db, item):
    return db.one("SELECT (SELECT value FROM msg_doctor WHERE item = ?)", item)


def fill_groups(db, count):
    sql = """INSERT INTO msg_jobs(topic, value, "group") SELECT 'orders', ?, 'g' || value FROM json_each(?)"""
    for turn in "first", "second":
        db.rows(sql, turn, json.dumps([*range(count)]))


def ack_all(db, topic):
    claims = db.claims(topic, lease_ms=HOUR_MS)
    db.one("SELECT msg_ack(?)", json.dumps([{"id": job["id"], "token": job["token"]} for job in claims]))
    return [job["value"] for job in claims]


class Stages(Case):
    @costly
    def test_many_groups_go_on_after_one_acknowledgement(self):
        link, db = self.link(Atlas), self.db()
        for count in 29, 30, 31, 60, 101, 250:
            fill_groups(db, count)
            self.assertEqual(ack_all(db, "orders"), ["first"] * count)
            self.assertEqual(ack_all(db, "orders"), ["second"] * count)
        self.assertNotIn("stages", dict(link.refused))

    @costly
    def test_many_collections_are_read_together(self):
        link, db = self.link(Atlas), self.db(None, {"layout": "multi", "indexes": "lean"})
        for i in range(61):
            db.enqueue(f"t{i}", i)
        self.assertEqual(db.column("SELECT value FROM msg_jobs ORDER BY priority, deliver_at, seq"), [*range(61)])
        self.assertEqual(db.one("SELECT sum(ready) FROM msg_topics"), 61)
        self.assertEqual(len(db.claims("*")), 61)
        self.assertNotIn("stages", dict(link.refused))

    @costly
    def test_a_failed_repair_is_reported_and_fails_no_claim(self):
        link, db = self.link(), self.db()
        fill_groups(db, 2)
        refusal = link.refuse(lambda command: command.name == "aggregate" and b"sq.turn" in command.body, REFUSED)
        self.assertEqual(ack_all(db, "orders"), ["first"] * 2)
        for i in range(3):
            clock.advance(5000)
            db.enqueue("mail", i)
            self.assertEqual(ack_all(db, "mail"), [i])
            self.assertEqual(db.claims("orders"), [])
        self.assertIn(REFUSED["errmsg"], doctor(db, "last failed repair of groups"))
        refusal.end()
        self.assertEqual(until(lambda: ack_all(db, "orders")), ["second"] * 2)


class Orphans(Case):
    def batch_commands(self, link):
        db = self.db()
        for _ in range(2):
            db.rows(SEND_ALL, str([*range(20)]))
        first = len(link.commands)
        for _ in range(2):
            self.assertEqual(len(db.claims("mail", 20)), 20)
        commands = list(link.commands)
        # A slow send looks for orphans, so the one question may come before the claims.
        self.assertEqual(sum(command.name == "killSessions" for command in commands), 1)
        return db, commands[first:]

    def test_a_batch_takes_a_transaction_that_others_can_end(self):
        db, commands = self.batch_commands(self.link())
        self.assertEqual(sum(command.name == "commitTransaction" for command in commands), 2)
        self.assertIsNone(doctor(db, "orphaned transactions"))

    def check_batch_without_transaction(self, refuses):
        link = self.link()
        link.refuse(refuses, REFUSED)
        db, commands = self.batch_commands(link)
        self.assertFalse(any(command.in_transaction for command in commands))
        self.assertIn("transactionLifetimeLimitSeconds", doctor(db, "orphaned transactions"))

    def test_a_batch_takes_none_without_kill_sessions(self):
        self.check_batch_without_transaction("killSessions")

    def test_a_batch_takes_none_without_current_op(self):
        self.check_batch_without_transaction(lambda command: b"$currentOp" in command.body)

    def test_the_question_ends_no_session(self):
        self.batch_commands(link := self.link())
        question = next(command for command in link.commands if command.name == "killSessions")
        self.assertEqual(len(wire.decode(question.body)["killSessions"]), 1)


class Overload(Case):
    def test_each_kind_of_command_is_repeated(self):
        link, db = self.link(), self.db(None, {"write_timeout_ms": 60000})
        db.enqueue("warm")
        for name, error in itertools.product(("insert", "find", "update", "commitTransaction"), (SHED, ENDED)):
            with self.subTest(name, code=error["code"]):
                refusal = link.refuse(name, error, limit=2)
                db.enqueue("mail", 0)
                db.rows(SEND_ALL, str([*range(1, 12)]))
                self.assertEqual(sorted(ack_all(db, "mail")), [*range(12)])
                self.assertEqual(len(refusal.commands), 2)

    def test_retries_back_off(self):
        link, db = self.link(), self.db(None, {"write_timeout_ms": 3000})
        db.enqueue("warm")
        refusal = link.refuse("insert", SHED)
        self.assertFails("UNAVAILABLE", db.enqueue, "mail")
        self.assertLessEqual(len(refusal.commands), 15)

    def test_a_refused_listing_is_temporary(self):
        link = self.link()
        for name, layout, topic in ("listIndexes", "standard", "mail"), ("listCollections", "multi", "*"):
            db = self.db(None, {"layout": layout, "queue": layout})
            refusal = link.refuse(name, SHED)
            self.assertFails("UNAVAILABLE", db.claim, topic)
            refusal.end()
            self.assertIsNone(db.claim(topic))


class Denials(Case):
    def test_only_a_refusal_of_the_user_is_auth(self):
        link, db = self.link(), self.db()
        for code, text, kind in (
            (8000, "user is not allowed to do action [insert] on [app.msg]", "AUTH"),
            (8000, "(Unauthorized) not authorized on admin to execute command", "AUTH"),
            (8000, "bad auth : authentication failed", "AUTH"),
            (8000, "you are over your space quota, using 516 MB of 512 MB", "BACKEND"),
            (8000, "$where not allowed in this atlas tier", "BACKEND"),
            (8000, "Error validating 'user is not allowed to do action'", "BACKEND"),
            (2, "the value 'Authentication failed' is bad", "BACKEND"),
        ):
            with self.subTest(text):
                refusal = link.refuse("insert", {"code": code, "errmsg": text})
                self.assertFails(f"msg: {kind}:", db.enqueue, "mail")
                refusal.end()

    def test_a_user_without_the_records_sends_but_cannot_claim(self):
        denial = {"code": 8000, "errmsg": "user is not allowed to do action [find] on [app.sq.records.msg]"}
        denied = ["sq.records.msg", "sq.runs.msg", "sq.steps.msg"]
        self.link().refuse(lambda command: command.collection in denied, denial)
        db = self.db()
        db.send("news")
        db.enqueue("mail", 1)
        self.assertFails("AUTH: claim: the policies' limits", ack_all, db, "mail")
        self.assertFails("AUTH", db.rows, "SELECT * FROM msg_policies")
        denied.remove("sq.records.msg")
        self.assertEqual(ack_all(db, "mail"), [1])


if __name__ == "__main__":
    main()
