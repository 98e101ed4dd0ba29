"""The kombu transport without a worker."""

import os
import sqlite3
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from unittest import mock

import kombu
from brokers import BrokerCase, close, publish, take_all
from proxy import Proxy
from celery import Celery, signals
from celery.app.task import Context
from celery.backends.rpc import RPCBackend
from installed import LEASE_MS, MONGODB, PATIENCE_S, column, leases, needs, next_renewal, until
from kombu.exceptions import OperationalError
from sqlite_msg.celery import MessageTooLarge, QueueFull, Unavailable

COMMANDS = kombu.Queue("one.celery.pidbox", kombu.Exchange("celery.pidbox", "fanout"), auto_delete=True)


class Transport(BrokerCase):
    def test_each_settlement_reaches_the_store(self):
        channel = self.channel()
        for body in range(6):
            publish(channel, body)
        messages = [channel.basic_get("q") for _ in range(6)]
        self.assertEqual(self.states("q"), ["claimed"] * 6)
        self.assertFalse(messages[0].delivery_info["redelivered"])
        messages[1].ack(multiple=True)
        messages[2].reject()
        messages[3].requeue()
        self.assertEqual(self.states("q"), ["claimed", "claimed", "dead", "ready"])
        close(channel)
        other = self.channel()
        self.assertTrue(other.basic_get("q").delivery_info["redelivered"])
        messages[4].ack()  # Its channel is closed, so this is too late.
        self.assertEqual(take_all(other), [4, 5])

    def test_a_requeued_task_goes_last_and_never_becomes_a_dead_letter(self):
        channel = self.channel(settings={"max_attempts": 2})
        for body in "ab":
            publish(channel, body, headers={"task": "t"})
        for body in "ababab":
            message = channel.basic_get("q")
            self.assertEqual(message.payload, body)
            time.sleep(0.002)  # Jobs with delivery times in the same millisecond keep the order of their sends.
            message.requeue()
        self.assertEqual(self.states("q"), ["ready", "ready"])

    def test_higher_priorities_go_first(self):
        channel = self.channel()
        for body, priority in enumerate([None, 3, 255, 0, 9, 3]):
            publish(channel, body, priority=priority)
        self.assertEqual(take_all(channel), [2, 4, 1, 5, 0, 3])

    def test_queues_take_turns_within_the_prefetch_limit(self):
        channel, got = self.channel(), []
        for queue in "aaaabb":
            publish(channel, queue, queue)
        with kombu.Consumer(channel, [kombu.Queue("a"), kombu.Queue("b")], on_message=got.append, prefetch_count=4):
            for _ in range(4):
                channel.connection.client.drain_events(timeout=PATIENCE_S)
            self.assertRaises(TimeoutError, channel.connection.client.drain_events, timeout=0)
        self.assertEqual([message.payload for message in got], list("abab"))

    def test_sizes_and_purges_concern_one_queue_and_spare_claims(self):
        channel = self.channel()
        for queue in ("*", "*", "*", "/q/", "%2A"):
            publish(channel, queue, queue)
        self.db.execute("INSERT INTO msg_jobs(topic, value) SELECT 'long', value FROM json_each(?)", [str([0] * 150)])
        held = channel.basic_get("*")
        sizes = [channel.queue_declare(queue, passive=True).message_count for queue in ("*", "/q/", "long", "none")]
        self.assertEqual(sizes, [2, 1, 150, 0])
        self.assertEqual(channel.queue_purge("*"), 2)
        held.requeue()
        self.assertEqual([take_all(channel, queue) for queue in ("*", "/q/", "%2A")], [["*"], ["/q/"], ["%2A"]])

    def test_a_foreign_job_becomes_a_dead_letter(self):
        channel = self.channel()
        self.db.execute("INSERT INTO msg_jobs(topic, value) VALUES ('q', 'text'), ('q', '{}'), ('q', x'ff'), ('q', 1)")
        publish(channel, b"\xff\0")
        with self.assertLogs("sqlite_msg", "ERROR"):
            self.assertEqual(take_all(channel), [b"\xff\0"])
        self.assertEqual(self.states("q"), ["dead"] * 4)

    def test_only_tasks_outlive_their_expiration(self):
        channel = self.channel()
        publish(channel, 0, expiration=3600, headers={"task": "t"})
        publish(channel, 1, expiration=3600)
        publish(channel, 2, delivery_mode=1)
        publish(channel, 3)
        lifetimes = column(self.db, "SELECT CASE WHEN timing_out THEN ttl END FROM msg_jobs ORDER BY seq")
        self.assertEqual(lifetimes, [None, 3_600_000, 86_400_000, None])

    def test_bindings_are_shared(self):
        first, second = self.channel(), self.channel()
        for kind, key in (("direct", "a.b"), ("topic", "a.*"), ("fanout", "")):
            for _ in range(2):
                kombu.Queue(kind, kombu.Exchange(kind, kind), key)(first).declare()
        kombu.Queue("temporary", kombu.Exchange("fanout", "fanout"), auto_delete=True)(first).declare()
        self.assertEqual(column(self.db, "SELECT count(*) FROM msg_messages"), [4])
        publish(second, "early", exchange="fanout")
        close(first)
        for kind in ("direct", "topic", "fanout"):
            for key in ("a.b", "a.c", "b"):
                publish(second, key, key, exchange=kind)
        got = [take_all(second, queue) for queue in ("direct", "topic", "fanout", "temporary")]
        self.assertEqual(got, [["a.b"], ["a.b", "a.c"], ["early", "a.b", "a.c", "b"], ["early"]])
        second.queue_unbind("direct", "direct", "a.b")
        second.queue_delete("topic")
        self.assertEqual(second.list_bindings(), [("fanout", "fanout", "")])
        with self.assertLogs("sqlite_msg", "WARNING"):
            publish(second, "", "a.b", exchange="direct", headers={"task": "t"})

    def test_a_producer_still_routes_after_everything_was_purged(self):
        channel, queue = self.channel(), kombu.Queue("q", kombu.Exchange("e", "topic"), "#")
        queue(channel).declare()
        column(self.db, "SELECT msg_purge('*')")
        publish(channel, 1, exchange="e")
        self.assertEqual(take_all(channel), [1])

    def test_a_new_worker_gets_no_command_of_its_predecessor(self):
        queue = kombu.Queue("q", kombu.Exchange("celery.pidbox", "fanout"), auto_delete=True)
        old, new = self.channel(), self.channel()
        publish(old, "shutdown", exchange=queue.exchange, declare=[queue])
        publish(new, "ping", exchange=queue.exchange, declare=[queue])
        queue(new).declare()
        self.assertEqual(take_all(new), ["ping"])

    def test_workers_of_one_name_each_get_every_command(self):
        workers = self.channel(), self.channel()
        for channel in workers:
            COMMANDS(channel).declare()
        for body in "ab":
            publish(workers[0], body, exchange=COMMANDS.exchange)
        self.assertEqual([take_all(channel, COMMANDS.name) for channel in workers], [["a", "b"]] * 2)

    def worker(self, on_command, on_task):
        """Return a connection with two channels, as Celery's worker has, for which a task and three commands wait."""
        tasks = self.channel()
        connection = tasks.connection.client
        self.consumer = kombu.Consumer(tasks, [kombu.Queue("q")], on_message=on_task)
        self.consumer.consume()
        kombu.Consumer(connection.channel(), [COMMANDS], on_message=on_command, no_ack=True).consume()
        publish(tasks, "task", headers={"task": "t"})
        for body in "abc":
            publish(tasks, body, exchange=COMMANDS.exchange)
        return connection

    def test_all_stored_commands_come_before_a_task(self):
        got = []
        connection = self.worker(got.append, got.append)
        while len(got) < 4:
            connection.drain_events(timeout=PATIENCE_S)
        self.assertEqual([message.payload for message in got], ["a", "b", "c", "task"])

    def test_a_list_of_tasks_waits_for_earlier_tasks_but_not_for_a_backlog(self):
        got, sender, listing = [], self.channel(), {"method": "scheduled"}
        connection = self.worker(got.append, got.append)
        for limit_s, expected in (3600, ["revoke", "task", 1, 2, listing]), (0, ["revoke", 1, listing, 2]):
            got.clear()
            for body in 1, 2:
                publish(sender, body, headers={"task": "t"})
            for body in listing, "revoke":
                publish(sender, body, exchange=COMMANDS.exchange)
            with mock.patch("sqlite_msg.celery._mailbox._MAX_POSTPONEMENT_S", limit_s), self.assertRaises(TimeoutError):
                while True:
                    connection.drain_events(timeout=0)
            self.assertEqual([message.payload for message in got][-len(expected) :], expected)

    def test_a_task_returns_if_a_command_ends_the_worker(self):
        connection = self.worker(mock.Mock(side_effect=SystemExit), self.fail)
        self.assertRaises(SystemExit, connection.drain_events, timeout=PATIENCE_S)
        self.assertEqual(self.states("q"), ["ready"])

    def test_a_task_returns_if_a_command_cancels_its_consumer(self):
        connection = self.worker(lambda _: self.consumer.cancel(), self.fail)
        self.assertRaises(TimeoutError, connection.drain_events, timeout=0)
        self.assertEqual(self.states("q"), ["ready"])

    def test_a_task_returns_if_the_worker_cannot_report_on_it(self):
        connection = self.worker(mock.Mock(), mock.Mock(side_effect=Unavailable))
        with self.assertLogs("sqlite_msg", "WARNING"):
            self.assertRaises(TimeoutError, connection.drain_events, timeout=0)
        self.assertEqual(self.states("q"), ["ready"])

    def test_a_worker_that_starts_during_an_outage_gets_later_commands(self):
        options, begin, end = self.outage()
        connection = self.enterContext(kombu.Connection(self.url, transport_options=options))
        channel, other = connection.ensure_connection(max_retries=9).default_channel, self.channel()
        begin()
        with self.assertLogs("sqlite_msg", "WARNING"):
            COMMANDS(channel).declare()
        end()
        self.assertEqual(until(other.list_bindings)[0][1], "celery.pidbox")

    def test_each_call_with_one_task_id_is_a_task(self):
        app = self.application()
        for _ in range(2):
            app.send_task("t", task_id="same")
        self.assertEqual(self.states("celery"), ["ready"] * 2)

    def test_a_full_queue_raises_the_errors_of_kombu_and_sqlite3(self):
        self.db.execute("INSERT INTO msg_policies(topic, high_water) VALUES ('celery', 1)")
        column(self.db, "SELECT msg_flush('2m')")
        app = self.application()
        app.send_task("t")
        for expected in QueueFull, OperationalError, sqlite3.OperationalError:
            self.assertRaisesRegex(expected, "msg: FULL", app.send_task, "t")

    def test_a_repeated_broadcast_reaches_only_the_queues_that_it_missed(self):
        self.db.execute("INSERT INTO msg_policies(topic, high_water) VALUES ('b', 1)")
        column(self.db, "SELECT msg_flush('2m')")
        channel, headers = self.channel(), {"task": "t", "id": "1"}
        for queue in "abc":
            kombu.Queue(queue, kombu.Exchange("e", "fanout"))(channel).declare()
        publish(channel, "earlier", "b")
        self.assertRaises(QueueFull, publish, channel, "task", exchange="e", headers=headers)
        self.db.execute("DELETE FROM msg_policies")
        column(self.db, "SELECT msg_flush('2m')")
        publish(self.channel(), "task", exchange="e", headers=headers)
        self.assertEqual([take_all(channel, queue) for queue in "abc"], [["task"], ["earlier", "task"], ["task"]])
        self.assertEqual(headers, {"task": "t", "id": "1"})

    def test_a_lapsed_lease_delivers_nothing_twice(self):
        channel = self.channel()
        publish(channel, 1)
        message = channel.basic_get("q")
        self.db.execute("DELETE FROM msg_locks")
        self.assertIsNone(channel.basic_get("q"))
        message.ack()
        self.assertEqual(self.states("q"), [])

    def test_threads_share_a_connection(self):
        channel = self.channel()
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda body: publish(channel, body), range(12)))
            messages = [channel.basic_get("q") for _ in range(12)]
            list(pool.map(lambda message: message.ack(), messages))
        self.assertEqual((sorted(message.payload for message in messages), self.states("q")), (list(range(12)), []))

    @needs("clock")
    def test_a_child_sends_after_its_parent_closed_and_leaves_the_claims_alone(self):
        program = """if True:
            import json, os, sqlite3, sys, kombu, sqlite_msg.celery
            from installed import next_renewal, until
            connection = kombu.Connection(sys.argv[1], transport_options=json.loads(sys.argv[2]))
            queue = connection.SimpleQueue("q")
            queue.put("held")
            held = queue.get_nowait()
            db, options = sqlite3.connect("shop.db"), connection.transport_options
            sqlite_msg.load(db, options["target"], **options["settings"])
            until(next_renewal(db, "q"))  # A renewal opens a second connection, which a child must not inherit either.
            db.close()
            if not os.fork():
                connection.close()
                sys.exit()
            assert os.wait()[1] == 0 and queue.qsize() == 0
            held.ack()
            from_child, to_parent = os.pipe()
            from_parent, to_child = os.pipe()
            if not os.fork():
                queue.put("first")
                os.write(to_parent, b"!"), os.read(from_parent, 1)
                queue.put("second")
                os._exit(0)
            os.read(from_child, 1), connection.close(), os.write(to_child, b"!")
            assert os.wait()[1] == 0
        """
        self.db.close()  # SQLite removes the WAL when the last connection that it knows of closes.
        options = self.options({"journal_mode": "wal"}, lease_ms=LEASE_MS)
        self.run_python(program, options)
        self.assertEqual(take_all(self.channel()), ["first", "second"])

    def fork(self):
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # The process has threads.
            os.waitpid(os.fork() or os._exit(0), 0)

    def wait_for_renewals(self):
        for _ in range(2):
            until(next_renewal(self.db, "q"))

    @needs("clock")
    def test_a_parent_renews_its_claims_after_a_fork(self):
        channel = self.channel(lease_ms=LEASE_MS)
        publish(channel, 1)
        message = channel.basic_get("q")
        self.fork()
        self.wait_for_renewals()
        message.ack()
        self.assertEqual(self.states("q"), [])

    @needs("clock")
    def test_a_parent_renews_its_claims_after_a_fork_during_an_outage(self):
        options, begin, end = self.outage()
        connection = kombu.Connection(self.url, transport_options=options | {"lease_ms": LEASE_MS})
        channel = self.enterContext(connection).ensure_connection(max_retries=9).default_channel
        publish(self.channel(), 1)
        message = until(lambda: channel.basic_get("q"))
        [first] = leases(self.db, "q").values()
        begin()
        with self.assertLogs("sqlite_msg", "WARNING") as logs:
            self.fork()
            end()
            until(lambda: max(leases(self.db, "q").values()) > first)  # The new connection extends the lease once.
            self.assertIsNone(channel.basic_get("q"))  # This waits until that connection is ready.
            self.wait_for_renewals()
        self.assertIn("after a fork", logs.output[0])
        message.ack()
        until(lambda: self.states("q") == [])

    def test_an_unavailable_store_loses_nothing(self):
        options, begin, end = self.outage()
        holder, reader, sender = (
            self.enterContext(kombu.Connection(self.url, transport_options=options)).ensure_connection(max_retries=9)
            for _ in range(3)
        )
        got, other = [], self.channel()
        publish(other, 1), publish(other, 2)
        with holder.Consumer(kombu.Queue("q"), on_message=got.append, auto_declare=False):
            holder.drain_events(timeout=PATIENCE_S)
        reader.Consumer(kombu.Queue("q"), on_message=got.append, auto_declare=False).consume()
        begin()
        with self.assertLogs("sqlite_msg"), ThreadPoolExecutor(3) as pool:
            calls = [pool.submit(got[0].ack), pool.submit(reader.drain_events, timeout=0)]
            calls.append(pool.submit(publish, sender, 3))
        end()
        self.assertEqual([type(call.exception()) for call in calls], [type(None), TimeoutError, Unavailable])
        self.assertIn(Unavailable, sender.connection_errors)
        reader.drain_events(timeout=PATIENCE_S)
        until(lambda: self.states("q") == ["claimed"])
        self.assertEqual([message.payload for message in got], [1, 2])


