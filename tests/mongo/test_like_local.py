"""The same random statements on a local file and on MongoDB give the same results and tables. The
local store stands for the model that hosts/test_store_model.py checks it against.
MSG_SEEDS: how many runs (default 2); the seeds are fixed."""
import json
import os
import random
import sqlite3
import time

from harness import Case, main, support

HOUR_MS = 3600000
STEPS = 150
SETTINGS = {"max_attempts": 3, "lease_ms": HOUR_MS}
TABLES = ("SELECT id, topic, state, priority, attempts, owner, reason FROM msg_messages ORDER BY id",
          "SELECT topic, depth, ready, claimed, delayed, blocked, dead FROM msg_topics ORDER BY topic",
          "SELECT depth, ready, claimed, delayed, blocked, dead FROM msg_queues",
          "SELECT id, owner FROM msg_locks ORDER BY id")


class LikeLocal(Case):
    maxDiff = None

    def local(self, node, settings):
        con = support.connect(os.path.join(self.directory, "local.db"))
        self.addCleanup(con.close)
        con.execute("PRAGMA synchronous = OFF")
        con.execute("SELECT msg_open('local', ?)", (json.dumps(dict(settings, sender_id=node)),))
        return con

    def both(self, sql, *args):
        """The rows, or that it was refused."""
        results = []
        for con in self.nodes[self.node]:
            try:
                results.append(con.execute(sql, args).fetchall())
            except sqlite3.Error as error:
                results.append(str(error).split(":")[:2])
        if sql not in TABLES:
            self.log.append("%s: %s %s -> %s" % (self.node, sql, args, results[0]))
        self.assertEqual(*results, "%s, after\n%s" % (sql, "\n".join(self.log)))
        return results[0]

    def some(self, *states):
        """Mostly a message in one of the states."""
        fitting = [m[0] for m in self.messages if m[2] in states or self.random.random() < 0.05]
        return self.random.choice(fitting or ["f" * 24])

    def enqueue(self):
        pick = self.random.choice
        options = {"id": "%024x" % (len(self.log) + 1), "priority": pick((1, 5, 5))}
        options.update(pick(({}, {"group": "g"}, {"group": "g"}, {"group": "h"})))
        # Delivery times that are given, so that no clock decides the order.
        options["deliver_at"] = self.start_ms + len(self.log) + pick([-HOUR_MS] * 9 + [HOUR_MS])
        self.both("SELECT msg_enqueue(?, 1, ?)", pick("tu"), json.dumps(options))

    def claim(self):
        self.both("SELECT id, attempts FROM msg_claim(?, ?)", self.random.choice("tu*"), self.random.randint(1, 3))

    def settle(self):
        verb = self.random.choice(("ack(?)", "ack(?)", "release(?)", "reject(?, 'no')", "extend(?, 7200000)"))
        self.both("SELECT msg_" + verb, self.some("claimed"))

    def transaction(self):
        self.both("BEGIN")
        for _ in range(3):
            self.random.choice((self.enqueue, self.settle))()
        self.both(self.random.choice(("COMMIT", "COMMIT", "ROLLBACK")))

    def operate(self):
        sql, *states = self.random.choice((
            ("DELETE FROM msg_messages WHERE id = ?", "ready", "blocked", "claimed", "dead"),
            ("DELETE FROM msg_locks WHERE id = ?", "claimed"),
            ("UPDATE msg_messages SET priority = 3 WHERE id = ?", "ready", "blocked"),
            ("UPDATE msg_messages SET deliver_at = %d WHERE id = ?" % len(self.log), "delayed", "blocked"),
            ("UPDATE msg_messages SET deliver_at = %d WHERE id = ?" % (self.start_ms + HOUR_MS), "ready")))
        self.both(sql, self.some(*states))

    def tidy(self):
        self.both("SELECT msg_%s(?)" % self.random.choice(("redrive",) * 4 + ("purge",)), self.random.choice("tu*"))

    def run_seed(self, seed):
        self.random, self.log, self.messages = random.Random(seed), [], []
        self.start_ms = int(time.time() * 1000)
        self.nodes = {node: (self.local(node, SETTINGS), self.db(node, SETTINGS).con) for node in "ab"}
        steps = (self.enqueue, self.claim, self.settle, self.transaction, self.operate, self.tidy)
        for step in self.random.choices(steps, (4, 4, 5, 3, 3, 1), k=STEPS):
            self.node = self.random.choice("aaab")
            step()
            self.messages, *_ = [self.both(table) for table in TABLES]


for number in range(int(os.environ.get("MSG_SEEDS") or 2)):
    setattr(LikeLocal, "test_seed_%d" % number, lambda self, seed=number: self.run_seed(seed))

if __name__ == "__main__":
    main()
