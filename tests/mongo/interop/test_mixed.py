"""Nodes of several layouts on one queue: who is warned or refused, whose answers arrive, and what the caller is told
if none can."""
import json
import os
import re
import subprocess
import threading

from harness import Background, Case, clock, costly, date, golden, home, lane, long, main, now_ms, oid, support, until

NAMES = {"standard": "StandardMessaging", "multi": "MultiCollectionMessaging", "dual": "DualChannelMessaging"}
OTHERS = [*NAMES.values(), "SomethingMessaging"]

# Whose answers arrive, to a request for everybody and to one for the answerer alone: (asker, answerer).
TO_ALL = {("standard", "standard"), ("multi", "multi"), ("dual", "dual"), ("dual", "standard")}
TO_ONE = {("standard", "standard"), ("multi", "multi"), ("dual", "dual")}


class Mixed(Case):
    def node(self, layout, id=None, **options):
        return self.db(id, {"implementation_check": "warn", **options, "layout": layout})

    def java(self, implementation, id="Java_1"):
        self.admin.delete(self.database, "msg_participants", {"_id": id})
        self.insert({"_id": id, "implementation": implementation, "hostname": "h", "started_at": long(now_ms()),
                     "last_seen": long(now_ms())}, collection="msg_participants")

    def announced(self, id):
        return [p["implementation"] for p in self.find({"_id": id}, "msg_participants")]

    def told(self, node):
        """What the doctor says of the layout."""
        return node.one("SELECT value FROM msg_doctor WHERE item = 'layout'")


class Check(Mixed):
    """implementation_check, as Morphium's: the names announced are compared."""

    def each(self, fn):
        """fn(layout, name announced, another node's name, id), for all of them."""
        for layout, own in NAMES.items():
            for other in OTHERS:
                with self.subTest(layout=layout, other=other):
                    self.java(other)
                    fn(layout, own, other, layout + "-" + other)

    def refuses(self, why, layout, id):
        self.assertFails(why, lambda: self.node(layout, id, implementation_check="throw"))
        self.assertEqual(self.announced(id), [])

    def test_warn(self):
        def check(layout, own, other, id):
            n = self.node(layout, id)
            self.assertEqual(self.announced(id), [own])
            self.assertEqual(self.told(n), layout if own == other else
                             "1 node of another layout on queue 'msg', such as 'Java_1' (%s): messages get lost "
                             "between layouts" % other)
            n.close()
        self.each(check)

    def test_throw(self):
        def check(layout, own, other, id):
            if own == other:
                self.node(layout, id, implementation_check="throw").close()
            else:
                self.refuses("node 'Java_1'", layout, id)
        self.each(check)

    def test_ignore(self):
        def check(layout, own, _, id):
            n = self.node(layout, id, implementation_check="ignore")
            self.assertEqual(self.announced(id), [own])
            self.assertEqual(self.told(n), layout)
            n.close()
        self.each(check)

    def test_among_ours(self):
        for layout in NAMES:
            first = self.node(layout, "first-" + layout)
            for other in NAMES:
                with self.subTest(layout=layout, other=other):
                    if other == layout:
                        self.node(other, "n", implementation_check="throw").close()
                    else:
                        self.refuses("'first-%s' with the layout '%s'" % (layout, layout), other,
                                     "%s-at-%s" % (other, layout))
            first.close()

    def test_one_that_joins_later_is_noticed(self):
        n = self.node("standard", registry_update_interval_s=1)
        n.send("t")
        self.assertEqual(self.told(n), "standard")
        self.java(NAMES["multi"])
        until(lambda: "'Java_1'" in self.told(n))

    def logged(self, layout):
        """Our lines in SQLite's log while the shell opens two nodes and sends. Nothing else is printed."""
        script = ".log stderr\n.load '%s'\n" % os.environ["MSG_SO"]
        for id in "ab":
            script += "SELECT msg_open('%s', '%s'); SELECT length(msg_send('t', 1));\n" % (
                support.target_of(self.path), json.dumps({"layout": layout, "sender_id": id, "implementation_check": "warn"}))
        shell = subprocess.run([support.SQLITE3], input=script, capture_output=True, text=True, check=True)
        self.assertEqual(shell.stdout.split(), ["a", "24", "b", "24"])
        return [line for line in shell.stderr.splitlines() if line.startswith("(28) msg: ")]  # SQLITE_WARNING

    def test_the_warning_is_logged_once(self):
        self.java(NAMES["multi"])
        (line,) = self.logged("standard")
        self.assertIn("'Java_1' (MultiCollectionMessaging)", line)

    def test_dual_gives_its_advice_once(self):
        self.assertEqual(self.logged("standard"), [])
        (line,) = self.logged("dual")
        self.assertIn("give it to every node of the queue", line)

    def test_one_that_is_gone_counts_no_more(self):
        self.java(NAMES["multi"])
        self.admin.update(self.database, "msg_participants", {"_id": "Java_1"},
                          {"$set": {"last_seen": long(now_ms() - 100000)}})
        self.assertEqual(self.told(self.node("dual", "n", implementation_check="throw")), "dual")

    def test_a_refused_node_is_not_open_and_can_be_opened_otherwise(self):
        self.node("multi", "other")
        n = self.node("multi", "mine")
        self.assertFails("layout 'multi'", n.open, "n",
                         {"layout": "dual", "implementation_check": "throw"})
        self.assertEqual(self.sender(n), "mine")
        n.open("n", {"layout": "dual", "implementation_check": "ignore"})
        self.assertEqual(self.sender(n), "n")

    def sender(self, n):
        return n.one("SELECT sender FROM msg_messages WHERE id = ?", n.send("t"))