class TransportOnMongoDB(Transport):
    target = MONGODB

    def test_a_task_whose_confirmation_is_lost_is_delivered_once(self):
        for finishes_meanwhile in True, False:
            with self.subTest(finishes_meanwhile=finishes_meanwhile):
                self.check_lost_confirmation(finishes_meanwhile)

    def check_lost_confirmation(self, finishes_meanwhile):
        proxy, worker, errors, taken = Proxy(self), self.channel(), [], []

        def before_the_retry(error, _):
            if proxy.down.is_set():
                errors.append(type(error))
                until(lambda: self.states("celery"))
                taken.extend(take_all(worker, "celery") if finishes_meanwhile else [])
                proxy.down.clear()

        proxy.countdown = [b"argsrepr", b"commitTransaction"]
        self.application(target=proxy.target).send_task("t", retry_policy={"errback": before_the_retry})
        self.assertEqual((errors, len(taken + take_all(worker, "celery"))), ([Unavailable], 1))

    def test_a_send_whose_id_is_stored_succeeds(self):
        broker = self.channel().broker
        message_id = broker.new_id()
        column(self.db, "SELECT msg_enqueue('q', 1, json_object('id', ?))", message_id)
        broker.put("q", "1", 1000, None, message_id)
        self.assertEqual(self.states("q"), ["ready"])

    def test_no_key_overrides_a_setting_for_faster_sends(self):
        for settings in {}, {"write_concern": 1}, {"journal": False}, {"dispatch": "concurrent"}:
            publish(self.channel(settings=settings), 1, "fast" if settings else "default")
        until(lambda: len(self.states("fast")) == 3)
        self.assertEqual(column(self.db, "SELECT topic FROM msg_jobs WHERE key IS NOT NULL"), ["default"])

    def test_an_oversized_task_raises_the_errors_of_kombu_and_sqlite3(self):
        with self.assertRaises(MessageTooLarge) as caught:
            self.application().send_task("t", ["x" * 13_000_000])
        self.assertIsInstance(caught.exception, OperationalError)
        self.assertIsInstance(caught.exception, sqlite3.DataError)
        self.assertEqual((caught.exception.sqlite_errorname, self.states("celery")), ("SQLITE_TOOBIG", []))

    def test_settlements_do_not_need_the_file(self):
        channel = self.channel(settings={"busy_timeout_ms": 2000})
        for body in range(3):
            publish(channel, body)
        messages = [channel.basic_get("q") for _ in range(3)]
        self.db.execute("BEGIN IMMEDIATE")
        with self.assertNoLogs("sqlite_msg"):
            messages[0].ack(), messages[1].reject(), messages[2].requeue()
        self.db.rollback()
        self.assertEqual(self.states("q"), ["dead", "ready"])


