"""msg_watch shows a queue's traffic, takes no part in it, and holds no lock while it waits."""

import json

import support
from support import HOUR_MS, Case, main, until, woken

WAIT = f"SELECT value FROM msg_watch('*', {HOUR_MS})"


class Watch(Case):
    def watcher(self, **how):
        watcher = self.db("watcher", {"read_only": True}, **how)
        self.assertEqual(watcher.rows("SELECT * FROM msg_watch('*', 0)"), [])
        return watcher

    def test_a_sent_row_has_the_content(self):
        shop, watcher = self.db("shop"), self.watcher()
        id = shop.send("print", b"\0", recipient="printer", msg="text", map={"a": 1}, ttl_ms=HOUR_MS)
        [row] = watcher.dicts(f"SELECT * FROM msg_watch('*', {HOUR_MS})")
        self.assertEqual(row.pop("at"), shop.one("SELECT timestamp FROM msg_messages"))
        self.assertEqual((json.loads(row.pop("map")), json.loads(row.pop("recipients"))), ({"a": 1}, ["printer"]))
        self.assertEqual(row, {"event": "sent", "id": id, "topic": "print", "kind": "direct", "actor": "shop",
                               "value": b"\0", "msg": "text", "in_answer_to": None})  # fmt: skip
        self.assertEqual(self.db("printer").values("print"), [b"\0"])
        self.assertNotIn("watcher", shop.column("SELECT node FROM msg_participants"))

    def test_a_job_is_followed_to_its_end(self):
        shop = self.db("shop")
        shop.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1h')")
        id = shop.enqueue("a", 1)
        watcher, rows = self.watcher(), []
        shop.rows("SELECT msg_release(id) FROM msg_claim('a')")
        shop.rows("SELECT msg_ack(id) FROM msg_claim('a')")
        until(lambda: rows.extend(watcher.rows("SELECT event, id FROM msg_watch('*', 100)")) or ("done", id) in rows)
        self.assertEqual(rows[-2:], [("claimed", id), ("done", id)])
        self.assertLessEqual({event for event, _ in rows}, {"claimed", "released", "done"})

    def test_a_wait_keeps_nobody_from_committing(self):
        shop = self.db("shop")
        shop.rows("CREATE TABLE orders(item)")
        shop.send("t", 0)
        for mode in "delete", "wal":
            shop.rows(f"PRAGMA journal_mode = {mode}")
            watcher = self.watcher()
            for statement in "SELECT 1", "BEGIN":
                with self.subTest(mode=mode, statement=statement):
                    watcher.rows(statement)
                    waiting = watcher.running(WAIT)
                    shop.rows("INSERT INTO orders VALUES ('tea')")
                    until(lambda: shop.one("PRAGMA wal_checkpoint(TRUNCATE)") == 0)
                    shop.send("t", 1)
                    self.assertEqual(woken(waiting.result), [(1,)])
            watcher.close()

    def test_an_interrupt_ends_the_wait_but_not_the_watch(self):
        shop, watcher = self.db("shop"), self.watcher()
        waiting = watcher.running(WAIT)
        watcher.interrupt()
        self.assertFails("interrupted", waiting.result)
        shop.send("t", 1)
        self.assertEqual(watcher.rows(WAIT), [(1,)])

    @support.local_only("Only a file can be opened read-only.")
    def test_a_file_that_is_opened_read_only(self):
        shop = self.db("shop")
        shop.send("t", 0)
        watcher = self.watcher(path=f"file:{self.path}?mode=ro", uri=True)
        waiting = watcher.running(WAIT)
        shop.send("t", 1)
        self.assertEqual(waiting.result(), [(1,)])

    def test_a_wait_that_would_lock_the_file_is_refused(self):
        db = self.db()
        db.rows("CREATE TABLE orders(item)")
        db.rows("BEGIN")
        db.rows("PRAGMA query_only = 1")  # The extension can no longer create its table in temp.
        self.assertFails("cannot wait", db.rows, WAIT)

    def test_a_view_in_the_file_cannot_watch(self):
        db = self.db()
        db.rows("CREATE VIEW spy AS SELECT * FROM msg_watch('*', 0)")
        self.assertFails("unsafe use", db.rows, "SELECT * FROM spy")


if __name__ == "__main__":
    main()
