"""The outbox against a real server: a kill at each step of a commit, outages, refusals, old files."""
import json
import resource
import shutil
import signal
import sqlite3
import subprocess
import time

from harness import Background, OwnServer, WithoutTransactions, clock, costly, main, support, until

LAYOUTS = ("standard", "multi", "dual")
OFFLINE = {"offline": True}


def values(db, topic):
    return db.column("SELECT value FROM msg_messages WHERE topic = ? ORDER BY value", topic)


def doctor(db):
    return dict(db.rows("SELECT item, value FROM msg_doctor"))


def commit(db, *statements):
    for sql in ("BEGIN IMMEDIATE", "INSERT INTO app VALUES (1)", *statements, "COMMIT"):
        db.rows(sql)


class OutboxCase(OwnServer):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")

    def elsewhere(self, **options):
        """A node of the same queue that does not share the file."""
        return self.db(None, options, path=self.path + ".other")


class Crashes(OutboxCase):
    def kill_at(self, step, worker, receipts="msg_keys"):
        if step == "check":
            self.cluster.nodes[0].suspend()
            worker.start("COMMIT")
            time.sleep(0.1)
            worker.kill()
            self.cluster.nodes[0].resume()
        elif step == "record":
            # The outbox rows are inserted, and SQLite's first write to the disk ends the process.
            resource.prlimit(worker.pid, resource.RLIMIT_CORE, (0, 0))
            resource.prlimit(worker.pid, resource.RLIMIT_FSIZE, (0, 0))
            self.assertRaises(EOFError, worker.rows, "COMMIT")
        elif step == "delivered":
            worker.rows("COMMIT")
        elif step != "buffered":
            # Heartbeats and sweeps are updates too, and must not be taken for the receipt.
            only = {"namespace": f"{self.database}.{receipts}"} if step == "update" else {}
            reached = self.stall(step, **only)
            worker.start("COMMIT")
            reached()
        worker.kill()
        self.fail_point("off")

    @support.fresh_database
    def test_a_kill_at_each_step(self):
        # The relay writes its receipt by "update", then messages by "insert", and then commits.
        steps = {"buffered": False, "check": False, "record": False,
                 "update": True, "insert": True, "commitTransaction": True, "delivered": True}
        for layout in LAYOUTS:
            # Dropping the lane of a killed worker updates the collection of the receipts too.
            options = {"layout": layout, "queue": layout, "indexes": "lean", "dm_cleanup_orphans_on_startup": False}
            other = self.elsewhere(**options)
            for step, commits in steps.items():
                with self.subTest(layout=layout, step=step):
                    job = other.enqueue("in", step)
                    worker = self.worker(None, options)
                    worker.rows({"default_signal": signal.SIGXFSZ})
                    commit(worker, "SELECT msg_enqueue('out', 'warm')")
                    worker.rows("SELECT msg_purge('out'), msg_claim('in', 1, 600000)")
                    worker.rows("BEGIN")
                    worker.rows("INSERT INTO app VALUES (?)", job)
                    worker.rows("SELECT msg_ack(?), msg_enqueue('out', ?)", job, step)
                    self.kill_at(step, worker, f"mmsg_{layout}_keys")
                    # A replay must add nothing even if the message is gone by then.
                    got = values(other, "out")
                    other.rows("SELECT msg_purge('out')")
                    heir = self.db(None, options)
                    self.assertEqual(heir.one("SELECT count(*) FROM app WHERE x = ?", job), commits)
                    self.assertEqual(got + values(other, "out"), [step] * commits)
                    self.assertEqual(other.state(job), None if commits else "claimed")
                    heir.close()

    @costly
    def test_an_ack_holds_after_its_lease_ended(self):
        other = self.elsewhere()
        for case in ("ready", "claimed again", "id reused", "node already open", "sender's clock ahead"):
            with self.subTest(case):
                job = other.enqueue("in", case)
                if case == "sender's clock ahead":
                    self.update(job, {"$inc": {"timestamp": 60000.5}})
                worker = self.worker()
                worker.rows("SELECT msg_claim('in')")
                heir = None
                if case == "node already open":
                    heir = self.db()
                worker.rows("BEGIN IMMEDIATE")
                worker.rows("SELECT msg_ack(?)", job)
                self.kill_at("update", worker)
                other.rows("DELETE FROM msg_locks WHERE id = ?", job)
                if case == "claimed again":
                    self.assertEqual(other.claim("in")["id"], job)
                if case == "id reused":
                    other.rows("DELETE FROM msg_messages WHERE id = ?", job)
                    other.enqueue("in", "new", id=job)
                heir = heir or self.db()
                got = [m["value"] for m in heir.claims("in")]
                self.assertEqual(got, ["new"] if case == "id reused" else [])
                self.assertEqual(other.one("SELECT msg_ack(?)", job), 0)
                self.assertEqual(other.state(job), "claimed" if got else None)
                heir.close()

    def test_a_second_process_cannot_record_the_same_job(self):
        other = self.elsewhere()
        for options in {}, OFFLINE:
            with self.subTest(options):
                other.enqueue("in", 1)
                worker, rival = self.worker(), self.db(None, options)
                rival.claim("none")
                [claim] = worker.rows("SELECT id, token FROM msg_claim('in')")
                ack = "INSERT INTO msg_acks VALUES ('{}', '{}')".format(*claim)
                worker.rows("BEGIN IMMEDIATE")
                worker.rows(ack)
                self.kill_at("update", worker)
                self.assertFails("msg: LOCKED", commit, rival, ack)
                rival.close()

    def test_a_locked_file_does_not_hide_an_ack(self):
        self.path += ".journal"  # In WAL mode no writer keeps a reader out.
        locker, other = self.plain(), self.elsewhere()
        locker.execute("CREATE TABLE app(x)")
        job = other.enqueue("in", 1)
        worker = self.worker()
        worker.rows("SELECT msg_claim('in')")
        worker.rows("BEGIN IMMEDIATE")
        worker.rows("SELECT msg_ack(?)", job)
        with clock.paused():  # The heir's relay must not read the ack before the file is locked.
            heir = self.db(None, {"busy_timeout_ms": 50})
            self.assertIsNone(heir.claim("in"))
            self.kill_at("update", worker)
            locker.execute("BEGIN EXCLUSIVE")
        other.rows("DELETE FROM msg_locks WHERE id = ?", job)
        self.assertFails("msg: BUSY", heir.claim, "in")
        locker.execute("COMMIT")
        self.assertEqual((heir.one("SELECT msg_flush(30000)"), other.state(job)), (0, None))

    def test_a_restored_file_repeats_nothing_and_drops_nothing(self):
        db = self.db()
        commit(db, "SELECT msg_enqueue('t', 1)")
        db.rows("VACUUM INTO ?", self.path + ".backup")
        commit(db, "SELECT msg_enqueue('t', 2)")
        db.rows("SELECT msg_purge('t')")
        for copy in (3, 4):
            path = shutil.copy(self.path + ".backup", f"{self.path}.{copy}")
            restored = self.db(path=path)
            self.assertEqual(restored.one("SELECT count(*) FROM msg_store_outbox"), 1)
            commit(restored, f"SELECT msg_enqueue('t', {copy})")
        self.assertEqual(values(db, "t"), [3, 4])
        self.assertEqual(self.find({"until": {"$exists": True}}, "msg_keys"), [])


