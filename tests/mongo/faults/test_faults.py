"""Three nodes, and what goes wrong with them while messages flow: each test prints its account.
What takes longer is in test_outages.py."""
# test-labels: slow
import struct
import time

from harness import Background, Between, OwnServer, home, main, mongod  # first: it says where the messages are
import support
from load import CAST, TOPIC, Batch, Bulk, Case, Consumer, Load, Sender
from poppydb import PoppyDbProxy


class Primary(Case):
    kinds = (Consumer, Sender)

    def test_stepdown(self):
        with Load(self, kinds=self.kinds) as load:
            load.fault()
            with self.cluster.primary().admin() as admin:
                try:
                    admin.run("admin", {"replSetStepDown": 20, "secondaryCatchUpPeriodSecs": 5})
                except (mongod.CommandError, EOFError):
                    pass  # the connection may go with it
            self.cluster.primary()
            load.until_busy(50)
            self.assertEqual(load.account("stepdown"), 0)

    def test_kill_9(self):
        with Load(self, kinds=self.kinds) as load:
            primary = self.cluster.primary()
            load.fault()
            primary.kill()
            self.cluster.primary()
            load.until_busy(50)
            primary.start()
            load.account("kill -9 of the primary")


class PrimaryOfBatches(Primary):
    kinds = (Batch, Bulk)


class History(Case):
    def test_each_acknowledged_job_has_one_run_after_a_failover(self):
        self.node_rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        with Load(self, kinds=(Batch, Sender)) as load:
            load.add(Consumer(self.path, "single"))
            primary = self.cluster.primary()
            load.fault()
            primary.kill()
            self.cluster.primary()
            load.until_busy(50)
            load.account("kill -9 of the primary, with history")
        done = [value for (value,) in self.node_rows("SELECT value FROM msg_runs WHERE outcome = 'done'")]
        unfinished = {value for (value,) in self.node_rows("SELECT value FROM msg_jobs")}
        self.assertEqual(len(done), len(set(done)))
        self.assertEqual(unfinished & set(done), set())
        self.assertLessEqual({value for s in load.of(Sender) for value in s.sent}, unfinished | set(done))


class Clients(Case):
    def test_kill_9_of_a_sender_and_of_a_consumer(self):
        with Load(self, consumers=3) as load:
            load.fault()
            load.of(Sender)[0].kill()
            load.of(Consumer)[0].kill()
            load.until_busy(50)
            load.account("kill -9 of a sender and of a consumer")

    def test_a_secondary_is_down_while_opening(self):
        primary = self.cluster.primary()
        next(n for n in self.cluster.nodes if n is not primary).kill()
        with Load(self) as load:
            load.fault()
            load.until_busy(20)
            load.account("opened with a secondary down")


class Dropped(Case):
    nodes = 1

    def test_the_collection_is_dropped_under_a_running_cursor(self):
        with Load(self) as load:
            for sender in load.of(Sender):  # what is in it goes with it: not a matter of this test
                sender.stopping.set()
                sender.thread.join(60)
            load.drain()
            load.fault()
            with self.cluster.primary().admin() as admin:
                for collection in {home(TOPIC), home(CAST)}:
                    admin.run(support.database_of(self.path), {"drop": collection})
            later = load.add(Sender(self.path, "sender-after"))
            load.until_busy(20)
            self.assertTrue(later.sent)
            load.account("collection dropped under a running cursor")


class Hanging(OwnServer):
    """A server that takes connections and answers nothing."""

    @support.fresh_database
    def test_each_verb_ends_and_all_goes_on(self):
        self.db("sender").enqueue("work", "first")  # This creates the indexes.
        n = self.db("c-node")
        n.one("SELECT msg_listen('news')")
        claimed = n.claim("work")
        verbs = [("SELECT msg_ack(?, ?)", claimed["id"], claimed["token"]),
                 ("SELECT msg_enqueue('work', 'x')",), ("SELECT msg_send('news', 'x')",),
                 ("SELECT msg_claim('work')",), ("SELECT msg_await('news', 1)",),
                 ("UPDATE msg_messages SET priority = 1 WHERE id = ?", claimed["id"])]
        connections = [self.db("c-node") for _ in verbs]
        self.cluster.nodes[0].suspend()
        try:
            # The first calls hang on open sockets. By the second ones the driver has lost the server.
            for _ in range(2):
                calls = [Background(db.rows, *verb) for db, verb in zip(connections, verbs)]
                for call, verb in zip(calls, verbs):
                    self.assertFails("msg: ", call.result)
                    print("%-55s failed after %.1f s" % (verb[0], call.seconds))
        finally:
            self.cluster.nodes[0].resume()
        for db in connections:
            id = db.enqueue("later", "x")
            self.assertEqual(db.claim("later")["id"], id)


