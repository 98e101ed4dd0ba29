"""A released process delivers the outbox rows that it can read, also behind those that it must refuse."""

# test-labels: slow one-layout
from endings import keep_history, runs
from harness import HOUR_MS, OwnServer, main
from released.build import released_worker
from released.package_worker import SIGNALS, STEPS


class ReleasedRelay(OwnServer):
    def kill_in_commit(self, worker):
        """Leaves the rows of the worker's open transaction in the outbox."""
        reached = self.stall("commitTransaction")
        worker.start("COMMIT")
        reached()
        worker.kill()
        self.fail_point("off")
        self.admin.run("admin", {"killAllSessions": []})  # The killed relay has left its transaction open.

    def test_it_refuses_the_change_and_delivers_the_job(self):
        worker, other = self.worker(), self.db(path=self.path + ".other")
        worker.rows("BEGIN")
        worker.rows("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s', '@yearly', 't')")
        worker.rows("SELECT msg_enqueue('t', 1), msg_enqueue('t', 2, '{\"delay_ms\": 60000}')")
        self.kill_in_commit(worker)

        released = released_worker(self, release="e213b4c")
        self.assertEqual(released.one("SELECT msg_flush(15000)"), 1)
        self.assertEqual(other.column("SELECT value FROM msg_jobs ORDER BY 1"), [1, 2])
        self.assertEqual(other.column("SELECT name FROM msg_schedules"), [])
        released.close()
        self.assertEqual(self.db().one("SELECT msg_flush(15000)"), 0)
        self.assertEqual(other.column("SELECT name FROM msg_schedules"), ["s"])

    def test_it_refuses_an_ack_with_history_and_delivers_one_without(self):
        other = self.db(path=self.path + ".other")
        keep_history(other, "kept")
        for topic, refused, recorded in ("plain", 0, []), ("kept", 1, [(1, "done", 42, None)]):
            job = other.enqueue(topic)
            worker = self.worker()
            worker.rows("SELECT msg_claim(?, 1, ?)", topic, HOUR_MS)
            worker.rows("BEGIN")
            worker.rows(f"CREATE TABLE {topic}(x)")
            worker.rows("INSERT INTO msg_acks(id, result) VALUES (?, 42)", job)
            worker.rows("SELECT msg_enqueue('next', ?)", topic)
            self.kill_in_commit(worker)

            released = released_worker(self, release="e213b4c")
            self.assertEqual(released.one("SELECT msg_flush(15000)"), refused)
            self.assertEqual(released.rows("SELECT state FROM msg_pending"), [["refused"]] * refused)
            self.assertEqual(other.state(job), "claimed" if refused else None)
            self.assertEqual(other.claim("next")["value"], topic)
            released.close()
            new = self.db()
            self.assertEqual(new.one("SELECT msg_flush(15000)"), 0)
            new.close()
            self.assertEqual((other.state(job), runs(other, job)), (None, recorded))

    def leave_grouped_event(self):
        """Leaves an event with a group in the outbox, and returns a node on another file."""
        worker, other = self.worker(), self.db(path=self.path + ".other")
        other.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order')")
        worker.rows("BEGIN")
        worker.rows("CREATE TABLE orders(x)")
        worker.rows("SELECT msg_send('order', 1, json_object('group', 'g'))")
        self.kill_in_commit(worker)
        return other

    def test_version_0_6_0_refuses_a_grouped_event_instead_of_dropping_its_group(self):
        other = self.leave_grouped_event()
        released = released_worker(self, release="ac92d9b")
        self.assertEqual(released.one("SELECT msg_flush(15000)"), 1)
        self.assertEqual(other.rows("SELECT id FROM msg_messages"), [])
        released.close()
        self.assertEqual(self.db().one("SELECT msg_flush(15000)"), 0)
        self.assertEqual(other.rows('SELECT topic, "group" FROM msg_jobs'), [("billing", "g")])

    def test_version_0_7_0_delivers_a_grouped_event(self):
        other = self.leave_grouped_event()
        self.assertEqual(other.rows("SELECT id FROM msg_messages"), [])
        self.assertEqual(released_worker(self, release="211da1d").one("SELECT msg_flush(15000)"), 0)
        self.assertEqual(other.rows('SELECT topic, "group" FROM msg_jobs'), [("billing", "g")])

    def test_version_0_3_0_delivers_results_sets_kept_keys_and_schedules(self):
        self.check_results_sets_kept_keys_and_schedules("e7dbedf")

    def test_version_0_4_0_delivers_results_sets_kept_keys_and_schedules(self):
        self.check_results_sets_kept_keys_and_schedules("3d2d655")

    def test_version_0_5_0_delivers_results_sets_kept_keys_and_schedules(self):
        self.check_results_sets_kept_keys_and_schedules("79beee4")

    def test_version_0_6_0_delivers_results_sets_kept_keys_and_schedules(self):
        self.check_results_sets_kept_keys_and_schedules("ac92d9b")

    def test_version_0_7_0_delivers_results_sets_kept_keys_and_schedules(self):
        self.check_results_sets_kept_keys_and_schedules("211da1d")

    def check_results_sets_kept_keys_and_schedules(self, release):
        other = self.db(path=self.path + ".other")
        keep_history(other, "t")
        job = other.enqueue("t", "finished")
        other.enqueue("t", "original", key="k", on_duplicate="keep")
        worker = self.worker()
        worker.rows("SELECT msg_claim('t', 1, ?)", HOUR_MS)
        worker.rows("BEGIN")
        worker.rows("INSERT INTO msg_acks(id, result) VALUES (?, 42)", job)
        worker.rows("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s', 'TZ=Asia/Tokyo @yearly', 'tick')")
        worker.rows("INSERT INTO msg_jobs(topic, value, key, on_duplicate) VALUES ('t', 'duplicate', 'k', 'keep')")
        worker.rows("INSERT INTO msg_jobs(topic, value, part_of) VALUES ('t', 'member', 's')")
        worker.rows("INSERT INTO msg_jobs(topic, value, wait_for, on_failure) VALUES ('t', 'waiter', 's', 'run')")
        self.kill_in_commit(worker)
        self.assertEqual(other.state(job), "claimed")

        self.assertEqual(released_worker(self, release=release).one("SELECT msg_flush(15000)"), 0)
        self.assertEqual(runs(other, job), [(1, "done", 42, None)])
        self.assertEqual(other.column("SELECT schedule FROM msg_schedules"), ["TZ=Asia/Tokyo @yearly"])
        self.assertEqual(
            other.rows("SELECT value, state, on_failure FROM msg_jobs ORDER BY value"),
            [("member", "ready", None), ("original", "ready", None), ("waiter", "blocked", "run")],
        )

    def test_version_0_3_0_refuses_a_step_and_a_new_process_delivers_it_before_a_retry(self):
        other = self.db(path=self.path + ".other")
        other.enqueue("t")
        worker = self.worker()
        [job] = worker.rows("SELECT id, token FROM msg_claim('t', 1, ?)", HOUR_MS)
        worker.rows("BEGIN")
        worker.rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'a', 42)", *job)
        worker.rows("SELECT msg_enqueue('next', 1)")
        self.kill_in_commit(worker)

        released = released_worker(self, release="e7dbedf")
        self.assertEqual(released.one("SELECT msg_flush(15000)"), 1)
        self.assertEqual((other.claim("next")["value"], other.rows("SELECT * FROM msg_steps")), (1, []))
        released.close()
        self.assertEqual(self.db().one("SELECT msg_retry(?1, 'boom', ?2)", *job), 1)
        self.assertEqual(other.rows("SELECT name, result FROM msg_steps"), [("a", 42)])

    def test_version_0_4_0_refuses_only_the_signal_and_the_wait(self):
        other, worker = self.db(path=self.path + ".other"), self.worker()
        waiting, done = other.enqueue("t"), other.enqueue("t")
        [[token], _] = worker.rows("SELECT token FROM msg_claim('t', 2, ?)", HOUR_MS)
        worker.rows("BEGIN IMMEDIATE")
        worker.rows("SELECT msg_signal(?, 'a', 'signal')", waiting)
        worker.rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'a', 'step')", waiting, token)
        worker.rows("SELECT msg_snooze(?, '1h', NULL, NULL, 'a'), msg_ack(?), msg_enqueue('next', 1)", waiting, done)
        self.kill_in_commit(worker)

        released = released_worker(self, release="3d2d655")
        self.assertEqual(released.one("SELECT msg_flush(15000)"), 2)
        self.assertEqual((other.claim("next")["value"], other.state(done)), (1, None))
        self.assertEqual(released.one("SELECT group_concat(result) FROM msg_steps WHERE id = ?", waiting), "step")
        released.close()
        self.assertEqual((self.db().one("SELECT msg_flush(15000)"), other.state(waiting)), (0, "ready"))
        released = released_worker(self, release="3d2d655")
        self.assertEqual(released.one("SELECT group_concat(result) FROM msg_steps"), "step")

    def test_version_0_4_0_delivers_steps(self):
        self.check_steps("3d2d655")

    def test_version_0_5_0_delivers_steps(self):
        self.check_steps("79beee4")

    def test_version_0_6_0_delivers_steps(self):
        self.check_steps("ac92d9b")

    def test_version_0_7_0_delivers_steps(self):
        self.check_steps("211da1d")

    def check_steps(self, release):
        other = self.db(path=self.path + ".other")
        other.enqueue("t")
        worker = self.worker()
        [job] = worker.rows("SELECT id, token FROM msg_claim('t', 1, ?)", HOUR_MS)
        worker.rows("BEGIN")
        for name, (result, _) in STEPS.items():
            worker.rows(f"INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, {result})", *job, name)
        worker.rows("SELECT msg_enqueue('next', 1)")
        read = "SELECT name, quote(result), result_type, token, recorded_at FROM msg_steps ORDER BY name"
        recorded = [tuple(row) for row in worker.rows(read)]
        self.kill_in_commit(worker)
        self.assertEqual((len(recorded), other.rows(read)), (len(STEPS), []))

        self.assertEqual(released_worker(self, release=release).one("SELECT msg_flush(15000)"), 0)
        self.assertEqual((other.claim("next")["value"], other.rows(read)), (1, recorded))

    def test_version_0_5_0_delivers_signals_waits_and_a_pause(self):
        self.check_signals_waits_and_a_pause("79beee4")

    def test_version_0_6_0_delivers_signals_waits_and_a_pause(self):
        self.check_signals_waits_and_a_pause("ac92d9b")

    def test_version_0_7_0_delivers_signals_waits_and_a_pause(self):
        self.check_signals_waits_and_a_pause("211da1d")

    def check_signals_waits_and_a_pause(self, release):
        other, worker = self.db(path=self.path + ".other"), self.worker()
        worker.rows("INSERT INTO msg_policies(topic, fair_groups) VALUES ('mail.*', 1)")
        jobs = woken, waiting, sleeping = [other.enqueue("t") for _ in range(3)]
        worker.rows("SELECT id FROM msg_claim('t', 3, ?)", HOUR_MS)
        worker.rows("BEGIN IMMEDIATE")
        for name, (value, _) in SIGNALS.items():
            worker.rows(f"SELECT msg_signal(?, ?, {value})", woken, name)
        for wait in (woken, "text/ü", None), (waiting, "go", None), (sleeping, None, "nap"):
            worker.rows("SELECT msg_snooze(?, '1h', NULL, NULL, ?, ?)", *wait)
        worker.rows("SELECT msg_pause_topic('mail.eu')")
        read = "SELECT name, quote(value), value_type, sent_at FROM msg_signals WHERE id = ? ORDER BY name"
        sent = [tuple(row) for row in worker.rows(read, woken)]
        self.kill_in_commit(worker)
        self.assertEqual((len(sent), other.rows(read, woken)), (len(SIGNALS), []))
        self.assertEqual([other.state(job) for job in jobs], ["claimed"] * 3)

        self.assertEqual(released_worker(self, release=release).one("SELECT msg_flush(15000)"), 0)
        self.assertEqual(other.rows(read, woken), sent)
        self.assertEqual([other.state(job) for job in jobs], ["ready", "delayed", "delayed"])
        self.assertEqual(other.one("SELECT msg_status(?) ->> '$.wait.sleep'", sleeping), "nap")
        self.assertEqual((other.one("SELECT msg_signal(?, 'go')", waiting), other.state(waiting)), (1, "ready"))
        paused = "SELECT topic, for_pause, fair_groups FROM msg_policies WHERE paused"
        self.assertEqual(other.rows(paused), [("mail.eu", 1, 1)])

    def test_version_0_6_0_delivers_subscriptions_calls_and_a_paused_pattern(self):
        self.check_subscriptions_calls_and_a_paused_pattern("ac92d9b")

    def test_version_0_7_0_delivers_subscriptions_calls_and_a_paused_pattern(self):
        self.check_subscriptions_calls_and_a_paused_pattern("211da1d")

    def check_subscriptions_calls_and_a_paused_pattern(self, release):
        other, worker = self.db("caller", path=self.path + ".other"), self.worker()
        answered, failed = (other.enqueue("price", call_timeout_ms=HOUR_MS) for _ in range(2))
        worker.rows("SELECT id FROM msg_claim('price', 2, ?)", HOUR_MS)
        worker.rows("BEGIN IMMEDIATE")
        worker.rows("INSERT INTO msg_subscriptions(name, topic, ttl_ms) VALUES ('billing', 'order.*', '1h')")
        event = worker.one("SELECT msg_send('order.placed', 'tea')")
        worker.rows("SELECT msg_reply(?1, 42), msg_ack(?1), msg_reject(?2, 'sold out')", answered, failed)
        worker.rows("INSERT INTO msg_jobs(topic, value, call_timeout_ms) VALUES ('price', 'open', '1h')")
        worker.rows("SELECT msg_pause_topic('sms.*')")
        self.kill_in_commit(worker)
        self.assertEqual(other.column("SELECT state FROM msg_messages"), ["claimed"] * 2)

        self.assertEqual(released_worker(self, release=release).one("SELECT msg_flush(15000)"), 0)
        subscriptions = other.rows("SELECT name, topic, ttl_ms FROM msg_subscriptions")
        self.assertEqual(subscriptions, [("billing", "order.*", HOUR_MS)])
        jobs = other.rows("SELECT topic, value, event_id FROM msg_jobs ORDER BY topic")
        self.assertEqual(jobs, [("billing", "tea", event), ("price", "open", None)])
        self.assertEqual(other.one("SELECT call_timeout_ms > 0 FROM msg_claim('price')"), 1)
        answer = "SELECT in_answer_to, value, call_error FROM msg_await('price', 15000, 1)"
        answers = other.rows(answer) + other.rows(answer)
        self.assertCountEqual(answers, [(answered, 42, None), (failed, "sold out", "sold out")])
        self.assertEqual(other.rows("SELECT topic, paused, pauses_new FROM msg_policies"), [("sms.*", 1, 1)])


if __name__ == "__main__":
    main()
