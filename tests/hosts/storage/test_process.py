"""Processes: killed ones give their claims back, fork, a file replaced under a watch."""
import os
import sqlite3
import time

import support
from support import clock

# On MongoDB a killed worker's claims come back when their lease ends.
LEASE_MS = 3600000


@support.stores_differ
class Killed(support.Case):
    @support.local_only("on MongoDB they come back when their lease ends: mongo/test_differences.py")
    def test_claims_come_back_at_once_and_the_participant_is_not_alive(self):
        a, w = self.db("a"), self.worker("w")
        ids = [a.enqueue("work", i) for i in range(5)]
        self.assertEqual(len(w.rows("SELECT id FROM msg_claim('work', 5, 3600000)")), 5)
        self.assertEqual(a.rows("SELECT alive, pid FROM msg_participants WHERE node = 'w'"), [(1, w.pid)])
        self.assertEqual(a.claims("work"), [])
        w.kill()
        self.assertEqual(a.one("SELECT alive FROM msg_participants WHERE node = 'w'"), 0)
        got = support.until(lambda: a.claims("work"), support.WAKE_S)
        self.assertEqual([(m["id"], m["attempts"]) for m in got], [(id, 2) for id in ids])

    @support.stores_differ
    def test_a_sleeping_claimer_wakes(self):
        a, w = self.db("a"), self.worker("w")
        a.enqueue("work", 1)
        w.one("SELECT msg_claim('work', 1, ?)", LEASE_MS)
        if support.MONGODB:
            clock.advance(a.one("SELECT until FROM msg_locks") - clock.now_ms() - 500)
        waiting = support.Background(a.claim, "work", 30000, 15000)
        time.sleep(0.2)
        w.kill()
        self.assertEqual(waiting.result(support.WAKE_S)["attempts"], 2)

    @support.stores_differ
    def test_a_worker_killed_in_a_transaction_leaves_nothing(self):
        a, w = self.db("a"), self.worker("w")
        a.enqueue("work", 1)
        w.rows("BEGIN IMMEDIATE")
        w.one("SELECT msg_claim('work', 1, ?)", LEASE_MS)
        w.one("SELECT msg_enqueue('more', 1)")
        w.kill()
        if support.MONGODB:
            clock.advance(LEASE_MS)
        self.assertEqual(a.claim("work")["value"], 1)
        self.assertIsNone(a.claim("more"))
        self.assertEqual(a.one("PRAGMA integrity_check"), "ok")

    def test_messages_of_a_killed_sender_stay(self):
        a, w = self.db("a"), self.worker("w")
        w.one("SELECT msg_enqueue('work', 'last words')")
        w.kill()
        self.assertEqual(a.claim("work")["value"], "last words")

    def test_dead_participants_can_be_withdrawn_live_ones_not(self):
        a, w = self.db("a"), self.worker("w")
        a.enqueue("work", 1)
        w.one("SELECT msg_listen('news')")
        self.assertFails("alive", a.rows, "DELETE FROM msg_participants WHERE node = 'w'")
        w.kill()
        a.rows("DELETE FROM msg_participants WHERE node = 'w'")
        self.assertEqual(a.rows("SELECT * FROM msg_participants WHERE node = 'w'"), [])

    def test_a_lane_of_a_dead_participant_is_an_orphan(self):
        a, w = self.db("a"), self.worker("w")
        w.one("SELECT msg_listen('news')")
        a.send("private", 1, recipient="w")
        self.assertEqual(a.rows("SELECT owner, depth, owner_alive, orphan FROM msg_lanes WHERE owner = 'w'"), [("w", 1, 1, 0)])
        w.kill()
        self.assertEqual(a.rows("SELECT owner, depth, owner_alive, orphan FROM msg_lanes WHERE owner = 'w'"), [("w", 1, 0, 1)])
        self.assertFails("1 message", a.rows, "DELETE FROM msg_lanes WHERE owner = 'w'")

    def test_a_participant_that_closes_is_gone(self):
        a, w = self.db("a"), self.worker("w")
        a.enqueue("work", 1)
        w.one("SELECT msg_listen('news')")
        w.close()
        self.assertNotIn(1, a.column("SELECT alive FROM msg_participants WHERE node = 'w'"))

    def test_kill_while_it_waits(self):
        a, w = self.db("a"), self.worker("w")
        a.rows("PRAGMA journal_mode = WAL")
        w.one("SELECT msg_listen('news')")
        w.start("SELECT msg_await('news', 60000)")
        time.sleep(0.1)
        w.kill()
        a.send("news", 1)
        again = self.worker("w")
        self.assertEqual(again.one("SELECT value FROM msg_await('news', 5000)"), 1)


