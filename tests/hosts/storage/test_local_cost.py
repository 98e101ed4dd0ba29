"""No call's cost grows with messages that it does not return, counted in SQLite's VM steps."""
# test-labels: local-only
import json

import support

FEW, MANY = 300, 600  # A pattern passes over up to 256 direct messages before it uses an index.
LIFE = "'ttl_ms', 3600000"

# Each backlog is an expression that adds message i, and a statement that runs afterwards.
# The node under test is 'me', and it works on topic 't'.
BACKLOGS = {
    "ready jobs": ("msg_enqueue('t', i)", None),
    "expiring jobs": (f"msg_enqueue('t', i, json_object({LIFE}))", None),
    "priorities": ("msg_enqueue('t', i, json_object('priority', 1000 + i))", None),
    "other topics": ("msg_enqueue('u' || i, i)", None),
    "delayed jobs": ("msg_enqueue('t', i, json_object('delay_ms', 3600000))", None),
    "one group": ("msg_enqueue('t', i, json_object('group', 'g'))", None),
    "many groups": ("msg_enqueue('t', i, json_object('group', 'g' || i))", None),
    "keys": ("msg_enqueue('t', i, json_object('key', 'k' || i))", None),
    "jobs for others": ("msg_enqueue('t', i, json_object('recipient', 'n' || i))", None),
    "jobs for me": ("msg_enqueue('u', i, json_object('recipient', 'me'))", None),
    "claimed jobs": ("msg_enqueue('t', i), msg_claim('t', 1, 3600000)", None),
    "dead letters": ("msg_enqueue('t', i), msg_reject(msg_claim('t') ->> 'id', 'no')", None),
    "unread broadcasts": (f"msg_send('t', i, json_object({LIFE}, 'node', 'peer'))", None),
    "read broadcasts": (f"msg_send('t', i, json_object({LIFE}, 'node', 'peer'))",
                        "SELECT count(*) FROM msg_await('t', 0, 100000)"),
    "read backdated broadcasts": (
        f"msg_send('t', i, json_object({LIFE}, 'node', 'peer', 'deliver_at', 1700000000000 - i))",
        "SELECT count(*) FROM msg_await('t', 0, 100000)"),
    "own broadcasts": (f"msg_send('t', i, json_object({LIFE}))", None),
    "other broadcasts": (f"msg_send('u' || i, i, json_object({LIFE}, 'node', 'peer'))", None),
    "delayed broadcasts": ("msg_send('t', i, json_object('delay_ms', 3600000))", None),
    "directs for others": (f"msg_send('t', i, json_object({LIFE}, 'recipient', 'n' || i))", None),
    "directs for me": (f"msg_send('u', i, json_object({LIFE}, 'recipient', 'me'))", None),
}
CALLS = (
    "msg_await('t', 0)",
    "msg_await('t*', 0)",
    "msg_claim('t')",
    "msg_claim('t*')",
    "msg_enqueue('t', 0), msg_ack(msg_claim('t') ->> 'id')",
    "msg_enqueue('t', 0, json_object('group', 'g', 'key', hex(randomblob(9))))",
    "msg_send('t', 0, json_object('node', 'peer')), msg_await('t', 0)",
)


def steps(db, sql, *args):
    counted = []
    db.con.set_progress_handler(lambda: counted.append(1), 1)
    db.rows(sql, *args)
    db.con.set_progress_handler(None, 1)
    return len(counted)


