"""Without the option batch, msg_serve stores waiting answers together, but loses and repeats no request for that."""

import json
import os
import subprocess
import sys
import time

from harness import Background, OwnServer, clock, costly, java_message, main, support, until

COUNT = 30
ALL = list(range(COUNT))


class AnswerBatches(OwnServer):
    def setUp(self):
        super().setUp()
        self.responder = self.db("responder")
        self.responder.rows("SELECT msg_listen('ask')")
        self.handled = []
        self.responder.con.create_function("handle", 1, self.handle)

    def handle(self, value):
        self.handled.append(int(value))
        self.during(int(value))
        return int(value)

    def during(self, value):
        """A test replaces this to act inside the handler."""

    def ask(self, **fields):
        requests = [java_message("ask", value=str(i), priority=i, ttl_ms=600000, **fields) for i in ALL]
        self.insert(*requests)

    def serve(self, sql="SELECT handle(:value)", **options):
        return self.responder.one("SELECT msg_serve('ask', ?, ?)", sql, json.dumps({"idle_ms": 0, **options}))

    def answers(self):
        return sorted(int(answer["value"]) for answer in self.find({"in_answer_to": {"$ne": None}}))

    def count_inserts(self, *args, **options):
        with self.profiling(), clock.paused():
            self.assertEqual(self.serve(*args, **options), COUNT)
        self.assertEqual((self.answers(), self.handled), (ALL, ALL))
        return len(self.profile({"op": "insert", "ns": self.database + ".msg"}))

    def test_waiting_broadcasts_share_one_write(self):
        self.ask()
        self.assertEqual(self.count_inserts(), 1)

    def test_waiting_direct_messages_share_one_write(self):
        self.ask(recipients=["responder"])
        self.assertEqual(self.count_inserts(), 1)

    def test_a_batch_of_one_turns_it_off(self):
        self.ask()
        self.assertEqual(self.count_inserts(batch=1), COUNT)

    def test_an_answer_still_commits_with_the_rows_of_its_handler(self):
        self.responder.rows("CREATE TABLE seen(value)")
        self.ask()
        self.assertEqual(self.count_inserts("INSERT INTO seen VALUES (:value); SELECT handle(:value)"), COUNT)

    def test_an_answer_still_commits_with_the_sends_of_its_handler(self):
        self.ask()
        self.assertEqual(self.count_inserts("SELECT msg_enqueue('log', :value); SELECT handle(:value)"), COUNT)

    def test_jobs_on_their_last_attempt_are_claimed_singly(self):
        claimed = []
        self.during = lambda _: claimed.append(len(self.find({"sq.state": "claimed"})))
        self.ask(exclusive=True)
        self.responder.rows("SELECT msg_config('max_attempts', 1)")
        self.assertEqual(self.serve(), COUNT)
        self.assertEqual((self.answers(), claimed), (ALL, [1] * COUNT))

    def test_max_leaves_the_other_requests(self):
        self.ask()
        self.assertEqual([self.serve(max=7), len(self.answers()), self.serve()], [7, 7, COUNT - 7])
        self.assertEqual((self.answers(), self.handled), (ALL, ALL))

    def test_a_slow_handler_does_not_delay_the_answers_before_it(self):
        self.during = lambda value: value == 5 and until(lambda: self.answers() == ALL[:5])
        self.ask()
        self.assertEqual(self.serve(), COUNT)
        self.assertEqual(self.answers(), ALL)

    def test_a_failing_handler_costs_only_its_own_answer(self):
        self.during = lambda value: 1 / (value - 5)
        self.ask()
        self.assertEqual(self.serve(), COUNT - 1)
        self.assertEqual((self.answers(), self.handled), (ALL[:5] + ALL[6:], ALL))

    def test_a_refused_answer_does_not_fail_the_others(self):
        self.ask()
        self.fresh_database = True
        validator = {"$or": [{"in_answer_to": None}, {"value": {"$nin": [5, "5"]}}]}
        self.admin.run(self.database, {"collMod": "msg", "validator": validator})
        with clock.paused():
            self.assertEqual(self.serve(), COUNT - 1)
        self.assertEqual(self.answers(), ALL[:5] + ALL[6:])

    def test_an_interrupt_keeps_the_finished_answers_and_the_waiting_requests(self):
        self.during = lambda value: value == 5 and self.responder.interrupt()
        self.ask()
        with clock.paused():
            self.assertFails("interrupt", self.serve)
        self.assertEqual(self.answers()[:5], ALL[:5])
        self.serve()
        self.assertEqual((set(self.answers()) | {5}, self.handled), (set(ALL), ALL))

    def test_the_answers_outlast_an_outage(self):
        self.ask()
        before = self.entered()
        self.fail_point("alwaysOn", failCommands=["insert"], errorCode=50)
        with clock.paused():
            serving = Background(lambda: self.serve(max=COUNT, idle_ms=600000))
            until(lambda: self.entered() > before + 4)
        self.fail_point("off")
        self.assertEqual(serving.result(), COUNT)
        self.assertEqual((self.answers(), self.handled), (ALL, ALL))

    def answer_in_an_outage(self, count, last):
        """The outage begins in the last handler, after the answers before it have been stored."""

        def begin_outage(value):
            if value == last:
                until(lambda: self.answers() == ALL[:last])
                self.fail_point("alwaysOn", failCommands=["insert"], errorCode=50)

        self.during, before = begin_outage, self.entered()
        self.insert(*[java_message("ask", value=str(i), priority=i, ttl_ms=600000) for i in range(count)])
        serving = Background(lambda: self.serve(max=count, idle_ms=600000))
        until(lambda: self.entered() > before + 2)
        self.fail_point("off")
        self.assertEqual(serving.result(), count)
        self.assertEqual((self.answers(), self.handled), (ALL[:count], ALL[:count]))

    def test_an_answer_that_comes_too_late_for_its_batch_outlasts_an_outage(self):
        self.answer_in_an_outage(6, last=3)

    def test_a_lone_answer_outlasts_an_outage(self):
        self.answer_in_an_outage(1, last=0)

    def test_an_answer_with_rows_outlasts_an_outage(self):
        self.responder.rows("CREATE TABLE seen(value)")
        self.insert(java_message("ask", value="0", ttl_ms=600000))

        def begin_outage(_):
            if len(self.handled) == 1:
                self.fail_point("alwaysOn", failCommands=["find", "aggregate", "insert", "ping"], errorCode=91)

        self.during, before = begin_outage, self.entered()
        sql = "INSERT INTO seen VALUES (:value); SELECT handle(:value)"
        serving = Background(lambda: self.serve(sql, max=1, idle_ms=600000))
        until(lambda: self.entered() > before + 6)
        self.fail_point("off")
        self.assertEqual(serving.result(), 1)
        until(lambda: self.answers() == [0])
        self.assertEqual(self.responder.rows("SELECT * FROM seen"), [("0",)])

    def test_a_lost_reply_doubles_no_answer(self):
        self.ask()
        unconfirmed = {"code": 100, "errmsg": "too few members"}
        self.fail_point({"times": 1}, failCommands=["commitTransaction"], writeConcernError=unconfirmed)
        with clock.paused():
            self.assertEqual(self.serve(), COUNT)
        self.assertEqual(self.answers(), ALL)

    @costly
    def test_a_restarted_responder_answers_what_a_killed_one_had_not_stored(self):
        self.ask()
        doomed = self.worker("doomed")
        held = self.hold("insert")
        with clock.paused():
            doomed.start("SELECT msg_serve('ask', 'SELECT :value + 0')")
            held.arrived()
            doomed.kill()
        held.release()
        self.responder = self.db("doomed")
        self.assertEqual(self.serve("SELECT :value + 0"), COUNT)
        self.assertEqual(self.answers(), ALL)

    def test_a_handler_that_exits_loses_no_earlier_answer(self):
        self.ask()
        script = """if True:
            import ctypes, sys, support
            db = support.Db(sys.argv[1], "leaving")
            db.con.create_function("handle", 1, lambda value: ctypes.CDLL(None).exit(0) if value == "5" else value)
            db.rows("SELECT msg_serve('ask', 'SELECT handle(:value)')")"""
        environment = {**os.environ, "PYTHONPATH": os.path.dirname(support.__file__)}
        subprocess.run([sys.executable, "-c", script, self.path], env=environment, timeout=60, check=True)
        self.assertEqual(self.answers(), ALL[:5])

    def test_a_receipt_waits_for_a_moment_even_when_older_ones_are_written(self):
        self.ask()
        with clock.paused():
            for _ in range(10):  # No pause between these is long enough to write the receipts.
                self.responder.wait("ask")
                clock.shared.elapse(200)
            until(lambda: self.find({"processed_by": "responder"}))
            time.sleep(0.3)
            self.assertEqual(self.find({"processed_by": "responder", "value": "9"}), [])
        until(lambda: len(self.find({"processed_by": "responder"})) == 10)


if __name__ == "__main__":
    main()