class Advice(Mixed):
    """Whoever is affected by another layout learns which setting to use."""

    REACH = "use the setting layout 'multi' to reach that node"

    def advice(self, node):
        return node.column("SELECT advice FROM msg_doctor WHERE item = 'layout'")

    def test_a_reader_is_warned_without_becoming_a_participant(self):
        reader = self.node("standard", read_only=True)
        self.assertEqual(self.advice(reader), [None])
        self.java(NAMES["multi"])
        self.assertEqual(self.advice(reader), [self.REACH])
        self.assertEqual([row["_id"] for row in self.find({}, "msg_participants")], ["Java_1"])
        self.admin.delete(self.database, "msg_participants", {})
        self.assertEqual(self.advice(reader), [None])

    def test_the_java_nodes_decide_who_is_wrong(self):
        stray = self.node("dual", "A_stray")
        self.java(NAMES["multi"])
        self.assertEqual(self.advice(stray), [self.REACH])
        self.assertEqual(self.advice(self.node("standard", read_only=True)), [self.REACH])
        right = self.node("multi", read_only=True)
        self.assertEqual(self.advice(right), ["give that node the setting layout 'multi', which the Java nodes use"])
        self.java(NAMES["dual"], "Java_2")
        self.assertEqual(self.advice(right), ["give all nodes of the queue one layout, or the others another queue"])

    def test_errors_name_the_setting_and_keep_their_codes(self):
        self.java(NAMES["multi"])
        node = self.node("standard")
        self.assertIn(self.REACH, self.assertFails("NO_ANSWER", node.one, "SELECT msg_call('ask', 'q', 1)"))
        self.assertIn(self.REACH, self.assertFails("MISUSE", node.one, "SELECT msg_request('ask', 'q', 1)"))
        self.assertFails("use the layout 'multi'", lambda: self.node("dual", implementation_check="throw"))

    def test_ignore_stays_silent_beside_a_node_that_warns(self):
        self.java(NAMES["multi"])
        self.insert({"topic": "mail"}, collection="msg_mail")
        self.assertEqual(self.advice(self.node("standard")), [self.REACH])
        for read_only in True, False:
            node = self.node("standard", implementation_check="ignore", read_only=read_only)
            self.assertEqual(node.rows("SELECT value, advice FROM msg_doctor WHERE item LIKE '%layout'"),
                             [("standard", None)])
        self.assertNotIn("layout", self.assertFails("NO_ANSWER", node.one, "SELECT msg_call('ask', 'q', 1)"))

    def stranded(self, layout):
        rows = self.node(layout, read_only=True).rows(
            "SELECT value, advice FROM msg_doctor WHERE item = 'messages of another layout'")
        return [(value.split("'")[1], advice.split("'")[3]) for value, advice in rows]

    def test_the_manuals_cron_check_does_not_pass_with_forgotten_settings(self):
        with open(os.path.join(support.SOURCE, "docs", "operations", "inspecting.md")) as page:
            script = page.read().split("```sh\n")[1].split("```")[0].replace("build/msg", f'"{support.MSG_SO}"')

        def check(target, options):
            done = subprocess.run(["sh", "-c", script, "check", self.path], cwd=support.SOURCE, capture_output=True,
                                  text=True, env=dict(os.environ, MSG_TARGET=target, MSG_OPTIONS=options))
            return f"{done.returncode} {done.stdout}{done.stderr}"

        target = support.target_of(self.path)
        open(self.path, "a").close()
        misspelt = target.replace(self.database, self.database + "x")
        self.assertEqual(check(misspelt, "{}"), "1 empty database: 1\n")
        self.node("multi").enqueue("mail", 1)
        self.assertEqual(check(target, "{}"), "0 ")
        self.assertRegex(check(target, '{"layout": "standard"}'), "(?s)^2 .*use the layout 'multi'")
        self.assertRegex(check("", "{}"), "(?s)^2 .*set MSG_TARGET")

    def test_messages_in_the_collections_of_other_layouts(self):
        nodes = {layout: self.node(layout, layout) for layout in NAMES}  # The lane of dual has only its keeper.
        self.insert({"topic": "mail"}, collection="msg_archive")  # These two belong to the application.
        self.insert({"total": 3}, collection="msg_orders")
        self.db(None, {"layout": "multi", "queue": "other"}).one("SELECT msg_enqueue('mail', 1)")
        nodes["multi"].one("""SELECT msg_send('expired', 1, '{"ttl_ms": 1}')""")
        support.clock.advance(1000)
        self.assertEqual([self.stranded(layout) for layout in NAMES], [[], [], []])
        nodes["standard"].one("SELECT msg_enqueue('mail', 1)")
        nodes["multi"].one("SELECT msg_enqueue('mail', 1)")
        nodes["dual"].one("""SELECT msg_send('mail', 1, '{"recipient": "away", "ttl_ms": "1h"}')""")
        main, lane, topic = ("msg", "standard"), ("msg_dm_away", "dual"), ("msg_mail", "multi")
        self.assertEqual({layout: self.stranded(layout) for layout in NAMES},
                         {"standard": [lane, topic], "dual": [topic], "multi": [main, lane]})


