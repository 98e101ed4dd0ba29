"""Java's BSON types and the fields of its subclasses survive every kind of copy."""

import base64
import json
import os
import random
import sys

from harness import CLASS, HOUR_MS, Case, date, home, java_message, long, main, mongod, oid, support, until

sys.path[1:1] = [os.path.join(support.SOURCE, "tests", folder) for folder in ("support", "hosts/released")]
import move  # noqa: E402
import package_worker  # noqa: E402

SEED = int(os.environ.get("MSG_TYPES_SEED", "1"))
COPIED = "value, msg, map, additional, extra"
# These names include those that our pipelines once gave to their own fields.
NAMES = ["a", "order_no", "at", "lane", "rank", "sort_time", "lock", "bytes", "0", "é😀", 'q"\\\n']
NESTED_NAMES = [*NAMES, "a.b", "$gt", "$document", "class_name", "sq", "_id"]
DECIMALS = ["0", "-0", "1.50", "7", "1E+3", "0E-6176", "1.234567890123456789012345678901234", "NaN", "-Infinity"]
SPECIAL = [
    {"$timestamp": {"t": 2**32 - 1, "i": 1}},
    {"$regularExpression": {"pattern": '^"é', "options": "im"}},
    {"$symbol": "s"},
    {"$code": "f()"},
    {"$minKey": 1},
    {"$maxKey": 1},
    {"$undefined": True},
]
# Everything except the payload and the fields of a subclass.
ENVELOPE = set(java_message("t")) - {"class_name", "map_value", "additional"} | {"sq"}


def random_value(rng, depth=0):
    """Returns canonical Extended JSON, in which equal values have equal BSON types."""
    data = base64.b64encode(rng.randbytes(rng.randrange(5))).decode()
    scalars = [
        rng.choice([None, True, False, "", "$name", "é\0\"😀"]),
        {"$numberInt": str(rng.choice([0, -1, 2**31 - 1]))},
        long(rng.choice([0, 7, -(2**31), 2**31, 2**53 + 1, -(2**63)])),
        {"$numberDouble": rng.choice(["1.0", "-0.0", "NaN", "-Infinity", repr(rng.random())])},
        {"$numberDecimal": rng.choice(DECIMALS)},
        date(rng.randrange(-(2**62), 2**62)),
        oid(rng.randbytes(12).hex()),
        {"$binary": {"base64": data, "subType": rng.choice(["00", "02", "80"])}},
        rng.choice(SPECIAL),
    ]
    if depth == 3 or rng.random() < 0.7:
        return rng.choice(scalars)
    return random_list(rng, depth + 1) if rng.random() < 0.5 else random_object(rng, NESTED_NAMES, depth + 1)


def random_list(rng, depth=0):
    return [random_value(rng, depth) for _ in range(rng.randrange(4))]


def random_object(rng, names, depth=0):
    return {name: random_value(rng, depth) for name in rng.sample(names, rng.randrange(5))}


class TypesCase(Case):
    def contents(self, topic, database=None, layout="standard"):
        """Returns the content of each document by its value."""
        found = self.admin.find(database or self.database, home(topic, layout), {"topic": topic}, exact=True)
        return {row["value"]: {name: row[name] for name in row.keys() - ENVELOPE} for row in found}

    def insert_random(self, layout="standard", **fields):
        rng = random.Random(SEED)
        documents = [
            java_message("t", ttl_ms=HOUR_MS, value=str(i), **fields)
            | {"map_value": random_object(rng, NESTED_NAMES), "additional": random_list(rng)}
            | (random_object(rng, NAMES) | {"class_name": "com.example.Order"} if i % 2 else {})
            for i in range(120)
        ]
        self.insert(*documents, collection=home("t", layout))
        return self.contents("t", layout=layout)

    def sides(self):
        other = self.database + "_to"
        self.addCleanup(self.admin.run, other, {"dropDatabase": 1})
        return other, [move.Side(mongod.with_database(mongod.shared_uri(), name)) for name in (self.database, other)]

    def command(self, *arguments):
        return package_worker.python(["-m", "sqlite_msg", *arguments], support.SOURCE, support.MSG_SO)