class LocalFaults(BrokerCase):
    def test_a_consumer_outlasts_a_full_disk(self):
        program = """if True:
            import json, resource, sqlite3, sys, unittest, kombu, sqlite_msg.celery
            test, limit = unittest.TestCase(), resource.getrlimit(resource.RLIMIT_FSIZE)
            with kombu.Connection(sys.argv[1], transport_options=json.loads(sys.argv[2])) as connection:
                queue = connection.SimpleQueue("q")
                queue.put("first")
                resource.setrlimit(resource.RLIMIT_FSIZE, (0, limit[1]))
                test.assertRaises(queue.Empty, queue.get, timeout=0.1)
                for expected in kombu.exceptions.OperationalError, sqlite3.OperationalError:
                    test.assertRaises(expected, queue.put, "refused")
                resource.setrlimit(resource.RLIMIT_FSIZE, limit)
                queue.get(timeout=120).ack()
        """
        self.assertIn("will be repeated", self.run_python(program))
        self.assertEqual(self.states("q"), [])

    def test_a_worker_repeats_a_result_for_minutes(self):
        app, failures = self.application(), [Unavailable()] * 100
        with (
            mock.patch.object(RPCBackend, "retry_policy", RPCBackend.retry_policy),
            mock.patch("sqlite_msg.celery._broker.Broker.put", side_effect=[*failures, None]) as put,
            mock.patch("sqlite_msg.celery._channel.time") as clock,
        ):
            signals.worker_init.send(mock.Mock(app=app))
            app.backend.store_result("id", 1, "SUCCESS", request=Context(reply_to=app.backend.oid))
        self.assertEqual((put.call_count, clock.sleep.call_args_list), (101, [mock.call(1)] * 100))

    def test_a_consumer_outlasts_a_refusal_unless_its_first_read_meets_it(self):
        old, new = (self.channel().connection.client.SimpleQueue("q") for _ in range(2))
        self.assertRaises(old.Empty, old.get, timeout=0.1)
        old.put(1)
        self.db.execute("CREATE TRIGGER refuses BEFORE INSERT ON msg_store_claim BEGIN SELECT RAISE(ABORT, 'no'); END")
        self.assertRaises(sqlite3.Error, new.get, timeout=PATIENCE_S)
        with self.assertLogs("sqlite_msg", "WARNING"):
            self.assertRaises(old.Empty, old.get, timeout=0.1)
        self.db.execute("DROP TRIGGER refuses")
        self.assertEqual(old.get(timeout=PATIENCE_S).payload, 1)

    def test_during_a_wait_greenlets_run_programs_and_can_be_killed(self):
        program = """if True:
            from gevent import monkey; monkey.patch_all()
            import json, os, sqlite3, subprocess, sys, gevent, kombu, sqlite_msg.celery
            with kombu.Connection(sys.argv[1], transport_options=json.loads(sys.argv[2])) as connection:
                queue = connection.SimpleQueue("q")
                queue.put("finished"), queue.put("task")
                finished = queue.get_nowait()
                lock = sqlite3.connect("shop.db", isolation_level=None, timeout=120)
                lock.execute("BEGIN IMMEDIATE")
                reader = gevent.spawn(queue.get)
                gevent.sleep(0.2)
                assert subprocess.run(["false"]).returncode == 1
                forker = gevent.spawn(lambda: gevent.sleep(3600) if os.fork() else os._exit(0))
                with gevent.Timeout(0.2, False):
                    finished.ack()
                gevent.sleep(0.2)
                reader.kill(block=False), forker.kill(block=False)
                gevent.sleep(0.2)
                lock.close()
                assert isinstance(reader.get(), gevent.GreenletExit) and isinstance(forker.get(), gevent.GreenletExit)
                message = queue.get(timeout=120)
                assert message.delivery_info["redelivered"]
                message.ack()
        """
        self.run_python(program, self.options({"busy_timeout_ms": "1h"}, lease_ms="1h"))
        self.assertEqual(self.states("q"), [])