class StoredAnswers(Mixed):
    WHO_ANSWERS_WHOM = """WITH m AS MATERIALIZED (
          SELECT id, topic, sender, recipients, in_answer_to, timestamp FROM msg_messages
          WHERE delete_at IS NULL OR delete_at > 1000 * unixepoch('now'))
        SELECT a.topic, a.sender, coalesce(q.sender, a.recipients ->> 0), count(*), avg(a.timestamp - q.timestamp)
        FROM m AS a LEFT JOIN m AS q ON q.id = a.in_answer_to
        WHERE a.in_answer_to IS NOT NULL GROUP BY 1, 2, 3"""

    def exchange(self, layout, topic, responder, took_ms, request_stays=True, lifetime_ms=support.HOUR_MS):
        """Stores a request of the node shop and its answer, as Java nodes have written them."""
        folder = "" if layout == "standard" else layout + "/"
        now, id = now_ms(), oid()
        both = {"topic": topic, "name": topic, "delete_at": date(now + lifetime_ms)}
        request = golden(folder + "request_processed") | both
        request |= {"_id": id, "sender": "shop", "timestamp": long(now - took_ms)}
        answer = golden(folder + "answer_processed") | both
        answer |= {"_id": oid(), "sender": responder, "timestamp": long(now)}
        answer |= {"in_answer_to": id, "recipients": ["shop"]}
        if request_stays:
            self.insert(request, collection=home(topic, layout))
        self.insert(answer, collection="msg" if layout == "standard" else lane("shop", layout))

    def check_who_answers_whom(self, layout):
        self.exchange(layout, "price", "pricing", 30)
        self.exchange(layout, "price", "pricing", 50)
        self.exchange(layout, "price", "pricing", 900, lifetime_ms=-support.HOUR_MS)
        self.exchange(layout, "stock", "store", 10, request_stays=False)
        self.assertEqual(self.node(layout, read_only=True).rows(self.WHO_ANSWERS_WHOM),
                         [("price", "pricing", "shop", 2, 40.0), ("stock", "store", "shop", 1, None)])

    def test_who_answers_whom_on_standard(self):
        self.check_who_answers_whom("standard")

    def test_who_answers_whom_on_dual(self):
        self.check_who_answers_whom("dual")

    def test_who_answers_whom_on_multi(self):
        self.check_who_answers_whom("multi")


class OneProcess(Mixed):
    @costly
    def test_each_layout_hears_its_own_messages_only(self):
        layouts = ("multi", "standard")
        ears = [self.node(layout, "ear-" + layout) for layout in layouts]
        senders = [self.worker(layout, {"layout": layout, "implementation_check": "warn"}) for layout in layouts]
        for ear in ears + ears:  # until the streams are trusted
            self.assertEqual(ear.values("t", 600), [])
        for sender, layout in zip(senders, layouts):
            sender.one("SELECT msg_send('t', ?)", layout)
        for ear, layout in zip(ears, layouts):
            self.assertEqual(ear.values("t", 10000) + ear.values("t", 300), [layout])


