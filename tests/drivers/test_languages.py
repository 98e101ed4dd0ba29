"""Go, Ruby and PHP programs that load the extension, among them those of docs/languages/drivers.md."""

import json
import re
import time

import sqlite_msg
from example_workers import EXTENSION, PHP, WorkerCase
from go_programs import build_go
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, outlast_lease, until


def guide(heading):
    """Returns the code under a heading of the guide, with the path of the extension under test."""
    page = (SOURCE / "docs/languages/drivers.md").read_text("utf-8")
    code = re.search(rf"^###? {heading}\n.*?^```\w+\n(.*?)^```", page, re.DOTALL | re.MULTILINE)[1]
    return code.replace("/usr/local/lib/sqlite3/msg.so", str(EXTENSION)).removeprefix("<?php")


class Enqueueing(Case):
    def setUp(self):
        super().setUp()
        self.db = self.connect(isolation_level=None)
        self.db.execute("CREATE TABLE orders(item TEXT)")
        column(self.db, "SELECT msg_purge('orders.new')")

    def jobs(self):
        return sorted(column(self.db, "SELECT value FROM msg_jobs WHERE topic = 'orders.new'"))

    def active_record(self, code):
        connect = "ActiveRecord::Base.establish_connection(adapter: 'sqlite3', database: 'shop.db', timeout: 5000)"
        return ["ruby", "-e", f"{guide('ActiveRecord')}\n{connect}\nOrder.connection.cache do\n{code}\nend"]

    def check_commit_and_rollback(self, *command):
        """The command orders coffee, which fails after its job was enqueued, and then tea twice."""
        self.db.execute(
            "CREATE TRIGGER sold_out BEFORE INSERT ON orders WHEN new.item = 'coffee'"
            " BEGIN SELECT RAISE(ABORT, 'sold out'); END"
        )
        self.assertIn("sold out", self.run_program(*command))
        self.assertEqual(column(self.db, "SELECT item FROM orders"), ["tea", "tea"])
        self.assertEqual(self.jobs(), ["tea", "tea"])

    def test_go_commits_and_rolls_back(self):
        self.run_program(build_go(SOURCE / "tests/packages/programs/go", "."), EXTENSION)
        self.assertEqual(column(self.db, "SELECT item FROM orders ORDER BY 1"), ["milk", "tea"])
        self.assertEqual(column(self.db, "SELECT item FROM shipments ORDER BY 1"), ["milk", "tea"])
        self.assertEqual(self.jobs(), [])

    def test_ruby_commits_and_rolls_back(self):
        calls = "%w[coffee tea tea].each { |item| place_order(db, item) rescue puts $! }"
        self.check_commit_and_rollback("ruby", "-e", guide("Ruby") + calls)

    def test_active_record_commits_and_rolls_back(self):
        calls = "%w[coffee tea tea].each { |item| Order.place(item) rescue puts $! }"
        self.check_commit_and_rollback(*self.active_record(calls))

    def test_php_commits_and_rolls_back(self):
        calls = """foreach (['coffee', 'tea', 'tea'] as $item) {
            try { placeOrder($db, $item); } catch (Exception $error) { echo $error->getMessage(); }
        }"""
        self.check_commit_and_rollback(*PHP, "-r", guide("PHP") + calls)

    def test_the_query_cache_swallows_only_a_cached_select(self):
        calls = """
            select = ->(value) { Order.connection.select_value("SELECT msg_enqueue('orders.new', '#{value}')") }
            2.times { select.call('cached') }
            2.times { Order.uncached { select.call('uncached') } }
            2.times { Order.enqueue('orders.new', 'insert') }"""
        self.run_program(*self.active_record(calls))
        self.assertEqual(self.jobs(), ["cached", "insert", "insert", "uncached", "uncached"])

    def test_php_repeats_only_a_statement_that_it_fetches_from(self):
        calls = """
            $enqueue = fn ($value) => "SELECT msg_enqueue('orders.new', '$value')";
            $db->query($enqueue('query, fetch'))->fetchArray();
            $db->prepare($enqueue('execute, fetch'))->execute()->fetchArray();
            $db->prepare($enqueue('execute'))->execute();
            $db->querySingle($enqueue('querySingle'));
            $db->exec($enqueue('exec'));"""
        self.run_program(*PHP, "-r", guide("PHP") + calls)
        once, twice = ["exec", "execute", "querySingle"], ["execute, fetch", "query, fetch"]
        self.assertCountEqual(self.jobs(), once + twice * 2)


class EnqueueingOnMongoDB(Enqueueing):
    target = MONGODB


