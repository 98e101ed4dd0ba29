"""Exclusive messages raced for by processes of ours and simulated Java nodes: one owner each.
MSG_RACE_N: messages a race (default 1000). Who is too far ahead waits for the last, so that
everybody gets a share, however fast the others are."""
# test-labels: slow
import json
import os
import threading
import unittest

from harness import LAYOUT, Case, home, java_message, main, now_ms, until

CLAIM = "SELECT id, token, value FROM msg_claim('t', ?, 30000, 300)"
SEND_100 = """WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 100)
              INSERT INTO msg_messages(topic, value, exclusive) SELECT 't', i, 1 FROM s"""
N = int(os.environ.get("MSG_RACE_N") or 1000)


class Field:
    """Who races. Even if all but one are as far ahead as they may be, some messages are left."""

    def __init__(self, size, batch):
        self.racers, self.size = [], size
        self.lead = N // (size - 1) - batch - 1
        assert self.lead > 0

    def may_go(self, racer):
        """Not before all are there, nor when too far ahead."""
        return len(self.racers) == self.size and (
            len(racer.owned) <= min(len(r.owned) for r in self.racers) + self.lead)


class Claimer:
    """A process of ours that claims batches and acknowledges them, with pauses for Java to come."""

    def __init__(self, case, node, field, batch, pause_s):
        self.worker = case.worker(node)
        self.owned, self.stopping, self.error = [], threading.Event(), None
        self.thread = threading.Thread(target=self.run, args=(field, batch, pause_s), daemon=True)
        self.thread.start()

    def run(self, field, batch, pause_s):
        try:
            while not self.stopping.wait(pause_s):
                if not field.may_go(self):
                    self.stopping.wait(0.002)
                    continue
                rows = self.worker.rows(CLAIM, batch)
                if rows:
                    self.settle(rows)
        except Exception as error:
            self.error = error

    def settle(self, rows):
        items = json.dumps([{"id": r[0], "token": r[1]} for r in rows])
        done = self.worker.one("SELECT msg_ack(?)", items)
        if done != len(rows):
            raise AssertionError("%d of %d acknowledged" % (done, len(rows)))
        self.owned += [r[0] for r in rows]

    def stop(self):
        self.stopping.set()
        self.thread.join(60)
        if self.error:
            raise self.error


class Fickle(Claimer):
    """Settles a message the first time by the statement that is its value. `done` gets (id, when)
    of the work that it does."""

    def __init__(self, done, *args):
        self.done, self.refused = done, set()
        super().__init__(*args)

    def settle(self, rows):
        for id, token, statement in rows:
            if statement and id not in self.refused:
                self.refused.add(id)
                if self.worker.one(statement, id, token) != 1:
                    raise AssertionError("%s: the claim of %s was lost" % (statement, id))
            else:
                self.done.append((id, now_ms()))
                super().settle([(id, token)])


class Races(Case):
    def race(self, java, ours, batch, order=None, pause_s=0.0, **fields):
        n = self.db("c-sender")
        n.wait("#none")
        field = Field(java + ours, batch)
        nodes = [self.java("Java_%d" % i, topics=["t"], order=order, may_go=field.may_go).start()
                 for i in range(java)]
        claimers = [Claimer(self, "c-%d" % i, field, batch, pause_s) for i in range(ours)]
        field.racers = nodes + claimers
        for i in range(0, N, 100):  # by turns from both sides, while they already race
            if i % 200:
                n.rows(SEND_100)
            else:
                self.insert(*[java_message("t", exclusive=True, ttl_ms=600000, **fields)
                              for _ in range(100)], collection=home("t"))
        self.finish(field)
        self.judge(nodes, claimers)

    def finish(self, field):
        try:
            until(lambda: sum(len(r.owned) for r in field.racers) >= N
                  or any(r.error for r in field.racers), timeout_s=240)
        finally:
            for racer in field.racers:
                racer.stop()

    def judge(self, nodes, claimers):
        ids = [m["_id"]["$oid"] for j in nodes for m in j.owned]
        ids += [i for c in claimers for i in c.owned]
        twice = len(ids) - len(set(ids))
        print("race of %s: %d messages, %d owned by Java, %d by ours; owned twice %d, lost %d" % (
            self.id().rpartition(".")[2], N, sum(len(j.owned) for j in nodes),
            sum(len(c.owned) for c in claimers), twice, N - len(set(ids))))
        self.assertEqual((len(set(ids)), twice), (N, 0))
        self.assertEqual(self.find({"sq.state": "claimed"}, home("t")), [])  # nor later
        self.assertTrue(all(r.owned for r in nodes + claimers), "somebody got nothing: no race")

    def test_two_java_nodes_and_two_processes(self):
        self.race(java=3, ours=2, batch=3, pause_s=0.005)

    def test_singly(self):
        self.race(java=3, ours=3, batch=1)

    def test_multis_order(self):
        self.race(java=3, ours=2, batch=3, pause_s=0.005, order="multi")

    @unittest.skipIf(LAYOUT == "multi", "a Multi node marks when it has run, and a null that "
                     "another has marked meanwhile not at all: may be done twice (docs/mongodb/java.md)")
    def test_old_documents_without_processed_by(self):
        """Java marks a null by another update."""
        self.race(java=2, ours=2, batch=3, pause_s=0.005, processed_by=None)

    def test_large_batches(self):
        self.race(java=2, ours=3, batch=N // 10, pause_s=0.02)

    def race_all_kinds(self, order):
        """Of eight messages one is delayed, one sent twice with a key, one released, one a dead
        letter for a while, and four are a group."""
        n, field, done = self.db("c-sender"), Field(4, 3), []
        nodes = [self.java("Java_%d" % i, topics=["t"], order=order, may_go=field.may_go, work_s=0.002,
                           did=lambda m: done.append((m["_id"]["$oid"], now_ms()))).start()
                 for i in range(2)]
        claimers = [Fickle(done, self, "c-%d" % i, field, 3, 0.005) for i in range(2)]
        field.racers = nodes + claimers
        due, groups = {}, []
        for i in range(N // 8):
            at = now_ms() + 300
            due[n.enqueue("t", None, deliver_at=at)] = at
            first = n.enqueue("t", None, key="k%d" % i)
            n.enqueue("t", "SELECT msg_release(?, ?, %d)" % (i % 2 * 50))
            n.enqueue("t", "SELECT msg_reject(?, 'later', ?) + 0 * msg_redrive('t')")
            groups.append([n.enqueue("t", None, group="g%d" % i) for _ in range(4)])
            self.assertEqual(n.enqueue("t", None, key="k%d" % i), first)
        self.finish(field)
        self.judge(nodes, claimers)
        turn, when = {id: i for i, (id, _) in enumerate(done)}, dict(done)
        self.assertEqual([g for g in groups if g != sorted(g, key=turn.get)], [], "out of order")
        # The server's clock is known to within half a round trip.
        self.assertEqual([id for id in due if when[id] < due[id] - 100], [], "too early")
        self.assertTrue(any(c.refused for c in claimers))
        self.assertEqual(n.rows("SELECT depth, dead FROM msg_queues"), [(0, 0)])

    def test_delays_keys_groups_releases_and_dead_letters(self):
        self.race_all_kinds("standard")

    def test_the_same_in_multis_order(self):
        self.race_all_kinds("multi")


if __name__ == "__main__":
    main()
