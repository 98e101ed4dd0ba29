"""The same random statements on a local file and on MongoDB give the same results and tables. The
local store stands for the model that hosts/storage/test_store_model.py checks it against.
MSG_SEEDS: how many runs (default 2); the seeds are fixed."""
import json
import os
import random
import sqlite3
import time

from harness import LAYOUT, Case, main, support

HOUR_MS = 3600000
STEPS = 150
SETTINGS = {"max_attempts": 3, "lease_ms": HOUR_MS, "default_ttl_ms": 9 * HOUR_MS}
TABLES = ("SELECT id, topic, state, priority, attempts, owner, reason, recipients, key, ttl, timing_out, "
          "delete_at IS NULL FROM msg_messages ORDER BY id",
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

    def options(self, *choices):
        """Ids and delivery times are given, so that no clock decides the order."""
        pick = self.random.choice
        self.sent += 1
        return dict(pick(choices), id="%024x" % self.sent, priority=pick((1, 5, 5)),
                    deliver_at=self.start_ms + self.sent + pick([-HOUR_MS] * 9 + [HOUR_MS]))

    def enqueue(self):
        options = self.options({}, {"group": "g"}, {"group": "g"}, {"group": "h"}, {"recipient": "a"},
                               {"recipients": ["a", "b"], "group": "h"})
        options.update(self.random.choice(({}, {}, {"ttl_ms": 9 * HOUR_MS}, {"key": "k%d" % (self.sent % 5)})))
        self.both("SELECT msg_enqueue(?, 1, ?) IS NULL", self.random.choice("tu"), json.dumps(options))

    def insert(self):
        """Enough for a lease, now and then."""
        count, *choices = self.random.choice(((40, {}), (4, {"group": "g"}, {"group": "h", "key": "k"})))
        self.both("INSERT INTO msg_messages(topic, exclusive, options) SELECT ?, 1, value FROM json_each(?)",
                  self.random.choice("tuv"), json.dumps([self.options(*choices) for _ in range(count)]))

    def send(self):
        options = self.options({}, {"recipient": "b"}, {"recipient": "a"}, {"recipients": ["a", "b"]})
        self.both("SELECT msg_send(?, 1, ?)", self.random.choice("tu"), json.dumps(options))

    def receive(self):
        self.both("SELECT id FROM msg_await(?, 0, ?)", self.random.choice("tu*"), self.random.randint(1, 3))

    def claim(self):
        self.both("SELECT id, attempts FROM msg_claim(?, ?)", self.random.choice("tuv*"),
                  self.random.choice((1, 2, 3, 35)))

    def settle(self):
        verb = self.random.choice(("ack(%s)", "ack(%s)", "release(%s)", "release(%s, NULL, 3600000)",
                                   "reject(%s, 'no')", "extend(%s, 7200000)"))
        batch = ("(SELECT json_group_array(%s) FROM held "
                 "WHERE (owner, topic) = (SELECT owner, topic FROM held WHERE id = ?))")
        what = self.random.choice(("?", "?", "json_array(?1, ?1, '%s')" % self.some("claimed"), batch % "id",
                                   batch % "json_object('id', id, 'token', token)"))
        self.both("SELECT msg_" + verb % what, self.some("claimed"))

    def savepoint(self):
        self.both("SAVEPOINT s")
        self.random.choice((self.enqueue, self.settle, self.insert))()
        self.both(self.random.choice(("RELEASE s", "ROLLBACK TO s")))

    def transaction(self):
        self.both("BEGIN")
        claims = self.random.random() < 0.3
        if claims:  # first, because on MongoDB a claim does not see what its transaction did
            self.claim()
            self.messages = self.both(TABLES[0])
            self.note_tokens()
        for _ in range(3):
            self.random.choice((self.enqueue, self.settle, self.savepoint))()
        # A local file counts the attempt of a claim that was rolled back only at the next claim.
        self.both("COMMIT" if claims else self.random.choice(("COMMIT", "ROLLBACK")))

    def note_tokens(self):
        for con in self.nodes[self.node]:
            con.execute("CREATE TEMP TABLE IF NOT EXISTS held(id, token, owner, topic)")
            con.execute("DELETE FROM held")
            con.execute("INSERT INTO held SELECT id, token, owner, topic FROM msg_locks")

    def operate(self):
        sql, *states = self.random.choice((
            ("DELETE FROM msg_messages WHERE id = ?", "ready", "blocked", "claimed", "dead"),
            ("DELETE FROM msg_locks WHERE id = ?", "claimed"),
            ("UPDATE msg_messages SET ttl = %d WHERE id = ?" % self.random.choice((0, 8 * HOUR_MS)),
             "ready", "blocked", "claimed", "delayed", "dead"),
            ("UPDATE msg_messages SET priority = 3 WHERE id = ?", "ready", "blocked"),
            ("UPDATE msg_messages SET deliver_at = %d WHERE id = ?" % len(self.log), "delayed", "blocked"),
            ("UPDATE msg_messages SET deliver_at = %d WHERE id = ?" % (self.start_ms + HOUR_MS), "ready")))
        self.both(sql, self.some(*states))

    def tidy(self):
        verb = self.random.choice(("redrive", "resume") * 4 + ("purge", "pause"))
        uncounted = " > 0" if verb == "purge" and LAYOUT != "standard" else ""  # it counts each lane's copy
        self.both("SELECT msg_%s(?)%s" % (verb, uncounted), self.random.choice("tu*"))

    def run_seed(self, seed):
        self.random, self.log, self.messages, self.sent = random.Random(seed), [], [], 0
        self.start_ms = int(time.time() * 1000)
        self.nodes = {node: (self.local(node, SETTINGS), self.db(node, SETTINGS).con) for node in "ab"}
        steps = (self.enqueue, self.claim, self.settle, self.transaction, self.operate, self.tidy,
                 self.insert, self.send, self.receive)
        for step in self.random.choices(steps, (4, 4, 5, 3, 3, 2, 1, 2, 2), k=STEPS):
            self.node = self.random.choice("aaab")
            self.note_tokens()
            step()
            self.messages, *_ = [self.both(table) for table in TABLES]


for number in range(int(os.environ.get("MSG_SEEDS") or support.scaled(2))):
    setattr(LikeLocal, "test_seed_%d" % number, lambda self, seed=number: self.run_seed(seed))

if __name__ == "__main__":
    main()
