"""Lapsed leases are taken back together, and also by two threads at once."""

import itertools
import json

from between import Between
from harness import HOUR_MS, Case, clock, main, support, until

MANY = 200


@support.fresh_database
class LapsedBatches(Case):
    def test_the_writes_do_not_grow_with_the_claim(self):
        """One by one, the first lease would lapse again before the last is extended."""
        node = self.db("me")
        node.rows("INSERT INTO msg_jobs(topic) SELECT 't' FROM json_each(?)", str([0] * MANY))
        claims = json.dumps(node.dicts("SELECT id, token FROM msg_claim('t', ?, '1h')", MANY))
        clock.advance(2 * HOUR_MS)
        sweep = "SELECT id FROM msg_claim('t') WHERE value = 'none'"
        until(lambda: not node.rows(sweep) and not self.find({"sq.state": "claimed"}))
        with self.profiling():
            self.assertEqual(node.one("SELECT msg_extend(?, '1h')", claims), MANY)
        writes = self.profile({"op": "update", "ns": f"{self.database}.msg"})
        self.assertIn(len(writes), range(1, MANY // 4))


class Interrupting(Between):
    """Calls `action` before the command with the number `position`, unless a transaction would block it."""

    position = action = None

    def note(self, command):
        if len(self.commands) == self.position and not command.in_transaction:
            self.action()
        super().note(command)


class ConcurrentRenewals(Case):
    """A worker that was paused takes its job back twice at once: in the renewal's thread, and for its commit."""

    def setUp(self):
        super().setUp()
        self.enterContext(clock.paused())  # The worker's own thread renews nothing.
        self.renewer = self.db("renewer", path=self.path + ".elsewhere")
        self.proxy = self.link(Interrupting)
        self.me = self.db("me")

    def each_position(self):
        for self.position in itertools.count():
            self.me.enqueue("t", 1)
            yield
            self.proxy.position = None
            if len(self.proxy.commands) <= self.position:
                break
        self.assertGreater(self.position, 3)

    def lapse(self, id, token):
        """Has a sweep return the job, and lets the other connection take it back before one of the next commands."""
        clock.advance(2 * HOUR_MS)
        sweep = "SELECT id FROM msg_claim('t') WHERE value = 'none'"
        until(lambda: not self.renewer.rows(sweep) and self.renewer.state(id) == "ready")
        self.proxy.commands.clear()
        self.proxy.action = lambda: self.renewer.rows("SELECT msg_extend(?, '1m', ?)", id, token)
        self.proxy.position = self.position

    def test_an_extension_succeeds(self):
        for _ in self.each_position():
            claim = self.me.rows("SELECT id, token FROM msg_claim('t', 1, '1h')")[0]
            self.lapse(*claim)
            self.assertEqual(self.me.one("SELECT msg_extend(?, '1h', ?)", *claim), 1)
            self.renewer.rows("DELETE FROM msg_jobs WHERE id = ?", claim[0])

    def test_a_worker_commits_its_job(self):
        self.me.rows("CREATE TABLE done(value)")
        token = "SELECT token FROM msg_locks"
        self.me.con.create_function("lapse", 1, lambda id: self.lapse(id, self.renewer.one(token)))
        work = "SELECT msg_work('t', 'INSERT INTO done VALUES (lapse(:id))', json_object('max', 1))"
        for _ in self.each_position():
            self.assertEqual(self.me.one(work), 1)
            self.assertEqual(self.me.one("SELECT msg_flush(60000)"), 0)
            self.assertEqual(self.me.rows("SELECT state FROM msg_jobs"), [])


if __name__ == "__main__":
    main()