class Copies(TypesCase):
    maxDiff = 4000

    def test_insert_select_and_the_outbox(self):
        db = self.db("a")
        wanted = self.insert_random(exclusive=True)
        db.rows("BEGIN")
        db.rows(f"INSERT INTO msg_jobs(topic, {COPIED}) SELECT 'outbox', {COPIED} FROM msg_jobs WHERE topic = 't'")
        db.rows("COMMIT")
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(self.contents("outbox"), wanted)
        for job in db.rows(f"SELECT {COPIED} FROM msg_claim('t', 1000)"):
            db.rows(f"INSERT INTO msg_jobs(topic, {COPIED}) VALUES ('direct', ?, ?, ?, ?, ?)", *job)
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(self.contents("direct"), wanted)

    def test_sorted_reads_of_several_collections(self):
        db = self.db("a", {"layout": "multi"})
        db.enqueue("other")
        wanted = self.insert_random("multi", exclusive=True)
        db.rows(f"INSERT INTO msg_jobs(topic, {COPIED}) SELECT 'copy', {COPIED} FROM msg_jobs "
                "WHERE topic IN ('t', 'other') AND value NOT NULL ORDER BY timestamp")
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(self.contents("copy", layout="multi"), wanted)

    def test_an_update_of_the_map(self):
        db = self.db("a")
        wanted = self.insert_random(exclusive=True)
        for number, condition in enumerate(["topic = 't'", "topic = 't' AND value = '1'"]):
            db.rows(f"UPDATE msg_jobs SET map = json_set(map, '$.new{number}', 'x') WHERE {condition}")
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        for content in wanted.values():
            content["map_value"]["new0"] = "x"
        wanted["1"]["map_value"]["new1"] = "x"
        self.assertEqual(self.contents("t"), wanted)

    def test_the_jobs_of_a_subscription(self):
        db = self.db("a")
        db.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 't'), ('audit', 'again')")
        wanted = self.insert_random()
        until(lambda: db.claims("billing", 1, wait_ms=100) and len(self.contents("billing")) == len(wanted))
        self.assertEqual(self.contents("billing"), wanted)
        db.rows(f"INSERT INTO msg_messages(topic, {COPIED}) SELECT 'again', {COPIED} FROM msg_await('t', 0, 1000)")
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(self.contents("audit"), wanted)

    def test_export_and_import(self):
        wanted = self.insert_random(exclusive=True)
        other, (old, new) = self.sides()
        path = os.path.join(self.directory, "jobs.jsonl")
        with open(path, "w", encoding="utf-8") as file:
            file.write(self.command("export", old.target))
        self.command("import", new.target, path)
        self.assertEqual(self.contents("t", other), wanted)

    def test_the_big_bang(self):
        wanted = self.insert_random(exclusive=True)
        other, sides = self.sides()
        self.assertEqual(move.Mover(self.directory, *sides).big_bang()["left"], 0)
        self.assertEqual(self.contents("t", other), wanted)

    def test_the_bridge(self):
        wanted = self.insert_random(exclusive=True)
        other, sides = self.sides()
        move.Mover(self.directory, *sides).run(f".read '{move.BRIDGE}'\n")
        self.assertEqual(self.contents("t", other), wanted)


