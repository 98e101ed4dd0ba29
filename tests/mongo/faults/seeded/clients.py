"""Processes that send, work on, cancel and observe jobs at random, and record what they did."""

import contextlib
import itertools
import json
import random
import sqlite3
import time
from dataclasses import asdict, replace

from history import LEASES_S, Op, Spec, job_name
from network import PATIENCE_S
from proxy import Loss

# Jobs with a given id wait on the topic "last" until the run finishes, because the id of a finished job is free again.
TOPICS = ["short", "long"]
EVENT_TOPIC = "order.placed"  # Each of TOPICS subscribes to it.
COMMIT, WRITES = ("commitTransaction",), ("insert", "update", "delete")
WAYS = {("ack", "row"): 6, ("ack", "no row"): 5, ("ack", "call"): 2, ("reject", "call"): 1, ("retry", "call"): 2}


class Log:
    """What all clients share. Operations name jobs by id until `named` translates them."""

    def __init__(self):
        self.began = time.monotonic()
        self.ops, self.names, self.specs = [], {}, {}
        self.recent, self.sets = [], []  # These are the ids and the sets in the order of their use.
        self.pending = {}  # These are the ids that each file's outbox had at the last look.
        self.retries = []  # Any client may repeat these failed sends.
        self.finishing = self.finished = False

    def now(self):
        return round(time.monotonic() - self.began, 6)

    @contextlib.contextmanager
    def record(self, kind, file=None, **fields):
        op = Op(kind, file, self.now(), None, **fields)
        try:
            yield op
        except sqlite3.Error as error:
            op.result, op.error = None, str(error)
        op.end = self.now()
        self.ops.append(op)

    def event(self, name):
        """Returns the jobs that a new event is to make."""
        value = "event " + name
        specs = [Spec(job_name(value, topic), topic, event=value) for topic in TOPICS]
        self.specs.update((spec.name, spec) for spec in specs)
        return specs

    def named(self):
        def name(value):
            return list(map(name, value)) if isinstance(value, list) else self.names.get(value, value)

        return [replace(op, job=name(op.job), result=name(op.result)) for op in self.ops.copy()]