class Requests(Mixed):
    def ask(self, asker, answerer, **options):
        a = self.node(asker, "asker")
        with _Answering(self, answerer):
            try:
                options = json.dumps(options)
                if (asker, answerer) in (TO_ONE if "recipient" in options else TO_ALL):
                    return a.one("SELECT msg_request('ask', 'q', 20000, ?)", options)
                return self.assertFails("MISUSE", a.one, "SELECT msg_request('ask', 'q', 500, ?)", options)
            finally:
                a.close()

    def check(self, answers, **options):
        for asker in NAMES:
            for answerer in NAMES:
                with self.subTest(asker=asker, answerer=answerer):
                    got = self.ask(asker, answerer, **options)
                    if (asker, answerer) in answers:
                        self.assertEqual(got, "yes")
                    else:
                        self.assertIn("no answer came, and none can come from node 'answerer', which lays queue "
                                      "'msg' out as '%s', not '%s'" % (answerer, asker), got)

    def test_of_everybody(self):
        self.check(TO_ALL)

    def test_of_one(self):
        self.check(TO_ONE, recipient="answerer")

    def test_java_nodes_too(self):
        self.java(NAMES["dual"])
        n = self.node("standard")
        text = self.assertFails("'Java_1'", n.one, "SELECT msg_request('ask', 'q', 1)")
        self.assertIn("as 'dual', not 'standard'", text)
        self.assertFails("'Java_1'", n.rows, "SELECT * FROM msg_request('ask', 'q', 1)")
        self.assertEqual(n.one("SELECT value FROM msg_stats WHERE name = 'timeouts'"), 2)
        self.assertFails("'Java_1'", n.one, "SELECT msg_request('ask', 'q', 1, ?)", '{"exclusive": true}')

    def test_an_answer_that_only_is_late_gives_null(self):
        self.java(NAMES["dual"], "Java_2")
        self.java(NAMES["standard"])
        dual, standard = self.node("dual"), self.node("standard")
        self.assertIsNone(dual.one("SELECT msg_request('ask', 'q', 1)"))
        for_one = "SELECT msg_request('ask', 'q', 1, '{\"recipient\":\"Java_1\"}')"
        self.assertIsNone(standard.one(for_one))
        self.assertFails("'Java_1'", dual.one, for_one)

    def test_who_ignores_other_layouts_gets_null(self):
        self.java(NAMES["dual"])
        n = self.node("standard", implementation_check="ignore")
        self.assertIsNone(n.one("SELECT msg_request('ask', 'q', 1)"))

    def test_what_came_is_given_though_more_cannot_come(self):
        self.java(NAMES["dual"], "Java_2")
        a = self.node("standard")
        with _Answering(self, "standard"):
            with clock.paused():  # The request times out only after the answer is stored.
                asked = Background(a.column, "SELECT value FROM msg_request('ask', 'q', 500, ?)", '{"answers":2}')
                until(lambda: self.find({"value": "yes"}, readConcern={"level": "majority"}))
            rows = asked.result()
        self.assertEqual(rows, ["yes"])

    def test_dual_takes_what_standard_sends(self):
        dual, standard = self.node("dual", "dual"), self.node("standard", "std")
        dual.one("SELECT msg_listen('t')")
        standard.send("t", "all")
        standard.send("t", "direct", recipient="dual")
        standard.enqueue("t", "job")
        got = [json.loads(dual.one("SELECT msg_await(NULL, 20000)"))["value"] for _ in "12"]
        self.assertEqual(sorted(got), ["all", "direct"])
        self.assertEqual(json.loads(dual.one("SELECT msg_claim('t')"))["value"], "job")


class _Answering:
    """A node that answers, in a thread of its own."""

    def __init__(self, case, layout):
        self.case, self.layout, self.stop = case, layout, threading.Event()
        self.ready = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def run(self):
        n = self.case.node(self.layout, "answerer")
        n.one("SELECT msg_listen('ask')")
        self.ready.set()
        while not self.stop.is_set():
            m = n.one("SELECT msg_await('ask', 200)")
            if m:
                n.one("SELECT msg_reply(?, 'yes')", json.loads(m)["id"])
        n.close()

    def __enter__(self):
        self.thread.start()
        self.ready.wait(30)
        return self

    def __exit__(self, *_):
        self.stop.set()
        self.thread.join()


if __name__ == "__main__":
    main()