class Rules(TypesCase):
    def test_a_send_converts_exactly_its_five_forms(self):
        db = self.db("a")
        forms = [oid("a" * 24), {"$date": 5}, {"$binary": "AAE=", "$type": "80"}, long(7), {"$numberDecimal": "1.50"}]
        others = [oid("A" * 24), {"$date": "2030-01-31"}, {"$binary": "AAE"}, {"$numberLong": 7}, {"$minKey": 1}]
        id = db.enqueue("t", additional=forms)
        binary = {"$binary": {"base64": "AAE=", "subType": "80"}}
        self.assertEqual(self.document(id)["additional"], [forms[0], date(5), binary, *forms[3:]])
        self.assertEqual(db.claim("t")["additional"], [*forms[:3], 7, 1.5])
        id = db.enqueue("t", additional=others)
        objects = {f"additional.{i}": {"$type": "object"} for i in range(len(others))}
        self.assertEqual(self.find(objects, projection={"_id": 1}, exact=True), [{"_id": oid(id)}])
        job = db.claim("t")
        self.assertEqual((job["additional"], job.get("extra")), (others, None))

    def test_an_object_that_looks_like_a_form_stays_an_object(self):
        db = self.db("a")
        id = db.enqueue("t", extra={"x": {"$document": {"$date": 5}}})
        self.assertEqual(self.update(id, [{"$set": {"map_value": {"due": "$x"}}}]), 1)
        db.rows("UPDATE msg_jobs SET map = json_set(map, '$.n', 1) WHERE id = ?", id)
        db.rows(f"INSERT INTO msg_jobs(topic, {COPIED}) SELECT 'copy', {COPIED} FROM msg_jobs")
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(len(self.find({"x": {"$type": "object"}, "map_value.due": {"$type": "object"}})), 2)

    def test_a_number_keeps_the_type_at_its_path_if_it_fits(self):
        db = self.db("a")
        decimal = {"$numberDecimal": "2.5"}
        one = long(1)
        id = db.enqueue("t", map={"a": one, "big": 2**40, "real": one, "list": [decimal, one], "text": one})
        db.rows("UPDATE msg_jobs SET map = ? WHERE id = ?",
                '{"text": "2", "list": [0.10, 2, 3], "real": 2.5, "big": 2, "new": 2, "a": 2}', id)
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(self.document(id)["map_value"], {
            "text": "2", "list": [{"$numberDecimal": "0.10"}, long(2), {"$numberInt": "3"}],
            "real": {"$numberDouble": "2.5"}, "big": long(2), "new": {"$numberInt": "2"}, "a": long(2)})

    def test_extra_is_null_for_a_plain_message_and_readable_everywhere(self):
        db = self.db("a")
        self.insert(java_message("plain", class_name="msg", map_value={"n": 1, "ms": long(2**40), "due": date(5)}),
                    java_message("plain", class_name=CLASS))
        self.assertEqual(db.column("SELECT extra FROM msg_messages"), [None, None])
        extra = {"class_name": "com.example.Order", "cents": long(7)}
        self.insert(*(java_message("t", exclusive=i > 0, **extra) for i in range(4)))
        self.insert(java_message("t", exclusive=True, priority=2000))
        db.rows("CREATE TABLE handled(extra)")
        db.rows("""SELECT msg_work('t', 'INSERT INTO handled VALUES (:extra)', '{"max": 1}')""")
        read = ["SELECT extra FROM handled", "SELECT extra FROM msg_await('t', 0)", "SELECT msg_claim('t') -> 'extra'",
                "SELECT extra, id FROM msg_claim('t', 9) WHERE extra NOT NULL"]
        self.assertEqual([json.loads(text) for sql in read for text in db.column(sql)], [extra] * 4)

    def test_extra_cannot_overwrite_a_field_or_hold_an_operator(self):
        db = self.db("a")
        refused = {
            "belongs to the message": ['{"sq": {}}', r'{"\u0073q": 1}', '{"_id": 1}', '{"topic": "x"}', '{"sq_at": 1}'],
            "operator": ['{"$set": {"a": 1}}', '{"sq.state": "dead"}', '{"a": {"$gt": 1}}', '{"a": [{"$where": "1"}]}'],
            "must name a Java class": ['{"class_name": 1}', '{"class_name": ""}'],
            "a JSON object": ["[]"],
        }
        db.rows("BEGIN")
        for error, extras in refused.items():
            for extra in extras:
                self.assertFails(error, db.rows, "INSERT INTO msg_jobs(topic, extra) VALUES ('t', ?)", extra)
        db.rows("COMMIT")
        self.assertEqual(self.find(), [])

    def test_the_fields_of_a_subclass_count_towards_the_size_of_an_update(self):
        db, large = self.db("a"), "x" * 9_000_000
        db.enqueue("t", "small", extra={"class_name": "com.example.Order", "scan": large})
        self.assertFails("TOOBIG", db.rows, "UPDATE msg_jobs SET value = ? WHERE topic = 't'", large)
        self.assertEqual(db.rows("SELECT value, msg_flush() FROM msg_jobs"), [("small", 0)])

    def test_a_type_that_cannot_be_copied_is_refused(self):
        db = self.db("a")
        db.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 't')")
        pointer = {"$dbPointer": {"$ref": "c", "$id": oid()}}
        events = [java_message("t", map_value={"p": pointer}), java_message("t", code={"$code": "f", "$scope": {}})]
        self.insert(*events)
        for event in events:
            self.assertFails("cannot be converted", db.rows, f"INSERT INTO msg_jobs(topic, {COPIED}) "
                             f"SELECT topic, {COPIED} FROM msg_messages WHERE id = ?", event["_id"]["$oid"])
        until(lambda: db.claims("billing", wait_ms=100) or len(self.contents("billing")))
        self.assertEqual(db.column("SELECT state FROM msg_jobs"), ["dead", "dead"])