class Opening(support.Case):
    """Errors of msg_open: soon, with host and cause, and never a password."""

    def setUp(self):
        super().setUp()
        self.uri = mongod.shared_uri()
        self.host = self.uri.partition("://")[2].partition("/")[0]

    def refused(self, uri, *words):
        db = support.connect(self.path)
        self.addCleanup(db.close)
        began = time.monotonic()
        text = self.assertFails("msg: ", db.execute, "SELECT msg_open(?)", (uri,))
        self.assertLess(time.monotonic() - began, support.PATIENCE_S)
        for word in words:
            self.assertIn(word, text)
        self.assertNotIn("s3cret", text)
        print("%-60s -> %s" % (uri.replace("s3cret", "…"), text))
        return text

    def test_wrong_credentials(self):
        text = self.refused("mongodb://user:s3cret@%s/d?replicaSet=rs0" % self.host, self.host)
        self.assertRegex(text.lower(), "authentication|credential")

    def test_tls_refused(self):
        self.refused("mongodb://user:s3cret@%s/d?replicaSet=rs0&tls=true" % self.host, self.host, "TLS")

    def test_wrong_replica_set_name(self):
        self.refused("mongodb://%s/d?replicaSet=other" % self.host, self.host, "other")

    def test_dns_failure(self):
        self.refused("mongodb://user:s3cret@no-such-host.invalid/d", "no-such-host.invalid", "resolve")

    def test_srv_failure(self):
        self.refused("mongodb+srv://user:s3cret@cluster.no-such-host.invalid/d",
                     "cluster.no-such-host.invalid")

    def test_nobody_listens(self):
        port = mongod.free_ports(1)[0]
        self.refused("mongodb://user:s3cret@127.0.0.1:%d/d" % port, "127.0.0.1:%d" % port)

    def test_poppydb(self):
        """It tells by its hello what it is; otherwise this one is what the tests have."""
        with PoppyDbProxy(self.host) as host:
            db = support.connect(self.path)
            self.addCleanup(db.close)
            db.execute("SELECT msg_open(?)", ("mongodb://%s/as_poppydb?directConnection=true" % host,))
            said = dict(db.execute("SELECT item, value FROM msg_doctor").fetchall())
            self.assertRegex(said["server"], "^PoppyDB ")
            self.assertEqual(said["topology"], "standalone")
            db.execute("SELECT msg_enqueue('t', 'x')").fetchall()
            got = db.execute("SELECT value, msg_ack(id, token) FROM msg_claim('t')").fetchall()
            self.assertEqual(got, [("x", 1)])
            db.execute("SELECT msg_close()").fetchall()

    def test_an_old_poppydb(self):
        for version in "5.0.0-ALPHA", "6.3.18":
            with PoppyDbProxy(self.host, version) as host:
                self.refused(f"mongodb://{host}/d?directConnection=true", "UNSUPPORTED", version, "PoppyDB 7.0.0 or later")

    def refused_with(self, swaps, *words):
        with Between(self.host, swaps) as host:
            self.refused("mongodb://%s/d?directConnection=true" % host, host, *words)

    def test_too_old(self):
        """Servers of 4.4, and some of before, which know no hello."""
        name = b"maxWireVersion\0"
        with mongod.Admin(self.uri) as admin:
            wire = admin.run("admin", {"hello": 1})["maxWireVersion"]
        self.refused_with({name + struct.pack("<i", wire): name + struct.pack("<i", 9)}, "5.0")
        self.refused_with({b"\x10hello\0": b"\x10olleh\0", b"helloOk\0": b"olleHko\0"}, "5.0")

    def test_no_database_named(self):
        self.refused("mongodb://user:s3cret@%s/" % self.host)

    def test_no_connection_string(self):
        self.refused("mongodb://user:s3cret@/@:x")


if __name__ == "__main__":
    main()
