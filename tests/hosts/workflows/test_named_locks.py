"""msg_lock, msg_unlock and msg_named_locks."""

# test-labels: one-layout
import support

LOCK = "SELECT msg_lock('l', '1h')"
WAIT = "SELECT msg_lock('l', '1h', '5m')"
UNLOCK = "SELECT msg_unlock('l')"


class NamedLocks(support.Case):
    def test_only_the_holder_renews_and_unlocks(self):
        a, b, namesake = self.db("a"), self.db("b"), self.worker("a")
        self.assertEqual([a.one("SELECT msg_lock('l', '1m')"), a.one(LOCK)], [1, 1])
        for other in (b, namesake):
            self.assertEqual([other.one(LOCK), other.one(UNLOCK)], [None, 0])
        self.assertIsNone(b.one("SELECT msg_lock('l', 1, 30)"))
        shown = "SELECT name, owner, fence, until - since > 3000000 FROM msg_named_locks"
        self.assertEqual(b.rows(shown), [("l", "a", 1, 1)])
        self.assertEqual([a.one(UNLOCK), a.one(UNLOCK), a.rows(shown), b.one(LOCK)], [1, 0, [], 2])
        a.rows("DELETE FROM msg_named_locks")
        self.assertEqual(a.one("SELECT msg_lock('l', 1)"), 3)
        support.until(lambda: not a.rows(shown))
        self.assertEqual([a.one(UNLOCK), a.one(LOCK)], [0, 4])
        for arguments, text in [("'', 1", "name"), ("'l', 0", "lease"), ("'l', NULL", "lease"), ("'l', 1, -1", "wait")]:
            self.assertFails(text, a.one, f"SELECT msg_lock({arguments})")

    def test_connections_of_one_node_exclude_each_other(self):
        holder, other = self.db("web"), self.db("web")
        self.assertEqual([holder.one(LOCK), other.one(LOCK), other.one(UNLOCK), holder.one(LOCK)], [1, None, 0, 1])
        for db, unlocked, end in [(other, 0, "COMMIT"), (holder, 1, "ROLLBACK")]:
            db.rows("BEGIN")
            self.assertEqual(db.one(UNLOCK), unlocked)
            db.rows(end)
            self.assertEqual([other.one(LOCK), holder.one(LOCK)], [None, 1])
        holder.rows("BEGIN")
        self.assertEqual([holder.one(WAIT), holder.one(UNLOCK)], [1, 1])
        holder.rows("COMMIT")
        self.assertEqual([other.one(LOCK), holder.one(LOCK)], [2, None])

    def test_a_wait_ends_by_expiry_interrupt_or_unlock(self):
        killed, a, b = self.worker(), self.db(), self.db()
        self.assertEqual(killed.one("SELECT msg_lock('l', 300)"), 1)
        killed.kill()
        self.assertEqual(support.woken(a.one, WAIT), 2)
        waiting = b.running(WAIT)
        b.interrupt()
        self.assertFails("interrupt", waiting.result)
        b.rows("BEGIN")
        waiting = b.running(WAIT)
        a.one(UNLOCK)
        self.assertEqual(waiting.result(), [(3,)])
        b.rows("COMMIT")
        self.assertIsNone(a.one(LOCK))

    def test_processes_hold_the_lock_in_turn(self):
        self.db().rows("PRAGMA journal_mode = wal")
        events = []

        def compete(worker):
            for _ in range(10):
                worker.start(WAIT)
                events.append(worker.result(300)[0][0])  # The others may take all their turns first.
                events.append(worker.one(LOCK))
                self.assertEqual(worker.one(UNLOCK), 1)

        workers = [self.worker(options={"busy_timeout_ms": 60000}) for _ in range(4)]
        for thread in [support.Background(compete, worker) for worker in workers]:
            thread.result(300)
        self.assertEqual(events, sorted(2 * list(range(1, 41))))

    @support.local_only("on MongoDB a transaction does not keep the holder from unlocking")
    def test_a_writing_transaction_cannot_wait_for_a_local_lock(self):
        a, b = self.db(), self.db()
        self.assertEqual(b.one(LOCK), 1)
        a.rows("BEGIN IMMEDIATE")
        self.assertFails("COMMIT first", a.one, WAIT)


if __name__ == "__main__":
    support.main()
