"""A random program of sends, edits, reads and rollbacks gives the same results on the local store and on MongoDB.

MSG_SEEDS sets how many programs each class runs. The seeds are fixed, and a failure prints its seed and its program.
"""

import collections
import json
import os
import random
import re
import sqlite3

from harness import HOUR_MS, LAYOUT, Case, clock, main, support

SEEDS = int(os.environ.get("MSG_SEEDS") or support.scaled(4))
TRANSACTIONS = 14
SETTINGS = {"lease_ms": HOUR_MS, "key_window_ms": HOUR_MS, "layout": LAYOUT}
TOPICS = "kept", "kept", "kept", "plain", "plain", "spare"  # Only the first topic keeps history.
KEYS = "a", "b", "c"
UNKNOWN_ID = "f" * 24

# The stores make different ids, so the program knows a job by the name in its column `msg`. Its value begins with that
# name too, because a run has no such column. All delays and lifetimes are whole hours, so times are compared in hours.
JOBS = """SELECT msg, topic, value, map, state, priority, key, attempts, reason, ttl,
    round((deliver_at - :start) / 3600000.0), round((delete_at - :start) / 3600000.0), id FROM msg_jobs"""
RUNS = "SELECT topic, value, attempt, outcome, error FROM msg_runs"
COLUMNS = "id, msg, topic, value, state, priority, key, deliver_at, timestamp, seq"
Job = collections.namedtuple("Job", "name topic value map state priority key attempts reason ttl due expiry")

# `method` names the method of `Store` that runs the step. The parameter `job` is a name, and SQL gets its id.
Step = collections.namedtuple("Step", "method sql parameters")


class Store:
    """Runs steps on one connection, and returns their results in a form that does not depend on the store."""

    def __init__(self, con, start_ms):
        self.con, self.start_ms, self.error = con, start_ms, ""
        self.ids, self.names, self.jobs, self.committed = {}, {}, [], {}

    def rows(self, sql, parameters):
        id = self.ids.get(parameters.get("job"), UNKNOWN_ID)
        return self.con.execute(sql, {**parameters, "job": id, "start": self.start_ms}).fetchall()

    def changes(self, sql, parameters):
        self.rows(sql, parameters)
        return self.rows("SELECT changes()", {})

    def enqueue(self, sql, parameters):
        [(id,)] = self.rows(sql, parameters)
        self.read_jobs()
        return self.names.get(id, "an id that no job has")

    def first_rows(self, sql, parameters):
        """Tells whether a query gives the same rows as it does from a copy, in which SQLite itself filters and sorts.

        The stores read the clock at different moments, so they may break the ties of times differently.
        """
        copy = f"WITH copy AS MATERIALIZED (SELECT {COLUMNS} FROM msg_jobs) " + sql.replace("msg_jobs", "copy")
        rows, expected = self.rows(sql, parameters), self.rows(copy, parameters)
        assert rows == expected, f"The query gives {rows}, but from a copy of the table it gives {expected}."
        return len(rows)

    def status(self, sql, parameters):
        [(text,)] = self.rows(sql, parameters)
        return text and {name: json.loads(text).get(name) for name in ("topic", "state", "attempts", "error")}

    def read_jobs(self):
        rows = self.rows(JOBS, {})
        self.ids.update((row[0], row[-1]) for row in rows)
        self.names.update((row[-1], row[0]) for row in rows)
        self.jobs = sorted((Job(*row[:-1]) for row in rows), key=lambda job: job.name)
        if not self.con.in_transaction:
            self.committed = {job.name: job for job in self.jobs}

    def run(self, step):
        self.error = ""
        try:
            return getattr(self, step.method)(step.sql, step.parameters)
        except sqlite3.Error as error:
            self.error = str(error)
            code = re.match(r"msg: [A-Z_]+", str(error))
            return code[0] if code else str(error)


class LocalStore(Store):
    def changes(self, sql, parameters):
        """SQLite gives UPDATE ... FROM no savepoint, so on this store a failure would fail the commit."""
        if not (self.con.in_transaction and re.match(r"UPDATE .* FROM \(SELECT", sql)):
            return super().changes(sql, parameters)
        self.con.execute("SAVEPOINT statement")
        try:
            return super().changes(sql, parameters)
        except sqlite3.Error:
            self.con.execute("ROLLBACK TO statement")
            raise
        finally:
            self.con.execute("RELEASE statement")


