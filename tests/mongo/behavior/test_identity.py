"""A queue keeps its id and its layout in one document, which every node consults."""

# test-labels: one-layout
import json

from harness import IMPLEMENTATIONS, Case, clock, costly, long, main, now_ms, support, until


@support.fresh_database
class Layouts(Case):
    def node(self, layout="auto", **options):
        return self.db(None, dict(options, layout=layout))

    def layout(self, **options):
        """Returns the layout that a new process takes."""
        worker = self.worker(None, dict(options, layout="auto"))
        ((layout,),) = worker.rows("SELECT msg_config('layout')")
        worker.kill()
        return layout

    def stored(self):
        return [document["layout"] for document in self.find({"_id": "queue"}, "msg_keys")]

    def forget(self):
        """Makes the queue one of an earlier release."""
        self.admin.delete(self.database, "msg_keys", {"_id": "queue"})

    def java(self, layout, id="Java_1"):
        participant = {"_id": id, "implementation": IMPLEMENTATIONS[layout], "last_seen": long(now_ms())}
        self.insert(participant, collection="msg_participants")

    def test_a_new_queue_is_standard_and_a_reader_creates_nothing(self):
        self.assertEqual((self.layout(read_only=True), self.admin.collections(self.database)), ("standard", []))
        self.assertEqual((self.layout(), self.stored()), ("standard", ["standard"]))

    @costly
    def test_a_node_takes_the_stored_layout(self):
        for layout in "multi", "dual", "standard":
            with self.subTest(layout):
                self.node(layout).close()
                self.assertEqual([*self.stored(), self.layout(), self.layout(read_only=True)], [layout] * 3)
                sender = self.node()
                sender.enqueue("t", layout)
                sender.close()
                worker = self.node(layout)
                self.assertEqual(worker.column("SELECT value FROM msg_claim('t') WHERE msg_ack(id, token)"), [layout])
                worker.close()

    def test_the_settings_show_only_a_layout_that_was_named(self):
        shown = "SELECT value, msg_config('layout') FROM msg_settings WHERE name = 'layout'"
        self.assertEqual(self.node("multi").rows(shown), [("multi", "multi")])
        self.assertEqual(self.node().rows(shown), [("auto", "multi")])

    def test_a_change_of_layout_keeps_the_id(self):
        self.node("multi").close()
        (before,) = self.find({"_id": "queue"}, "msg_keys")
        self.node("dual")
        self.assertEqual(self.find({"_id": "queue"}, "msg_keys"), [{**before, "layout": "dual", "next": None}])

    def test_another_layout_is_refused_while_a_node_lives(self):
        worker = self.worker("till", {"layout": "multi"})
        for options in {}, {"read_only": True}:
            text = self.assertFails("MISUSE", lambda options=options: self.node("standard", **options))
            self.assertIn("the live node 'till' with the layout 'multi'", text)
        self.assertEqual(self.stored(), ["multi"])
        worker.kill()
        self.node("standard")
        self.assertEqual(self.stored(), ["standard"])

    def test_another_layout_is_refused_while_it_would_miss_a_message(self):
        sender = self.node("standard")
        sender.enqueue("t")
        sender.close()
        self.assertFails("unfinished messages in the collection 'msg'", self.node, "multi")
        dual = self.node("dual")  # This layout sees the job.
        dual.send("t", recipient="away", ttl_ms="1h")
        dual.close()
        self.assertFails("unfinished messages in the collection 'msg_dm_away'", self.node, "standard")
        self.assertEqual(self.stored(), ["dual"])

    def test_a_java_node_of_another_layout_refuses_every_writer(self):
        self.node("standard").close()
        self.java("multi")
        for layout in "auto", "standard", "dual":
            self.assertIn("'Java_1'", self.assertFails("layout 'multi'", self.node, layout))
        self.node("multi")
        self.assertEqual(self.layout(), "multi")

    def test_a_move_leaves_the_stored_layout_until_the_old_side_is_empty(self):
        old = self.node("standard")
        old.enqueue("t")
        for check in "warn", "ignore":
            new = self.node("multi", implementation_check=check)
            self.assertEqual((new.one("SELECT msg_config('layout')"), self.stored()), ("multi", ["standard"]))
            new.close()
        old.rows("DELETE FROM msg_jobs")
        old.close()
        self.node("multi")
        self.assertEqual(self.stored(), ["multi"])

    def test_default_nodes_follow_a_finished_move(self):
        old = self.node("standard", implementation_check="warn")
        old.enqueue("t", "original")
        new = self.node("multi", implementation_check="warn")
        new.enqueue("t", "copy")
        new.close()
        self.assertEqual(self.layout(), "standard")
        old.rows("DELETE FROM msg_jobs")
        old.close()
        self.assertEqual((self.layout(read_only=True), self.stored()), ("multi", ["standard"]))
        clock.advance(5000)
        self.assertEqual((self.node().column("SELECT value FROM msg_jobs"), self.stored()), (["copy"], ["multi"]))

    def test_a_visitor_of_another_layout_changes_nothing(self):
        worker = self.node("standard")
        self.node("multi", implementation_check="ignore").close()
        worker.close()
        self.assertEqual(self.layout(), "standard")
        self.assertIsNone(self.find({"_id": "queue"}, "msg_keys")[0]["next"])

    def before_the_next_change(self, **options):
        """Lets another process send a job and leave, just before a later node's first change of the document."""
        sender, pending = self.worker(None, {"read_only": True}, self.path + ".other"), [json.dumps(options)]
        sender.rows("SELECT msg_close()")

        def intervene(command):
            if (command.name, command.collection) == ("update", "msg_keys") and pending:
                sender.rows("SELECT msg_open(NULL, ?)", pending.pop())
                sender.rows("SELECT msg_enqueue('t', 'late')")
                sender.rows("SELECT msg_close()")

        self.link().refuse(intervene, None)

    def test_a_sender_between_the_check_and_the_change_keeps_its_layout(self):
        self.node("standard").close()
        self.before_the_next_change(layout="standard")
        self.assertFails("unfinished messages in the collection 'msg'", self.node, "multi")
        self.assertEqual((self.stored(), self.node().column("SELECT value FROM msg_jobs")), (["standard"], ["late"]))

    def test_the_end_of_one_move_does_not_erase_the_start_of_another(self):
        worker = self.node("standard")
        self.node("dual", implementation_check="warn").close()
        self.before_the_next_change(layout="multi", implementation_check="warn")
        self.node(implementation_check="warn").close()
        worker.close()
        self.assertEqual(self.layout(), "multi")

    def test_a_reader_follows_a_change_of_layout(self):
        self.node().close()
        self.worker(None, {"layout": "multi"})
        clock.advance(5000)
        self.assertEqual(self.node(read_only=True).one("SELECT msg_config('layout')"), "multi")

    def test_a_queue_of_an_earlier_release_keeps_the_layout_of_its_nodes(self):
        self.node("dual")
        self.forget()
        self.assertEqual((self.layout(read_only=True), self.stored()), ("dual", []))
        self.java("multi")
        self.assertEqual(self.layout(read_only=True), "multi")
        self.java("standard", "Java_2")
        self.assertFails("'standard' (the node 'Java_2') and 'multi' (the node 'Java_1')", self.layout)
        self.admin.delete(self.database, "msg_participants", {"sq": {"$exists": False}})
        self.assertEqual((self.layout(), self.stored()), ("dual", ["dual"]))

    def test_a_queue_of_an_earlier_release_keeps_the_layout_of_its_messages(self):
        sender = self.node("multi")
        sender.enqueue("t")
        sender.close()
        self.forget()
        self.assertFails("collection 'msg_t' with the layout 'multi'", self.worker, None, {"layout": "standard"})
        self.assertEqual((self.layout(), self.stored()), ("multi", ["multi"]))
        self.forget()
        self.insert({"topic": "t"})
        self.assertFails("'standard' (the collection 'msg') and 'multi' (the collection 'msg_t')", self.layout)
        self.worker(None, {"layout": "multi", "implementation_check": "warn"})
        self.assertEqual(self.stored(), ["multi"])

    def test_processes_that_start_together_agree(self):
        workers = [self.worker(None, {"read_only": True}) for _ in range(4)]
        for worker in workers:
            worker.start("SELECT msg_open(NULL, json_object('sender_id', ?))", f"n{worker.pid}")
        for worker in workers:
            worker.result()
        (document,) = self.find({"_id": "queue"}, "msg_keys")
        recorded = self.plain().execute("SELECT queue_id FROM msg_store_destination").fetchall()
        self.assertEqual(recorded, [(document["id"],)])

    def test_a_process_follows_a_change_of_layout_between_its_connections(self):
        self.node().close()
        self.worker(None, {"layout": "multi"}).kill()
        self.assertEqual(self.node().one("SELECT msg_config('layout')"), "multi")

    def test_an_offline_node_notices_it_before_a_delivery(self):
        sender = self.node(offline=True)
        sender.send("t", ttl_ms=1)
        self.assertEqual(sender.one("SELECT msg_flush()"), 0)
        clock.advance(60000)
        self.worker(None, {"layout": "multi"}, self.path + ".other")
        sender.enqueue("t")
        self.assertIn("layout 'multi'", until(lambda: sender.one("SELECT last_error FROM msg_pending")))
        self.assertEqual(self.find({"exclusive": True}), [])

    def test_each_queue_has_its_own(self):
        self.node("multi"), self.node("dual", queue="other")
        self.assertEqual((self.layout(), self.layout(queue="other")), ("multi", "dual"))

    def test_a_silent_node_does_not_count(self):
        self.java("dual")
        self.admin.update(self.database, "msg_participants", {}, {"$set": {"last_seen": long(now_ms() - 100000)}})
        self.assertEqual(self.layout(), "standard")

    def test_an_unknown_layout_is_refused(self):
        self.insert({"_id": "queue", "id": 1, "layout": "future"}, collection="msg_keys")
        self.assertFails("UNSUPPORTED: the document 'queue' in the collection 'msg_keys'", self.node)


