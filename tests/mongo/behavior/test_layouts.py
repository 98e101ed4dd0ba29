"""Layouts multi and dual: where messages are, lanes and their life."""
import json
import sqlite3
import threading
import time

from harness import (
    HOUR_MS,
    Background,
    Case,
    OwnServer,
    clock,
    costly,
    date,
    java_message,
    long,
    main,
    now_ms,
    oid,
    support,
    until,
)
from intercept import intercepted

KEEPER = oid("0" * 24)


class Layout(Case):
    def node(self, layout, id=None, **options):
        return self.db(id, dict(options, layout=layout))

    def ids(self, collection, filter=None):
        return [m["_id"]["$oid"] for m in self.find(filter or {}, collection)
                if m["_id"] != KEEPER]

    def collections(self):
        reply = self.admin.run(self.database, {"listCollections": 1, "nameOnly": True})
        return {c["name"] for c in reply["cursor"]["firstBatch"]}

    def indexes(self, collection):
        reply = self.admin.run(self.database, {"listIndexes": collection})
        return {i["name"] for i in reply["cursor"]["firstBatch"]}

    def drop(self, collection):
        self.admin.run(self.database, {"drop": collection})


class Places(Layout):
    """Collections as Morphium names them."""

    @support.fresh_database
    def test_dual(self):
        a, b = self.node("dual", "Node_A1"), self.node("dual", "FooBar")
        broadcast = a.send("order.created", "1")
        job = a.enqueue("order.created", "2", recipient="FooBar")
        direct = a.send("order.created", "3", recipients=["FooBar", "Node_A1"])
        later = a.send("order.created", "4", recipient="FooBar", delay_ms=60000)
        self.assertEqual(set(self.ids("msg")), {broadcast, job, later})
        for lane in ("msg_dm_foobar", "msg_dm_nodeA1"):
            self.assertEqual(self.ids(lane), [direct])
            self.assertIn("delete_at_1", self.indexes(lane))
        self.assertEqual(b.one("SELECT recipients FROM msg_messages WHERE id = ?", direct),
                         '["FooBar","Node_A1"]')
        self.assertEqual(b.one("SELECT count(*) FROM msg_messages WHERE id = ?", direct), 1)

    @support.fresh_database
    def test_multi(self):
        a, b = self.node("multi", "Node_A1"), self.node("multi", "FooBar")
        broadcast = a.send("order.created", "1")
        job = a.enqueue("order.created/x y-z", "2")
        direct = a.send("t", "3", recipient="FooBar")
        later = a.send("u", "4", delay_ms=60000)
        self.assertEqual(self.ids("msg_order_created"), [broadcast])
        self.assertEqual(self.ids("msg_order_createdxyz"), [job])
        self.assertEqual(self.ids("dm_foobar"), [direct])
        self.assertEqual(self.ids("msg_delayed"), [later])
        self.assertNotIn("msg", self.collections())
        self.assertIn("delete_at_1", self.indexes("msg_lck_order_created"))
        self.assertEqual(b.one("SELECT count(*) FROM msg_messages"), 4)

    def test_what_is_announced(self):
        names = {"standard": "StandardMessaging", "multi": "MultiCollectionMessaging",
                 "dual": "DualChannelMessaging"}
        for layout, name in names.items():
            n = self.node(layout, layout, implementation_check="ignore")
            said = self.find({"_id": layout}, "msg_participants")[0]
            self.assertEqual(said["implementation"], name)
            self.assertEqual(n.one("SELECT layout FROM msg_participants WHERE node = ?", layout),
                             layout)

    def test_topics_that_would_share_a_collection(self):
        a = self.node("multi")
        a.send("a.b", "1")
        for n in (a, self.node("multi")):
            self.assertFails("'a_b' and 'a.b'", n.send, "a_b", "2")
        self.assertFails("participants", a.send, "participants", "3")
        self.assertEqual(a.column("SELECT value FROM msg_messages"), ["1"])

    def test_ids_that_would_share_a_lane(self):
        a = self.node("dual", "Node_A1")
        self.assertFails("share lane 'msg_dm_nodeA1'", self.node, "dual", "NODE_a1")
        self.assertIsNotNone(a.send("t", "1"))

    def test_an_id_that_cannot_name_a_lane(self):
        for layout in "dual", "multi":
            self.assertFails(f"sender id '$x': in layout '{layout}'", self.node, layout, "$x")
        self.assertEqual(self.find({"_id": "$x"}, "msg_participants"), [])

    def test_patterns_pick_up_topics_that_come_later(self):
        nodes = {pattern: self.node("multi") for pattern in ("orders.*", "/^orders[.](new|old)$/")}
        sender = self.node("multi")
        for pattern, n in nodes.items():
            n.one("SELECT msg_listen(?)", pattern)
            n.one("SELECT msg_await(?, 0)", pattern)
        for topic in ("orders.new", "other", "orders.old"):
            sender.send(topic, topic)
        for pattern, n in nodes.items():
            got = [n.wait(pattern, 5000)["value"] for _ in "12"]
            self.assertEqual(sorted(got), ["orders.new", "orders.old"], pattern)

    def test_what_is_delayed_comes_out_in_multi(self):
        n, sender = self.node("multi", "n"), self.node("multi")
        n.one("SELECT msg_listen('t')")
        sender.send("t", "all", delay_ms=HOUR_MS)
        sender.send("t", "mine", recipient="n", delay_ms=HOUR_MS)
        clock.advance(HOUR_MS - 200)
        got = [json.loads(n.one("SELECT msg_await(NULL, 10000)"))["value"] for _ in "12"]
        self.assertEqual(sorted(got), ["all", "mine"])
        self.assertEqual(self.find({}, "msg_delayed"), [])