class RubyWorker(WorkerCase):
    """What every worker must do. The subclasses run these tests in PHP and on MongoDB."""

    def enqueue(self, path):
        return sqlite_msg.enqueue(self.db, "uploads", path)

    def status(self, job):
        return json.loads(column(self.db, "SELECT msg_status(?)", job)[0])

    def attempts_when_done(self, job):
        until(lambda: self.status(job)["state"] == "done")
        return self.status(job)["attempts"]

    def wait_for_failure(self, job, text=""):
        errors = "SELECT error FROM msg_runs WHERE id = ? AND outcome = 'failed'"
        self.assertIn(text, until(lambda: column(self.db, errors, job))[0])

    def test_a_slow_job_outlasts_its_lease_while_another_worker_waits(self):
        job = self.enqueue("slow")
        with self.worker_in_job("slow"):
            self.start_worker()
            self.assertEqual(self.attempts_when_done(self.enqueue(self.upload("quick"))), 1)
            outlast_lease(self.db, "uploads", renewed=True)
        self.assertEqual(self.attempts_when_done(job), 1)
        self.assert_stored("quick", "slow")

    def test_a_failed_job_is_rolled_back_and_retried(self):
        self.db.execute("CREATE TRIGGER refuse AFTER INSERT ON checksums BEGIN SELECT RAISE(FAIL, 'not now'); END")
        without_path, job = self.enqueue(None), self.enqueue("späte Datei")
        refused = self.enqueue(self.upload("refused"))
        self.start_worker()
        self.wait_for_failure(without_path)
        self.wait_for_failure(job, "späte Datei")
        self.wait_for_failure(refused, "not now")
        self.db.execute("DROP TRIGGER refuse")
        self.upload("späte Datei")
        self.assertGreater(self.attempts_when_done(job), 1)
        self.assertGreater(self.attempts_when_done(refused), 1)
        self.assert_stored("späte Datei", "refused")

    def test_sigterm_lets_the_job_finish_and_takes_no_other(self):
        job = self.enqueue("slow")
        with self.worker_in_job("slow") as worker:
            waiting = self.enqueue(self.upload("quick"))
            worker.terminate()
            time.sleep(0.5)  # The worker needs a moment to notice the signal.
        self.assertEqual(worker.wait(PATIENCE_S), 0)
        self.assertEqual(self.attempts_when_done(job), 1)
        self.assertEqual(self.status(waiting)["attempts"], 0)
        self.assert_stored("slow")
        self.assertEqual(self.log.read_text(), "")

    def test_the_job_of_a_killed_worker_is_written_once(self):
        job = self.enqueue("slow")
        with self.worker_in_job("slow") as worker:
            worker.kill()
            worker.wait()
        outlast_lease()
        self.start_worker()
        self.assertEqual(self.attempts_when_done(job), 2)
        self.assert_stored("slow")

    def test_a_lost_claim_is_rolled_back(self):
        job = self.enqueue("slow")
        with self.worker_in_job("slow"):
            self.assertEqual(column(self.db, "SELECT msg_cancel(?)", job), [1])
        self.assertEqual(self.attempts_when_done(self.enqueue(self.upload("quick"))), 1)
        self.assert_stored("quick")
        self.assertEqual(self.log.read_text(), "")

    def test_a_failed_commit_is_reported_and_retried(self):
        if self.target == "local":
            self.skipTest("The extension fails a COMMIT only on MongoDB.")
        taken = sqlite_msg.enqueue(self.db, "other", None)
        send = f"INSERT INTO msg_jobs(topic, id) VALUES ('other', '{taken}')"
        self.db.execute(f"CREATE TRIGGER refuse AFTER INSERT ON checksums WHEN new.path <> 'quick' BEGIN {send}; END")
        refused = self.enqueue(self.upload("refused"))
        self.start_worker()
        self.wait_for_failure(refused, "msg: EXISTS:")
        self.assertEqual(self.attempts_when_done(self.enqueue(self.upload("quick"))), 1)
        self.assert_stored("quick")
        self.db.execute("DROP TRIGGER refuse")
        self.assertGreater(self.attempts_when_done(refused), 1)
        self.assert_stored("quick", "refused")

    def test_a_locked_file_costs_no_attempt(self):
        job = self.enqueue("slow")
        with self.worker_in_job("slow", busy_timeout_ms=100):
            self.db.execute("BEGIN IMMEDIATE")
        outlast_lease(self.db, "uploads", renewed=self.target != "local")
        time.sleep(0.5)  # The worker's wait for the lock times out several times.
        self.db.execute("COMMIT")
        self.assertEqual(self.attempts_when_done(job), 1)
        # The idle worker meets the lock in its claim.
        self.db.execute("BEGIN IMMEDIATE")
        job = self.enqueue(self.upload("quick"))
        time.sleep(1.2)
        self.db.execute("COMMIT")
        self.assertEqual(self.attempts_when_done(job), 1)
        self.assert_stored("slow", "quick")

    def test_a_job_that_cannot_be_settled_returns(self):
        if self.target != "local":
            self.skipTest("The trigger that refuses every settlement needs the tables of the local store.")
        job = self.enqueue("slow")
        with self.worker_in_job("slow", lease_ms=1500):
            self.db.execute(
                "CREATE TRIGGER refuse BEFORE DELETE ON msg_store_claim BEGIN SELECT RAISE(ABORT, 'not now'); END"
            )
        until(lambda: "msg: BACKEND" in self.log.read_text())
        self.db.execute("DROP TRIGGER refuse")
        self.assertEqual(self.attempts_when_done(job), 2)
        self.assert_stored("slow")


class PhpWorker(RubyWorker):
    language = "php"


class RubyWorkerOnMongoDB(RubyWorker):
    target = MONGODB


class PhpWorkerOnMongoDB(PhpWorker):
    target = MONGODB
