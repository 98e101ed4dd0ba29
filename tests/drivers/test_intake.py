"""Drivers that cannot load the extension enqueue through an intake table, beside a worker in another process."""

import json
import re
import shutil
from pathlib import Path

from example_workers import WorkerCase
from go_programs import build_go
from installed import MONGODB, SOURCE, column, outlast_lease, until

PROGRAMS = Path(__file__).parent / "intake"
PAGE = (SOURCE / "docs/languages/drivers.md").read_text("utf-8")
# The open transaction makes the client take another connection from its pool.
PRINT_TIMEOUTS = """
for (const connection of [await db.transaction("deferred"), db]) {
  console.log((await connection.execute("PRAGMA busy_timeout")).rows[0].timeout);
}"""


class Local(WorkerCase):
    def check(self, *command):
        self.db.execute("CREATE TABLE uploads(path TEXT)")
        self.db.execute(
            "CREATE TABLE outgoing_jobs(id INTEGER PRIMARY KEY, topic TEXT NOT NULL, value, options TEXT, error TEXT)"
        )
        self.run_program(*command, "rollback:undone", "commit:slow")
        with self.worker_in_job("slow", intake="outgoing_jobs") as worker:
            self.run_program(*command, f"commit:{self.upload('waiting')}", "rollback:undone")
            worker.kill()
            worker.wait()
        outlast_lease()

        # These transactions compete with the worker, which moves and handles the earlier ones meanwhile.
        self.start_worker(intake="outgoing_jobs")
        later = [self.upload(f"file-{n}") for n in range(20)]
        self.run_program(*command, *(step for path in later for step in ("rollback:undone", f"commit:{path}")))

        committed = ["slow", "waiting", *later]
        until(lambda: len(column(self.db, "SELECT id FROM msg_runs WHERE outcome = 'done'")) >= len(committed))
        self.assertEqual(column(self.db, "SELECT path FROM uploads"), committed)
        self.assert_stored(*committed)
        self.assertEqual(column(self.db, "SELECT value FROM outgoing_jobs"), [])
        self.assertEqual(column(self.db, "SELECT value FROM msg_jobs"), [])
        self.assertEqual(self.log.read_text(), "")

    def test_a_pure_go_driver(self):
        self.check(build_go(PROGRAMS, "."))

    def test_pdo(self):
        self.check("php", PROGRAMS / "upload.php")

    def test_the_client_of_libsql(self):
        self.check("node", shutil.copy(PROGRAMS / "upload.mjs", self.folder))

    def test_the_example_for_libsql_enqueues_and_sets_the_timeout_of_each_connection(self) -> None:
        [table] = re.findall(r"^CREATE TABLE outgoing_jobs.*", PAGE, re.MULTILINE)
        [example] = re.findall(r"^```js\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
        self.db.executescript(f"{table} CREATE TABLE orders(item TEXT)")
        printed = self.run_program("node", "--input-type=module", "-e", example + PRINT_TIMEOUTS)
        self.assertEqual(printed.split(), ["30000", "30000"])
        self.assertEqual(column(self.db, "SELECT item FROM orders"), ["tea"])
        worker = self.connect(isolation_level=None)
        settings = json.dumps({"queue": self.queue, "intake": "outgoing_jobs"})
        column(worker, "SELECT msg_open(?, ?)", self.target, settings)
        self.assertEqual(column(worker, "SELECT value FROM msg_claim('mail')"), ["shop@example.org"])


class MongoDB(Local):
    target = MONGODB
