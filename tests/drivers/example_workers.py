"""Runs the Ruby and PHP workers of examples/, which store the checksums of uploaded files."""

import contextlib
import hashlib
import json
import os
import subprocess
import uuid
from pathlib import Path

import sqlite_msg
from installed import LEASE_MS, PATIENCE_S, SOURCE, Case, column, until

EXAMPLES = SOURCE / "examples"
EXTENSION = Path(sqlite_msg.loadable_path()).resolve()
PHP = ["php", "-d", f"sqlite3.extension_dir={EXTENSION.parent}"]
COMMANDS = {
    "ruby": lambda: ["ruby", EXAMPLES / "ruby/worker.rb", EXTENSION],
    "php": lambda: [*PHP, EXAMPLES / "php/worker.php"],
}
CONTENT = b"The content of an upload."


class WorkerCase(Case):
    """A test with a queue of its own, whose workers are written in `language`."""

    language = "ruby"

    def setUp(self):
        super().setUp()
        self.queue = f"q{uuid.uuid4().hex}"
        self.log = self.folder / "workers.log"
        self.db = self.connect(isolation_level=None, timeout=PATIENCE_S)
        self.db.execute("PRAGMA journal_mode = WAL")
        column(self.db, "SELECT msg_open(?, json_object('queue', ?))", self.target, self.queue)
        self.db.execute("CREATE TABLE checksums(path TEXT, sha256 TEXT)")
        self.db.execute(
            "INSERT INTO msg_policies(topic, max_attempts, backoff_ms, backoff_max_ms, keep_ms)"
            " VALUES ('uploads', 1000, 50, 200, '1h')"
        )

    def start_worker(self, **settings):
        options = json.dumps({"queue": self.queue, "lease_ms": LEASE_MS, **settings})
        environment = {**os.environ, "MSG_TARGET": self.target, "MSG_OPTIONS": options}
        command = COMMANDS[self.language]()
        with self.log.open("a") as log:
            worker = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)
        return worker

    def upload(self, path):
        (self.folder / "partial").write_bytes(CONTENT)
        (self.folder / "partial").replace(self.folder / path)
        return path

    @contextlib.contextmanager
    def worker_in_job(self, path, **settings):
        """Yields a new worker once it reads `path`. That is a named pipe, so the read lasts as long as the block."""
        os.mkfifo(self.folder / path)
        worker = self.start_worker(**settings)

        def open_pipe():
            self.assertIsNone(worker.poll(), self.log.read_text())
            with contextlib.suppress(OSError):  # The pipe has no reader yet.
                return os.open(self.folder / path, os.O_WRONLY | os.O_NONBLOCK)

        with open(until(open_pipe), "wb", buffering=0) as pipe:
            pipe.write(CONTENT)
            self.upload(path)  # Another attempt finds an ordinary file.
            yield worker

    def assert_stored(self, *paths):
        rows = self.db.execute("SELECT path, sha256 FROM checksums").fetchall()
        self.assertCountEqual(rows, [(path, hashlib.sha256(CONTENT).hexdigest()) for path in paths])
