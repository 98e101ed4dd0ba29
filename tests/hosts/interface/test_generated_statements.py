"""Random statements act only for the rows that they show or store, or else they are refused before any effect.

Each row has a number, which the fragments call {n}. Every filter and every inner join drops some of those numbers.
"""
# test-labels: local-only

import collections
import random
import sqlite3
from typing import NamedTuple

from support import Case, main, scaled

NUMBERS = range(1, 7)
SCHEMA = """
CREATE TABLE users(id INTEGER PRIMARY KEY, score, job);
INSERT INTO users(id, score) VALUES (1, 30), (2, 10), (3, 60), (4, 20), (5, 50), (6, 40);
CREATE TABLE admins(id INTEGER PRIMARY KEY); INSERT INTO admins VALUES (2), (3), (6);
CREATE TABLE notes(user, text); INSERT INTO notes VALUES (1, 'a'), (1, 'b'), (4, 'a');
CREATE TABLE logins(user, day, PRIMARY KEY (user, day)) WITHOUT ROWID; INSERT INTO logins VALUES (3, 1), (3, 2), (5, 1);
CREATE TABLE log(n, job);
CREATE TABLE by_rowid(n INTEGER PRIMARY KEY, job);
CREATE TABLE by_key(n PRIMARY KEY, job) WITHOUT ROWID;
CREATE TABLE counted(id INTEGER PRIMARY KEY AUTOINCREMENT, n NOT NULL UNIQUE, job);
CREATE TABLE audited(n UNIQUE, job); CREATE TABLE audit(n);
CREATE TRIGGER audit AFTER INSERT ON audited BEGIN INSERT INTO audit VALUES (new.n); END;
"""
TARGETS = "log", "by_rowid", "by_key", "counted", "audited"  # Each has the numbers 2 and 5 already.
CONFLICTS = (  # The last member tells whether the clause skips duplicates.
    ("", "", False),
    ("OR REPLACE", "", False),
    ("", "ON CONFLICT DO UPDATE SET job = excluded.job", False),
    ("OR IGNORE", "", True),
    ("OR FAIL", "", True),
    ("", "ON CONFLICT DO NOTHING", True),
    ("", "ON CONFLICT DO UPDATE SET job = excluded.job WHERE n > 3", True),
)
FILTERS = (
    "{n} % 3 = 0",
    "{n} + 0 BETWEEN 2 AND 4",
    "{n} NOT IN (1, 4, 6)",
    "({n} = 1 OR {n} * 2 > 9)",
    "{n} IN admins",
    "{n} NOT IN (SELECT user FROM notes)",
    "({n}, 1) IN (SELECT user, day FROM logins)",
    "EXISTS (SELECT 1 FROM logins WHERE user = {n})",
    "NOT EXISTS (SELECT 1 FROM admins WHERE admins.id = {n})",
    "(SELECT count(*) FROM notes WHERE user = {n})",
    "iif({n} < 3, NULL, 1) NOT NULL",
)
PARTNERS = (
    "admins {p} ON {p}.id = {n}",
    "notes {p} ON {p}.user = {n}",
    "logins {p} ON {p}.user = {n} AND {p}.day > 1",
    "admins {p} ON {p}.id = {n} OR {p}.id = {n} + 3",
    "json_each('[2, 4]') {p} ON {p}.value = {n}",
    "(SELECT user FROM logins GROUP BY user) {p} ON {p}.user = {n}",
)
COLUMNS = (
    "1",
    "CASE {n} WHEN 2 THEN 'two' END",
    "{n} IN admins",
    "{n} NOT IN (SELECT user FROM notes)",
    "(SELECT max(day) FROM logins WHERE user = {n})",
    "(SELECT text FROM notes WHERE user = {n} ORDER BY text DESC LIMIT 1)",
    "(SELECT count(DISTINCT text) FROM notes WHERE user >= {n})",
)
SEND = "msg_enqueue('sent', {n})"
USES = "{}", "{}", "coalesce({}, '')", "json_array({})", "(SELECT {})", "CASE WHEN {{n}} > 0 THEN {} END"
SOURCES = {"await": "msg_await('news', 0, 10)", "claim": "msg_claim('work', 10)"}


class Statement(NamedTuple):
    sql: str
    is_safe: bool  # It may not be refused.
    target: str | None = None  # It stores its rows in this table instead of showing them.