@support.stores_differ
class Fork(support.Case):
    def test_the_child_gets_a_clear_error(self):
        a = self.db("a")
        a.enqueue("work", 1)
        for sql in ("SELECT msg_enqueue('work', 2)", "SELECT msg_claim('work')", "SELECT msg_await('x', 5000)",
                    "SELECT * FROM msg_claim('work', 2)", "SELECT count(*) FROM msg_messages",
                    "SELECT msg_open('local')"):
            text = self.in_child(lambda: a.one(sql))
            self.assertTrue(text.startswith("msg: FORKED: "), (sql, text))
            self.assertIn("open", text)
        self.assertEqual(a.claim("work")["value"], 1)  # the parent goes on
        self.assertIsNone(a.claim("work"))

    def test_a_half_read_select_stays_the_parents(self):
        a = self.db("a")
        a.rows("INSERT INTO msg_messages(topic, value) SELECT 'news', value FROM json_each(?)",
               str(list(range(300))))  # more than a server's first reply holds
        reading = a.con.execute("SELECT value FROM msg_messages")
        first = reading.fetchone()
        self.assertEqual(self.in_child(reading.close), "fine: None")
        self.assertRegex(self.in_child(reading.fetchall), "^msg: FORKED: ")
        self.assertEqual(len({first, *reading}), 300)

    def test_with_a_cursor_thread_running(self):
        a, b = self.db("a"), self.db("b")
        a.rows("PRAGMA journal_mode = WAL")
        a.one("SELECT msg_listen('news')")
        waiting = support.Background(a.wait, "news", 15000)
        support.until(lambda: "running" in b.column("SELECT state FROM msg_cursors"))
        time.sleep(0.1)
        self.assertTrue(self.in_child(lambda: b.enqueue("work", 2)).startswith("msg: FORKED: "))
        b.send("news", 1)
        self.assertEqual(waiting.result()["value"], 1)

    def test_a_new_connection_in_the_child_gets_the_error_or_works(self):
        """SQLite itself forbids to carry a connection over; a fresh one in the child is a new start."""
        a = self.db("a")
        a.enqueue("work", 1)
        text = self.in_child(lambda: support.Db(self.path, "child").enqueue("work", 2))
        self.assertRegex(text, r"^(fine: '[0-9a-f]{24}'|msg: FORKED: )")


@support.local_only("the file is the store")
class Replaced(support.Case):
    def replace(self):
        new = self.path + ".new"
        support.Db(new).close()
        sqlite3.connect(new).execute("CREATE TABLE replaced(x)").connection.close()
        os.replace(new, self.path)

    def test_verbs_on_the_old_file_say_so(self):
        a = self.db("a")
        a.enqueue("work", 1)
        self.replace()
        text = self.assertFails("msg: UNAVAILABLE: ", a.enqueue, "work", 2)
        self.assertIn("main", text)
        self.assertIn("open it again", text)

    def test_a_wait_on_the_old_file_ends_and_the_new_file_works(self):
        a = self.db("a")
        a.one("SELECT msg_listen('news')")
        waiting = support.Background(a.wait, "news", 4000)
        time.sleep(0.2)
        self.replace()
        try:
            self.assertIsNone(waiting.result())
        except sqlite3.Error as error:
            self.assertIn("msg: UNAVAILABLE: ", str(error))
        b, c = self.db("b"), self.db("c")
        b.one("SELECT msg_listen('news')")
        waiting = support.Background(b.wait, "news", 15000)
        time.sleep(0.1)
        c.send("news", "on the new file")
        self.assertEqual(waiting.result(support.WAKE_S)["value"], "on the new file")

    def test_removed(self):
        a = self.db("a")
        a.enqueue("work", 1)
        os.remove(self.path)
        self.assertFails("msg: UNAVAILABLE: ", a.enqueue, "work", 2)

    def test_the_same_file_under_two_names_is_one_store(self):
        a = self.db("a")
        a.rows("PRAGMA journal_mode = WAL")
        a.enqueue("work", 1)
        link = os.path.join(self.directory, "link.db")
        os.symlink(self.path, link)
        b = self.db("b", path=link)
        b.one("SELECT msg_listen('news')")
        waiting = support.Background(b.wait, "news", 15000)
        time.sleep(0.1)
        a.send("news", 1)
        self.assertEqual(waiting.result(support.WAKE_S)["value"], 1)

    def test_a_copy_carries_live_messages(self):
        a = self.db("a")
        a.enqueue("work", 1)
        copy = os.path.join(self.directory, "copy.db")
        a.rows("VACUUM INTO ?", copy)
        b = self.db("b", path=copy)
        self.assertEqual(b.claim("work")["value"], 1)
        self.assertEqual(a.claim("work")["value"], 1)

    def test_backup_over_an_open_file(self):
        a = self.db("a")
        a.enqueue("work", "old")
        source = support.connect(os.path.join(self.directory, "source.db"), load=False)
        source.execute("CREATE TABLE app(x)")
        source.backup(a.con)
        source.close()
        self.assertEqual(a.rows("SELECT value FROM msg_messages"), [])
        self.assertEqual(len(a.enqueue("work", "new")), 24)
        self.assertEqual(a.claim("work")["value"], "new")


class Threads(support.Case):
    def test_one_connection_from_many_threads(self):
        """Hosts with check_same_thread=False; the cursor thread works beside them."""
        a, peer = self.db("a"), self.db("b")
        a.rows("PRAGMA journal_mode = WAL")
        a.one("SELECT msg_listen('news')")
        seen, done = [], []

        def work(n):
            for i in range(25):
                a.enqueue("work", n * 100 + i)
                seen.extend(a.values("news"))
                got = a.claim("work", 30000, 20)
                if got and a.one("SELECT msg_ack(?, ?)", got["id"], got["token"]):
                    done.append(got["value"])

        threads = [support.Background(work, n) for n in range(4)]
        for i in range(30):
            peer.send("news", i)
        for thread in threads:
            thread.result(20 * support.PATIENCE_S)  # The threads make 400 calls, one at a time.
        seen.extend(a.values("news"))
        done.extend(a.column("SELECT value FROM msg_claim('work', 100)"))
        self.assertEqual(sorted(seen), list(range(30)))
        self.assertEqual(sorted(done), [n * 100 + i for n in range(4) for i in range(25)])


if __name__ == "__main__":
    support.main()
