"""Which indexes there are: each costs every mark and every send. And such as another process is
still building, which the server lists as if they were there.
"""
import os
import re
import subprocess

from harness import Background, Case, OwnServer, java_message, main, support, until
from intercept import intercepted


@support.fresh_database
class Listing(Case):
    def listed(self):
        """Name: keys."""
        indexes = self.admin.run(self.database, {"listIndexes": "msg"})["cursor"]["firstBatch"]
        return {i["name"]: list(i["key"]) for i in indexes}


class OnDemand(Listing):
    """What is there for groups, directs or answers is made when somebody needs it."""

    def ours(self):
        return {name for name in self.listed() if name.startswith("sq_")}

    def test_who_needs_one_makes_it(self):
        n, few = self.db("n"), {"sq_claim", "sq_topic", "sq_due", "sq_head", "sq_key"}
        n.enqueue("t", "x")
        n.send("t", "x")
        claim = n.claim("t")
        n.one("SELECT msg_ack(?, ?)", claim["id"], claim["token"])
        self.assertEqual(self.ours(), few)
        n.wait("t")
        self.assertEqual(self.ours(), few | {"sq_direct"})
        n.enqueue("t", "x", group="g")
        self.assertEqual(self.ours(), few | {"sq_direct", "sq_group"})
        n.one("SELECT msg_request('t', 'x', 50)")
        self.assertEqual(self.ours(), few | {"sq_direct", "sq_group", "sq_answer"})

    def test_an_older_collection_gets_the_index_of_the_keys_only_for_a_send_that_needs_it(self):
        self.db("first", path=self.path + ".first").enqueue("t", "x")
        self.admin.run(self.database, {"dropIndexes": "msg", "index": "sq_key"})
        for on_duplicate in "ignore", "replace":
            script = f".load '{os.environ['MSG_SO']}'\nSELECT msg_open('{support.target_of(self.path)}');"
            script += f"""SELECT msg_enqueue('t', 1, '{{"key": "k", "on_duplicate": "{on_duplicate}"}}');"""
            subprocess.run([support.SQLITE3], input=script, capture_output=True, text=True, check=True)
            self.assertEqual("sq_key" in self.ours(), on_duplicate == "replace")

    def test_a_claim_restores_a_dropped_index_however_long_its_query_is(self):
        n = self.db("n")
        for topic in "t", "t" * 100:
            n.enqueue(topic, "x")
            self.admin.run(self.database, {"dropIndexes": "msg", "index": "sq_claim"})
            self.assertEqual(n.claim(topic)["value"], "x")
            self.assertIn("sq_claim", self.ours())

    def test_a_mark_and_an_ack_touch_few(self):
        n = self.db("n", {"indexes": "lean"})
        n.enqueue("t", "x")
        with self.profiling():
            claim = n.claim("t")
            n.one("SELECT msg_ack(?, ?)", claim["id"], claim["token"])
        updates = self.profile({"op": "update", "ns": self.database + ".msg"})
        keys = [(u.get("keysDeleted", 0), u.get("keysInserted", 0)) for u in updates]
        wide = self.admin.run("admin", {"buildInfo": 1})["versionArray"][0] < 6
        # Out of sq_claim, where a wide one has it at another place, and into sq_due.
        # The acknowledgement moves its key in sq_due, so that other processes leave the removal to this one.
        self.assertEqual(keys, [(1, 2 if wide else 1), (1, 1)])


@support.fresh_database
class Lost(Case):
    def test_a_group_keeps_one_head(self):
        """Without a change stream, a sender does not learn of the loss before its next heartbeat."""
        sender = self.worker("sender", {"use_change_stream": False})
        send = """SELECT msg_enqueue('t', ?, '{"group": "g"}')"""
        sender.rows(send, "dropped")
        self.admin.run(self.database, {"drop": "msg"})
        for value in "123":
            sender.rows(send, value)
        self.assertEqual([m["value"] for m in self.db("n").claims("t")], ["1"])


@support.fresh_database
class FirstUse(OwnServer, Listing):
    def test_the_collection_exists_before_its_indexes_are_created(self):
        """Otherwise the server builds all indexes once for each of the nodes that start together."""
        existed = []
        with intercepted(self, "createIndexes", "msg", lambda: existed.append(self.admin.collections(self.database))):
            node = self.db("n", {"outbox": False})
        node.enqueue("t", "x")
        self.assertIn("msg", existed[0])
        self.assertIn("sq_claim", self.listed())

    def test_the_next_node_creates_the_indexes_after_a_kill(self):
        self.worker().kill()  # This creates the queue's identity, with the index of its collection.
        self.fail_point("alwaysOn", failCommands=["createIndexes"], errorCode=50)  # MaxTimeMSExpired
        killed = self.worker("killed", {"offline": True})
        killed.rows("SELECT msg_enqueue('t', 'x')")
        until(lambda: "msg" in self.admin.collections(self.database))
        killed.kill()
        self.assertEqual(list(self.listed()), ["_id_"])
        self.fail_point("off")
        node = self.db("n")
        self.assertEqual(node.one("SELECT msg_flush(60000)"), 0)
        self.assertIn("sq_claim", self.listed())
        self.assertEqual([job["value"] for job in node.claims("t")], ["x"])

    def test_a_refusal_to_create_it_does_not_fail_the_send(self):
        self.fail_point("alwaysOn", failCommands=["create"], errorCode=13)  # Unauthorized
        before = self.entered()
        self.db("n", {"outbox": False}).enqueue("t", "x")
        self.assertGreater(self.entered(), before)
        self.assertIn("sq_claim", self.listed())


class Older(OwnServer, Listing):
    """A server whose indexes cannot be as narrow as we like, as before 6.0."""

    def test_it_gets_a_wide_one(self):
        n = self.db("n")
        self.fail_point({"times": 1}, failCommands=["createIndexes"], errorCode=67)
        n.enqueue("t", "first")
        self.insert(java_message("t", exclusive=True, processed_by=None, ttl_ms=0))
        self.assertIn("processed_by", self.listed()["sq_claim"])
        self.assertEqual(len(n.claims("t", 10)), 2)
        self.assertEqual(len(self.db("m").claims("t", 10)), 0)


class Indexes(OwnServer, Listing):
    def fail_point(self, mode):
        self.admin.run("admin", {"configureFailPoint": "hangAfterStartingIndexBuild", "mode": mode})

    def building(self):
        """Commands that make indexes or wait for some."""
        ops = self.admin.run("admin", {"currentOp": 1})["inprog"]
        return len([op for op in ops if op["desc"].startswith("conn")
                    and re.search(r"createIndexes\W+msg\W", str(op.get("command")))])

    def test_a_claim_waits_for_them(self):
        self.insert(*[java_message("t", exclusive=True) for _ in range(2)])
        worker, n = self.worker("w"), self.db("n")
        self.addCleanup(self.fail_point, "off")
        self.fail_point("alwaysOn")
        worker.start("SELECT id FROM msg_claim('t')")
        until(lambda: "sq_claim" in self.listed())
        claim = Background(n.claim, "t")
        until(lambda: self.building() == 2 or not claim.thread.is_alive())
        self.fail_point("off")
        self.assertEqual(len({claim.result()["id"], worker.result()[0][0]}), 2)


if __name__ == "__main__":
    main()
