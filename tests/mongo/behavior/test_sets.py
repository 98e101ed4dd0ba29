"""What MongoDB adds to sets: Java workers, the sweep, concurrent senders and the cost of a decision."""

import json
import signal
import threading

from harness import HOUR_MS, Background, Case, home, java_message, main, oid, support, until
from intercept import intercepted


class Sets(Case):
    def setUp(self):
        super().setUp()
        self.q = self.db()

    def assert_blocked(self, job):
        self.q.enqueue("w", wait_for="s")  # This makes the node decide about the set at once.
        self.assertEqual(self.q.state(job), "blocked")

    def finish(self, db):
        self.assertEqual(db.one("SELECT msg_ack(?)", db.claim("m", HOUR_MS)["id"]), 1)


class Java(Sets):
    def test_a_member_is_unfinished_until_its_java_handler_has_returned(self):
        self.q.enqueue("m", part_of="s")
        job = self.q.enqueue("w", wait_for="s")
        seen = []

        def handle(message):
            if message["topic"] == "m":
                self.assert_blocked(job)
                seen.extend(self.q.rows("SELECT unfinished FROM msg_sets"))

        java = self.java("Java_1", topics=["m", "w"], order="standard", did=handle)
        java.poll()
        self.assertEqual(seen, [(1,)])
        until(lambda: java.poll() == 0 and len(java.owned) == 3)
        self.assertEqual([message["topic"] for message in java.owned], ["m", "w", "w"])

    def test_java_takes_no_waiting_job(self):
        self.q.enqueue("m", part_of="s")
        for options in {}, {"group": "g"}, {"recipient": "java"}, {"ttl_ms": HOUR_MS}:
            self.q.enqueue("w", wait_for="s", **options)
        java = self.java("java", topics=["w"])
        self.assertEqual(java.poll(), 0)
        self.finish(self.q)
        until(lambda: java.poll() == 0 and len(java.owned) == 4)


class Sweep(Sets):
    @support.fresh_database
    def test_a_worker_that_has_never_met_a_set_releases_the_job(self):
        self.q.enqueue("w")
        self.q.rows("SELECT msg_ack(?)", self.q.claim("w")["id"])
        sender = self.worker()
        member = sender.one("""SELECT msg_enqueue('m', 1, '{"part_of": "s"}')""")
        job = sender.one("""SELECT msg_enqueue('w', 1, '{"wait_for": "s"}')""")
        sender.close()
        self.admin.delete(self.database, home("m"), {"_id": oid(member)})
        self.assertEqual(support.woken(self.q.claim, "w", HOUR_MS, 15000)["id"], job)

    def test_a_process_that_only_acknowledges_does_not_leave_the_release_to_it(self):
        self.q.close()
        sender = self.worker()
        sender.rows("INSERT INTO msg_jobs(topic, part_of) VALUES ('m', 's')")
        sender.rows("INSERT INTO msg_jobs(topic, wait_for) VALUES ('w', 's')")
        [claim] = sender.rows("SELECT id, token FROM msg_claim('m', 1, 600000)")
        sender.close()
        self.assertEqual(self.worker().one("SELECT msg_ack(?, ?)", *claim), 1)
        [job] = self.find({"topic": "w"}, home("w"))
        self.assertEqual(job["processed_by"], [])

    def test_it_reaches_every_set(self):
        names = json.dumps(list(range(40)))
        for column, topic in ("part_of", "m"), ("wait_for", "w"):
            sql = f"INSERT INTO msg_jobs(topic, {column}) SELECT '{topic}', value FROM json_each(?)"
            self.q.rows(sql, names)
        self.admin.delete(self.database, home("m"), {"sq.part_of": {"$in": ["0", "25", "9"]}})
        ready = "SELECT wait_for FROM msg_jobs WHERE topic = 'w' AND state = 'ready' ORDER BY 1"
        until(lambda: len(self.q.column(ready)) >= 3)
        self.assertEqual(self.q.column(ready), ["0", "25", "9"])

    @support.fresh_database
    def test_dropped_indexes_come_back(self):
        self.q.enqueue("m", part_of="s")
        job = self.q.enqueue("w", wait_for="s")
        for topic, index in ("m", "sq_member"), ("w", "sq_waiting"):
            self.admin.run(self.database, {"dropIndexes": home(topic), "index": index})
        self.finish(self.q)
        self.assertEqual(self.q.claim("w", HOUR_MS, 15000)["id"], job)


