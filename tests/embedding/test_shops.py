"""The examples in C, Go and Rust are the same shop. Each is built as its guide says."""

import json
import os
import subprocess
import uuid

import builds
from installed import MONGODB, PATIENCE_S, Case, column, until


class C(Case):
    built = staticmethod(builds.c_fetched)

    def setUp(self):
        super().setUp()
        self.program = self.built() / "shop"
        self.options = json.dumps({"queue": f"q{uuid.uuid4().hex}", "lease_ms": 3000})
        self.db = self.connect(isolation_level=None, timeout=PATIENCE_S)
        column(self.db, "SELECT msg_open(?, ?)", self.target, self.options)
        self.log = self.folder / "serve.log"

    def serve(self):
        environment = {**os.environ, "MSG_TARGET": self.target, "MSG_OPTIONS": self.options}
        with self.log.open("w") as log:
            server = subprocess.Popen([self.program, "serve"], cwd=self.folder, env=environment, stdout=log, stderr=log)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        until(lambda: "ready" in self.log.read_text() or server.poll() is not None)
        self.assertIsNone(server.poll(), self.log.read_text())
        return server

    def order(self, item, fails=False):
        return self.run_program(self.program, "order", item, fails=fails, MSG_OPTIONS=self.options)

    def invoices(self):
        return self.db.execute("SELECT * FROM invoices ORDER BY 1").fetchall()

    def jobs(self):
        return self.db.execute("SELECT value, state, attempts FROM msg_jobs WHERE topic = 'billing'").fetchall()

    def serve_until_a_handler_waits(self):
        """The first invoice is a named pipe, so its handler waits for a reader. Meanwhile, a second order commits."""
        os.mkfifo(self.folder / "invoice-1.txt")
        server = self.serve()
        self.order("tea")
        until(lambda: self.jobs() == [(1, "claimed", 1)])
        self.order("tea")
        return server

    def test_it_answers_publishes_listens_and_works(self):
        server = self.serve()
        self.assertIn("sold out", self.order("milk", fails=True))
        self.order("tea")
        until(lambda: self.invoices() and "order.placed 1\n" in self.log.read_text())
        server.terminate()
        self.assertEqual(server.wait(PATIENCE_S), 0)
        self.assertEqual(self.db.execute("SELECT * FROM orders").fetchall(), [(1, "tea", 120)])
        self.assertEqual((self.invoices(), self.jobs()), ([(1, "invoice-1.txt")], []))
        self.assertEqual((self.folder / "invoice-1.txt").read_text(), "Thank you.\n")

    def test_a_worker_outlasts_migrations_and_logs_what_fails(self):
        self.db.executescript("CREATE TABLE invoices(order_id INTEGER, note CHECK (note IS NOT NULL))")
        self.serve()
        until(lambda: "restarting a worker" in self.log.read_text())
        self.db.execute("ALTER TABLE invoices ADD COLUMN path")
        self.order("tea")
        until(lambda: "CHECK constraint failed" in self.log.read_text())
        self.db.executescript("BEGIN IMMEDIATE; DROP TABLE invoices; CREATE TABLE invoices(order_id, note, path); END")
        until(self.invoices)
        self.assertEqual(self.invoices(), [(1, None, "invoice-1.txt")])

    def test_after_a_kill_each_invoice_is_stored_once(self):
        server = self.serve_until_a_handler_waits()
        server.kill()
        server.wait()
        self.assertEqual(self.invoices(), [])
        (self.folder / "invoice-1.txt").unlink()
        self.serve()
        until(lambda: not self.jobs())
        self.assertEqual(self.invoices(), [(1, "invoice-1.txt"), (2, "invoice-2.txt")])

    def test_sigterm_lets_the_job_finish_and_takes_no_other(self):
        server = self.serve_until_a_handler_waits()
        server.terminate()
        self.assertRaises(subprocess.TimeoutExpired, server.wait, 1)
        self.assertEqual((self.folder / "invoice-1.txt").read_text(), "Thank you.\n")
        self.assertEqual(server.wait(PATIENCE_S), 0)
        self.assertEqual((self.invoices(), self.jobs()), ([(1, "invoice-1.txt")], [(2, "ready", 0)]))


class COnMongoDB(C):
    target = MONGODB


class CFoundOnMongoDB(COnMongoDB):
    built = staticmethod(builds.c_found)


class GoStatic(C):
    built = staticmethod(builds.go_static)


class GoOnMongoDB(COnMongoDB):
    built = staticmethod(builds.go)


class Rust(C):
    built = staticmethod(builds.rust)


class RustOnMongoDB(Rust):
    target = MONGODB


class RustOldest(C):
    built = staticmethod(builds.rust_oldest)
