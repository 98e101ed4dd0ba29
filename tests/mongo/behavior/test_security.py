"""What docs/mongodb/setup.md says: a user with readWrite on the one database does everything, TLS with a
CA of one's own, and no password where it can be read."""
import json
import os
import shutil
import tempfile
import unittest

from batch_leases import write_lease
from endings import RUNS, check_endings, keep_history
from harness import HOUR_MS, Background, OwnServer, clock, costly, main, mongod, support, until

import certificates  # The harness puts its folder on the path.

USER, PASSWORD = "shop", "s3cret"
WARNINGS = "SELECT * FROM msg_doctor WHERE advice NOT NULL"


@support.fresh_database
class Rights(OwnServer):
    """As there: the user is known to the database that holds the messages."""

    @classmethod
    def setUpClass(cls):
        keys = tempfile.NamedTemporaryFile("w", prefix="msg-test-key-")
        cls.addClassCleanup(keys.close)
        keys.write("0123456789abcdef" * 4)
        keys.flush()
        cls.how = {"nodes": 1, "args": ["--keyFile", keys.name]}
        super().setUpClass()
        with cls.cluster.nodes[0].admin() as admin:  # the first user may be made from here
            admin.run("admin", {"createUser": "root", "pwd": "r", "roles": ["root"]})
        cls.root = "mongodb://root:r@%s/?directConnection=true" % cls.cluster.nodes[0].name

    def setUp(self):
        super().setUp()
        self.admin = mongod.Admin(self.root)
        self.addCleanup(self.admin.close)
        self.admin.run(self.database, {"createUser": USER, "pwd": PASSWORD,
                                       "roles": [{"role": "readWrite", "db": self.database}]})

    def release_database(self, name):
        """It goes with the server; our own user may not."""

    def open(self, node, announce=True, user=USER, **options):
        db = self.db(load=False)
        db.con.enable_load_extension(True)
        db.con.load_extension(os.environ["MSG_SO"])
        os.environ["SHOP"] = "mongodb://%s:%s@%s/%s?replicaSet=rs0" % (
            user, PASSWORD, self.cluster.nodes[0].name, self.database)
        self.addCleanup(os.environ.pop, "SHOP", None)
        db.one("SELECT msg_open('env:SHOP', ?, ?)", json.dumps({"sender_id": node, **options}), announce)
        return db

    @costly
    def test_a_late_reply_to_a_login_is_no_wrong_password(self):
        db = self.open("n")
        if not db.one("SELECT value FROM msg_doctor WHERE item = 'libmongoc'").startswith("1."):
            self.skipTest("libmongoc 2 does not show that a connection has failed.")
        self.fail_point({"times": 1}, failCommands=["saslContinue"], appName="late sqlite-msg",
                        blockConnection=True, blockTimeMS=12000)  # Opening waits 10 s for a reply.
        self.assertFails("msg: UNAVAILABLE", db.one, "SELECT msg_open(?, ?)", os.environ["SHOP"] + "&appName=late",
                         json.dumps({"outbox": False}))  # With an outbox, the node would open without the server.

    @costly
    def test_a_login_that_times_out_is_no_wrong_password(self):
        db = self.open("n")
        # A large job with a key needs a new connection, which is that of a long transaction.
        self.fail_point("alwaysOn", failCommands=["saslContinue"], appName="sqlite-msg-long",
                        blockConnection=True, blockTimeMS=8000)
        self.assertFails("msg: UNAVAILABLE", lambda: db.enqueue("t", bytes(600000), key="k"))

    @costly
    def test_a_login_during_a_shutdown_is_no_wrong_password(self):
        db = self.open("n")
        # A large job with a key needs a new connection, which is that of a long transaction.
        self.fail_point("alwaysOn", failCommands=["saslContinue"], appName="sqlite-msg-long", errorCode=91)
        self.assertFails("msg: UNAVAILABLE", lambda: db.enqueue("t", bytes(600000), key="k"))
        self.fail_point("off")
        self.assertEqual(db.state(db.enqueue("t", bytes(600000), key="k")), "ready")

    def test_a_password_that_has_never_worked_is_wrong_at_once(self):
        db = self.open("n")
        self.assertFails("msg: AUTH", db.one, "SELECT msg_open(?)", os.environ["SHOP"].replace(PASSWORD, "other"))

    def test_read_write_on_the_database_is_enough(self):
        a, b = self.open("a"), self.open("b")
        b.one("SELECT msg_listen('news')")
        a.send("news", 1)
        self.assertEqual(b.wait("news", 5000)["value"], 1)
        a.rows("BEGIN")
        a.enqueue("work", 1, key="k", group="g")
        a.enqueue("work", 2, delay_ms=100)
        a.rows("COMMIT")
        for _ in range(2):
            got = b.claim("work", wait_ms=15000)
            self.assertEqual(b.one("SELECT msg_ack(?, ?)", got["id"], got["token"]), 1)
        for table in ("msg_messages", "msg_queues", "msg_topics", "msg_locks", "msg_participants", "msg_lanes",
                      "msg_listeners", "msg_cursors", "msg_stats"):
            a.rows("SELECT * FROM " + table)
        a.enqueue("work", 3)
        self.assertEqual(a.one("SELECT msg_purge('work')"), 1)
        until(lambda: b.one("SELECT count(*) FROM msg_cursors WHERE state = 'running'"))

    @costly
    def test_a_transaction_left_open_is_ended(self):
        # The timeouts are raised, because the server holds a transaction until it counts as abandoned.
        a, b = self.open("a", write_timeout_ms=60000), self.open("b", write_timeout_ms=15000)
        self.fail_point({"times": 1}, failCommands=["commitTransaction"], blockConnection=True,
                        blockTimeMS=30000)
        first = Background(lambda: a.enqueue("work", 1, key="k"))
        until(lambda: self.admin.run("admin", {"aggregate": 1, "cursor": {}, "pipeline": [
            {"$currentOp": {"allUsers": True}}, {"$match": {"command.commitTransaction": 1}}]})["cursor"]["firstBatch"])
        self.assertEqual(b.enqueue("work", 2, key="k"), first.result())

    def test_history_needs_no_more(self):
        a = self.open("a")
        keep_history(a)
        check_endings(self, a, "work")

    def allow_only_messages_and(self, *optional):
        actions = ["find", "insert", "update", "remove", "createIndex", "listIndexes"]
        names = ["msg", "msg_lck", "msg_keys", "msg_participants", *optional]
        privileges = [{"resource": {"db": self.database, "collection": name}, "actions": actions} for name in names]
        self.admin.run(self.database, {"createRole": "narrow", "privileges": privileges, "roles": []})
        self.admin.run(self.database, {"updateUser": USER, "roles": ["narrow"]})

    def test_a_grouped_event_needs_the_right_to_read_the_subscriptions(self):
        self.allow_only_messages_and()
        a = self.open("a")
        commit = """BEGIN; CREATE TABLE orders(id); SELECT msg_send('order.paid', 1, '{"group":7}'); COMMIT"""
        for send in lambda: a.send("order.paid", group=7), lambda: a.con.executescript(commit):
            self.assertIn("AUTH", self.assertFails("may not read the subscriptions", send))
        self.assertEqual((self.find(), a.rows("SELECT * FROM msg_pending")), ([], []))

    @costly
    def test_workers_copy_the_events_of_a_publisher_that_cannot_read_the_subscriptions(self):
        self.open("operator").rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.*')")
        self.allow_only_messages_and()
        a = self.open("a")
        event = a.send("order.placed")
        self.assertEqual(a.rows("SELECT id FROM msg_jobs"), [])
        self.admin.run(self.database, {"updateUser": USER, "roles": ["readWrite"]})
        self.assertEqual(a.claim("billing", wait_ms=20000)["event_id"], event)

    def test_a_claim_needs_the_right_to_read_the_policies(self):
        self.open("operator").rows("SELECT msg_pause_topic('paused')")
        self.allow_only_messages_and()
        a = self.open("a")
        a.enqueue("paused")
        job = a.enqueue("work")
        for sql in "SELECT msg_claim('paused')", "SELECT id FROM msg_claim('*')", "SELECT msg_work('*', 'SELECT 1')":
            self.assertIn("find on the collection 'sq.records.msg'", self.assertFails("msg: AUTH", a.rows, sql))
        records = {"resource": {"db": self.database, "collection": "sq.records.msg"}, "actions": ["find"]}
        self.admin.run(self.database, {"grantPrivilegesToRole": "narrow", "privileges": [records]})
        self.assertEqual([claimed["id"] for claimed in a.claims("*")], [job])

    def test_only_a_task_with_retry_options_needs_the_right_to_read_the_policies(self):
        self.allow_only_messages_and()
        a, sql = self.open("a"), "SELECT msg_task_retries(?)"
        self.assertEqual(a.one(sql, '{"mail": {}}'), 0)
        self.assertFails("AUTH", a.one, sql, '{"mail": {}, "charge": {"max_attempts": 1}}')

    def test_inspection_shows_the_rest_without_the_optional_collections(self):
        operator = self.open("operator")
        keep_history(operator)
        dead, done = operator.enqueue("dead"), operator.enqueue("done")
        operator.rows("SELECT msg_reject(id, 'declined', token) FROM msg_claim('dead')")
        operator.rows("SELECT msg_ack(id, token) FROM msg_claim('done')")
        operator.enqueue("work", part_of="set")
        operator.rows("SELECT msg_pause_topic('work'), msg_sample()")
        clock.advance(HOUR_MS // 2)
        self.allow_only_messages_and()
        a = self.open("a")
        self.assertEqual(a.rows("SELECT topic, cause FROM msg_backlogs"), [("work", "unknown")])
        self.assertEqual(a.rows("SELECT name, unfinished FROM msg_sets"), [("set", 1)])
        self.assertEqual(a.rows("SELECT topic, sender FROM msg_senders"), [("work", "operator")])
        self.assertEqual(a.one("SELECT msg_status(?) ->> 'error'", dead), "declined")
        self.assertEqual(a.one("SELECT value FROM msg_doctor WHERE item = 'policies'"), "not readable")
        self.assertIn('topic="work",state="ready"} 1', a.one("SELECT msg_metrics()"))
        self.assertRegex(a.one("SELECT msg_report()"), "(?s)Schedules</h2><p>This part is not readable.*declined")
        support.read_views(a)
        self.assertEqual(a.column("SELECT topic FROM msg_dashboard"), ["work", "dead"])
        self.assertIn("dead letters", a.column("SELECT trouble FROM msg_check"))
        # A worker would repeat a step, or wait for a result in vain, if these were empty.
        for table in "msg_steps", "msg_runs":
            self.assertFails("msg: AUTH:", a.rows, f"SELECT * FROM {table} WHERE id = ?", dead)
        self.assertFails("msg: AUTH:", a.rows, "SELECT msg_status(?)", done)
        self.assertFails("msg: AUTH:", a.rows, "SELECT msg_resume_topic('work')")

    def test_jobs_end_without_the_rights_for_their_runs(self):
        keep_history(self.open("operator"))
        self.allow_only_messages_and("sq.records.msg")
        a = self.open("a")
        a.rows("CREATE TABLE app(x)")
        for sql in "SELECT msg_ack(?)", "INSERT INTO app VALUES (msg_ack(?))", "DELETE FROM msg_jobs WHERE id = ?":
            job = a.enqueue("work")
            a.claim("work")
            clock.advance(HOUR_MS)
            self.assertEqual(a.claim("work")["attempts"], 2)
            a.rows(sql, job)
            self.assertIsNone(a.state(job))
        self.assertEqual(self.find(collection=RUNS), [])
        self.assertIn("not authorized", a.one("SELECT value FROM msg_doctor WHERE item = 'history'"))

    def grant_on_leases(self, *actions):
        leases = {"resource": {"db": self.database, "collection": "msg_leases"}, "actions": actions}
        self.admin.run(self.database, {"grantPrivilegesToRole": "narrow", "privileges": [leases]})

    def test_a_user_who_cannot_migrate_batch_leases_is_refused_until_the_rights_are_granted(self):
        write_lease(self, ["done"], done=True, lease_ms=-1000)
        write_lease(self, ["open"], lease_ms=-1000)
        self.allow_only_messages_and("sq.records.msg")
        a = self.open("a")
        a.enqueue("mail")
        for sql in "SELECT * FROM msg_claim('work')", "SELECT * FROM msg_topics":
            error = self.assertFails("msg: AUTH", a.rows, sql)
            self.assertIn("find and remove on the collection 'msg_leases'", error)
        self.assertEqual(len(self.find({"sq.state": "claimed"})), 2)
        self.grant_on_leases("find", "remove")
        self.assertEqual([job["value"] for job in a.claims("work", wait_ms=20000)], ["open"])
        self.assertEqual(self.find(collection="msg_leases"), [])

    def test_a_batch_lease_without_jobs_does_not_stop_a_user_who_cannot_remove_it(self):
        write_lease(self, ["done"], done=True)
        self.admin.delete(self.database, "msg", {})
        self.allow_only_messages_and("sq.records.msg")
        self.grant_on_leases("find")
        a = self.open("a")
        job = a.enqueue("work")
        self.assertEqual(a.claim("work")["id"], job)

    def test_a_poller_needs_no_more(self):
        a, b = self.open("a"), self.open("b", use_change_stream=False)
        b.one("SELECT msg_listen('news')")
        a.send("news", 1)
        self.assertEqual(b.wait("news", 5000)["value"], 1)

    def test_no_password_in_texts_tables_or_the_schema(self):
        a = self.open("a")
        a.rows("CREATE TABLE t(x)")
        a.send("news", 1)
        shown = [a.one("SELECT msg_doctor()"), *a.con.iterdump()]
        for table in ("msg_doctor", "msg_settings", "msg_queues", "msg_cursors", "msg_participants", "msg_stats"):
            shown.append(json.dumps(a.rows("SELECT * FROM " + table)))
        self.assertNotIn(PASSWORD, "\n".join(shown))

    def test_the_doctor_says_what_it_may_not_see(self):
        db = self.open("a")
        db.enqueue("work")
        self.assertIn("clusterMonitor", db.one("SELECT value FROM msg_doctor WHERE item = 'default write concern'"))
        self.assertEqual(db.rows(WARNINGS), [])

    def test_the_role_read_is_enough_for_a_read_only_node(self):
        for layout in "standard", "dual", "multi":
            with self.subTest(layout):
                self.admin.run(self.database, {"updateUser": USER, "roles": ["readWrite"]})
                writer = self.open(layout, layout=layout, queue=layout)
                keep_history(writer)
                done, running = writer.enqueue("work"), writer.enqueue("work", part_of="set")
                writer.rows("SELECT msg_ack(id, token), msg_sample(), msg_listen('news') FROM msg_claim('work')")
                writer.claim("work", HOUR_MS)
                writer.close()
                self.admin.run(self.database, {"updateUser": USER, "roles": ["read"]})
                db = self.open(None, layout=layout, queue=layout, read_only=True)
                tables = set(db.column("SELECT name FROM msg_help WHERE kind = 'table' AND internal IN (0, 1)"))
                for table in sorted(tables - {"msg_await", "msg_claim", "msg_request", "msg_answers"}):
                    db.rows(f"SELECT * FROM {table}")
                support.read_views(db)
                self.assertEqual(db.rows("SELECT topic, claimed FROM msg_topics"), [("work", 1)])
                states = [db.one("SELECT msg_status(?) ->> 'state'", job) for job in (done, running)]
                self.assertEqual(states, ["done", "claimed"])
                self.assertIn('topic="work",state="claimed"} 1', db.one("SELECT msg_metrics()"))
                self.assertNotIn("not readable", db.one("SELECT msg_report()"))
                self.assertEqual(db.rows(WARNINGS), [])
                db.close()

    def test_a_reader_without_the_keys_finds_the_layout_in_use(self):
        self.open("a", layout="multi", outbox=False).enqueue("work")  # The file gets no record of the layout.
        for user, rights in {
            "nodes": {"msg_participants": "find"},
            "messages": {"": "listCollections", "msg": "find", "msg_work": "find"},
        }.items():
            privileges = [{"resource": {"db": self.database, "collection": name}, "actions": [action]}
                          for name, action in rights.items()]
            self.admin.run(self.database, {"createRole": user, "privileges": privileges, "roles": []})
            self.admin.run(self.database, {"createUser": user, "pwd": PASSWORD, "roles": [user]})
            with self.subTest(user):
                self.assertEqual(self.open(None, user=user, read_only=True).one("SELECT msg_config('layout')"), "multi")

    def test_a_user_who_may_not_write_is_told_about_read_only(self):
        self.admin.run(self.database, {"updateUser": USER, "roles": ["read"]})
        for layout in "standard", "dual", "multi":
            errors = [self.assertFails("msg: AUTH", lambda: self.open("a", layout=layout))]
            for sql in "SELECT msg_enqueue('t', 1)", "SELECT * FROM msg_claim('t')", "SELECT msg_await('t', 0)":
                db = self.open(None, announce=False, layout=layout)
                errors.append(self.assertFails("msg: AUTH", db.rows, sql))
            for error in errors:
                self.assertIn("the setting read_only", error)
                self.assertNotIn("{", error)

    def test_the_counts_do_not_need_the_locks(self):
        self.open("operator").enqueue("work")
        self.allow_only_messages_and()
        locks = {"resource": {"db": self.database, "collection": "msg_lck"}, "actions": ["find"]}
        self.admin.run(self.database, {"revokePrivilegesFromRole": "narrow", "privileges": [locks]})
        self.assertEqual(self.open("a").rows("SELECT topic, ready FROM msg_topics"), [("work", 1)])


@unittest.skipUnless(shutil.which("openssl"), "no openssl to make certificates with")
class Tls(OwnServer):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory(prefix="msg-test-tls-")
        cls.addClassCleanup(folder.cleanup)
        cls.ca, cls.how = certificates.for_cluster(folder.name)
        super().setUpClass()

    def test_with_a_ca_of_ones_own(self):
        a, b = self.db("a"), self.db("b")
        b.one("SELECT msg_listen('news')")
        a.send("news", 1)
        self.assertEqual(b.wait("news", 5000)["value"], 1)
        doctor = dict(a.rows("SELECT item, value FROM msg_doctor"))
        self.assertIn("tls", json.dumps(doctor).lower())

    @costly
    def test_without_it_the_server_is_not_trusted(self):
        plain = self.db(load=False)
        plain.con.enable_load_extension(True)
        plain.con.load_extension(os.environ["MSG_SO"])
        text = self.assertFails("127.0.0.1", plain.rows, "SELECT msg_open(?)",
                                mongod.shared_uri().replace("&tlsCAFile=" + self.ca, "").replace("/?", "/d?"))
        self.assertRegex(text.lower(), "tls|certificate")


if __name__ == "__main__":
    main()