class Configuration(BrokerCase):
    def test_paths_are_read_as_sqlalchemy_reads_them(self):
        for url in ("sqlitemsg:///my%20shop.db", f"sqlitemsg:///{self.folder}/my shop.db"):
            with chdir(self.folder), kombu.Connection(url, transport_options=self.options()) as connection:
                self.assertEqual(connection.as_uri(), f"sqlitemsg:///{self.folder}/my shop.db")
                publish(connection.default_channel, url)
        self.url = url
        self.assertEqual(len(take_all(self.channel())), 2)

    def test_a_relative_path_keeps_its_file_while_its_directory_exists(self):
        def path_in(name):
            (self.folder / name).mkdir(exist_ok=True)
            with chdir(self.folder / name):
                return kombu.Connection("sqlitemsg:///kept.db").as_uri().removeprefix(f"sqlitemsg:///{self.folder}/")

        self.assertEqual([path_in("first"), path_in("second")], ["first/kept.db"] * 2)
        (self.folder / "first").rmdir()
        self.assertEqual(path_in("second"), "second/kept.db")

    @needs("mongodb")
    def test_only_mongodb_needs_no_file(self):
        self.url = "sqlitemsg://"
        self.assertRaisesRegex(ValueError, "needs a file", self.channel)
        publish(self.channel(target=MONGODB), 1)
        with mock.patch.dict(os.environ, MSG_TARGET=MONGODB, OTHER=MONGODB):
            self.assertEqual(self.channel(target="env:OTHER").queue_declare("q").message_count, 1)
            self.assertEqual(take_all(self.channel(target=None)), [1])

    def test_what_could_show_a_password_is_refused_without_showing_it(self):
        secret = MONGODB.replace("//", "//user:secret@")
        for url, target in (
            ("sqlitemsg://shop.db", None),
            ("sqlitemsg://user:secret@/shop.db", None),
            (f"sqlitemsg:///{secret.partition('?')[0]}", None),
            (f"{self.url}?target={secret}", None),
            (f"{self.url};{self.url}2", None),
            (self.url, secret),
        ):
            with self.subTest(url=url), self.assertRaises(ValueError) as caught:
                kombu.Connection(url, transport_options={"target": target}).as_uri()
            self.assertNotIn("secret", str(caught.exception))

    def test_delay_does_not_join_the_transaction_of_the_application(self):
        app = self.enterContext(Celery(broker=self.url, set_as_current=False))
        app.conf.broker_transport_options = self.options({"busy_timeout_ms": 50})
        self.db.execute("BEGIN")
        app.send_task("sent", retry_policy={"max_retries": 100})
        self.db.rollback()
        self.db.execute("BEGIN IMMEDIATE")
        with self.assertRaisesRegex(OperationalError, "BUSY|locked"):
            app.send_task("refused", retry_policy={"max_retries": 0})
        self.db.commit()
        self.assertEqual(column(self.db, "SELECT value ->> '$.headers.task' FROM msg_jobs"), ["sent"])