@support.fresh_database
class Commands(Case):
    def test_the_document_is_read_once_for_each_pool(self):
        self.worker(None, {"layout": "multi"})
        link = self.link()

        def reads(**options):
            link.commands.clear()
            self.db(None, dict(options, layout="auto")).close()
            return sum(command.collection == "msg_keys" and command.name == "aggregate" for command in link.commands)

        # Each announcement asks for the nodes of other layouts, and gets the document in the same reply.
        with clock.paused():
            self.assertEqual([reads(), reads(), reads(read_only=True)], [2, 1, 0])

    def test_the_participants_are_read_once_during_a_move(self):
        for layout in "standard", "multi":
            self.worker(None, {"layout": layout, "implementation_check": "warn"})
        link = self.link()
        with clock.paused():
            self.db(None, {"layout": "auto", "read_only": True})
        self.assertEqual([command.collection for command in link.commands].count("msg_participants"), 1)

    def test_a_server_without_union_is_refused(self):
        link = self.link()
        for code in 40324, 304, 115, 238:
            rule = link.refuse(lambda command: b"$unionWith" in command.body, {"code": code, "errmsg": "not supported"})
            for options in {}, {"layout": "standard"}, {"read_only": True}, {"implementation_check": "ignore"}:
                self.assertIn("$unionWith", self.assertFails("UNSUPPORTED", self.db, None, options))
            rule.end()
        self.assertEqual(self.admin.collections(self.database), [])


if __name__ == "__main__":
    main()