class Lanes(Layout):
    def orphan(self, layout="dual", lane="msg_dm_gone"):
        self.insert(java_message("t", recipients=["gone"]), collection=lane)
        self.insert({"_id": "gone", "implementation": "DualChannelMessaging", "hostname": "h",
                     "started_at": long(1), "last_seen": long(now_ms() - 100000)},
                    collection="msg_participants")
        return self.node(layout, "n")

    def test_made_on_open_dropped_on_close(self):
        n = self.node("dual")
        lane = "msg_dm_" + n.one("SELECT node FROM msg_participants")
        self.assertIn("delete_at_1", self.indexes(lane))
        n.close()
        self.assertNotIn(lane, self.collections())

    def test_of_a_given_id_stays_with_what_is_in_it(self):
        n, sender = self.node("dual", "given"), self.node("dual")
        sender.send("t", "1", recipient="given")
        n.close()
        n = self.node("dual", "given")
        self.assertEqual(json.loads(n.one("SELECT msg_await('t', 2000)"))["value"], "1")
        until(lambda: not self.find({"processed_by": []}, "msg_dm_given"))
        n.close()
        self.assertNotIn("msg_dm_given", self.collections())

    def test_as_a_table(self):
        n = self.orphan()
        rows = {r["lane"]: r for r in n.dicts("SELECT * FROM msg_lanes")}
        gone, own = rows["msg_dm_gone"], rows["msg_dm_n"]
        self.assertEqual((gone["owner"], gone["depth"], gone["owner_alive"], gone["orphan"],
                          gone["indexed"]), ("gone", 1, 0, 1, 0))
        self.assertEqual((own["owner"], own["depth"], own["owner_alive"], own["orphan"],
                          own["indexed"]), ("n", 0, 1, 0, 1))
        self.assertIn(gone["oldest_age_ms"], range(60000))
        self.assertIsNone(own["oldest_age_ms"])

    def test_only_an_empty_orphan_goes(self):
        n = self.orphan()
        self.assertFails("1 message", n.rows, "DELETE FROM msg_lanes WHERE lane = 'msg_dm_gone'")
        self.assertFails("alive", n.rows, "DELETE FROM msg_lanes WHERE lane = 'msg_dm_n'")
        n.rows("DELETE FROM msg_messages")
        n.rows("DELETE FROM msg_lanes WHERE lane = 'msg_dm_gone'")
        self.assertNotIn("msg_dm_gone", self.collections())
        self.assertEqual(self.find({"_id": "gone"}, "msg_participants"), [])

    @costly
    def test_a_drop_races_with_senders_and_nothing_is_lost(self):
        """What is sent while its lane is dropped is in the new one: no id is missing."""
        n, stop = self.node("dual", "n"), threading.Event()
        senders, taken, dropped, end = [], set(), 0, time.time() + 6
        try:
            senders = [_Sending(self, stop) for _ in "123"]
            while time.time() < end or not dropped:
                taken |= self.take()
                dropped += self.try_to_drop(n)
                for sender in senders if time.time() > end else ():  # it is never empty
                    sender.pause_s = min(sender.pause_s * 2, 5)
        finally:
            stop.set()
            for sender in senders:  # Python crashes if two threads close one connection.
                sender.thread.join()
        self.assertEqual([error for sender in senders for error in sender.errors], [])
        sent = {id for sender in senders for id in sender.sent}
        taken |= self.take()
        print("sent %d, dropped %d times, lost %d" % (len(sent), dropped, len(sent - taken)))
        self.assertEqual(sent - taken, set())
        self.assertEqual([c for c in self.collections() if "dropped" in c], [])

    def take(self):
        """What the lane's owner would do: process everything that is there."""
        ids = self.ids("msg_dm_gone", {"processed_by": []})
        for id in ids:
            self.admin.update(self.database, "msg_dm_gone", {"_id": oid(id)},
                              {"$set": {"processed_by": ["gone"]}})
        return set(ids)

    def try_to_drop(self, n):
        there = n.one("SELECT count(*) FROM msg_lanes WHERE lane = 'msg_dm_gone'")
        try:
            n.rows("DELETE FROM msg_lanes WHERE lane = 'msg_dm_gone'")
            return there
        except sqlite3.OperationalError as error:
            self.assertRegex(str(error), "holds|meanwhile|no lane")
            return 0

    def test_a_copy_is_looked_for_in_ones_own_lane(self):
        """Though this process has met another's since."""
        sender, a, b = (self.node("dual", id) for id in ("sender", "a", "b"))
        for _ in range(5):
            ids = [sender.send("t", "x", recipients=["a", "b"]) for _ in range(3)]
            got = a.column("SELECT id FROM msg_await(NULL, 0, 1)")  # the others wait in its inbox
            self.assertEqual(b.column("SELECT id FROM msg_await(NULL, 0, 10)"), ids)
            got += [support.woken(a.wait, None, 20000)["id"] for _ in "12"]
            self.assertEqual(got, ids)

    @costly
    def test_lanes_come_and_go_under_looks(self):
        n, end, looks = self.node("dual", "n"), threading.Event(), 0

        def come_and_go():
            while not end.is_set():
                for k in range(5):
                    self.insert(java_message("t", recipients=["x"]), collection="msg_dm_x%d" % k)
                for k in range(5):
                    self.drop("msg_dm_x%d" % k)
        thread = Background(come_and_go)
        until_s = time.time() + 4
        try:
            while time.time() < until_s:
                n.rows("SELECT * FROM msg_messages")
                n.rows("SELECT * FROM msg_topics")
                n.rows("SELECT * FROM msg_lanes")
                looks += 3
        finally:
            end.set()
            thread.result()
        print("%d looks while lanes came and went" % looks)

    def test_ours_never_looks_empty_to_a_java_node(self):
        """It counts and then drops, and what came in between would be lost."""
        n = self.node("dual", "n")
        keeper, = self.find({}, "msg_dm_n")
        self.assertIn((keeper["delete_at"]["$date"] - now_ms()) // 60000, range(44, 60))
        self.assertEqual((n.wait("*", 100), n.claim("*"), n.one("SELECT msg_purge('*')")),
                         (None, None, 0))
        self.assertEqual(n.rows("SELECT id FROM msg_messages"), [])
        self.assertEqual(n.rows("SELECT topic FROM msg_topics WHERE depth"), [])
        self.assertEqual(n.rows("SELECT owner, depth FROM msg_lanes"), [("n", 0)])
        self.assertTrue(self.find({}, "msg_dm_n"))
        self.drop("msg_dm_n")
        until(lambda: self.find({}, "msg_dm_n"))
        n.one("SELECT msg_close()")
        self.assertNotIn("msg_dm_n", self.collections())

    def test_of_many_that_close_none_leaves_its_lane(self):
        """Each drop has the cursor thread see to the lanes of the others, which are closing."""
        self.node("dual", "stays").wait("t", 100)
        for n in [self.node("dual") for _ in range(16)]:
            n.one("SELECT msg_close()")
        time.sleep(1)
        until(lambda: {c for c in self.collections() if "_dm_" in c} == {"msg_dm_stays"})

    def test_on_multi_a_lane_counts_for_its_owners_queue_or_else_the_callers(self):
        here, there = self.node("multi"), self.node("multi", "known", queue="other")
        for recipient in ("absent", "known", "known"):
            here.send("t", "x", recipient=recipient)
        depths = "SELECT queue, depth FROM msg_queues"
        self.assertEqual(here.rows(depths), [("msg", 1), ("other", 2)])
        self.assertEqual(there.rows(depths), [("msg", 0), ("other", 3)])

    def test_a_keeper_does_not_hold_up_our_sweep(self):
        self.worker("killed", {"layout": "dual"}).kill()
        self.admin.delete(self.database, "msg_participants", {})
        self.assertTrue(self.find({}, "msg_dm_killed"))
        self.node("dual", registry_enabled=True, registry_update_interval_s=1)
        until(lambda: "msg_dm_killed" not in self.collections())

    def test_ours_survives_a_hasty_sweep(self):
        """Quirk D12: a Java node drops live empty lanes when it starts."""
        n, sender = self.node("dual", "n"), self.node("dual")
        self.assertIsNone(n.one("SELECT msg_await('t', 300)"))
        for i in range(3):
            self.drop("msg_dm_n")
            sender.send("t", str(i), recipient="n")
            self.assertEqual(json.loads(n.one("SELECT msg_await('t', 5000)"))["value"], str(i))
        until(lambda: "delete_at_1" in self.indexes("msg_dm_n"))


class LaneStream(OwnServer, Layout):
    def streams(self):
        found = self.admin.run("admin", {"aggregate": 1, "cursor": {}, "pipeline": [
            {"$currentOp": {}}, {"$match": {"op": "getmore", "ns": {"$regex": self.database}}}]})
        return found["cursor"]["firstBatch"]

    def kill_stream(self, name):
        stream, = until(lambda: [s for s in self.streams() if s["command"]["collection"] == name])
        self.admin.run(self.database, {"killCursors": name,
                                       "cursors": [long(stream["command"]["getMore"])]})

    def waiting(self, layout):
        n = self.node(layout, "n", implementation_check="ignore")  # A test may try several layouts on one queue.
        n.wait("t", 200)
        until(lambda: len(self.streams()) == 2)
        return n

    def assertHeard(self, n, collection, **fields):
        got = Background(n.wait, "t", 15000)
        time.sleep(0.3)  # its first look is over
        self.insert(java_message("t", value="x", **fields), collection=collection)
        # A thread that is held up would give up after the socket timeout of 10 s.
        self.assertEqual(got.result(7)["value"], "x")

    def test_a_lane_is_heard_while_the_main_thread_is_held_up(self):
        for layout, main, lane in ("dual", "msg", "msg_dm_n"), ("multi", "msg_t", "dm_n"):
            arrived, released = threading.Event(), threading.Event()

            def hold_first(arrived=arrived, released=released):
                if not arrived.is_set():  # The waiter's own sweeps pass.
                    arrived.set()
                    released.wait()

            with intercepted(self, "delete", main, hold_first):
                n = self.waiting(layout)
            self.addCleanup(released.set)
            due = {"state": "done", "at": date(1), "until": date(now_ms())}  # for its sweep
            self.insert(java_message("t", exclusive=True, processed_by=["w"], sq=due), collection=main)
            until(arrived.is_set)
            self.assertHeard(n, lane, recipients=["n"])
            if layout == "dual":  # without its stream, waiters look by themselves at once
                self.kill_stream("$cmd.aggregate")
                self.assertHeard(n, lane, recipients=["n"])
            released.set()
            until(lambda: not self.find({}, main))
            n.one("SELECT msg_close()")

    def test_either_stream_that_breaks_is_opened_anew(self):
        n = self.waiting("dual")
        for restarts, name in enumerate(["msg", "$cmd.aggregate"], 1):
            self.kill_stream(name)
            until(lambda: n.rows("SELECT state, restarts FROM msg_cursors") == [("running", restarts)])
            self.assertHeard(n, "msg")
            self.assertHeard(n, "msg_dm_n", recipients=["n"])


class Refused(OwnServer, Layout):
    @costly
    def test_a_lane_is_made_anew_when_the_server_refuses_at_first(self):
        n = self.node("dual", "n")
        self.assertIsNone(n.one("SELECT msg_await('t', 300)"))
        self.fail_point({"times": 2}, failCommands=["createIndexes"], errorCode=8)  # UnknownError
        self.drop("msg_dm_n")
        until(lambda: "msg_dm_n" in self.collections())
        self.assertIn("delete_at_1", self.indexes("msg_dm_n"))

    def test_a_send_survives_a_drop_that_aborts_the_index_build_of_the_lane(self):
        sender = self.node("dual", "sender")
        sender.send("t", "first")
        for code in (276, 26):  # IndexBuildAborted, NamespaceNotFound
            lane = "msg_dm_r%d" % code
            self.fail_point({"times": 2}, failCommands=["createIndexes"], errorCode=code)
            sent = sender.send("t", "x", recipient="r%d" % code)
            self.assertEqual(self.ids(lane), [sent])
            self.assertIn("delete_at_1", self.indexes(lane))
        self.fail_point({"times": 100}, failCommands=["createIndexes"], errorCode=276)
        self.assertFails("create indexes", lambda: sender.send("t", "x", recipient="never"))

    LOOKS = ["SELECT id FROM msg_messages", "SELECT topic, depth FROM msg_topics",
             "SELECT queue, depth FROM msg_queues", "SELECT lane, depth FROM msg_lanes",
             "SELECT msg_ack('%s')" % ("a" * 24)]

    def test_a_collection_that_goes_under_a_look_has_nothing(self):
        for layout in ("dual", "multi"):
            n, sender = (self.node(layout, id, implementation_check="ignore") for id in ("n-" + layout, None))
            sender.send("t", "1", recipient="n-" + layout)
            for sql in self.LOOKS:
                rows = n.rows(sql)
                self.fail_point({"times": 2}, failCommands=["aggregate"], errorCode=26)
                self.assertEqual(n.rows(sql), rows, sql)
                self.fail_point({"times": 100}, failCommands=["aggregate"], errorCode=26)
                self.assertFails("failpoint", n.rows, sql)  # it was asked
                self.fail_point("off")
            n.close()
            sender.close()


class _Sending:
    """Sends to the lane of nobody until told to stop."""

    def __init__(self, case, stop):
        self.case, self.stop, self.sent, self.errors, self.pause_s = case, stop, [], [], 0.03
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def run(self):
        n = self.case.node("dual")
        while not self.stop.is_set():
            try:
                self.sent.append(n.send("t", "x", recipient="gone", timing_out=False))
            except sqlite3.OperationalError as error:
                self.errors.append(str(error))
            self.stop.wait(self.pause_s)
        n.close()


if __name__ == "__main__":
    main()