class Program:
    """Makes random steps. It chooses their jobs from what the local store shows after the previous step."""

    def __init__(self, seed, local):
        self.random, self.local, self.count = random.Random(seed), local, 0
        self.pick = self.random.choice
        self.ruled_keys = set()  # The latest transaction has sent these keys with 'keep' or 'replace'.

    def chance(self, probability):
        return self.random.random() < probability

    def job(self, *states):
        """Returns the name of a job in one of the states, or sometimes that of any job that has ever been seen."""
        fitting = [job.name for job in self.local.jobs if not states or job.state in states]
        if self.chance(0.3):
            fitting = fitting[-3:]  # The open transaction has probably sent these.
        return self.pick(fitting if fitting and self.chance(0.85) else sorted(self.local.ids) or ["none"])

    def condition(self):
        return self.pick((
            "id = :job", "id = :job", "id = :job", "id = :job AND state = :state", "topic = :topic",
            "topic = :topic AND state = :state", "state = :state", "state IN ('ready', 'dead') AND priority < 5",
            "key = :key", "topic = :topic AND key = :key", "priority = :priority", "value LIKE '%+'",
            "deliver_at > :start + 1800000", "msg >= :name",
            "id IN (SELECT id FROM msg_jobs WHERE topic = :topic ORDER BY priority, msg LIMIT 2)",
        ))

    def step(self, method, sql, **parameters):
        """Gives each other parameter of the statement a random value."""
        choices = {"topic": TOPICS, "key": KEYS, "state": ("ready", "ready", "delayed", "dead"),
                   "priority": (1, 5, 9), "new": (1, 5, 9), "hours": (-1, 1, 2), "limit": (1, 2, 5),
                   "job": [self.job()], "name": [self.job()]}
        for name in re.findall(r":([a-z]+)", sql):
            if name != "start":
                parameters.setdefault(name, self.pick(choices.get(name, [None])))
        return Step(method, sql, parameters)

    def options(self, chooses_id=False):
        self.count += 1
        options = {"msg": f"j{self.count:03}", "priority": self.pick((1, 5, 5, 9))}
        options.update(self.pick(({}, {}, {}, {"delay_ms": self.pick((1, 2)) * HOUR_MS}, {"ttl_ms": 50 * HOUR_MS})))
        if self.chance(0.45):
            options.update(key=self.pick(KEYS), on_duplicate=self.pick(("ignore", "keep", "replace")))
            if options["on_duplicate"] != "ignore":
                self.ruled_keys.add(options["key"])
        if chooses_id:
            options["id"] = f"{self.count:024x}"
        return options

    def enqueue(self):
        options = self.options(self.chance(0.3))
        taken = {self.local.ids[job.name] for job in self.local.jobs}
        free = sorted(id for id in set(self.local.ids.values()) - taken if id.startswith("0000"))
        if free and self.chance(0.2):
            options["id"] = self.pick(free)
        sql = "SELECT msg_enqueue(:topic, :value, :options)"
        return self.step("enqueue", sql, value=options["msg"], options=json.dumps(options))

    def insert(self):
        chooses_ids = self.chance(0.3)
        rows = [self.options(chooses_ids) for _ in range(self.pick((1, 2, 6)))]
        sql = "INSERT INTO msg_jobs(topic, value, options) SELECT :topic, value ->> 'msg', value FROM json_each(:rows)"
        return self.step("changes", sql, rows=json.dumps(rows))

    def may_revive(self):
        """MongoDB refuses to revive a dead letter after a send that keeps or replaces by its key."""
        return not any(job.state == "dead" and job.key in self.ruled_keys for job in self.local.jobs)

    def assignments(self):
        postpone = "deliver_at = :start + :hours * 3600000"
        choices = [
            self.pick(("priority = :new", "priority = 10 - priority")),
            "state = 'ready'" if self.may_revive() and self.chance(0.65) else postpone,
            self.pick(("ttl = 0", f"ttl = {80 * HOUR_MS}")),
            "value = value || '+'",
            self.pick(("map = json_object('n', :new)", "map = NULL")),
        ]
        return ", ".join(self.random.sample(choices, self.pick((1, 1, 2, 3))))

    def update(self):
        return self.step("changes", f"UPDATE msg_jobs SET {self.assignments()} WHERE {self.condition()}")

    def revive(self):
        condition = self.pick(("id = :job", "state = 'dead'"))
        return self.step("changes", f"UPDATE msg_jobs SET state = 'ready' WHERE {condition}", job=self.job("dead"))

    def move(self):
        """A job with a key cannot move, so without the second term the statement may fail at any row."""
        condition = self.condition() + self.pick((" AND key IS NULL", " AND key IS NULL", ""))
        other = self.pick(TOPICS)
        # If the transaction then removes the job, its committed topic decides on MongoDB whether it leaves a run.
        if self.local.con.in_transaction:
            condition, other = condition + " AND topic <> 'kept'", self.pick(("plain", "spare"))
        return self.step("changes", f"UPDATE msg_jobs SET topic = :other WHERE {condition}", other=other)

    def join(self):
        sql = "UPDATE msg_jobs SET {} FROM (SELECT :name AS first) WHERE msg >= first AND topic = :topic"
        return self.step("changes", sql.format(self.assignments()))

    def fail_late(self):
        bad = "priority = iif(msg = :name, 'high', priority + 1)"
        source = self.pick(("", "FROM (SELECT 1)"))
        return self.step("changes", f"UPDATE msg_jobs SET {bad} {source} WHERE topic IN ('kept', 'plain')")

    def delete(self):
        return self.step("changes", f"DELETE FROM msg_jobs WHERE {self.condition()}")

    def cancel(self):
        many = f"SELECT count(*), sum(msg_cancel(id)) FROM msg_jobs WHERE {self.condition()}"
        return self.step("rows", self.pick(("SELECT msg_cancel(:job)", "SELECT msg_cancel(:job)", many)))

    def read(self):
        return self.step("rows", self.pick((
            "SELECT count(*) FROM msg_jobs WHERE {}",
            "SELECT count(*), sum(priority) FROM msg_messages WHERE {}",
            "SELECT count(*) FROM (SELECT 1 FROM msg_jobs WHERE {} LIMIT :limit)",
            "SELECT msg, value FROM msg_jobs WHERE {} ORDER BY priority DESC, msg LIMIT :limit",
        )).format(self.condition()))

    def read_first(self):
        """The stores themselves sort and limit these queries."""
        order = self.pick(("priority, deliver_at, seq", "seq", "seq DESC", "id", "timestamp", "deliver_at DESC"))
        condition = self.pick(("1", "state = 'ready'", "topic = :topic", "topic = :topic AND state = 'ready'"))
        columns, offset = order.replace(" DESC", ""), self.pick(("", "", " OFFSET 1"))
        sql = f"SELECT {columns} FROM msg_jobs WHERE {condition} ORDER BY {order} LIMIT :limit{offset}"
        return self.step("first_rows", sql)

    def status(self):
        return self.step("status", "SELECT msg_status(:job)")

    def write_row(self):
        return self.step("changes", "INSERT INTO app VALUES (1)")

    def statement(self):
        weights = {self.enqueue: 4, self.insert: 3, self.update: 5, self.revive: int(self.may_revive()), self.move: 1,
                   self.join: 1, self.fail_late: 1, self.delete: 2, self.cancel: 2, self.read: 2, self.read_first: 3,
                   self.status: 2, self.write_row: 1}
        if LAYOUT == "multi":  # This layout cannot change a topic.
            del weights[self.move]
        return self.random.choices(list(weights), list(weights.values()))[0]()

    def transaction(self):
        yield self.step("rows", self.pick(("BEGIN", "BEGIN IMMEDIATE")))
        depth, self.ruled_keys = 0, set()
        for _ in range(self.pick((1, 3, 8, 16))):
            if self.chance(0.15):
                depth += 1
                yield self.step("rows", f"SAVEPOINT s{depth}")
            yield self.statement()
            if depth and self.chance(0.3):
                depth, releases = self.random.randint(1, depth), self.chance(0.3)
                yield self.step("rows", f"{'RELEASE' if releases else 'ROLLBACK TO'} s{depth}")
                depth -= releases
        yield self.step("rows", self.pick(("COMMIT", "COMMIT", "ROLLBACK")))

    def work(self):
        """Makes a dead letter, or less often a claimed job. A claim sees only the committed queue."""
        name = self.job("ready")
        yield self.step("rows", "SELECT msg, length(id) FROM msg_claim('*') WHERE msg = :name", name=name)
        # On MongoDB, 'keep' expects that the transaction will finish a job that its own node has claimed.
        has_key = any(job.name == name and job.key for job in self.local.jobs)
        if has_key or self.chance(0.7):
            yield self.step("rows", "SELECT msg_reject(:job, 'bad')", job=name)

    def steps(self):
        for _ in range(3):
            yield self.insert()
        for _ in range(TRANSACTIONS):
            yield from self.work()
            yield from self.transaction()
            yield self.statement()