class Commits(OutboxCase):
    def assertCommitFails(self, text, held, db, statement):
        """Commits while a delivery is held. The commit may wait for that delivery before it fails."""
        committing = Background(commit, db, statement)
        committing.thread.join(0.2)  # A commit that overlooks the delivery succeeds meanwhile.
        held.release()
        self.assertFails(text, committing.result)

    def test_what_the_server_would_refuse_fails_the_commit(self):
        db = self.db()
        for id, times in (db.enqueue("t", 0), 1), ("%024x" % 1, 2):
            send = f"SELECT msg_enqueue('t', 1, json_object('id', '{id}'))"
            self.assertFails("msg: EXISTS", commit, db, *[send] * times)
        self.assertEqual((db.rows("SELECT * FROM app"), values(db, "t")), ([], [0]))

    def test_an_id_that_is_still_being_relayed_is_taken(self):
        first, second = self.db(), self.db()
        send = "SELECT msg_enqueue('t', 1, json_object('id', printf('%024d', 1)))"
        insert = self.hold("insert")
        relaying = Background(commit, first, send)
        insert.arrived()
        self.assertCommitFails("msg: EXISTS", insert, second, send)
        relaying.result()

    @support.fresh_database
    def test_a_refused_batch_waits_for_a_flush(self):
        db = self.db()
        db.enqueue("t", "a")
        self.admin.run(self.database, {"collMod": "msg", "validator": {"value": {"$ne": "b"}}})
        commit(db, "SELECT msg_enqueue('t', 'b')")
        commit(db, "SELECT msg_enqueue('t', 'c')")
        db.close()
        db = self.db()
        [entry] = db.dicts("SELECT * FROM msg_pending")
        self.assertEqual((entry["state"], entry["value"]), ("refused", "b"))
        self.assertIn("validation", entry["last_error"])
        self.assertIn("1 refused", doctor(db)["outbox backlog"])
        self.assertEqual((db.one("SELECT msg_flush()"), values(db, "t")), (1, ["a", "c"]))
        self.admin.run(self.database, {"collMod": "msg", "validator": {}})
        self.assertEqual((db.one("SELECT msg_flush()"), values(db, "t")), (0, ["a", "b", "c"]))

    @support.fresh_database
    def test_a_refused_send_does_not_hold_back_its_ack(self):
        db = self.db()
        job = db.enqueue("t", "a")
        self.admin.run(self.database, {"collMod": "msg", "validator": {"value": {"$ne": "b"}}})
        db.claim("t")
        commit(db, "SELECT msg_enqueue('t', 'b')", f"SELECT msg_ack('{job}')")
        self.assertEqual((db.one("SELECT msg_flush()"), values(db, "t")), (1, []))

    @support.fresh_database
    def test_a_refused_send_of_another_process_stays_visible(self):
        worker = self.worker()
        worker.rows("SELECT msg_enqueue('t', 'a')")
        self.admin.run(self.database, {"collMod": "msg", "validator": {"value": {"$ne": "b"}}})
        commit(worker, "SELECT msg_enqueue('t', 'b')")
        db = self.db()
        commit(db, "SELECT msg_enqueue('t', 'c')")
        worker.rows("BEGIN IMMEDIATE")  # Closing cannot delete the delivered row now.
        db.close()
        worker.kill()
        self.assertEqual(self.db().one("SELECT msg_flush()"), 1)

    def test_changes_tells_after_the_commit_whether_a_row_matched(self):
        db = self.db()
        for rowid in (0, 1):
            commit(db, "SELECT msg_enqueue('t', 1)", f"UPDATE app SET x = 2 WHERE rowid = {rowid}")
            self.assertEqual(db.one("SELECT changes()"), rowid)

    def test_a_job_is_not_acknowledged_again_while_its_ack_waits(self):
        db = self.db(None, OFFLINE)
        self.elsewhere().enqueue("t", 1)
        job = db.claim("t", wait_ms=20000)
        ack = f"INSERT INTO msg_acks VALUES ('{job['id']}', '{job['token']}')"
        delivery = self.hold("commitTransaction")
        commit(db, ack)
        delivery.arrived()
        self.assertCommitFails("msg: LOCKED", delivery, db, ack)

    def test_a_send_does_not_read_policies_during_a_known_outage(self):
        db = self.db()
        reads = "SELECT sum(value) FROM msg_stats WHERE name = 'policy_reads'"
        db.rows("BEGIN IMMEDIATE")
        db.enqueue("t", 1)
        self.cluster.nodes[0].suspend()
        self.addCleanup(self.cluster.nodes[0].resume)
        self.assertFails("msg: UNAVAILABLE", db.rows, "COMMIT")
        before = db.one(reads)
        commit(db, "SELECT msg_enqueue('t', 2)")
        self.assertEqual(db.one(reads) - before, 0)

    def test_a_direct_send_does_not_overtake_its_group(self):
        db = self.db()
        db.enqueue("t", 0, group="g")
        self.stall("update")
        commit(db, "SELECT msg_enqueue('t', 1, json_object('group', 'g'))")
        self.assertFails("wait in the outbox", lambda: db.enqueue("t", "early", group="g"))
        self.fail_point("off")
        db.one("SELECT msg_flush()")
        db.enqueue("t", 2, group="g")
        for expected in range(3):
            job = db.claim("t", wait_ms=20000)
            self.assertEqual(job["value"], expected)
            commit(db, f"SELECT msg_ack('{job['id']}')")

    def test_a_broadcast_does_not_overtake_the_commits_of_its_connection(self):
        listener, db, neighbour = self.elsewhere(), self.db(), self.db()
        listener.rows("SELECT msg_listen('door')")
        db.send("door", "first", ttl_ms="1h")
        self.stall("update", namespace=f"{self.database}.msg_keys")
        commit(db, "SELECT msg_send('door', 'open')")
        for sql in "SELECT msg_send('door', 'early')", "INSERT INTO msg_messages(topic) VALUES ('door')":
            self.assertFails("wait in the outbox", db.rows, sql)
        db.enqueue("jobs")
        neighbour.send("window")
        self.fail_point("off")
        self.assertEqual(db.one("SELECT msg_flush(20000)"), 0)
        db.send("door", "shut")
        self.assertEqual(listener.values("door"), ["first", "open", "shut"])

    def test_a_broadcast_that_has_waited_is_dated_after_the_outbox(self):
        listener, db = self.elsewhere(), self.db("offline", {**OFFLINE, "write_timeout_ms": 60000})
        listener.rows("SELECT msg_listen('door')")
        db.open("online", {"write_timeout_ms": 60000})
        commit(db, "SELECT msg_send('door', 'first')")
        receipt = self.hold("update", "msg_keys")
        db.send("door", "open", node="offline")
        receipt.arrived()
        shutting = db.running("SELECT msg_send('door', 'shut')")
        time.sleep(0.1)
        receipt.release()
        shutting.result()
        self.assertEqual(listener.values("door"), ["first", "open", "shut"])
        self.assertEqual(db.column("SELECT DISTINCT delete_at - timestamp FROM msg_messages"), [30000])

    @support.fresh_database
    def test_a_broadcast_does_not_wait_for_refused_rows(self):
        db = self.db()
        db.send("t", "a")
        self.admin.run(self.database, {"collMod": "msg", "validator": {"value": {"$ne": "b"}}})
        commit(db, "SELECT msg_send('t', 'b')")
        db.send("t", "c")
        self.assertEqual((values(db, "t"), db.column("SELECT state FROM msg_pending")), (["a", "c"], ["refused"]))

    def test_where_the_outbox_goes(self):
        def outboxes(db):
            return db.column("SELECT schema FROM pragma_table_list('msg_store_outbox')")

        off = self.db("off", {"outbox": False})
        commit(off, "SELECT msg_enqueue('t', 0)")
        self.assertEqual((outboxes(off), doctor(off)["outbox"]), ([], "off"))
        db = self.db()
        db.rows("ATTACH ? AS shop", self.path + ".shop")
        db.rows("CREATE TABLE shop.orders AS SELECT msg_enqueue('t', 1)")
        self.assertEqual(outboxes(db), ["shop"])
        for verdict in sqlite3.SQLITE_DENY, sqlite3.SQLITE_IGNORE:
            for action in sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_INSERT:
                db.con.set_authorizer(lambda *asked, verdict=verdict, action=action:
                                      verdict if asked[:2] == (action, "msg_store_outbox") else 0)
                self.assertFails("outbox: false", commit, db, "SELECT msg_enqueue('t', 3)")
                db.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 2)")  # This changes no rows.
                self.assertIn("not usable", doctor(db)["outbox"])
                db.rows("DROP TABLE IF EXISTS main.msg_store_outbox")
        self.assertEqual(values(db, "t"), [0, 1, 2, 2, 2, 2])

    def test_a_file_without_an_outbox_leaves_the_error_log_empty(self):
        script = [".log stderr", f".load {support.MSG_SO}", "SELECT msg_flush()"]
        done = subprocess.run([support.SQLITE3, self.path, *script], capture_output=True, text=True)
        self.assertEqual((done.stdout, done.stderr), ("0\n", ""))

    def test_limits_are_met_before_anything_is_sent(self):
        many = "INSERT INTO msg_messages(topic) SELECT 't' FROM json_each(?)"
        small = self.db(None, {"outbox_max_bytes": 10000})
        self.assertFails("outbox_max_bytes", small.rows, many, str([0] * 100))
        self.assertEqual(self.find(), [])

    def test_a_forked_child_has_its_own_relay(self):
        db = self.db()
        commit(db, "SELECT msg_enqueue('t', 1)")

        def child():
            own = self.elsewhere()
            own.rows("CREATE TABLE sent AS SELECT msg_enqueue('t', 2)")
            own.rows("SELECT msg_flush()")
            db.rows("SELECT msg_flush()")

        self.assertRegex(self.in_child(child), "^msg: FORKED")
        commit(db, "SELECT msg_enqueue('t', 3)")
        self.assertEqual(values(db, "t"), [1, 2, 3])

    def test_processes_on_one_file_do_not_relay_against_each_other(self):
        workers = [self.worker() for _ in range(4)]
        for worker in workers:
            worker.rows("PRAGMA busy_timeout = 60000")

        def aborted():
            return self.admin.run("admin", {"serverStatus": 1})["transactions"]["totalAborted"]

        def prepare(worker):
            worker.rows("BEGIN IMMEDIATE")
            worker.rows("INSERT INTO app VALUES (1)")
            worker.rows("SELECT msg_enqueue('t', last_insert_rowid())")

        def send(worker, times=1):
            for _ in range(times):
                prepare(worker)
                worker.rows("COMMIT")

        def deliver(worker):
            send(worker)
            self.assertEqual(worker.one("SELECT msg_flush()"), 0)

        # Each worker finds the delivered rows of the others in the file, and does not replay them.
        deliver(workers[0])
        before = aborted()
        for worker in workers * 2:
            deliver(worker)
        self.assertEqual(aborted(), before)

        # A batch that is under way is left to its writer for 250 ms. Only then does a conflict arise.
        insert = self.hold("insert")
        prepare(workers[0])
        began_ms = clock.now_ms()
        workers[0].start("COMMIT")
        rival = Background(send, workers[1])
        until(lambda: aborted() > before)
        self.assertGreaterEqual(clock.now_ms() - began_ms, 250)
        insert.release()
        workers[0].result()
        rival.result()

        for thread in [Background(send, worker, 9) for worker in workers]:
            thread.result(60)
        self.assertEqual(workers[0].one("SELECT msg_flush(60000)"), 0)
        rows = workers[0].one("SELECT count(*) FROM app")
        self.assertEqual([int(m["value"]) for m in self.find()], list(range(1, rows + 1)))

    def test_a_slow_server_does_not_hold_the_write_lock(self):
        dbs, reader = [self.db() for _ in range(16)], self.plain()
        dbs[0].enqueue("t", 0)
        insert = self.hold("insert")
        threads = [Background(commit, db, "SELECT msg_enqueue('t', 1)") for db in dbs]
        until(lambda: reader.execute("SELECT count(*) FROM app").fetchall() == [(16,)])
        self.assertEqual(len(self.find()), 1)
        insert.release()
        for thread in threads:
            thread.result()
        self.assertEqual(values(dbs[0], "t"), [0] + [1] * 16)


