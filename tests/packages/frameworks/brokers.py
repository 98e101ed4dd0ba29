"""What the tests of the Celery transport share."""

import json
import sys
import uuid

import kombu
import sqlite_msg as msg
import sqlite_msg.celery  # noqa: F401 (This registers the URL.)
from celery import Celery
from installed import PATIENCE_S, Case, column
from proxy import Proxy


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

    def application(self, **options):
        app = self.enterContext(Celery(broker=self.url, backend="rpc://", set_as_current=False))
        app.conf.broker_transport_options = self.options(**options)
        return app

    def run_python(self, program, options=None):
        """Run a program whose arguments are the broker's URL and its options as JSON."""
        return self.run_program(sys.executable, "-c", program, self.url, json.dumps(options or self.options()))

    def outage(self):
        """Return transport options, and functions that begin and end a time in which the store takes no write."""
        if self.target == "local":
            return self.options({"busy_timeout_ms": 50}), lambda: self.db.execute("BEGIN IMMEDIATE"), self.db.rollback
        proxy = Proxy(self)
        return self.options(target=proxy.target), proxy.down.set, proxy.down.clear

    def states(self, topic):
        return sorted(column(self.db, "SELECT state FROM msg_jobs WHERE topic = ?", topic))


def publish(channel, body, key="q", **options):
    kombu.Producer(channel).publish(body, routing_key=key, **options)


def take_all(channel, queue="q"):
    return [message.payload for message in iter(lambda: channel.basic_get(queue, no_ack=True), None)]


def close(channel):
    channel.connection.client.close()


