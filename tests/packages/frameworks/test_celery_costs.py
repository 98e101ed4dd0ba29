"""What the Celery transport stores or opens has an end, and no send pays for a backlog."""

import threading
from datetime import timedelta
from unittest import mock

import kombu
from brokers import BrokerCase, close, publish, take_all
from celery.app.task import Context
from installed import MONGODB, column, until
from kombu.common import Broadcast
from sqlite_msg.celery._bindings import Binding, Bindings
from sqlite_msg.celery._broker import Broker

DAY_MS = 86_400_000
LIFETIME = "CASE WHEN timing_out THEN ttl END"


class Costs(BrokerCase):
    def bindings(self):
        sql = f"SELECT value ->> 3, {LIFETIME} FROM msg_messages WHERE topic = 'kombu.bindings'"
        return dict(self.db.execute(sql))

    def test_a_send_counts_no_queue(self):
        app, channel = self.application(), self.channel()
        for queue in "celery", app.backend.oid:
            self.db.execute("INSERT INTO msg_jobs(topic) SELECT ? FROM json_each(?)", [queue, str([0] * 150)])
        column(self.db, "SELECT msg_flush('2m')")
        with mock.patch.object(Broker, "size", side_effect=AssertionError):
            app.send_task("t")
        queue = kombu.Queue("celery", on_declared=mock.Mock(), channel=channel)
        queue.declare()
        queue.on_declared.assert_called_once_with("celery", 151, 0)
        self.assertEqual(app.backend.binding(channel).queue_declare().message_count, 150)

    def test_results_follow_result_expires(self):
        for persistent in False, True:
            app = self.application()
            app.set_current()
            app.conf.result_persistent = persistent
            for app.conf.result_expires in 600, timedelta(days=3), None, 0:
                app.backend.store_result("id", 1, "SUCCESS", request=Context(reply_to=app.backend.oid))
            lifetimes = column(self.db, f"SELECT {LIFETIME} FROM msg_jobs WHERE topic = ?", app.backend.oid)
            self.assertCountEqual(lifetimes, [600_000, 3 * DAY_MS, DAY_MS, DAY_MS])

    def test_a_task_ends_only_in_the_broadcast_queue_of_one_consumer(self):
        channel = self.channel()
        Broadcast("all", queue="broadcast")(channel).declare()
        kombu.Queue("durable", kombu.Exchange("all", "fanout"), message_ttl=1)(channel).declare()
        kombu.Queue("direct", kombu.Exchange("one"), "q", auto_delete=True)(channel).declare()
        for exchange in "all", "one":
            publish(channel, 1, exchange=exchange, headers={"task": "t"})
        lifetimes = dict(self.db.execute(f"SELECT topic, {LIFETIME} FROM msg_jobs"))
        self.assertEqual(lifetimes, {"broadcast": DAY_MS, "durable": None, "direct": None})

    def test_only_the_bindings_of_replies_and_events_expire(self):
        app, channel = self.application(), self.channel()
        mailbox, events = app.control.mailbox, kombu.Exchange("celeryev", "topic")
        for queue in (
            mailbox.reply_queue,
            mailbox.get_queue("one"),
            kombu.Queue("events", events, "#", auto_delete=True),
            kombu.Queue("durable events", events, "#", expires=600),
            kombu.Queue("tasks", kombu.Exchange("e"), expires=1),
            Broadcast("all"),
        ):
            queue(channel).declare()
        expiring = {queue: ttl_ms for queue, ttl_ms in self.bindings().items() if ttl_ms}
        self.assertEqual(expiring, {mailbox.reply_queue.name: 60_000, "events": 60_000, "durable events": 660_000})
        self.assertEqual(len(self.bindings()), 6)
        close(channel)
        self.assertCountEqual(self.bindings(), ["durable events", "tasks"])

    def test_the_binding_of_an_event_queue_is_renewed(self):
        with mock.patch("sqlite_msg.celery._broker._TEMPORARY_BINDING_MS", 600):
            channel = self.channel(lease_ms=600)
            kombu.Queue("q", kombu.Exchange("celeryev", "topic"), exclusive=True)(channel).declare()
            seen = set()
            until(lambda: seen.update(column(self.db, "SELECT id FROM msg_messages WHERE ttl = 600")) or len(seen) > 1)

    def test_renewals_remove_only_the_bindings_of_a_dead_process(self):
        program = """if True:
            import json, os, sys, kombu, sqlite_msg.celery
            channel = kombu.Connection(sys.argv[1], transport_options=json.loads(sys.argv[2])).default_channel
            kombu.Queue("dead", kombu.Exchange("e"), auto_delete=True)(channel).declare()
            kombu.Queue("durable", kombu.Exchange("e"))(channel).declare()
            os._exit(0)
        """
        self.run_python(program)
        renewing, stalled = (Bindings(self.channel().broker._query) for _ in range(2))
        for queue, bindings in ("renewing", renewing), ("stalled", stalled):
            bindings.add_temporary(Binding("e", "direct", "", queue, None), None, outlives_connection=False)
        for _ in range(4):
            renewing.renew()
        self.assertIn("dead", self.bindings())
        renewing.renew()
        stored = column(self.db, "SELECT value ->> 3 FROM msg_messages")
        self.assertCountEqual(stored, ["durable", "stalled", "renewing", "renewing"])

    def test_a_queue_stays_bound_if_any_declaration_is_durable(self):
        first, second = self.channel(), self.channel()
        kombu.Queue("q", kombu.Exchange("e"), "q", auto_delete=True)(first).declare()
        kombu.Queue("q", kombu.Exchange("e"), "q")(second).declare()
        close(first)
        publish(self.channel(), 1, exchange="e")
        self.assertEqual(take_all(second), [1])

    def test_a_command_leaves_no_thread(self):
        app, before = self.application(), set(threading.enumerate())
        self.assertEqual(app.control.ping(timeout=0.01), [])
        until(lambda: set(threading.enumerate()) <= before)

    def test_a_thread_that_fetched_a_result_leaves_no_connection(self):
        program = """if True:
            import gc, json, sys, threading, time, weakref, celery, sqlite_msg.celery
            from celery.app.task import Context
            app = celery.Celery(broker=sys.argv[1], backend="rpc://", broker_transport_options=json.loads(sys.argv[2]))
            brokers, values = weakref.WeakSet(), []

            def request():
                result = app.send_task("t")
                app.backend.store_result(result.id, 7, "SUCCESS", request=Context(reply_to=app.backend.oid))
                values.append(result.get(120))
                brokers.add(app.backend.result_consumer._connection.transport.broker)

            gc.disable()
            for _ in range(3):
                thread = threading.Thread(target=request)
                thread.start(), thread.join()
            assert values == [7] * 3 and len(brokers) == 3
            while any(broker._db for broker in brokers):
                time.sleep(0.02)
            while brokers:
                gc.collect(), time.sleep(0.02)
        """
        self.run_python(program)

    def test_a_greenlet_that_fetched_a_result_leaves_nothing_that_polls(self):
        program = """if True:
            from gevent import monkey; monkey.patch_all()
            import json, sys, celery, gevent, sqlite_msg.celery
            from celery.app.task import Context
            app = celery.Celery(broker=sys.argv[1], backend="rpc://", broker_transport_options=json.loads(sys.argv[2]))

            def finish(result):
                app.backend.store_result(result.id, 7, "SUCCESS", request=Context(reply_to=result.backend.oid))
                return result

            def request():
                fetched, expected, later = (app.send_task("t") for _ in range(3))
                assert finish(fetched).get(120) == 7
                expected.then(called.append)
                results = app.backend.result_consumer
                return expected, later, results.drainer._g, results._connection.transport.broker

            called = []
            expected, later, poller, broker = gevent.spawn(request).get()
            finish(expected)
            poller.get(timeout=120)
            assert called == [expected] and not broker._db
            assert finish(later).get(120) == 7
        """
        self.run_python(program)


class CostsOnMongoDB(Costs):
    target = MONGODB