class Offline(OutboxCase):
    def test_messages_wait_in_the_file_until_the_server_returns(self):
        server = self.cluster.nodes[0]
        server.suspend()
        self.addCleanup(server.resume)
        first = self.worker(None, OFFLINE)
        first.rows("SELECT msg_enqueue('t', 1, json_object('group', 'g'))")
        commit(first, "SELECT msg_enqueue('t', 2, json_object('group', 'g'))")
        first.rows("SELECT msg_send('news', 'x', json_object('ttl_ms', 60000, 'delay_ms', 1))")
        first.rows("SELECT msg_enqueue('twice', value, json_object('key', 'k')) FROM json_each('[1, 2]')")
        first.rows("SELECT msg_config('key_window_ms', 1)")
        for value in 1, 2:
            first.rows("SELECT msg_enqueue('apart', ?, json_object('key', 'k'))", value)
            clock.advance(10)
        first.kill()
        local = support.connect(self.path)
        local.execute("SELECT msg_open('local')").fetchall()
        facts = dict(local.execute("SELECT item, value FROM msg_doctor"))
        self.assertIn("up to 7 entries", facts["outbox of another queue"])
        local.close()

        db = self.db(None, OFFLINE)
        db.rows("""INSERT INTO msg_jobs(topic, value, "group") VALUES ('t', 3, 'g'), ('t', 4, 'g')""")
        self.assertEqual(db.column("SELECT value FROM msg_pending WHERE topic = 't'"), [1, 2, 3, 4])
        db.rows("DELETE FROM msg_pending WHERE value = 3")
        db.rows("SELECT msg_config('outbox_max_bytes', 500)")
        self.assertFails("msg: TOOBIG: the outbox is full", db.enqueue, "t", 5)
        self.assertEqual(db.one("SELECT msg_flush(0)"), 8)
        self.assertEqual(self.db(None, {**OFFLINE, "queue": "other"}).one("SELECT msg_flush(0)"), 0)

        returned_ms = clock.now_ms()
        server.resume()
        until(lambda: not db.rows("SELECT id FROM msg_pending"))
        for expected in 1, 2, 4:
            job = db.claim("t", wait_ms=20000)
            self.assertEqual((job["value"], db.one("SELECT msg_ack(?)", job["id"])), (expected, 1))
        self.assertEqual([values(db, topic) for topic in ("t", "twice", "apart")], [[], [1], [1, 2]])
        self.assertGreaterEqual(db.one("SELECT delete_at FROM msg_messages WHERE topic = 'news'"),
                                returned_ms + 60000)

    def test_a_message_arrives_as_a_direct_one_does(self):
        options = {"msg": "m", "map": {"a": 1}, "additional": [2], "priority": -5, "ttl_ms": 90000}
        offline, direct = self.db(None, OFFLINE), self.elsewhere()
        columns = ("SELECT value, typeof(value), msg, map, additional, priority, ttl, recipients"
                   " FROM msg_messages WHERE id = ?")
        for value in None, 0, -2**63, 0.1, "", "ä\0b", b"", b"\0\xff":
            ids = [db.send("t", value, recipients=["a", "b"], **options) for db in (offline, direct)]
            self.assertEqual(offline.one("SELECT msg_flush()"), 0)
            self.assertEqual(*[direct.rows(columns, id) for id in ids])

    def test_it_needs_a_file_and_the_outbox(self):
        self.assertFails("leave setting outbox on", self.db, None, {**OFFLINE, "outbox": False})
        memory = support.connect(":memory:")
        self.addCleanup(memory.close)
        self.assertFails("open a file", memory.execute, "SELECT msg_open(?, ?)",
                         (support.target_of(self.path), json.dumps(OFFLINE)))


class PoppyDb(OutboxCase, WithoutTransactions):
    def test_a_batch_without_its_receipt_is_completed_by_id(self):
        db = self.db()
        self.stall("update")
        commit(db, "SELECT msg_enqueue('t', 1), msg_enqueue('t', 2, json_object('key', 'k'))")
        self.assertEqual(db.one("SELECT msg_flush(0)"), 2)
        self.fail_point("off")
        self.assertEqual((db.one("SELECT msg_flush()"), values(db, "t")), (0, [1, 2]))

    def test_a_delivery_stores_the_job_of_a_key_that_an_early_release_has_entered(self):
        """Those releases did not mark a key as pending."""
        db = self.db()
        db.enqueue("other", key="other")
        self.stall("insert", namespace=f"{self.database}.msg")
        commit(db, "SELECT msg_enqueue('t', 1, json_object('key', 'k'))")
        until(lambda: self.find({"_id.k": "k"}, "msg_keys"))
        self.admin.update(self.database, "msg_keys", {"_id.k": "k"}, {"$unset": {"pending": 1}})
        self.fail_point("off")
        self.assertEqual((db.one("SELECT msg_flush()"), values(db, "t")), (0, [1]))


if __name__ == "__main__":
    main()