class Generator(random.Random):
    def joins(self, *kinds):
        aliases = "pq"[: self.randint(0, 2)]
        return "".join(f" {self.choice(kinds)} {self.choice(PARTNERS).replace('{p}', p)}" for p in aliases)

    def where(self, *terms):
        terms = [*terms, *self.sample(FILTERS, self.randint(0, 2))]
        self.shuffle(terms)
        return " WHERE " + (" AND ".join(terms) or "true")

    def call(self, number="{n}"):
        return self.choice(USES).format(SEND).replace("{n}", str(number))

    def select_and_send(self):
        column, rows = self.choice(COLUMNS), "users u" + self.joins("JOIN", "LEFT JOIN")
        head = f"SELECT {{n}}, {self.call()}, {column} FROM {rows}{self.where()}"
        inner = f"SELECT id, score, {self.call('id')} AS job FROM users LIMIT 9"
        outer = self.joins("LEFT JOIN", "CROSS JOIN") + self.where()
        return self.choice((
            Statement(head + self.choice(("", " ORDER BY score", " GROUP BY u.id", " LIMIT 2 OFFSET 1")), True),
            Statement(f"{head} UNION ALL SELECT 9, {self.call(9)}, 1", True),
            Statement(f"{head} ORDER BY score LIMIT 2", False),
            Statement(f"SELECT {{n}}, {column} FROM {rows}{self.where(f'{self.call()} NOT NULL')}", False),
            Statement(f"SELECT {{n}}, u.job FROM ({inner}) u{outer}", False),
        ))  # fmt: skip

    def write_and_send(self):
        target, (verb, upsert, skips), key = self.choice(TARGETS), self.choice(CONFLICTS), self.choice((2, 3))
        order = self.choice(("", "", "ORDER BY score", "ORDER BY u.id % 2, score DESC"))
        insert, rows = f"INSERT {verb} INTO {target}(n, job)", f"FROM users u{self.where()} {order} {upsert}"
        returning = self.choice(("", "", " RETURNING n"))
        is_safe = not skips or target == "log"
        can_fail = target != "log" and not (verb or upsert or returning)
        first = f"({key}, {self.call(key)})"
        return self.choice((
            Statement(f"{insert} VALUES {first} {upsert}{returning}", is_safe and not can_fail, target),
            Statement(f"{insert} VALUES {first}, (4, {self.call(4)}) {upsert}{returning}", is_safe, target),
            Statement(f"{insert} SELECT {{n}}, {self.call()} {rows}{returning}", is_safe, target),
            Statement(f"{insert} SELECT {{n}}, 1 {rows} RETURNING n, {SEND.replace('{n}', 'n')}", True, target),
            Statement(f"UPDATE {target} SET job = {self.call('n')} WHERE n >= {key}{returning}", True, target),
            Statement(f"UPDATE {verb} {target} SET job = {self.call(5)}, n = 5 WHERE n = 2{returning}", False, target),
        ))  # fmt: skip

    def receive(self, source):
        head, outer = f"SELECT {{n}}, {self.choice(COLUMNS)} FROM", self.joins("LEFT JOIN")
        inner = self.joins("JOIN", "CROSS JOIN", "LEFT JOIN")
        return self.choice((
            Statement(f"{head} {source} u{outer}{self.choice(('', ' ORDER BY 1 DESC', ' GROUP BY 1'))}", True),
            Statement(f"SELECT DISTINCT {{n}} FROM {source} u{outer}", True),
            Statement(f"{head} {source} u{inner}{self.where()}", False),
            Statement(f"{head} (SELECT value FROM {source} LIMIT 9) u{self.joins('CROSS JOIN')}{self.where()}", False),
            Statement(f"{head} {source} u{outer} LEFT JOIN notes ON notes.user = {{n}} WHERE notes.text ISNULL", False),
            Statement(f"{head} {source} u {self.choice(('LIMIT 9 OFFSET 2', 'ORDER BY 1 DESC LIMIT 2'))}", False),
        ))  # fmt: skip


class Generated(Case):
    def setUp(self):
        super().setUp()
        self.app = self.db("reader")
        self.app.con.executescript(SCHEMA + "".join(f"INSERT INTO {t}(n) VALUES (2), (5);" for t in TARGETS))
        self.app.rows("SELECT msg_listen('news')")
        writer = self.db("writer")
        for n in NUMBERS:
            writer.send("news", n)

    def rows_of(self, statement):
        """Runs the statement as a program would that catches a duplicate key, and then goes on."""
        try:
            shown = self.app.column(statement.sql)
        except sqlite3.IntegrityError:
            shown = []
        return self.app.column(f"SELECT n FROM {statement.target} WHERE job NOT NULL") if statement.target else shown

    def check(self, generate, number, effects, before=None):
        outcomes = collections.Counter()
        for seed in range(scaled(4000)):
            statement = generate(Generator(seed))
            statement = statement._replace(sql=statement.sql.replace("{n}", number))
            self.app.rows("BEGIN")
            if before:
                self.app.rows(before)
            try:
                rows, outcome = self.rows_of(statement), "runs"
            except sqlite3.OperationalError as error:
                self.assertIn("MISUSE", str(error), statement.sql)
                self.assertFalse(statement.is_safe, f"{statement.sql}: {error}")
                rows, outcome = [], "refused"
            self.assertFalse(collections.Counter(effects()) - collections.Counter(rows), statement.sql)
            self.app.rows("ROLLBACK")
            outcomes[outcome] += 1
        self.assertGreater(min(outcomes["runs"], outcomes["refused"]), outcomes.total() / 10)

    def sent(self):
        return self.app.column("SELECT value FROM msg_jobs")

    def test_a_query_sends_for_the_rows_that_it_shows(self):
        self.check(Generator.select_and_send, "u.id", self.sent)

    def test_a_write_sends_for_the_rows_that_it_stores(self):
        self.check(Generator.write_and_send, "u.id", self.sent)

    def test_a_query_receives_the_messages_that_it_shows(self):
        def received():
            return set(NUMBERS) - set(self.app.column(f"SELECT value FROM {SOURCES['await']}"))

        self.check(lambda generator: generator.receive(SOURCES["await"]), "u.value", received)

    def test_a_query_leases_the_jobs_that_it_shows(self):
        self.check(
            lambda generator: generator.receive(SOURCES["claim"]),
            "u.value",
            lambda: self.app.column("SELECT value FROM msg_jobs WHERE state = 'claimed'"),
            before="INSERT INTO msg_jobs(topic, value) SELECT 'work', id FROM users",
        )


if __name__ == "__main__":
    main()