class Cost(support.Case):
    def costs(self, add, afterwards, count):
        db = self.db("peer", path=":memory:")
        db.open("me")
        db.rows("SELECT msg_listen('t'), msg_listen('t*')")
        db.rows(f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"
                f" SELECT {add} FROM n")
        if afterwards:
            db.rows(afterwards)
        with support.clock.paused():
            return [self.cost(db, "SELECT " + call) for call in CALLS]

    def cost(self, db, sql):
        """The first run does the work that is needed only once. The step makes the periodic sweep due."""
        db.rows(sql)
        support.clock.advance(100)
        return steps(db, sql)

    @support.costly
    def test_no_backlog_makes_a_call_more_expensive(self):
        for name, backlog in BACKLOGS.items():
            few, many = self.costs(*backlog, FEW), self.costs(*backlog, MANY)
            for i, call in enumerate(CALLS):
                with self.subTest(backlog=name, call=call):
                    self.assertLess(many[i] - few[i], 2 * (MANY - FEW))  # A scan takes 3 or more.

    def test_an_await_does_not_visit_the_topics_that_it_has_read(self):
        for subscription, awaited in ("'room.*'", "room.*"), ("'room.' || value", "room.0"), ("'room.' || value", None):
            costs = []
            for rooms in FEW, MANY:
                db, numbers = self.db("peer", path=":memory:"), json.dumps(list(range(rooms)))
                db.open("me")
                db.rows(f"SELECT msg_listen({subscription}) FROM json_each(?)", numbers)
                for room in [*range(rooms), 0, 0]:
                    db.send(f"room.{room}", node="peer", ttl_ms="1h")
                    self.assertTrue(db.wait(f"room.{room}" if awaited == "room.0" else awaited))
                db.send("room.0", node="peer")
                costs.append(steps(db, "SELECT msg_await(?, 0)", awaited))
            # Without a topic, the await reads each subscription in 5 steps. A visit takes over 100.
            self.assertLess(costs[1] - costs[0], (2 if awaited else 7) * (MANY - FEW), awaited)

    def test_a_claim_is_linear_in_the_limited_topics_of_its_pattern(self):
        for policy, limit in ("max_claimed", 1), ("max_claimed", 9), ("rate_per_s", 0.0001):
            costs = []
            for topics in 20, 200:
                db = self.db("me", path=":memory:")
                db.rows(f"INSERT INTO msg_policies(topic, {policy}) VALUES ('t.*', ?)", limit)
                db.rows("INSERT INTO msg_jobs(topic, value) SELECT 't.' || (value % ?), value FROM json_each(?)",
                        topics, json.dumps(list(range(3 * topics))))
                self.assertEqual(len(db.claims("t.*", topics, 3600000)), topics)
                with support.clock.paused():
                    costs.append(self.cost(db, "SELECT msg_claim('t.*')"))
            self.assertLess(costs[1], 11 * costs[0], (policy, limit))

    def test_a_worker_compiles_nothing_for_a_job(self):
        """SQLite asks the authorizer whenever it compiles."""
        db, compiled = self.db("me", path=":memory:"), []
        db.con.set_authorizer(lambda _, table, *rest: compiled.append(table) or 0)
        db.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', value FROM json_each(?)", json.dumps([0] * 40))
        with support.clock.paused():
            for _ in range(4):
                compiled.clear()
                for count in 1, 3:
                    # The steps make the periodic sweep run in each call, and not first in the last round.
                    support.clock.advance(60000)
                    jobs = db.rows("SELECT id, token FROM msg_claim('t', ?, ?)", count, support.HOUR_MS)
                    support.clock.advance(60000)
                    claims = json.dumps([{"id": job, "token": token} for job, token in jobs])
                    self.assertEqual(db.one("SELECT msg_ack(?)", claims), count)
        self.assertEqual(set(compiled) - {None}, {"msg_claim"})  # Only the statements of this test are new.

    def test_a_send_is_linear_in_its_recipients(self):
        db, costs = self.db("me", path=":memory:"), []
        for count in (FEW, MANY):
            names = [f"n{count - i}" for i in range(count)]
            costs.append(steps(db, "SELECT msg_send('t', ?, ?)", count,
                               json.dumps({"recipients": names + names[::-1]})))
            kept = db.one("SELECT recipients FROM msg_messages WHERE value = ?", count)
            self.assertEqual(json.loads(kept), names)
        self.assertLess(costs[1], 1.2 * costs[0] * MANY / FEW)


if __name__ == "__main__":
    support.main()
