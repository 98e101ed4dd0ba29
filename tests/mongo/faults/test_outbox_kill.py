"""Senders and workers on one file are killed at random. Rows and messages must still agree."""
import collections
import json
import os
import random
import subprocess
import sys
import time

from harness import Background, Case, costly, main, scaled, support

KILLS = {"standard": scaled(100), "multi": scaled(50), "dual": scaled(50)}


def send(db):
    db.rows("BEGIN IMMEDIATE")
    db.rows("INSERT INTO orders SELECT msg_enqueue('in', 0)")
    db.rows("COMMIT")


def work(db):
    """Records a job, whether its order was visible, and a follow-up message, with the ack."""
    job = db.claim("in", 2000, 100)
    if not job:
        return
    visible = db.one("SELECT count(*) FROM orders WHERE id = ?", job["id"])
    db.rows("BEGIN IMMEDIATE")
    db.rows("INSERT INTO done SELECT ?, ?, msg_enqueue('out', 0)", job["id"], visible)
    try:
        db.rows("SELECT msg_ack(?)", job["id"])
        db.rows("COMMIT")
    except support.sqlite3.Error as error:
        if "msg: LOCKED" not in str(error):
            raise
        db.con.rollback()


def loop(role, path, options):
    db = support.Db(path, None, json.loads(options), timeout=60)
    step = {"send": send, "work": work}[role]
    parent = os.getppid()
    step(db)
    print(flush=True)
    while os.getppid() == parent:
        step(db)


class Kills(Case):
    def kill_repeatedly(self, role, path, options, times):
        rng = random.Random(role)
        for _ in range(times):
            command = [sys.executable, __file__, "--loop", role, path, json.dumps(options)]
            with subprocess.Popen(command, stdout=subprocess.PIPE) as child:
                child.stdout.readline()
                time.sleep(rng.uniform(0, 0.06))
                child.kill()
                self.assertEqual(child.wait(), -9)

    def test_random_kills(self):
        for layout, kills in KILLS.items():
            path, options = self.path + layout, {"layout": layout, "queue": layout}
            plain = support.connect(path, load=False)
            plain.executescript(f"""PRAGMA journal_mode = {"delete" if layout == "dual" else "wal"};
                CREATE TABLE orders(id PRIMARY KEY); CREATE TABLE done(id, visible, follow_up)""")
            plain.close()
            for killer in [Background(self.kill_repeatedly, role, path, options, kills // 2)
                           for role in ("send", "work")]:
                killer.result(600)

            db = self.db(None, options, path=path)
            self.assertEqual(db.one("SELECT msg_flush()"), 0)
            waiting = "SELECT id FROM msg_messages WHERE topic = ?"
            rows = set(db.column("SELECT id FROM orders UNION SELECT follow_up FROM done"))
            seen = collections.Counter(db.column("SELECT id FROM done") + db.column(waiting, "in")
                                       + db.column(waiting, "out"))
            counts = {"lost": len(rows - set(seen)), "without row": len(set(seen) - rows),
                      "doubled": sum(n > 1 for n in seen.values()),
                      "before its row": db.one("SELECT count(*) FROM done WHERE NOT visible")}
            print(f"{layout}: {kills} kills, committed {len(rows)},",
                  ", ".join(f"{name} {n}" for name, n in counts.items()), flush=True)
            self.assertEqual(counts, dict.fromkeys(counts, 0))
            self.assertGreater(db.one("SELECT count(*) FROM done"), 0)

    def test_random_kills_among_senders_that_deliver_for_each_other(self):
        plain = support.connect(self.path, load=False)
        plain.executescript("PRAGMA journal_mode = wal; CREATE TABLE orders(id)")
        plain.close()
        for killer in [Background(self.kill_repeatedly, "send", self.path, {}, 1 + scaled(4 + i)) for i in range(4)]:
            killer.result(600)
        db = self.db()
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        stored = [message["_id"]["$oid"] for message in self.find({"topic": "in"}, sort={"$natural": 1})]
        self.assertEqual(stored, db.column("SELECT id FROM orders ORDER BY rowid"))

    @costly
    def test_one_insert_of_100000(self):
        other = self.db(path=self.path + ".other")
        other.enqueue("warm", key="k")  # This creates the indexes.
        db = self.db()
        db.rows("INSERT INTO msg_messages(topic, value, exclusive, key)"
                " SELECT 't', value, 1, iif(value < 35000, 'k' || value, NULL) FROM json_each(?)",
                str(list(range(100000))))
        self.assertEqual(db.one("SELECT msg_flush(300000)"), 0)
        self.assertEqual(other.one("SELECT depth FROM msg_topics WHERE topic = 't'"), 100000)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--loop"]:
        loop(*sys.argv[2:])
    else:
        main()
