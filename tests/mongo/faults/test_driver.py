"""Server errors, foreign indexes, connection strings and connection reuse, as SQL sees them."""

import subprocess

from harness import OwnServer, costly, main, mongod, support, until


def doctor(db, item):
    return db.rows("SELECT value, advice FROM msg_doctor WHERE item = ?", item)


@support.fresh_database
class Driver(OwnServer):
    def node(self, name=None, **options):
        return self.db(name, {"indexes": "lean", **options})

    def test_a_send_with_an_unknown_outcome_is_taken_back(self):
        n = self.node()
        for code in (11601, 79, 8):
            with self.subTest(code=code):
                error = {"code": code, "errmsg": "unconfirmed"}
                self.fail_point({"times": 1}, failCommands=["insert"], writeConcernError=error)
                self.assertFails("UNAVAILABLE", n.enqueue, "t", "x")
                until(lambda: not self.find({"topic": "t"}))

    def test_retryable_errors_are_retried(self):
        """Three failures in a row outlast the one retry that libmongoc makes itself."""
        n = self.node()
        overload = ["RetryableError", "SystemOverloadedError"]
        for code, labels in ((9001, []), (134, []), (2, overload)):
            for command in ("insert", "find", "update", "commitTransaction"):
                with self.subTest(code=code, command=command):
                    self.fail_point(
                        {"times": 3}, failCommands=[command], errorCode=code, errorLabels=labels
                    )
                    sent = [n.enqueue("t", 1), n.enqueue("t", 2, key=f"{code}{command}")]
                    self.assertEqual([m["id"] for m in n.claims("t", lease_ms=600000)], sent)

    def test_an_interrupted_read_and_an_unconfirmed_abort_are_retried(self):
        n = self.node(outbox=False)
        for command, code in ("find", 11601), ("aggregate", 11601), ("commitTransaction", 251):
            with self.subTest(command=command):
                sent = [n.enqueue("t", i) for i in range(10)]  # So many are claimed in a transaction.
                self.fail_point({"times": 3}, failCommands=[command], errorCode=code, errorLabels=[])
                self.assertEqual([m["id"] for m in n.claims("t", lease_ms=600000)], sent)
                self.fail_point("off")

    def test_a_transaction_too_large_for_the_cache_is_not_retried(self):
        # The fail point leaves the transaction open, which would hold up dropDatabase.
        self.addCleanup(self.admin.run, "admin", {"killAllSessions": []})
        n = self.node()
        for command in ("insert", "commitTransaction"):
            self.fail_point({"times": 1}, failCommands=[command], errorCode=388)
            self.assertFails("fewer messages", lambda: n.enqueue("t", "x", key="k"))
            self.assertEqual(self.find({"topic": "t"}), [])

    def indexes(self):
        found = self.admin.run(self.database, {"listIndexes": "msg"})["cursor"]["firstBatch"]
        return {index["name"]: index for index in found}

    def test_indexes_under_other_names(self):
        first = self.node(indexes="lean")
        first.enqueue("t", "dropped")
        first.close()
        foreign = [dict(x, name="my_" + n) for n, x in self.indexes().items() if n != "_id_"]
        foreign.append({"name": "my_topic", "key": {"topic": 1}})
        self.admin.run(self.database, {"drop": "msg"})
        self.admin.run(self.database, {"createIndexes": "msg", "indexes": foreign})
        n = self.db("n")
        for value in "12":
            n.enqueue("t", value, group="g")
        self.assertEqual([m["value"] for m in n.claims("t")], ["1"])
        self.assertLess({"timestamp_1", *(x["name"] for x in foreign)}, set(self.indexes()))
        self.assertEqual(doctor(n, "index without TTL"), [])

    def test_an_index_without_ttl_is_reported(self):
        for collection, name in (("msg", "delete_at_1"), ("msg_lck", "mine")):
            index = {"name": name, "key": {"delete_at": 1}}
            self.admin.run(self.database, {"createIndexes": collection, "indexes": [index]})
        n = self.node()
        n.enqueue("t", "x")
        self.assertEqual(n.claim("t")["value"], "x")
        found = [value for value, _ in doctor(n, "index without TTL")]
        self.assertEqual(found, ["msg: delete_at_1", "msg_lck: mine"])

    def shell(self, option, *statements):
        target = support.target_of(self.path) + "&" + option
        script = [".log stderr", f".load {support.MSG_SO}", f"SELECT msg_open('{target}');"]
        return subprocess.run(
            [support.SQLITE3, "-bail"],
            input="\n".join([*script, *statements]),
            capture_output=True,
            text=True,
            check=True,
        )

    def test_an_unknown_option_is_refused(self):
        db = self.node()
        for settings in "{}", '{"offline": true}', '{"read_only": true}':
            target = support.target_of(self.path) + "&tsl=true"
            self.assertFails("option 'tsl' is not supported", db.one, "SELECT msg_open(?, ?)", target, settings)

    def test_the_read_concern_of_the_connection_string_is_ignored(self):
        done = self.shell(
            "readConcernLevel=refusedByTheServer",
            "SELECT msg_enqueue('t', 'tea');",
            "SELECT value FROM msg_claim('t');",
        )
        self.assertEqual(done.stdout.split()[-1], "tea")

    def connections_made(self):
        return self.admin.run("admin", {"serverStatus": 1})["connections"]["totalCreated"]

    def request(self):
        n = self.node()
        n.enqueue("t", "x")
        n.close()

    def test_a_connection_per_request_reuses_the_pool(self):
        self.request()
        before = self.connections_made()
        for _ in range(20):
            self.request()
        self.assertLess(self.connections_made() - before, 10)

        before = self.connections_made()
        self.assertEqual(self.in_child(self.request), "fine: None")
        self.assertGreater(self.connections_made(), before)
        self.request()
        self.assertEqual(len(self.find({"topic": "t"})), 23)

    def test_queues_share_the_pool(self):
        """Each queue needs one connection of its own, for its change stream."""
        self.node()
        before = self.connections_made()
        for i in range(10):
            self.node(queue=f"q{i}")
        self.assertLess(self.connections_made() - before, 20)

    @costly
    def test_with_an_arbiter_the_doctor_warns(self):
        self.assertEqual(doctor(self.node(), "arbiters"), [])
        with WithArbiter(nodes=3) as cluster:
            n = self.db()
            n.one("SELECT msg_close()")
            n.one("SELECT msg_open(?)", cluster.uri("app"))
            [(concern, advice)] = doctor(n, "default write concern")
            self.assertEqual(concern, "w: 1")
            self.assertIn("setDefaultRWConcern", advice)
            self.assertIn("writes stop", doctor(n, "arbiters")[0][1])
            n.close()


class WithArbiter(mongod.Cluster):
    def initiate(self):
        members = [{"_id": i, "host": node.name} for i, node in enumerate(self.nodes)]
        members[1]["priority"] = 0
        members[2]["arbiterOnly"] = True
        settings = {"electionTimeoutMillis": self.election_ms, "heartbeatIntervalMillis": 500}
        config = {"_id": self.set_name, "members": members, "settings": settings}
        with self.nodes[0].admin() as admin:
            admin.run("admin", {"replSetInitiate": config})


if __name__ == "__main__":
    main()
