"""A message that MongoDB cannot take is refused at its send, and a document that cannot be
delivered is set aside. Neither affects another message."""

import json
import os
import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor

from harness import Case, date, java_message, main, now_ms, oid, support, until

MIB = 1024 * 1024
SEND = "SELECT msg_send(?, ?, ?)"
COPY = "INSERT INTO msg_messages(topic, exclusive, timestamp, sender, {}) VALUES ('t', 1, 1, 's', {})"
NOT_UTF8 = "CAST(x'61ff' AS TEXT)"
REFUSED = [
    ("an empty key", SEND, "t", 1, '{"map":{"":1}}'),
    ("an empty key", SEND, "t", 1, '{"additional":[{"a":{"":1}}]}'),
    ("a key with a NUL", SEND, "t", 1, r'{"map":{"a":{"\u0000":1}}}'),
    ("unpaired surrogate", SEND, "t", 1, r'{"additional":["\ud800"]}'),
    ("a number that fits neither", SEND, "t", 1, '{"map":{"n":18446744073709551615}}'),
    ("levels of nesting", SEND, "t", 1, '{"additional":' + "[" * 99 + "]" * 99 + "}"),
    ("TOOBIG", "SELECT msg_send('t', zeroblob(?))", 13 * MIB),
    ("'$'", SEND, "price$", 1, "{}"),
    ("'$'", SEND, "price$", 1, '{"delay_ms":200}'),
    ("'$'", SEND, "t", 1, '{"delay_ms":200,"recipients":["b","c$"]}'),
    ("too long", SEND, "x" * 255, 1, '{"delay_ms":200}'),
    ("participants", SEND, "participants", 1, '{"delay_ms":200}'),
    ("would share the collection", SEND, "t-", 1, "{}"),
    ("not valid UTF-8", COPY.format("reason", NOT_UTF8)),
    ("not valid UTF-8", COPY.format("sender_host", NOT_UTF8)),
    ("not valid UTF-8", f"SELECT msg_reject('{'1' * 24}', {NOT_UTF8})"),
]

# Extended JSON of values that read as they are written here, and of those that read differently.
TAGGED = [
    oid("1" * 24),
    {"$timestamp": {"t": 7, "i": 1}},
    {"$regularExpression": {"pattern": '^"a', "options": "i"}},
    {"$code": "f()"},
    {"$code": "f(a)", "$scope": {"a": 1}},
    {"$symbol": "s"},
    {"$dbPointer": {"$ref": "c", "$id": oid("2" * 24)}},
    {"$minKey": 1},
    {"$maxKey": 1},
    {"$numberDouble": "NaN"},
    {"$numberDecimal": "NaN"},
    {"$numberDecimal": "-Infinity"},
]
CONVERTED = [
    (date(5), {"$date": 5}),
    ({"$numberDouble": "-Infinity"}, float("-inf")),
    ({"$numberDecimal": "1.5E+3"}, 1500),
    ({"$binary": {"base64": "AAE=", "subType": "80"}}, {"$binary": "AAE=", "$type": "80"}),
    ({"$undefined": True}, {"$undefined": True}),
]


def job(**fields):
    return java_message("t", exclusive=True, ttl_ms=0) | fields


class Sends(Case):
    def test_refusal_comes_at_the_call_and_spares_the_transaction(self):
        db = self.db("a", {"layout": "multi"})
        db.enqueue("t", "before")
        for inside in (False, True):
            if inside:
                db.rows("BEGIN")
                db.enqueue("t", "inside")
            for number, (error, *statement) in enumerate(REFUSED):
                with self.subTest(number=number, inside=inside):
                    with self.assertRaises(sqlite3.Error) as caught:
                        db.rows(*statement)
                    self.assertIn(error, str(caught.exception))
        db.rows("COMMIT")
        self.assertCountEqual(db.column("SELECT value FROM msg_messages"), ["before", "inside"])

    def test_a_bad_send_does_not_fail_the_sends_of_other_threads(self):
        def send(db):
            for i in range(20):
                self.assertFails("an empty key", db.one, SEND, "t", i, '{"map":{"":1}}')
                db.enqueue("t", i)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(send, [self.db(name) for name in "abcd"]))
        self.assertEqual(len(self.find({"topic": "t"})), 80)


