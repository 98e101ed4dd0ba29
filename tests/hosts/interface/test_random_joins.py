"""Seeded random joins and choices of columns give the same rows on the queue's tables as on plain copies of them.

MSG_PUSHDOWN="SEED QUERIES" runs other or more queries.
"""

import re

import support
from support import HOUR_MS, clock
from test_pushdown import NAMES, NUMBERS, ORDERS, QUERIES, TEXTS, TOPICS, RandomQueue

type Value = str | int | float | bytes | None

TABLES = "jobs", "messages", "runs"
OUTER_ROWS = 36
QUIET = {"use_change_stream": False}
MESSAGE_KEYS = [["id"], ["key"], ["topic", "key"]] * 3 + [["topic", "in_answer_to"], ["topic", '"group"']]
MESSAGE_KEYS += [[name] for name in [*TEXTS, *NUMBERS, "in_answer_to", "value"]]
MESSAGE_KEYS += [["topic", "state"], ["id", "key"], ["priority", "attempts", "sender"]]
MESSAGE_BOUNDS = ["seq", "id", "priority", "attempts", "timestamp", "deliver_at", "key", "topic"]
RUN_KEYS = [["id"], ["id"], ["topic"], ["outcome"], ["node"], ["attempt"], ["error"], ["result"], ["finished_at"]]
RUN_KEYS += [["value"], ["id", "attempt"], ["topic", "outcome"], ["id", "outcome"], ["node", "topic"]]
RUN_BOUNDS = ["finished_at", "started_at", "attempt", "id", "topic"]
RUN_ORDERS = ["finished_at, run_key", "id, run_key", "attempt, run_key"]
# A comparison of these columns refuses values of another kind.
STRICT = {"state", "outcome", "timestamp", "deliver_at", "delete_at", "since", "until", "started_at", "finished_at"}
AFFINITIES = ["", "", "", "TEXT", "TEXT", "INTEGER", "REAL", "NUMERIC", "TEXT COLLATE NOCASE", "COLLATE RTRIM"]
EQUALITIES = ["{0} = {1}"] * 8 + ["{1} = {0}", "{1} = {0}", "{0} IS {1}", "{0} = +{1}", "{0} = {1} COLLATE NOCASE"]
# SQLite tests a virtual table's rows for IN without the affinity of the subquery, so the plus signs remove it.
EQUALITIES += ["{0} IN ({1}, {2})", "{0} IN (SELECT +{1} UNION SELECT +{2})", "({0} = {1} OR {0} = {2})"]
# Each entry has an outer table, an inner table, and the terms that join them.
PAIRS = [
    ("messages", "messages", "j.in_answer_to = o.id"),
    ("messages", "messages", "j.id = o.in_answer_to"),
    ("messages", "messages", "j.topic = o.topic AND j.in_answer_to = o.id"),
    ("messages", "jobs", "j.id = o.id"),
    ("jobs", "messages", "j.seq = o.seq"),
    ("jobs", "messages", "j.sender = o.owner"),
    ("jobs", "jobs", "j.key = o.key"),
    ("jobs", "jobs", "j.key = o.value"),
    ("jobs", "jobs", "j.key = o.priority"),
    ("jobs", "jobs", "j.topic = o.topic AND j.key = o.key AND j.seq > o.seq"),
    ("jobs", "jobs", 'j.topic = o.topic AND j."group" = o."group" AND j.seq < o.seq'),
    ("jobs", "jobs", "j.part_of = o.wait_for"),
    ("jobs", "jobs", "j.state = o.state AND j.attempts = o.attempts AND j.priority > o.priority"),
    ("jobs", "runs", "j.id = o.id"),
    ("jobs", "runs", "j.id = o.id AND j.attempt = o.attempts"),
    ("jobs", "runs", "j.topic = o.topic AND j.error = o.reason"),
    ("jobs", "runs", "j.node = o.owner"),
    ("runs", "jobs", "j.id = o.id"),
    ("runs", "jobs", "j.topic = o.topic AND j.attempts >= o.attempt"),
    ("runs", "messages", "j.sender = o.node"),
    ("runs", "runs", "j.id = o.id AND j.attempt > o.attempt"),
    ("runs", "runs", "j.outcome = o.outcome AND j.finished_at <= o.finished_at"),
    ("runs", "runs", "j.topic = o.topic AND j.node = o.node"),
]