class Comparison(Case):
    def open_stores(self, local_path, mongodb_path):
        start_ms = clock.now_ms()
        self.updated, self.revived = set(), set()  # The open transaction has made these changes of committed jobs.
        self.stale_runs, self.unsure_expiries = set(), set()
        self.local = LocalStore(support.connect(local_path), start_ms)
        self.mongodb = Store(support.connect(mongodb_path), start_ms)
        for store, target in (self.local, "local"), (self.mongodb, support.target_of(self.path)):
            self.addCleanup(store.con.close)
            store.con.execute("PRAGMA journal_mode = wal")
            store.con.execute("CREATE TABLE app(x)")
            store.con.execute("SELECT msg_open(?, ?)", (target, json.dumps(SETTINGS)))
            store.con.execute("INSERT INTO msg_policies(topic, keep_ms) VALUES ('kept', '7d')")

    def is_own_send(self, name):
        """Tells whether the job with the id of this name was sent by the open transaction, and is still there."""
        name = self.local.names.get(self.local.ids.get(name))
        return name not in self.local.committed and any(job.name == name for job in self.local.jobs)

    def note_differences(self, committed, previous):
        """Notes the jobs to which one of two known differences applies. The arguments are from before the step."""
        jobs = {job.name: job for job in self.local.jobs}
        for name in committed.keys() & jobs.keys():
            if jobs[name] != committed[name]:
                self.updated.add(name)
            if name in self.revived and jobs[name][-3:] != previous.get(name, jobs[name])[-3:]:
                self.unsure_expiries.add(name)
            if committed[name].state == "dead" and jobs[name].state != "dead":
                self.revived.add(name)
        if not self.local.con.in_transaction:
            self.stale_runs |= self.updated - jobs.keys()
            self.updated, self.revived = set(), set()

    def comparable_jobs(self, store):
        """If a transaction revives a job and then changes its times, MongoDB counts the lifetime from the new time."""
        return [job._replace(expiry=None) if job.name in self.unsure_expiries else job for job in store.jobs]

    def comparable_runs(self, store):
        """If a transaction updates a job and then removes it, the run on MongoDB shows it as it was last committed."""
        for topic, value, attempt, outcome, error in store.rows(RUNS, {}):
            name = value.rstrip("+")
            is_stale = outcome == "cancelled" and name in self.stale_runs
            yield (topic, name, None, outcome, error) if is_stale else (topic, value, attempt, outcome, error)

    def compare(self, step):
        committed, previous = self.local.committed, {job.name: job for job in self.local.jobs}
        clock.advance(10)  # The jobs of different steps never have the same time.
        expected, result = self.local.run(step), self.mongodb.run(step)
        self.log.append(f"{step.sql}  {step.parameters or ''}  -> {expected}")
        if step.method == "status" and self.is_own_send(step.parameters["job"]):
            expected["state"] = "pending"
        self.assertEqual(result, expected, self.mongodb.error)
        self.assertEqual(self.mongodb.con.in_transaction, self.local.con.in_transaction)
        for store in self.local, self.mongodb:
            store.read_jobs()
        self.note_differences(committed, previous)
        self.assertCountEqual(self.comparable_jobs(self.mongodb), self.comparable_jobs(self.local))
        if not self.local.con.in_transaction:  # Runs show only the committed queue.
            self.assertCountEqual(self.comparable_runs(self.mongodb), self.comparable_runs(self.local))
            for sql in "SELECT count(*) FROM app", "SELECT * FROM msg_pending":
                self.assertCountEqual(self.mongodb.rows(sql, {}), self.local.rows(sql, {}))

    def run_seed(self, seed):
        self.log = []
        self.open_stores(*self.paths())
        try:
            for step in Program(seed, self.local).steps():
                self.compare(step)
        except Exception:
            print(f"\nThe seed {seed} gives this program, with the local store's results:", *self.log, sep="\n")
            raise


class WithOutbox(Comparison):
    def paths(self):
        return self.path + ".local", self.path


class InMemory(Comparison):
    def paths(self):
        return ":memory:", ":memory:"


for number in range(2 * SEEDS):
    setattr((WithOutbox, InMemory)[number % 2], f"test_seed_{number}", lambda self, seed=number: self.run_seed(seed))

if __name__ == "__main__":
    main()