class Documents(Case):
    def drain(self, db, wanted, count):
        """Claim and acknowledge until every wanted value has come."""
        got = []

        def step():
            rows = db.claims("t", count)
            db.one("SELECT msg_ack(?)", json.dumps([row["id"] for row in rows]))
            got.extend(row["value"] for row in rows if row["value"] in wanted)
            return len(got) >= len(wanted)

        until(step, 120)
        self.assertCountEqual(got, wanted)

    def test_every_bson_type_reads_as_json(self):
        db = self.db("a")
        written, shown = zip(*CONVERTED, strict=True)
        self.insert(job(additional=[*TAGGED, *written]))
        self.assertEqual(db.claim("t")["additional"], [*TAGGED, *shown])
        self.insert(*(job(value=value, priority=i) for i, value in enumerate(TAGGED)))
        self.assertEqual([json.loads(row["value"]) for row in db.claims("t")], TAGGED)
        for kind, text, value in [("json", "{", "{"), ("integer", "x", "x"), ("real", "1,5", 1.5)]:
            self.insert(job(value=text, sq={"type": kind}, lock=True))
            self.assertEqual(db.claim("t")["value"], value)

    def test_an_unclaimable_document_becomes_a_dead_letter(self):
        db = self.db("a")
        for fields in ({"sq": "x"}, {"sq": {"attempts": "x"}}, {"delete_at": "x"}, {"delete_at": 5}):
            with self.subTest(fields):
                bad = job(priority=1, **fields)
                self.insert(bad, job(value="good"))
                self.assertEqual(db.claim("t")["value"], "good")
                key = bad["_id"]["$oid"]
                self.assertEqual(db.state(key), "dead")
                self.assertIn(key, db.one("SELECT msg_doctor()"))
        for reason in db.column("SELECT reason FROM msg_messages WHERE state = 'dead'"):
            self.assertRegex(reason, "^undeliverable: .")
        self.assertEqual(db.one("SELECT msg_redrive('t')"), 4)
        self.assertEqual(len(db.claims("t")), 4)

    def test_a_bad_time_does_not_stop_a_redrive(self):
        db = self.db("a")
        self.insert(job(ttl="x", timing_out=True), job(timestamp="x"), job(timestamp=1e300), job())
        db.one("SELECT msg_reject(?, 'no')", json.dumps([row["id"] for row in db.claims("t")]))
        self.assertEqual(db.one("SELECT msg_redrive('t')"), 4)
        self.assertEqual(len(db.claims("t")), 4)

    def test_the_next_node_of_the_process_logs_an_undeliverable_document(self):
        bad = job(delete_at="x")
        self.insert(bad)
        script = f".log stderr\n.load '{os.environ['MSG_SO']}'\n"
        for node in "ab":
            script += f"""SELECT msg_open('{support.target_of(self.path)}', '{{"sender_id": "{node}"}}');"""
            script += "SELECT msg_claim('t');\n"
        shell = subprocess.run([support.SQLITE3], input=script, capture_output=True, text=True, check=True)
        self.assertEqual(shell.stderr.count(bad["_id"]["$oid"]), 1, shell.stderr)

    def test_a_document_too_large_to_update_is_skipped(self):
        db = self.db("a")
        full = {"_id": oid(), "topic": "t", "exclusive": True, "value": "x" * (16 * MIB - 64)}
        self.insert(full)
        self.insert(job(value="good"))
        self.drain(db, ["good"], 1)
        self.assertIsNone(db.claim("t"))
        self.assertIn(full["_id"]["$oid"], db.one("SELECT msg_doctor()"))

    def test_any_field_of_any_type_leaves_the_topic_working(self):
        db = self.db("a")
        db.one("SELECT msg_listen('t')")
        ours = ["state", "attempts", "until", "group", "head", "life", "lease", "sent", "to"]
        odd = ["x", 1e300, {"a": 1}, date(2**63 - 1), {"$numberDouble": "NaN"}]
        changes = [{field: value} for field in [*job(), "sq"] for value in odd]
        changes += [{"sq": {field: value}} for field in ours for value in odd]
        self.insert(job(sq=[1]), *(job(priority=1) | change for change in changes))
        wanted = [f"good {i}" for i in range(40)]
        self.insert(*(job(value=value) for value in wanted))
        for table in ("msg_messages", "msg_topics", "msg_queues"):
            self.assertTrue(db.rows(f"SELECT * FROM {table}"))
        self.drain(db, wanted, 100)

        broadcasts = [java_message("t") | change for change in changes if "_id" not in change]
        bad = java_message("t", delete_after_processing=True, delete_after_processing_time="x")
        good = java_message("t", value="news", priority=2000)
        self.insert(bad, *broadcasts, good)
        until(lambda: "news" in db.values("t"))
        until(lambda: self.document(good["_id"]["$oid"])["processed_by"] == ["a"])
        until(lambda: bad["_id"]["$oid"] in db.one("SELECT msg_doctor()"))
        self.assertNotIn(bad["_id"]["$oid"], db.column("SELECT id FROM msg_await('t', 0, 1000)"))

    def test_a_delayed_message_without_a_destination_becomes_a_dead_letter(self):
        db = self.db("a", {"layout": "multi"})
        taken = db.enqueue("t", "good")

        def delayed(topic, to=None, **fields):
            sq = {"state": "delayed", "until": date(now_ms() - 1000), "to": to}
            marks = {"processed_by": ["~delayed"], "recipients": ["~delayed"]}
            return java_message(topic, sq=sq, **marks, **fields)

        bad = [delayed("price$"), delayed("keys"), delayed("t", ["b$"]), delayed("t", _id=oid(taken))]
        self.insert(*bad, delayed("t", ["a"], value="late"), collection="msg_delayed")
        self.assertEqual(db.claim("t")["value"], "good")
        self.assertEqual(db.wait("t", 20000)["value"], "late")
        dead = "SELECT count(*) FROM msg_messages WHERE state = 'dead'"
        self.assertEqual(db.one(dead), 4)
        self.assertEqual(db.one(dead + " AND topic = 'price$'"), 1)

        self.admin.delete(self.database, "msg_t", {"_id": oid(taken)})
        self.assertEqual(db.one("SELECT msg_redrive('*')"), 4)
        until(lambda: db.claim("t") is None and db.one(dead) == 3)
        until(lambda: self.find({"_id": oid(taken), "processed_by": []}, "msg_t"))


if __name__ == "__main__":
    main()
