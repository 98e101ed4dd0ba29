"""Seeded random queries give the same rows on the queue's tables as on plain copies of them.

MSG_PUSHDOWN="SEED QUERIES" runs other or more queries.
"""

import json
import os
import random
from decimal import Decimal

import support
from support import HOUR_MS, clock

SEED, QUERIES = map(int, os.environ.get("MSG_PUSHDOWN", f"1 {support.scaled(300)}").split())
TEXTS = ["id", "topic", "state", "sender", "owner", "key", '"group"', "reason", "part_of", "wait_for"]
TIMES = ["timestamp", "deliver_at", "delete_at", "since", "until"]
NUMBERS = ["seq", "exclusive", "priority", "attempts", *TIMES]
HIDDEN = ["part_of", "wait_for", "on_failure", "ttl_ms", "recipient", "max_attempts", "delete_after_processing_ms"]
ORDERS = ["id", "seq", "timestamp, seq", "deliver_at, seq", *["attempts, seq"] * 2, *["priority, deliver_at, seq"] * 3]
ODD_VALUES = ["NULL", "''", "5", "'5'", "0.5", "-1", "x'61'", "'$a'", "9223372036854775807", "CAST(x'ff' AS TEXT)"]
# Times refuse blobs, and text that is not a number.
ODD_TIMES = ["NULL", "'-0'", "5", "'5'", "0.5", "-1", "1e999", "' 5e20 '", "9223372036854775807", "-1e999"]
ODD_STATES = ["NULL", "'expired'", "'processed'"]  # A state refuses other words.
NAMES = ["a", "A", "5", "05", "$a", "\u0100", "it's"]
TOPICS = ["mail", "mail.eu", "5"]

WORDS = ["a", "A", "ab", "a.b", "$a", "(a|", "\\", '"', "/", "a\nb", "\0", "%_", "[*?]"]
WORDS += ["ü", "Ü", "😀", "\uffff", "x" * 70]
SPELLINGS = [["4711", "4711.0", "4.711e3", "471100E-2"], ["0", "-0.0", "0e5"], ["0.05", "5e-2"], ["-1", "-1.00"]]
SPELLINGS += [["47110"], ["1" * 70], ["1" * 70 + "1"], ["true"], ["false"], ["null"]]


def contains(whole, part):
    """This is the rule of PostgreSQL's @> below the top level."""
    if type(whole) is not type(part):
        return False
    if isinstance(part, dict):
        return all(key in whole and contains(whole[key], value) for key, value in part.items())
    if isinstance(part, list):
        return all(any(contains(element, value) for element in whole) for value in part)
    return whole == part


def reference_contains(value, part):
    try:
        return contains(*(json.loads(text, parse_int=Decimal, parse_float=Decimal) for text in (value, part)))
    except TypeError, ValueError:
        return False


