"""The kombu transport, on its own and under a real Celery worker."""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, suppress
from unittest import mock
from urllib.parse import urlsplit

import kombu
import sqlite_msg as msg
from celery import Celery
from celery.exceptions import WorkerLostError
from installed import MONGODB, PATIENCE_S, Case, column, until
from kombu.exceptions import OperationalError
from sqlite_msg.celery import Unavailable

APPLICATION = """
import json, os, time
from pathlib import Path
from celery import Celery
import sqlite_msg.celery

app = Celery("shop", broker="sqlitemsg:///shop.db", backend="rpc://")
app.conf.update(task_acks_late=True, broker_transport_options=json.loads(os.environ["OPTIONS"]))

@app.task
def add(a, b):
    return a + b

sqlite_msg.celery._MAX_LOST_PROCESSES = 2

@app.task
def dies():
    os._exit(1)

@app.task
def waits(name):
    with open(name, "a") as file:
        print(os.getpid(), file=file)
    while not Path("go").exists():
        time.sleep(0.02)
    return name
"""


class BrokerCase(Case):
    def setUp(self):
        super().setUp()
        self.url = f"sqlitemsg:///{self.folder}/shop.db"
        self.settings = {"queue": f"q{uuid.uuid4().hex}"}
        self.db = self.connect(isolation_level=None, timeout=PATIENCE_S)
        msg.load(self.db, self.target, busy_timeout_ms="2m", **self.settings)

    def options(self, settings=(), **options):
        return {"target": self.target, "settings": {**self.settings, **dict(settings)}, **options}

    def channel(self, **options):
        connection = kombu.Connection(self.url, transport_options=self.options(**options))
        self.addCleanup(connection.close)
        return connection.default_channel

    def states(self, topic):
        return sorted(column(self.db, "SELECT state FROM msg_jobs WHERE topic = ?", topic))


def publish(channel, body, key="q", **options):
    kombu.Producer(channel).publish(body, routing_key=key, **options)


def take_all(channel, queue="q"):
    return [message.payload for message in iter(lambda: channel.basic_get(queue, no_ack=True), None)]


def close(channel):
    channel.connection.client.close()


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

    def test_the_binding_of_an_event_queue_is_renewed(self):
        with mock.patch("sqlite_msg.celery._broker._TEMPORARY_BINDING_MS", 600):
            channel = self.channel(lease_ms=600)
            kombu.Queue("q", kombu.Exchange("celeryev", "topic"), exclusive=True)(channel).declare()
            seen = set()
            until(lambda: seen.update(column(self.db, "SELECT id FROM msg_messages WHERE ttl = 600")) or len(seen) > 1)

    def test_a_new_worker_gets_no_command_of_its_predecessor(self):
        queue = kombu.Queue("q", kombu.Exchange("celery.pidbox", "fanout"), auto_delete=True)
        old, new = self.channel(), self.channel()
        publish(old, "shutdown", exchange=queue.exchange, declare=[queue])
        publish(new, "ping", exchange=queue.exchange, declare=[queue])
        queue(new).declare()
        self.assertEqual(take_all(new), ["ping"])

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

    def test_a_child_sends_after_its_parent_closed_and_leaves_the_claims_alone(self):
        program = """if True:
            import json, os, sys, time, kombu, sqlite_msg.celery
            connection = kombu.Connection(sys.argv[1], transport_options=json.loads(sys.argv[2]))
            queue = connection.SimpleQueue("q")
            queue.put("held")
            held = queue.get_nowait()
            time.sleep(0.5)  # A renewal opens a second connection, which a child must not inherit either.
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
        options = self.options({"journal_mode": "wal"}, lease_ms=1200)
        self.run_program(sys.executable, "-c", program, self.url, json.dumps(options))
        self.assertEqual(take_all(self.channel()), ["first", "second"])

    def fork(self):
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # The process has threads.
            os.waitpid(os.fork() or os._exit(0), 0)

    def wait_for_renewals(self, lease_ms):
        """Wait for more than the one extension that a new connection makes."""
        ends = "SELECT until FROM msg_locks WHERE topic = 'q'"
        for _ in range(2):
            last = max(until(lambda: column(self.db, ends)))
            until(lambda last=last: max(column(self.db, ends), default=0) > last + lease_ms / 4)

    def test_a_parent_renews_its_claims_after_a_fork(self):
        channel = self.channel(lease_ms=600)
        publish(channel, 1)
        message = channel.basic_get("q")
        self.fork()
        self.wait_for_renewals(600)
        message.ack()
        self.assertEqual(self.states("q"), [])

    def test_a_parent_renews_its_claims_after_a_fork_during_an_outage(self):
        options, begin, end = self.outage()
        connection = kombu.Connection(self.url, transport_options=options | {"lease_ms": 600})
        channel = self.enterContext(connection).ensure_connection(max_retries=9).default_channel
        publish(self.channel(), 1)
        message = channel.basic_get("q")
        begin()
        with self.assertLogs("sqlite_msg", "WARNING") as logs:
            self.fork()
            end()
            self.wait_for_renewals(600)
        self.assertIn("after a fork", logs.output[0])
        message.ack()
        until(lambda: self.states("q") == [])

    def outage(self):
        """Return transport options, and functions that begin and end a time in which the store takes no write."""
        return self.options({"busy_timeout_ms": 50}), lambda: self.db.execute("BEGIN IMMEDIATE"), self.db.rollback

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


class Proxy:
    """A proxy for the tests' MongoDB server that drops every connection during an outage."""

    def __init__(self, case):
        parts = urlsplit(MONGODB)
        self.server, self.down = (parts.hostname, parts.port), threading.Event()
        self.listening = case.enterContext(socket.create_server(("127.0.0.1", 0)))
        case.addCleanup(self.listening.shutdown, socket.SHUT_RDWR)
        address = f"127.0.0.1:{self.listening.getsockname()[1]}"
        self.target = parts._replace(netloc=address, query="directConnection=true").geturl()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while True:
                ends = self.listening.accept()[0], socket.create_connection(self.server)
                for direction in (ends, ends[::-1]):
                    threading.Thread(target=self.copy, args=direction, daemon=True).start()

    def copy(self, source, sink):
        with source, suppress(OSError):
            while (data := source.recv(65536)) and not self.down.is_set():
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)