@support.stores_differ
class RandomJoins(RandomQueue):
    """In the statements, @ before the name of a table stands for the prefix of either the original or the copy."""

    def fill(self) -> support.Db:
        """Adds runs, repeated keys, answers and a second queue to the messages of the base class."""
        early = self.db("early", QUIET)
        early.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '30d')")
        self.add_runs(early)
        self.add_keys(early)
        clock.advance(HOUR_MS)  # The keys' windows pass, and the last claims are lost.
        self.start = clock.now_ms()
        db = super().fill()
        self.add_keys(db)
        for id in self.random.choices(db.column("SELECT id FROM msg_messages ORDER BY seq"), k=12):
            db.send(self.random.choice(TOPICS), "answer", in_answer_to=id, ttl_ms=99 * HOUR_MS)
        for topic in TOPICS:
            db.enqueue(topic, part_of=self.random.choice(NAMES), delay_ms=50 * HOUR_MS)
            db.send(topic, recipient="early", ttl_ms=99 * HOUR_MS)
        self.assertTrue(early.values("5"))
        other = self.db("other", QUIET | {"queue": "other"})
        other.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '30d')")
        self.add_keys(other)
        other.rows("SELECT msg_reject(id, 'other', token) FROM msg_claim('*', 3)")
        return db

    def add_runs(self, db: support.Db) -> None:
        for i in range(24):
            db.enqueue(self.random.choice(TOPICS), i, **self.some(key=[str(i)], group=NAMES[:2]))
        endings = ["INSERT INTO msg_acks(id, result) VALUES (?1, ?2)", "SELECT msg_reject(?1, ?2)"]
        endings += ["INSERT INTO msg_acks(id, action, error, delay_ms) VALUES (?1, 'retry', ?2, 0)"] * 3
        for worker in db, self.db("you too", QUIET), db:
            for job in worker.claims("*", 12, HOUR_MS):
                worker.rows(self.random.choice(endings), job["id"], self.random.choice(NAMES))
        db.rows("SELECT msg_cancel(?)", db.enqueue("mail"))
        db.claims("*", 2, HOUR_MS // 2)

    def add_keys(self, db: support.Db) -> None:
        for rule in ["ignore", "keep", "replace"] * 4:
            options = self.some(delay_ms=[3 * HOUR_MS, 50 * HOUR_MS], ttl_ms=[2 * HOUR_MS], group=NAMES[:2])
            key = self.random.choice([*NAMES[:4], "5.0", "a "])
            db.enqueue(self.random.choice(TOPICS), rule, key=key, on_duplicate=rule, **options)

    def copy(self, db: support.Db) -> None:
        self.names = {
            table: db.column(f"""SELECT '"' || name || '"' FROM pragma_table_xinfo('msg_{table}')""")
            for table in TABLES
        }
        for table, names in self.names.items():
            db.rows(f"CREATE TEMP TABLE plain_{table} AS SELECT {', '.join(names)} FROM msg_{table}")
        self.values = {
            name: db.column(f"SELECT DISTINCT quote({name}) FROM plain_messages")
            for name in [*TEXTS, *NUMBERS, "value"]
        }
        self.assertGreaterEqual(db.one("SELECT count(DISTINCT state) FROM plain_jobs"), 4)
        self.assertGreaterEqual(db.one("SELECT count(DISTINCT outcome) FROM plain_runs"), 4)
        self.assertGreaterEqual(db.one("SELECT count(*) FROM plain_runs"), 30)

    def same(self, db: support.Db, sql: str, *, is_ordered: bool = False) -> bool:
        """Compares the rows with their types, and returns whether there are any."""
        got, expected = ([repr(row) for row in db.rows(sql.replace("@", prefix))] for prefix in ("msg_", "plain_"))
        if not is_ordered:
            got, expected = sorted(got), sorted(expected)
        if got != expected:
            given = "SELECT sql FROM sqlite_temp_schema WHERE name = 'given'", "SELECT * FROM given"
            outer = [db.rows(query) for query in given] if "given" in sql else ""
            missing, extra = ([row for row in a if row not in b][:5] for a, b in ((expected, got), (got, expected)))
            self.fail(f"{sql}\n{len(got)} rows for {len(expected)}\nmissing: {missing}\nextra: {extra}\n{outer}")
        return bool(expected)

    def some_columns(self, table: str) -> list[str]:
        return self.random.sample(self.names[table], self.random.choice([1, 1, 2, 3, 8]))

    def fixed_terms(self, table: str) -> list[str]:
        """Returns terms for the table `j` that do not depend on an outer row."""
        pick = self.random.choice
        if table == "runs":
            terms = ["outcome = 'done'", "outcome = 'failed'", "outcome IN ('dead', 'lost')", "outcome <> 'done'"]
            terms += ["topic = 'mail'", "topic IN ('5', 'mail.eu')", "attempt > 1", f"finished_at < {self.start}"]
        else:
            terms = [self.term(), self.term(), "state = 'ready'", "state <> 'dead'", "topic IN ('5', 'mail')"]
            terms += [f"topic = '{pick(TOPICS)}'"]
        return [f"j.{term}" for term in self.random.sample(terms, pick([0, 0, 1, 1, 2]))]

    def order(self, table: str) -> str:
        direction = self.random.choice(["", " DESC"])
        names = self.random.choice(RUN_ORDERS if table == "runs" else self.orders).split(", ")
        return "ORDER BY " + ", ".join(f"j.{name}{direction}" for name in names)

    def disguise(self, value: Value) -> Value:
        """Returns a value that equals the given one under some affinity or collation, or nearly does."""
        text = value.decode(errors="replace") if isinstance(value, bytes) else str(value)
        forms: list[Value] = [None, text, text.upper(), text.swapcase(), text.encode(), text + " ", text[:-1], 5, 5.0]
        if re.fullmatch(r"-?\d{1,18}", text):
            forms += [int(text), float(text), int(text) + 0.5, f"{text}.0", f" {text}", f"0{text}"] * 2
        return self.random.choice(forms)

    def fill_outer(self, db: support.Db, table: str, names: list[str]) -> None:
        """Fills the table `given` with values of the named columns, in the columns c0, c1 and so on."""
        pick = self.random.choice
        types = ["" if name in STRICT else pick(AFFINITIES) for name in names]
        db.rows("DROP TABLE IF EXISTS given")
        db.rows(
            f"CREATE TEMP TABLE given(n INTEGER PRIMARY KEY, {', '.join(f'c{i} {t}' for i, t in enumerate(types))})"
        )
        rows = db.rows(f"SELECT {', '.join(names)} FROM plain_{table} ORDER BY {names[0]} IS NULL, rowid")
        known = [row for row in rows if row[0] is not None] or rows
        odd_share, repeats = pick([0, 0.1, 0.4]), pick([1, 1, 3])
        for n in range(OUTER_ROWS):
            if n % repeats == 0:
                row = [
                    value if self.random.random() >= odd_share else None if name in STRICT else self.disguise(value)
                    for name, value in zip(names, pick(pick([known, known, known, rows])))
                ]
            db.rows(f"INSERT INTO given VALUES (NULL{', ?' * len(row)})", *row)

    def join(self, outer: str, shown: str, table: str, terms: list[str]) -> str:
        """Returns a statement that looks for the rows of the table `j` that belong to each row of `o`."""
        pick = self.random.choice
        terms = terms + self.fixed_terms(table)
        self.random.shuffle(terms)
        on, inner = " AND ".join(terms), f"@{table} j"
        columns = [f"j.{name}" for name in self.some_columns(table)]
        both, first = ", ".join([shown, *columns]), f"{self.order(table)} LIMIT {pick([1, 1, 2, '1 OFFSET 1'])}"
        return pick([
            f"SELECT {both} FROM {outer} o JOIN {inner} ON {on}",
            f"SELECT {both} FROM {outer} o CROSS JOIN {inner} ON {on}",
            f"SELECT {both} FROM {outer} o LEFT JOIN {inner} ON {on}",
            f"SELECT {shown}, count(j.id) FROM {outer} o LEFT JOIN {inner} ON {on} GROUP BY 1",
            f"SELECT {shown} FROM {outer} o WHERE EXISTS (SELECT 1 FROM {inner} WHERE {on})",
            f"SELECT {shown} FROM {outer} o WHERE NOT EXISTS (SELECT * FROM {inner} WHERE {on})",
            f"SELECT {shown}, (SELECT count(*) FROM {inner} WHERE {on}) FROM {outer} o",
            f"SELECT {shown}, (SELECT {columns[0]} FROM {inner} WHERE {on} {first}) FROM {outer} o",
            f"SELECT {shown}, (SELECT group_concat(id) FROM (SELECT j.id FROM {inner} WHERE {on} {first}))"
            f" FROM {outer} o",
        ])  # fmt: skip

    def join_with_values(self, db: support.Db) -> str:
        pick = self.random.choice
        table = pick(["jobs", "jobs", "messages", "runs"])
        keys = pick(RUN_KEYS if table == "runs" else MESSAGE_KEYS)
        bounds = self.random.sample(RUN_BOUNDS if table == "runs" else MESSAGE_BOUNDS, pick([0, 0, 0, 1, 1, 2]))
        self.fill_outer(db, table, keys + bounds)
        terms = [
            pick(EQUALITIES).format(f"j.{name}", f"o.c{i}", f"(SELECT c{i} FROM given WHERE n = o.n / 2)")
            for i, name in enumerate(keys)
        ]
        terms += [f"j.{name} {pick(['<', '<=', '>', '>=', '<>'])} o.c{i}" for i, name in enumerate(bounds, len(keys))]
        return self.join("given", "o.n", table, terms)

    def join_of_two_tables(self) -> str:
        outer, inner, terms = self.random.choice(PAIRS)
        return self.join(f"@{outer}", "o.id", inner, [terms])

    def compare_columns(self, db: support.Db) -> None:
        for table in TABLES:
            for name in self.names[table]:
                self.assertTrue(self.same(db, f"SELECT {name} FROM @{table}"))
                self.same(db, f"SELECT id, {name} FROM @{table}")
            self.same(db, f"SELECT count(*) FROM @{table}")

    def compare_scans(self, db: support.Db) -> None:
        with_rows = 0
        for _ in range(2 * QUERIES):
            table = self.random.choice(TABLES)
            terms = " AND ".join(self.fixed_terms(table)) or "1"
            tail = self.random.choice(["", f"{self.order(table)} LIMIT {self.random.choice([1, 5, 25, -1])}"])
            sql = f"SELECT {', '.join(self.some_columns(table))} FROM @{table} j WHERE {terms} {tail}"
            with_rows += self.same(db, sql, is_ordered=bool(tail))
        self.assertGreater(with_rows, QUERIES)

    def compare_keys(self, db: support.Db) -> None:
        for topic, key in db.rows("SELECT DISTINCT quote(topic), quote(key) FROM plain_jobs WHERE key NOT NULL"):
            for table in "jobs", "messages":
                self.assertTrue(self.same(db, f"SELECT id, state FROM @{table} WHERE topic = {topic} AND key = {key}"))

    def compare_joins(self, db: support.Db) -> None:
        count = QUERIES // 3 if support.MONGODB else 3 * QUERIES
        with_rows = sum(
            self.same(db, self.join_with_values(db) if i % 4 else self.join_of_two_tables()) for i in range(count)
        )
        self.assertGreater(with_rows, count / 2)

    def compare(self, db: support.Db, orders: list[str] = ORDERS) -> None:
        self.orders = orders
        self.copy(db)
        for part in self.compare_columns, self.compare_scans, self.compare_keys, self.compare_joins:
            with self.subTest(part.__name__):
                part(db)

    def test_a_queue_in_every_state(self) -> None:
        self.compare(self.fill())

    def test_a_queue_before_a_sweep(self) -> None:
        self.fill()
        for db in self.dbs:
            db.close()
        clock.advance(20 * HOUR_MS + HOUR_MS // 2)  # Some delays, lifetimes and leases end.
        self.compare(self.db("reader", {"read_only": True}))

    def test_a_queue_with_the_writes_of_an_open_transaction(self) -> None:
        db = self.fill()
        held = db.claims("*", 2, HOUR_MS)
        waiting = db.column("SELECT id FROM msg_jobs WHERE state IN ('ready', 'delayed') ORDER BY seq")
        db.rows("BEGIN")
        self.add_keys(db)
        for id in self.random.sample(waiting, 3):
            db.send("mail", "answer", in_answer_to=id, ttl_ms=HOUR_MS)
            db.rows("UPDATE msg_jobs SET priority = 5, value = 'mended' WHERE id = ?", id)
        for id in self.random.sample(waiting, 3):
            db.rows("DELETE FROM msg_jobs WHERE id = ?", id)
        db.rows("INSERT INTO msg_acks(id) VALUES (?)", held[0]["id"])
        db.rows("SELECT msg_reject(?, 'a')", held[1]["id"])
        self.compare(db)
        db.rows("ROLLBACK")

    def test_an_id_of_digits_compares_with_a_column_of_numbers(self) -> None:
        db = self.db()
        db.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        id = db.enqueue("t", id="650000000000000000000012")
        db.rows("SELECT msg_reject(id, 'bad') FROM msg_claim('t')")
        db.rows("CREATE TEMP TABLE numbers(n INTEGER)")
        db.rows("INSERT INTO numbers VALUES (?)", id)
        for table in TABLES:
            self.assertEqual(db.column(f"SELECT id FROM numbers CROSS JOIN msg_{table} ON id = n"), [id], table)


if __name__ == "__main__":
    support.main()