class RandomQueue(support.Case):
    """Makes a queue with messages in every state, and random queries on it."""

    def setUp(self):
        super().setUp()
        self.random = random.Random(SEED)
        self.counters = self.random.sample(range(1000), 1000)
        self.start = clock.now_ms()

    def some(self, **choices):
        return {name: self.random.choice(values) for name, values in choices.items() if self.random.random() < 0.25}

    def new_id(self):
        """Three processes share two seconds, so that MongoDB's order of ids is not that of seq."""
        return f"6500000{self.random.randrange(2)}{self.random.randrange(3):010x}{self.counters.pop():06x}"

    def fill(self):
        db = self.db("me", {"use_change_stream": False})
        for i in range(90):
            options = self.some(
                priority=[-1, 5, 7], key=NAMES, ttl_ms=[2 * HOUR_MS, 99 * HOUR_MS], msg=["m"], map=[{"a": 1}]
            )
            options |= self.some(recipients=[["me"], ["me", "you"]], additional=[[1]])
            if i % 7 == 0:
                options |= {"delete_after_processing": True, "delete_after_processing_ms": 9}
            if i % 4:
                options["deliver_at"] = self.start + self.random.choice([-9, -9, -9, 2 * HOUR_MS, 50 * HOUR_MS])
            topic, value = self.random.choice(TOPICS), self.random.choice([i, str(i), i / 2, b"a", None])
            if i % 6 == 0:
                db.send(topic, value, id=self.new_id(), **{"ttl_ms": 99 * HOUR_MS, **options})
            else:
                options |= {"recipients": ["me"]} if "recipients" in options else self.some(group=NAMES[:3])
                db.enqueue(topic, value, id=self.new_id(), **options, **self.some(max_attempts=[9]))
        if not (support.MONGODB and support.is_poppydb(self.class_admin())):
            db.enqueue("mail", part_of="s", delay_ms=50 * HOUR_MS)
            db.enqueue("mail", wait_for="s", deliver_at=self.start - 99, on_failure="run", priority=-1)
            db.enqueue("5", wait_for="s")
        for topic in TOPICS:
            dead, retried, _ = db.claims(topic, 3, 20 * HOUR_MS)
            db.one("SELECT msg_reject(?, ?)", dead["id"], self.random.choice(NAMES))
            db.one("INSERT INTO msg_acks(id, action, delay_ms) VALUES (?, 'release', '30h')", retried["id"])
        holder = self.db("you", {"use_change_stream": False})
        holder.claims("mail", 2, 21 * HOUR_MS)
        if support.MONGODB:
            self.add_java_documents()
        return db

    def add_java_documents(self):
        import harness  # noqa: PLC0415 - Importing it selects MongoDB.

        admin, database = self.class_admin(), support.database_of(self.path)
        recorded = ["exclusive_never_expiring", "exclusive_running", "exclusive_processed", "broadcast_new", "umlauts"]
        variants = [{}, {"topic": None}, {"recipients": []}, {"processed_by": None}, {"exclusive": None}]
        variants += [{"sender": None}, {"delete_at": None}, {"priority": harness.long(5)}]
        for i in range(40):
            topic = self.random.choice(TOPICS)
            document = harness.golden(recorded[i % 5]) | {"_id": harness.oid(self.new_id()), "topic": topic}
            document |= {"name": topic, "timestamp": harness.long(self.start - 9), "ttl": harness.long(99 * HOUR_MS)}
            document |= {"delete_at": harness.date(self.start + 98 * HOUR_MS), **variants[i % 8]}
            admin.insert(database, harness.home(topic), document)
            if i % 10 == 1:
                lock = {"_id": document["_id"], "lock_id": "java", "delete_at": harness.date(self.start + 9 * HOUR_MS)}
                admin.insert(database, harness.locks(topic), lock)

    def term(self):
        pick = self.random.choice
        column = pick([*TEXTS, *NUMBERS, "state", "state", "topic", "value"])
        odd = ODD_TIMES if column in TIMES else ODD_STATES if column == "state" else ODD_VALUES
        values = [pick(self.values[column] if self.random.random() < 0.9 else odd) for _ in range(3)]
        if self.random.random() < 0.3:
            values = [f"(SELECT {value})" for value in values]  # The plan does not know such a value.
        forms = ["= {}", "= {}", "IN ({}, {}, {})", "IN ({}, {})", "<> {}", "< {}", "<= {}", "> {}", ">= {}"]
        forms += ["BETWEEN {} AND {}", "IS NULL", "NOT NULL", "COLLATE NOCASE <> {}"]
        forms += ["GLOB '1*'" if column in TIMES else "GLOB 'mai*'"]
        return f"{column} {pick(forms).format(*values)}"

    def query(self):
        pick = self.random.choice
        sql = f"SELECT id, {pick(self.columns)} FROM @"
        if terms := [self.term() for _ in range(pick([0, 1, 1, 1, 2]))] + pick([[], [], [], ["state = 'ready'"]]):
            sql += " WHERE " + pick([" AND ", " AND ", " OR "]).join(terms)
        if self.random.random() < 0.4:
            return sql
        direction = pick(["", "", " DESC"])
        sql += " ORDER BY " + pick(ORDERS).replace(",", direction + ",") + direction
        return sql + pick(["", " LIMIT 1", " LIMIT 5", " LIMIT 25", " LIMIT 3 OFFSET 20"])