class Client:
    """One process. Its name begins with the name of its file, which is one letter."""

    def __init__(self, name, worker, log, proxies, seed):
        self.name, self.file, self.worker, self.log, self.proxies = name, name[0], worker, log, proxies
        self.random = random.Random(f"{seed} {name}")
        self.fresh_names = (f"{name}.{n}" for n in itertools.count())
        self.held = []  # These are the claims that this client has not settled yet.
        # An isolated primary refuses a settlement for an ending that is then rolled back, and the lease goes on.
        self.refused = []
        self.working_off = False

    def rows(self, sql, *args):
        self.worker.start(sql, *args)
        return self.worker.result(PATIENCE_S)

    def one(self, sql, *args):
        return self.rows(sql, *args)[0][0]

    def work(self):
        self.rows("CREATE VIRTUAL TABLE temp.acks USING msg_acks")
        actions = {self.send_graph: 2, self.send_one: 4, self.claim: 9, self.settle: 16, self.cancel: 4}
        actions[self.send_event] = 2
        while not self.log.finishing:
            self.retry_send()
            [action] = self.random.choices(list(actions), actions.values())
            chance = self.random.random()
            if self.held and chance < 0.04:
                with self.losing(self.name, "reply", COMMIT):
                    self.settle({("ack", "no row"): 1})
            elif self.held and chance < 0.06:
                with self.losing(self.file, "request", COMMIT):  # Any process of a file could deliver its outbox.
                    self.settle({("ack", "row"): 1})
            elif 0.87 < chance <= 0.9:
                self.send_for_retry()
            elif chance > 0.9:
                choices = (self.name, self.name, self.file), ("request", "reply"), (COMMIT, WRITES, COMMIT + WRITES)
                with self.losing(*map(self.random.choice, choices)):
                    action()
            else:
                action()
            time.sleep(self.random.uniform(0, 0.05))

    def work_off(self):
        self.held += self.refused
        self.working_off = True
        while not self.log.finished:
            (self.settle if self.held else self.claim)()
            time.sleep(0.02)

    @contextlib.contextmanager
    def losing(self, prefix, direction, commands):
        name = next(self.fresh_names)
        self.proxies.begin_loss(name, Loss(prefix, direction, commands, hangs_up=self.random.random() < 0.5))
        yield
        self.proxies.end_loss(name)

    def observe(self):
        while not self.log.finishing:
            for _ in range(10):
                if self.log.recent:
                    self.status(self.recent_job(self.random.choice([6, 40])))
                time.sleep(0.04)
            self.look_at_outbox()

    def recent_job(self, count):
        """Prefers the jobs in an outbox, where the guarantees are hardest to keep."""
        pending = sum(self.log.pending.copy().values(), [])
        return self.random.choice(pending if pending and self.random.random() < 0.5 else self.log.recent[-count:])

    def status(self, job):
        with self.log.record("status", self.file, job=job, client=self.name) as op:
            op.result = self.one("SELECT msg_status(?) ->> 'state'", job)

    def look_at_outbox(self):
        with self.log.record("outbox", self.file, client=self.name) as op:
            rows = self.rows("SELECT id, topic FROM msg_pending")
            op.result = [id for id, _ in rows]
            self.log.pending[self.file] = [id for id, topic in rows if topic != EVENT_TOPIC]

    def spec(self, **options):
        options = {"topic": self.random.choice(TOPICS), "max_attempts": self.random.choice([1, 2, 20]), **options}
        spec = Spec(next(self.fresh_names), **options)
        self.log.specs[spec.name] = spec
        return spec

    def enqueue(self, spec):
        options = {name: value for name, value in asdict(spec).items() if value and name not in ("name", "topic")}
        if spec.key:
            options["on_duplicate"] = "keep"
        return self.one("SELECT msg_enqueue(?, ?, ?)", spec.topic, spec.name, json.dumps(options))

    def publish(self, value):
        id = self.one("""SELECT msg_send(?, ?, '{"ttl_ms": "1h"}')""", EVENT_TOPIC, value)
        self.log.names[id] = value

    def commit(self, op, claim=None):
        """Runs a transaction with the operation's sends. A row of its own takes it through the outbox."""
        ids = []
        try:
            self.rows("BEGIN IMMEDIATE" if op.route == "row" else "BEGIN")
            if op.route == "row":
                self.rows("INSERT INTO work VALUES (?, ?)", op.job, op.label)
            if claim:
                self.rows("INSERT INTO temp.acks(id, token, result) VALUES (?, ?, ?)", op.job, claim["token"], op.label)
            for value in {spec.event for spec in op.sends if spec.event}:
                self.publish(value)
            for spec in (spec for spec in op.sends if not spec.event):
                ids.append(self.enqueue(spec))
                self.log.names[ids[-1]] = spec.name
            self.log.recent += ids
            self.rows("COMMIT")
            op.result = 1
        except sqlite3.Error as error:
            with contextlib.suppress(sqlite3.OperationalError):  # A failed COMMIT may have rolled back already.
                self.rows("ROLLBACK")
            if not claim or "msg: LOCKED" not in str(error):
                raise
            op.result = 0

    def send(self, specs, routes):
        with self.log.record("send", self.file, route=self.random.choice(routes), sends=tuple(specs)) as op:
            if op.route == "call" and specs[0].event:
                self.publish(specs[0].event)
                op.result = 1
            elif op.route == "call":
                op.job, op.result = self.enqueue(*specs), 1
                self.log.recent.append(op.job)
            else:
                self.commit(op)
        self.look_at_outbox()
        return op

    def send_for_retry(self):
        """Loses the reply to a send, and delays its compensation so that another client's retry can come first."""
        name = "retried " + next(self.fresh_names)
        with self.losing(self.name, "request", ("delete",)):
            if self.random.random() < 0.5:
                spec = self.spec(topic="last", id=self.random.randbytes(12).hex())
                self.log.names[spec.id] = spec.name
                with self.losing(self.name, "reply", ("insert",)):
                    op = self.send([spec], ["call"])
            else:
                spec = self.spec(key=name, wait_for=name)
                with self.losing(self.name, "reply", COMMIT):
                    op = self.send([self.spec(part_of=name), spec], ["no row"])
            if op.error:
                self.log.retries.append(spec)
                time.sleep(self.random.choice([0, 0.3, 0.3]))

    def retry_send(self):
        try:
            first = self.log.retries.pop()
        except IndexError:
            return
        spec = first if first.id else self.spec(topic=first.topic, key=first.key, wait_for=first.wait_for)
        with self.log.record("send", self.file, route="call", label="retry", sends=() if spec.id else (spec,)) as op:
            try:
                op.job, op.result = self.enqueue(spec), 1
            except sqlite3.Error as error:
                if not spec.id or "msg: EXISTS" not in str(error):
                    raise
                op.job, op.result = spec.id, 1

    def send_one(self):
        self.send([self.spec(key=self.random.choice([None, "key", "key"]))], ["call", "row", "no row"])

    def send_event(self):
        """A quarter of the events lose the replies to their commit."""
        with self.losing(self.file, "reply", COMMIT if self.random.random() < 0.25 else ()):
            self.send(self.log.event(next(self.fresh_names)), ["call", "row", "no row"])

    def send_graph(self):
        """Each job waits for an older set than its own, which may be of an earlier graph, so there is no cycle."""
        sets, specs = self.log.sets[-1:], []
        for _ in range(self.random.randint(2, 3)):
            name = "set " + next(self.fresh_names)
            for _ in range(self.random.randint(1, 2)):
                wait_for = self.random.choice(sets + sets[-1:] + [None])
                on_failure = wait_for and self.random.choice([None, "run"])
                specs.append(self.spec(part_of=name, wait_for=wait_for, on_failure=on_failure))
            sets.append(name)
        self.random.shuffle(specs)
        self.send(specs, ["row", "no row"])
        self.log.sets.append(sets[-2])

    def claim(self):
        topic, claims = self.random.choice(list(LEASES_S) if self.working_off else TOPICS), []
        with self.log.record("claim", self.file) as op:
            sql = "SELECT id, token, attempts, value FROM msg_claim(?, ?, ?)"
            claims = self.rows(sql, topic, self.random.randint(1, 3), 1000 * LEASES_S[topic])
        for id, token, attempt, value in claims:
            self.log.names[id] = name = job_name(value, topic)
            self.log.ops.append(replace(op, job=id, result=attempt))
            self.log.recent.append(id)
            self.held.append({"id": id, "token": token, "attempt": attempt, "spec": self.log.specs[name]})

    def successors(self, spec):
        """A successor joins the set of its job or takes over its key. Some handlers publish an event instead."""
        count = 0 if self.log.finishing else self.random.choice([0, 0, 0, 1, 1, 2])
        if count == 1 and self.random.random() < 0.2:
            return tuple(self.log.event(next(self.fresh_names)))
        return tuple(self.spec(topic=spec.topic, part_of=spec.part_of, key=key) for key in [spec.key, None][:count])

    def settle(self, ways=WAYS):
        """A claim whose settlement fails stays held, and is settled again later, perhaps in another way."""
        if not self.held:
            return
        claim = self.held.pop(0)
        [(kind, route)] = self.random.choices(list(ways), ways.values())
        self.log.recent.append(claim["id"])
        with self.log.record(kind, self.file, job=claim["id"], route=route, attempt=claim["attempt"]) as op:
            if route == "call":
                sql = "SELECT msg_ack(?, ?)" if kind == "ack" else f"SELECT msg_{kind}(?, 'failed', ?)"
                op.result = self.one(sql, claim["id"], claim["token"])
            else:
                op.label, op.sends = "ack " + next(self.fresh_names), self.successors(claim["spec"])
                self.commit(op, claim)
        if op.error:
            self.held.append(claim)
        elif op.result == 0 and claim["spec"].topic == "long":
            self.refused.append(claim)
        self.look_at_outbox()
        self.status(claim["id"])

    def cancel(self):
        if not self.log.recent:
            return
        kind = self.random.choice(["cancel", "cancel", "delete"])
        with self.log.record(kind, self.file, job=self.recent_job(10)) as op:
            self.log.recent.append(op.job)
            if kind == "cancel":
                op.result = self.one("SELECT msg_cancel(?)", op.job)
            else:
                self.rows("DELETE FROM msg_jobs WHERE id = ? AND state <> 'dead'", op.job)
                op.result = 1
        self.status(op.job)

    def record_rows(self):
        for job, label in self.rows("SELECT job, label FROM work WHERE job NOTNULL"):
            self.log.ops.append(Op("row", self.file, self.log.now(), self.log.now(), job, label=label))

    def record_final_states(self):
        sql = "SELECT id, value, topic FROM msg_jobs UNION SELECT id, value, topic FROM msg_runs"
        for job, value, topic in self.rows(sql):
            self.log.names[job] = job_name(value, topic)
            status = json.loads(self.one("SELECT msg_status(?)", job) or "{}")
            if status:
                now = self.log.now()
                self.log.ops.append(Op("final", self.file, now, now, job, status["state"], label=status["result"]))