class Races(Sets):
    def test_a_member_whose_send_returned_while_the_job_was_blocked_counts(self):
        """The member arrives after the release has read its snapshot, and before it commits."""
        self.q.close()
        releasing, proceed = threading.Event(), threading.Event()

        def pause():
            releasing.set()
            proceed.wait(support.PATIENCE_S)

        self.addCleanup(proceed.set)
        with intercepted(self, "timestamp", "$sq.deliver_at", pause):
            worker = self.worker()
        sender = self.worker()
        sender.process.send_signal(signal.SIGSTOP)  # Otherwise its sweep could release the job first.
        worker.start("""SELECT msg_enqueue('w', 1, '{"wait_for": "s"}')""")
        self.assertTrue(releasing.wait(support.PATIENCE_S))
        sender.process.send_signal(signal.SIGCONT)

        def add_member():
            sender.rows("""SELECT msg_enqueue('m', 1, '{"part_of": "s"}')""")
            return sender.one("SELECT state FROM msg_jobs WHERE topic = 'w'")

        adding = Background(add_member)
        until(lambda: self.find({"topic": "m"}, home("m")))
        adding.thread.join(0.25)  # A send that does not wait for the release would return now.
        proceed.set()
        state = adding.result()
        worker.result()
        self.assertEqual(sender.one("SELECT state FROM msg_jobs WHERE topic = 'w'"), state)
        worker.close()  # A kill could leave a transaction open behind the proxy.

    def test_concurrent_senders_all_add_their_members(self):
        def send(db):
            for _ in range(10):
                db.enqueue("m", part_of="s")

        for sending in [Background(send, self.db()) for _ in range(8)]:
            sending.result(120)
        self.assertEqual(self.q.rows("SELECT name, unfinished FROM msg_sets"), [("s", 80)])


@support.fresh_database
class Cost(Sets):
    def profiled(self, fn):
        with self.profiling():
            fn()
        return self.profile()

    def test_a_decision_reads_no_finished_member_and_few_others(self):
        self.q.enqueue("m", part_of="s", priority=1)
        self.q.enqueue("w", wait_for="s", on_failure="run")
        for topic, marks, sq in (
            ("m", ["java"], {"part_of": "s"}),
            ("m", ["node"], {"part_of": "s", "state": "done"}),
            ("m", ["~dead"], {"part_of": "s", "state": "dead"}),
            ("m", [], {"part_of": "s"}),
            ("m", [], {"part_of": "other"}),
        ):
            fields = {"exclusive": True, "ttl_ms": 0, "processed_by": marks, "sq": sq}
            self.insert(*[java_message(topic, **fields) for _ in range(200)], collection=home(topic))
        member = self.q.claim("m", HOUR_MS)
        rows = self.profiled(lambda: self.q.rows("SELECT msg_ack(?)", member["id"]))
        looks = [row for row in rows if "sq.part_of" in json.dumps(row["command"])]
        self.assertGreaterEqual(len(looks), 3)
        for row in looks:
            self.assertLess(max(row["keysExamined"], row["docsExamined"]), 20, row)

        # Now only finished members are left.
        self.admin.delete(self.database, home("m"), {"sq.part_of": "s", "processed_by": []})
        rows = self.profiled(lambda: self.q.enqueue("w", wait_for="s", on_failure="run"))
        looks = [row for row in rows if row["command"].get("hint") in ("sq_member", "sq_waiting")]
        self.assertGreaterEqual(len(looks), 3)
        for row in looks:
            self.assertLess(max(row["keysExamined"], row["docsExamined"]), 20, row)

    def test_a_queue_without_sets_never_looks_for_members_or_holds(self):
        def work():
            self.q.rows("CREATE TABLE app(x)")
            for statements in [], ["BEGIN", "INSERT INTO app VALUES (1)"]:
                self.q.enqueue("m")
                for sql in statements:
                    self.q.rows(sql)
                self.finish(self.q)
                self.q.enqueue("other")
                self.q.con.commit()
                self.assertIsNone(self.q.claim("m"))

        commands = json.dumps([row["command"] for row in self.profiled(work)])
        self.assertIn("outbox:", commands)
        self.assertNotRegex(commands, "sq_member|sq_waiting|part_of|wait_for|hold/|collections")


if __name__ == "__main__":
    main()