class TransportOnMongoDB(Transport):
    target = MONGODB

    def outage(self):
        proxy = Proxy(self)
        return self.options(target=proxy.target), proxy.down.set, proxy.down.clear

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


class Configuration(BrokerCase):
    def test_paths_are_read_as_sqlalchemy_reads_them(self):
        for url in ("sqlitemsg:///my%20shop.db", f"sqlitemsg:///{self.folder}/my shop.db"):
            with chdir(self.folder), kombu.Connection(url, transport_options=self.options()) as connection:
                self.assertEqual(connection.as_uri(), f"sqlitemsg:///{self.folder}/my shop.db")
                publish(connection.default_channel, url)
        self.url = url
        self.assertEqual(len(take_all(self.channel())), 2)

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


class Worker(BrokerCase):
    def setUp(self):
        super().setUp()
        (self.folder / "shop.py").write_text(APPLICATION)
        self.app = self.enterContext(Celery(broker=self.url, backend="rpc://", set_as_current=False))
        self.app.conf.broker_transport_options = self.options()
        self.command = [sys.executable, "-m", "celery", "-A", "shop"]

    def start(self, *arguments, **options):
        worker = subprocess.Popen(
            [*self.command, "worker", "--concurrency=1", "--loglevel=INFO", *arguments],
            cwd=self.folder,
            env={**os.environ, "OPTIONS": json.dumps(self.options(**options))},
            stdout=self.enterContext(open(self.folder / "log", "a")),
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        self.addCleanup(self.kill, worker)
        return worker

    @staticmethod
    def kill(worker):
        if worker.returncode is None:
            os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()

    def runs(self, name):
        path = self.folder / name
        return [int(pid) for pid in path.read_text().split()] if path.exists() else []

    def test_results_control_events_and_a_killed_pool_process(self):
        events = self.app.events.Receiver(self.channel().connection.client, routing_key="task.#", queue_ttl=3600)
        events.queue(events.channel).declare()
        worker = self.start("--task-events", "--hostname=one")
        result = self.app.send_task("shop.add", (1, 2), countdown=0.1)
        self.assertEqual(result.get(PATIENCE_S), 3)
        self.assertIn(result.id, str(until(lambda: take_all(events.channel, events.queue.name))))
        ping = ("inspect", "ping", "--destination=celery@one", f"--timeout={PATIENCE_S}")
        self.assertIn("pong", self.run_program(*self.command, *ping, OPTIONS=json.dumps(self.options())))

        later = self.app.send_task("shop.add", (1, 2), countdown=3600)
        self.assertTrue(self.app.control.revoke("early", reply=True, limit=1, timeout=PATIENCE_S))
        self.app.send_task("shop.waits", ("revoked",), task_id="early", ignore_result=True)
        result = self.app.send_task("shop.waits", ("a",))
        os.kill(until(lambda: self.runs("a"))[0], signal.SIGKILL)
        until(lambda: len(self.runs("a")) == 2)
        # At a shutdown, Celery does not acknowledge a task whose start its main process has not yet noticed.
        until(lambda: result.id in str(self.app.control.inspect(["celery@one"], timeout=PATIENCE_S).active()))

        worker.terminate()
        until(lambda: "Warm shutdown" in (self.folder / "log").read_text())
        (self.folder / "go").touch()
        self.assertEqual((worker.wait(PATIENCE_S), result.get(PATIENCE_S), self.runs("revoked")), (0, "a", []))
        left = self.db.execute("SELECT value ->> '$.headers.id', state FROM msg_jobs WHERE topic = 'celery'")
        self.assertEqual(left.fetchall(), [(later.id, "ready")])

    def test_a_task_that_always_kills_its_process_fails_and_becomes_a_dead_letter(self):
        result = self.app.send_task("shop.dies")
        self.start()
        self.assertRaises(WorkerLostError, result.get, PATIENCE_S)
        until(lambda: self.states("celery") == ["dead"])
        self.assertEqual(column(self.db, "SELECT attempts FROM msg_jobs WHERE topic = 'celery'"), [2])

    def test_a_blocked_solo_worker_renews_its_leases_and_loses_nothing_when_killed(self):
        self.app.send_task("shop.add", (1, 2), countdown=3600, ignore_result=True)
        result = self.app.send_task("shop.waits", ("a",))
        worker = self.start("--pool=solo", lease_ms="1500ms")
        until(lambda: self.runs("a"))
        ends = "SELECT until FROM msg_locks WHERE topic = 'celery'"
        last = max(until(lambda: column(self.db, ends)))
        until(lambda: sum(end > last + 1500 for end in column(self.db, ends)) == 2)
        self.kill(worker)
        (self.folder / "go").touch()
        self.start("--pool=threads")
        self.assertEqual((result.get(PATIENCE_S), len(self.runs("a"))), ("a", 2))
        until(lambda: self.states("celery") == ["claimed"])


class WorkerOnMongoDB(Worker):
    target = MONGODB
