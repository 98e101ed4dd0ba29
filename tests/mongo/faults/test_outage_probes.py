"""When a process takes its server for unreachable, with the real timeouts."""
# test-labels: slow

from contextlib import suppress
from pathlib import Path

from harness import clock, main, until
from test_outage_locks import ACK, KNOWN, STEP, OutageCase, error_of, knows_outage, locked


class Silence(OutageCase):
    def test_an_idle_node_finds_out_by_itself(self):
        until(lambda: not is_probing())  # The last probe of an earlier test may outlast its store.
        db = self.db()
        job = self.claimed(db)
        self.cluster.nodes[0].suspend()
        self.addCleanup(self.cluster.nodes[0].resume)
        until(is_probing)
        until(lambda: knows_outage(db))
        self.assertRegex(error_of(db.rows, "SELECT msg_ping()"), KNOWN)
        self.cluster.nodes[0].resume()
        until(lambda: not is_probing())
        locked(db, ACK, job, "COMMIT")

    def test_a_node_that_has_never_connected(self):
        self.cluster.nodes[0].suspend()
        self.addCleanup(self.cluster.nodes[0].resume)
        db = self.db(None, {"offline": True})
        self.assertEqual([knows_outage(db), knows_outage(db)], [False, True])
        locked(db, "SELECT msg_enqueue('t', 1)", end="COMMIT")
        self.cluster.nodes[0].resume()
        until(lambda: db.one("SELECT msg_flush()") == 0)
        self.assertEqual(locked(db, "SELECT value FROM msg_jobs"), [(1,)])


class Election(OutageCase):
    def test_a_statement_waits_longer_than_the_write_timeout_but_its_commit_does_not(self):
        db = self.db(None, {"write_timeout_ms": 3000})
        job = self.claimed(db)
        locked(db, STEP, job, "COMMIT")
        db.rows("SELECT msg_flush()")
        delay = {"blockConnection": True, "blockTimeMS": 5000, "namespace": f"{self.database}.msg"}
        self.fail_point("alwaysOn", failCommands=["find", "aggregate"], **delay)
        db.rows("BEGIN IMMEDIATE")
        db.rows("INSERT INTO app VALUES (1)")
        for sql in STEP, ACK:
            self.assertEqual(db.con.execute(sql, job).rowcount, 1)
        self.assertFails("UNAVAILABLE", db.rows, "COMMIT")

    def test_calls_wait_for_a_primary_for_as_long_as_an_election_can_take(self):
        db = self.db()
        job = self.claimed(db)
        self.admin.run("admin", {"replSetStepDown": 3600, "force": True})
        try:
            until(is_probing)
            with clock.paused():
                for _ in range(2):  # At least one probe fails meanwhile.
                    self.assertRegex(error_of(locked, db, ACK, job), "^msg: UNAVAILABLE: find: ")
            until(lambda: knows_outage(db), 60)
        finally:
            with self.cluster.nodes[0].admin() as admin:
                admin.run("admin", {"replSetFreeze": 0})
        until(lambda: not is_probing())
        locked(db, ACK, job, "COMMIT")


def is_probing():
    for path in Path("/proc/self/task").iterdir():
        with suppress(OSError):
            if (path / "comm").read_text() == "msg-probe\n":
                return True
    return False


if __name__ == "__main__":
    main()
