"""The programs of examples/java, with sqlite-jdbc and HikariCP."""

import os
import subprocess
import tempfile
from urllib.parse import urlsplit

from example_workers import EXAMPLES, EXTENSION
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, until
from proxy import Proxy

JARS = os.environ["MSG_JARS"]
POOL = range(4)


class Java(Case):
    target = MONGODB

    @classmethod
    def setUpClass(cls):
        classes = cls.enterClassContext(tempfile.TemporaryDirectory())
        sources = [*EXAMPLES.glob("java/*.java"), SOURCE / "tests/drivers/PoolDriver.java"]
        subprocess.run(["javac", "-Xlint:all", "-Werror", "-cp", JARS, "-d", classes, *sources], check=True)
        cls.java = ["java", "--enable-native-access=ALL-UNNAMED", "-XX:TieredStopAtLevel=1", "-cp", f"{classes}:{JARS}"]

    def setUp(self):
        super().setUp()
        self.db = self.connect(isolation_level=None, timeout=PATIENCE_S)
        self.db.execute("CREATE TABLE orders(item TEXT)")
        # The jobs of a subscription outlast the events, however long the test takes.
        self.db.execute("INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES ('seen', 'order.placed')")
        column(self.db, "SELECT msg_purge('seen')")

    def start_pool(self, target):
        self.pool = self.enterContext(
            subprocess.Popen(
                [*self.java, "PoolDriver", EXTENSION],
                cwd=self.folder,
                env={**os.environ, "MSG_TARGET": target},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        )
        self.addCleanup(self.pool.kill)

    def finish_pool(self):
        self.pool.stdin.close()
        self.assertEqual(self.pool.wait(PATIENCE_S), 0)

    def ask(self, number, command):
        """Returns the identity of that pooled connection, and the command's outcome."""
        print(number, command, file=self.pool.stdin, flush=True)
        connection, outcome = self.pool.stdout.readline().strip().split(" ", 1)
        return connection, outcome

    def order(self, number, item):
        connection, outcome = self.ask(number, item)
        self.assertEqual(outcome, "ok")
        return connection

    def check_rows_and_events(self, items):
        """Returns the node that sent each item's event."""
        until(lambda: column(self.db, "SELECT msg_flush()") == [0])
        events = self.db.execute("SELECT value, sender FROM msg_jobs WHERE topic = 'seen'").fetchall()
        self.assertCountEqual(column(self.db, "SELECT item FROM orders"), items)
        self.assertCountEqual([item for item, _ in events], items)
        return dict(events)

    def test_the_example_without_a_pool_ships_its_orders(self):
        self.assertEqual(self.run_program(*self.java, "Orders", EXTENSION), "shipped tea\nshipped milk\n")

    def test_concurrent_orders_commit_with_their_events(self):
        items = [f"item-{n}" for n in range(40)]
        output = self.run_program(*self.java, "PooledOrders", EXTENSION, *items)
        self.assertCountEqual(output.splitlines(), [f"placed {item}" for item in items])
        self.check_rows_and_events(items)

    def test_rows_and_events_match_on_every_connection_after_an_outage(self):
        proxy = Proxy(self)
        self.start_pool(proxy.target)
        connections = [self.order(number, f"before-{number}") for number in POOL]

        proxy.down.set()
        self.assertEqual([self.order(number, f"during-{number}") for number in POOL], connections)
        proxy.down.clear()

        for number in POOL:
            until(lambda number=number: self.ask(number, "ping")[1] == "ok")
            self.assertEqual(self.order(number, f"after-{number}"), connections[number])
        self.finish_pool()
        items = [f"{when}-{number}" for when in ("before", "during", "after") for number in POOL]
        senders = self.check_rows_and_events(items)
        # Each connection is a node of its own, so the senders show that the example used the chosen ones.
        self.assertEqual(len(set(senders.values())), len(POOL))
        for number in POOL:
            self.assertEqual(senders[f"after-{number}"], senders[f"before-{number}"])

    def check_replacement(self, action, error):
        """An order of coffee runs the statement `action`, which ends its transaction with this error."""
        self.db.execute(f"CREATE TRIGGER coffee BEFORE INSERT ON orders WHEN new.item = 'coffee' BEGIN {action}; END")
        self.start_pool(self.target)
        evicted, outcome = self.ask(0, "coffee")
        self.assertIn(error, outcome)
        self.assertNotIn(evicted, [self.order(number, "tea") for number in POOL])
        self.finish_pool()
        self.check_rows_and_events(["tea"] * len(POOL))

    def test_a_connection_whose_transaction_sqlite_has_ended_is_replaced(self):
        self.check_replacement("SELECT RAISE(ROLLBACK, 'sold out')", "sold out")

    def test_a_connection_whose_commit_has_failed_is_replaced(self):
        [taken] = column(self.db, "SELECT msg_enqueue('other', NULL)")
        self.check_replacement(f"INSERT INTO msg_jobs(topic, id) VALUES ('other', '{taken}')", "msg: EXISTS:")

    def test_a_pool_that_cannot_open_the_queue_fails_without_showing_the_password(self):
        parts = urlsplit(Proxy(self).target)
        target = parts._replace(netloc=f"nobody:secret-word@{parts.netloc}").geturl()
        output = self.run_program(*self.java, "PooledOrders", EXTENSION, "tea", fails=True, MSG_TARGET=target)
        self.assertIn("msg: AUTH", output)
        self.assertNotIn("secret-word", output)
        self.check_rows_and_events([])