class Commands(TypesCase):
    def test_the_first_id_of_a_moved_dead_letter_leads_to_its_topic(self):
        job = java_message("t", exclusive=True, ttl_ms=HOUR_MS)
        self.insert(job)
        self.db("a").rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
        script = "import sys; from sqlite_msg._cli.command import main; sys.stderr = sys.stdout; print(main())"
        target = mongod.with_database(mongod.shared_uri(), self.database)
        for command in "retry", "cancel":
            printed = package_worker.python(["-c", script, command, target, job["_id"]["$oid"]])
            self.assertRegex(printed, r"is dead under a new id\. Find it in the topic 't'\.\n1\n")


class LocalStore(TypesCase):
    def test_both_scripts_leave_a_subclass_behind_and_say_why(self):
        old = move.Side(mongod.with_database(mongod.shared_uri(), self.database))
        mover = move.Mover(self.directory, old, move.Side("local", path=os.path.join(self.directory, "file.db")))
        for is_job in True, False:
            self.insert(java_message("t", ttl_ms=HOUR_MS, exclusive=is_job, value=str(is_job), order_no="A-7"))
        staying = self.contents("t")
        self.insert(java_message("typed", ttl_ms=HOUR_MS, exclusive=True, map_value={"n": long(7)}))
        note, summary = mover.run(f".read '{move.BRIDGE}'\n" * 2)
        self.assertIn("Java subclass", note["note"])
        self.assertEqual((note["messages"], summary["moved"], summary["to_new"], summary["left_on_old"]), (2, 1, 0, 1))
        self.insert(java_message("typed", ttl_ms=HOUR_MS, exclusive=True, map_value={"n": long(7)}))
        listed, summary = mover.run(f".read '{move.BIG_BANG}'\n")
        self.assertIn("Java subclass", listed["reason"])
        self.assertEqual((listed["staying"], summary["moved"], summary["left"]), (2, 1, 2))
        self.assertEqual(self.contents("t"), staying)

    def test_the_bridge_carries_no_subclass_back_to_a_file(self):
        new = move.Side(mongod.with_database(mongod.shared_uri(), self.database))
        mover = move.Mover(self.directory, move.Side("local", path=os.path.join(self.directory, "file.db")), new)
        self.insert(java_message("t", ttl_ms=HOUR_MS, order_no="A-7"), java_message("t", ttl_ms=HOUR_MS))
        note, summary = mover.run(f".read '{move.BRIDGE}'\n")
        self.assertEqual((note["messages"], summary["to_old"]), (1, 1))


if __name__ == "__main__":
    main()
