"""The local store removes unnamed nodes that have closed or whose process has ended, and no others."""

# test-labels: local-only
import os
import signal

import support
from support import HOUR_MS, clock, until

TABLES = "msg_store_node", "msg_store_listener", "msg_store_floor", "msg_store_seen"


class Ended(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.owner = self.db("owner")
        self.owner.rows("PRAGMA journal_mode = wal")
        self.file = self.plain()

    def stored(self) -> set[str]:
        """Returns the other nodes that have a row in any table."""
        rows = self.file.execute(" UNION ".join(f"SELECT node FROM {table}" for table in TABLES))
        return {node for (node,) in rows} - {"owner"}

    def listener(self, db: support.Db | support.Worker, name: str | None = None) -> str:
        node: str = name or db.one("SELECT msg_open()")
        db.rows("SELECT msg_listen('news')")
        self.owner.send("news", ttl_ms=100 * HOUR_MS)
        self.assertTrue(db.one("SELECT msg_await('news', 0)"))
        return node

    def close_while_locked(self, db: support.Db) -> None:
        self.file.execute("BEGIN IMMEDIATE")
        db.close()
        self.file.execute("COMMIT")

    def write_later(self, ms: int = 1000) -> None:
        clock.advance(ms)
        self.owner.enqueue("other")

    def copy(self, node: str, prefix: str, count: int, process: str | None = None) -> set[str]:
        names = {f"{prefix}{i:04}" for i in range(count)}
        self.file.execute("BEGIN")
        self.file.executemany(
            "INSERT INTO msg_store_node SELECT queue, ?, host, pid, coalesce(?, process), implementation, layout,"
            " automatic, 1, 1 FROM msg_store_node WHERE node = ?",
            [(name, process, node) for name in names],
        )
        self.file.execute("COMMIT")
        return names

    def test_a_later_write_repeats_a_failed_withdrawal(self) -> None:
        db, other = self.db(timeout=HOUR_MS / 1000), self.db()
        node, still_open = self.listener(db), self.listener(other)
        self.close_while_locked(db)
        self.assertEqual(self.owner.rows("SELECT alive FROM msg_participants WHERE node = ?", node), [(0,)])
        self.write_later()
        self.assertEqual(self.stored(), {still_open})

    def test_a_process_remembers_it_without_any_connection(self) -> None:
        db = self.db()
        self.listener(db)
        self.owner.close()
        self.close_while_locked(db)
        self.db("owner")
        self.assertEqual(self.stored(), set())

    def test_a_withdrawal_and_a_removal_that_are_rolled_back(self) -> None:
        db = self.db()
        node = self.listener(db)
        db.con.executescript("BEGIN IMMEDIATE; SELECT msg_close(); ROLLBACK")
        self.owner.rows("BEGIN IMMEDIATE")
        self.write_later()
        self.assertEqual(self.owner.column("SELECT node FROM msg_participants"), ["owner"])
        self.owner.rows("ROLLBACK")
        self.assertEqual(self.stored(), {node})
        self.write_later()
        self.assertEqual(self.stored(), set())

    def test_a_named_node_may_take_over_the_id(self) -> None:
        db = self.db()
        node = self.listener(db)
        self.owner.enqueue("t")
        db.claim("t", HOUR_MS)
        self.close_while_locked(db)
        self.db(node)
        self.write_later(2 * HOUR_MS)
        self.assertEqual(self.owner.rows("SELECT alive FROM msg_participants WHERE node = ?", node), [(1,)])

    def test_only_unnamed_nodes_of_ended_processes_go(self) -> None:
        killed, named, stopped = self.worker(), self.worker("named"), self.worker()
        self.listener(killed)
        kept = [self.listener(named, "named"), self.listener(stopped)]
        process = self.owner.one("SELECT process FROM msg_store_node WHERE node = 'named'")
        boot, namespace, pid, start = process.split(":")
        kept += self.copy(kept[1], "container", 1, f"{boot}:1:{pid}:{start}")
        kept += self.copy(kept[1], "boot", 1, f"another:{namespace}:{pid}:{start}")
        self.copy(kept[1], "reused-pid", 1, f"{boot}:{namespace}:{stopped.pid}:1")
        killed.kill()
        named.kill()
        os.kill(stopped.pid, signal.SIGSTOP)
        self.write_later(10 * HOUR_MS)
        self.assertEqual(self.stored(), set(kept))

    def test_a_node_stays_while_it_holds_a_claim(self) -> None:
        db = self.db()
        node = self.listener(db)
        self.owner.enqueue("t")
        db.claim("t", HOUR_MS)
        self.close_while_locked(db)
        self.write_later(HOUR_MS // 2)
        self.assertEqual(self.stored(), {node})
        self.write_later(HOUR_MS)
        self.assertEqual(self.stored(), set())

    def test_many_go_a_few_at_a_time_past_those_that_stay(self) -> None:
        worker = self.worker()
        node = self.listener(worker)
        worker.kill()
        self.copy(node, "a-ended", 100)
        kept = self.copy(node, "b-kept", 100, "another:1:1:1")
        for _ in range(12):
            before = self.stored()
            self.write_later(HOUR_MS)
            self.assertLessEqual(len(before - self.stored()), 16)
        self.assertEqual(self.stored(), kept)

    def test_a_connection_for_each_send_removes_them_too(self) -> None:
        def send(pause_ms: int) -> None:
            clock.advance(pause_ms)
            db = self.db()
            db.send("other")
            db.close()

        worker, closed = self.worker(), self.db()
        killed = self.listener(worker)
        self.listener(closed)
        self.copy(killed, "ended", 40)
        worker.kill()
        send(10_000)
        send(0)
        send(0)
        self.assertEqual(len(self.stored()), 1)
        send(0)
        self.close_while_locked(closed)
        send(0)
        self.assertEqual(self.stored(), set())

    def test_a_removal_does_not_wait_for_the_lock(self) -> None:
        patient, worker = self.db("patient", timeout=HOUR_MS / 1000), self.worker()
        patient.rows("SELECT msg_listen('none')")
        node = self.listener(worker)
        worker.kill()
        clock.advance(HOUR_MS)
        self.file.execute("BEGIN IMMEDIATE")
        try:
            self.assertIsNone(support.woken(patient.wait, "none"))
        finally:
            self.file.execute("COMMIT")
        self.assertIn(node, self.stored())
        clock.advance(1000)
        patient.wait("none")
        self.assertEqual(self.stored(), {"patient"})

    def test_an_ended_listener_misses_nothing(self) -> None:
        warnings = "SELECT value FROM msg_doctor WHERE item = 'missed broadcasts'"
        unnamed, named = self.worker(), self.worker("named")
        node = self.listener(unnamed)
        self.listener(named, "named")
        self.owner.rows("SELECT msg_sample()")
        self.owner.send("news", ttl_ms=HOUR_MS)
        self.write_later(HOUR_MS)
        self.assertEqual(len(self.owner.rows(warnings)), 2)
        self.owner.send("news", ttl_ms=HOUR_MS)
        unnamed.kill()
        named.kill()
        self.assertIn(node, self.stored())
        self.assertEqual(self.owner.column(warnings), ["named missed 1 on news"])
        self.write_later(HOUR_MS)
        self.assertRegex(self.owner.one("SELECT msg_metrics()"), r'msg_missed_total\{.*topic="news"\} 3\n')

    def test_the_child_of_a_fork_keeps_its_nodes_in_memory(self) -> None:
        read, write = os.pipe()
        parent = os.fork()
        if parent == 0:
            try:
                db = support.Db(":memory:")
                node, pid = db.open(), os.getpid()
                db.rows("SELECT msg_listen('news')")
                if os.fork() == 0:
                    until(lambda: os.getppid() != pid)
                    db.open("other")
                    os.write(write, b"%d" % db.one("SELECT count(*) FROM msg_listeners WHERE node = ?", node))
            finally:
                os._exit(0)
        os.close(write)
        os.waitpid(parent, 0)
        with os.fdopen(read) as pipe:
            self.assertEqual(pipe.read(), "1")


if __name__ == "__main__":
    support.main()