@support.stores_differ
class Pushdown(RandomQueue):
    def compare(self, db, count):
        self.columns = [
            f'"{name}"' for name in db.column("SELECT name FROM pragma_table_info('msg_messages')")
        ] + HIDDEN
        db.rows(f"CREATE TEMP TABLE messages AS SELECT {', '.join(self.columns)} FROM msg_messages")
        db.rows(
            "CREATE TEMP VIEW jobs AS SELECT * FROM messages WHERE exclusive AND state NOT IN ('processed', 'expired')"
        )
        self.values = {
            name: db.column(f"SELECT DISTINCT quote({name}) FROM messages") for name in [*TEXTS, *NUMBERS, "value"]
        }
        self.assertGreaterEqual(len(self.values["state"]), 5)
        with_rows = 0
        for _ in range(count):
            sql, table = self.query(), self.random.choice(["jobs", "messages"])
            expected = db.rows(sql.replace("@", table))
            sql = sql.replace("@", "msg_" + table)
            (self.assertEqual if "ORDER" in sql else self.assertCountEqual)(db.rows(sql), expected, sql)
            with_rows += bool(expected)
        self.assertGreater(with_rows, count / 3)

    def test_random_queries(self):
        self.compare(self.fill(), QUERIES)

    def test_random_queries_before_a_sweep(self):
        self.fill()
        for db in self.dbs:
            db.close()
        clock.advance(3 * HOUR_MS)
        self.compare(self.db("reader", {"read_only": True}), QUERIES // 2)

    def test_bounds_on_text_follow_the_encoding_of_the_file(self):
        db = self.db(load=False)
        db.con.executescript("PRAGMA encoding = 'UTF-16le'; CREATE TABLE t(x)")
        db = self.db()
        for key in "\u0100", "b":
            db.enqueue("t", key=key)
        self.assertEqual(db.column("SELECT key FROM msg_jobs WHERE key < 'a'"), ["\u0100"])

    def test_a_key_compares_with_a_column_of_numbers(self):
        db = self.db()
        for key in "7", "07", "x":
            db.enqueue("t", key=key)
        db.con.executescript("CREATE TEMP TABLE orders(n INTEGER); INSERT INTO orders VALUES (7), (' a')")
        for operator in "=", "<":
            self.assertEqual(db.column(f"SELECT key FROM orders CROSS JOIN msg_jobs ON key {operator} n"), ["7", "07"])

    @support.stores_differ
    def test_steps_of_several_jobs(self):
        db = self.db()
        a, b, _ = (db.enqueue("t") for _ in range(3))
        for job in db.claims("t", 3, HOUR_MS):
            db.rows(
                "INSERT INTO msg_steps(id, token, name) VALUES (?1, ?2, 'x'), (?1, ?2, 'y')", job["id"], job["token"]
            )
        for terms in "id IN (?1, ?2)", "id = ?1 OR id = ?2", "id = ?1 OR (id = ?2 AND name = 'y') OR id = ?2":
            rows = db.rows(f"SELECT id, name FROM msg_steps WHERE {terms}", a, b)
            self.assertCountEqual(rows, [(a, "x"), (a, "y"), (b, "x"), (b, "y")], terms)

    def test_outer_joins_recognize_the_rows_that_have_matched(self):
        db = self.db()
        for name in "abc":
            db.enqueue(name, part_of=name)
            db.rows("INSERT INTO msg_steps(id, token, name) SELECT id, token, 'x' FROM msg_claim(?, 1, '9h')", name)
            db.enqueue(name)
            db.rows("SELECT msg_pause_topic(?), msg_sample()", name)
            clock.advance(60000)
        keys = {"topics": "topic", "backlogs": "topic", "policies": "topic", "sets": "name", "history": "time"}
        for table, key in (keys | {"steps": "id", "jobs": "id"}).items():
            db.rows(f"CREATE TEMP TABLE {table} AS SELECT {key} FROM msg_{table}")
            operator = ">=" if table == "history" else "="
            sql = (
                f"SELECT last, {key} FROM (SELECT max({key}) AS last FROM {table}) FULL JOIN @ ON {key} {operator} last"
            )
            expected = db.rows(sql.replace("@", table))
            self.assertGreater(len(expected), 2)
            self.assertCountEqual(db.rows(sql.replace("@", f"msg_{table}")), expected, table)

    def test_joins_start_from_the_small_side(self):
        db = self.db()
        db.rows("CREATE TEMP TABLE orders(id INTEGER PRIMARY KEY)")
        for small, large, terms in [
            ("msg_runs", "msg_jobs", "s.id = l.id AND outcome = 'dead' AND finished_at > 5"),
            ("msg_runs", "msg_jobs", "s.id = l.id AND outcome IN ('dead', 'failed')"),
            ("msg_runs", "msg_jobs", "s.id = l.id AND outcome <> 'done'"),
            ("msg_runs", "msg_jobs", "s.id = l.id AND outcome = 'failed' AND l.topic = 't'"),
            ("msg_jobs", "msg_runs", "s.id = l.id AND state = 'dead'"),
            ("msg_jobs", "msg_runs", "s.id = l.id AND state IN ('dead', 'claimed')"),
            ("msg_jobs", "msg_runs", "s.id = l.id AND key = 'k'"),
            ("msg_jobs", "msg_runs", "s.id = l.id AND attempts > 2"),
            ("msg_jobs", "msg_steps", "s.id = l.id AND state = 'dead'"),
            ("msg_steps", "msg_jobs", "s.id = l.id"),
            ("msg_locks", "msg_jobs", "s.id = l.id"),
            ("msg_sets", "msg_jobs", "name = part_of"),
            ("msg_participants", "msg_jobs", "s.node = owner"),
            ("msg_claim('t')", "msg_jobs", "s.id = l.id AND l.key = 'k' AND state = 'claimed' AND l.topic = 't'"),
            # No index has these columns, so the jobs must be read only once.
            ("msg_jobs", "msg_participants", "sender = l.node"),
            ("msg_jobs", "orders", "key = l.id"),
        ]:
            for tables in f"{small} AS s, {large} AS l", f"{large} AS l, {small} AS s":
                with self.subTest(tables=tables, terms=terms):
                    plan = db.rows(f"EXPLAIN QUERY PLAN SELECT * FROM {tables} WHERE {terms}")
                    self.assertRegex(plan[0][3], "^SCAN s ")

    def test_plans_show_what_the_store_does(self):
        db = self.db()
        for sql, words in {
            "msg_topics WHERE topic = 't'": "topic=",
            "msg_steps WHERE id = 'a' AND name = 'b'": "id= name=",
            "msg_runs WHERE outcome = 'dead' ORDER BY finished_at DESC": "outcome= newest",
        }.items():
            self.assertEqual(db.rows(f"EXPLAIN QUERY PLAN SELECT * FROM {sql}")[0][3].partition(":")[2], words)

    @support.local_only("It counts the steps of SQLite's virtual machine.")
    def test_local_cost_does_not_grow_with_the_backlog(self):
        db = self.db()
        db.enqueue("rare")
        order = "ORDER BY priority, deliver_at, seq LIMIT 5"
        queries = [f"msg_jobs {order}", f"msg_jobs WHERE topic IN ('t0', 't1') AND state = 'ready' {order}"]
        queries += ["msg_topics WHERE topic = 'rare'", "msg_jobs WHERE owner = 'x'", "msg_jobs WHERE state <> 'ready'"]
        queries += ["msg_jobs WHERE state <> 'dead' ORDER BY seq DESC LIMIT 5"]

        def steps(query):
            ticks = []
            db.con.set_progress_handler(lambda: ticks.append(1), 1)
            db.rows(f"SELECT * FROM {query}")
            db.con.set_progress_handler(None, 1)
            return len(ticks)

        fill = "INSERT INTO msg_jobs(topic) SELECT 't' || (key % 2) FROM json_each(?)"
        db.rows(fill, str([0] * 50))
        before = {query: steps(query) for query in queries}
        db.rows(fill, str([0] * 2000))
        for query in queries:
            self.assertLess(steps(query), before[query] + 500, query)


@support.stores_differ
class Search(support.Case):
    """The terms on `value` find hostile values, of which each has many spellings."""

    def setUp(self):
        super().setUp()
        self.random = random.Random(SEED)

    def tree(self, depth=0):
        """Returns a word, a tuple of spellings, a list or a dict."""
        pick, kind = self.random.choice, self.random.randrange(6 if depth < 3 else 4) if depth else 5
        if kind < 4:
            return pick(WORDS) if kind < 2 else tuple(pick(SPELLINGS))
        items = [self.tree(depth + 1) for _ in range(self.random.randrange(4))]
        return items if kind == 4 else {pick(WORDS): item for item in items}

    def part(self, tree):
        if isinstance(tree, dict):
            return {key: self.part(item) for key, item in tree.items() if self.random.random() < 0.8}
        if isinstance(tree, list):
            return [self.part(item) for item in reversed(tree) if self.random.random() < 0.8]
        return tree if self.random.random() < 0.9 else self.tree(3)

    def spell_character(self, character):
        units = character.encode("utf-16-be").hex(" ", 2)
        escaped = "".join(f"\\u{unit}" for unit in self.random.choice([units, units.upper()]).split())
        usual = json.dumps(character, ensure_ascii=False)[1:-1]
        return self.random.choice([usual, usual, usual.replace("/", "\\/"), escaped])

    def spell(self, tree):
        space = self.random.choice(["", "", " ", "\r\n\t"])
        if isinstance(tree, dict):
            members = [f"{self.spell(key)}{space}:{space}{self.spell(item)}" for key, item in tree.items()]
            replaced = [f'{self.spell(key)}: "replaced"' for key in tree if self.random.random() < 0.1]
            return "{" + space + f",{space}".join(replaced + members) + "}"
        if isinstance(tree, list):
            return "[" + space + f"{space},{space}".join(map(self.spell, tree)) + "]"
        if isinstance(tree, tuple):
            return self.random.choice(tree)
        return '"' + "".join(map(self.spell_character, tree)) + '"'

    def pattern(self, text, any_text, *any_character):
        start = self.random.choice([0, self.random.randrange(len(text) + 1)])
        piece = "".join(
            self.random.choice([*[character] * 12, character.swapcase(), any_text, *any_character])
            for character in text[start : start + self.random.choice([2, 5, 90])].replace("\uffff", "\ufffd")
        )
        return any_text * (start > 0) + piece + any_text

    def fill(self):
        db = self.db("me", {"use_change_stream": False})
        db.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        self.trees = [self.tree() for _ in range(60)]
        texts = [self.spell(tree) for tree in self.trees]
        values = [*texts, *(text[:-1] for text in texts[:5]), *(text.encode() for text in texts[:5]), *WORDS]
        for value in [*values, None, 4711, 2.0, 1e300, b"\xff"]:
            db.enqueue("t", value)
        db.rows("SELECT msg_enqueue('t', CAST(x'61ff62' AS TEXT)), msg_enqueue('t', json('{\"a\": 4711}'))")
        db.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t', 1000)")
        if support.MONGODB:
            import harness  # noqa: PLC0415 - Importing it selects MongoDB.

            binary = {"$binary": {"base64": "eyJhIjogMH0=", "subType": "00"}}
            symbols = [] if support.is_poppydb(self.class_admin()) else [{"$symbol": "a"}]  # PoppyDB refuses that type.
            for value in {"a": 4711}, {"a": ["ab", None]}, ["ab"], [None], 4711, 0.05, True, binary, *symbols:
                document = harness.java_message("t", exclusive=True, ttl_ms=0, value=value)
                self.class_admin().insert(support.database_of(self.path), harness.home("t"), document)
            self.trees += [{"a": ("4711",)}, {"a": ["ab"]}, {"a": ("0",)}]
        db.one("SELECT msg_redrive('t')")
        return db

    def test_random_searches(self):
        db = self.fill()
        db.con.create_function("reference_contains", 2, reference_contains)
        for table in "jobs", "runs":
            db.rows(f"CREATE TEMP TABLE {table} AS SELECT id, value FROM msg_{table}")
        casts = db.column("SELECT CAST(value AS BLOB) FROM jobs WHERE value NOT NULL ORDER BY 1")
        texts = [cast.decode(errors="replace") for cast in casts]
        with_rows = 0
        for i in range(QUERIES):
            pick = self.random.choice
            term, argument = pick([
                *[("msg_contains(value, ?)", self.spell(self.part(pick(self.trees))))] * 2,
                ("value LIKE ?", self.pattern(pick(texts), "%", "_")),
                ("value GLOB ?", self.pattern(pick(texts), "*", "?", "[^q]", "[]a-z0-9]")),
            ])  # fmt: skip
            table = pick(["jobs", "jobs", "runs"])
            # Python cannot take text that is not UTF-8 as an argument.
            reference = term.replace("msg_contains(value", "reference_contains(CAST(value AS BLOB)")
            expected = db.column(f"SELECT id FROM {table} WHERE {reference}", argument)
            self.assertCountEqual(db.column(f"SELECT id FROM msg_{table} WHERE {term}", argument), expected, argument)
            with_rows += bool(expected)
            # SQLite gives a claim the prefix of a pattern as a range, which misses the invalid characters that LIKE
            # reads as U+FFFD, just as it does with an index on a plain table.
            if table == "jobs" and i % 10 == 0 and "\ufffd" not in argument:
                claimed = db.column(f"SELECT id FROM msg_claim('t', 1000, '1h') WHERE {term}", argument)
                self.assertCountEqual(claimed, expected, argument)
                db.rows("SELECT msg_release(value, NULL, 0, 1) FROM json_each(?)", json.dumps(claimed))
        self.assertGreater(with_rows, QUERIES / 3)


if __name__ == "__main__":
    support.main()
