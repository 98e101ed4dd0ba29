"""examples/bash/worker.sh runs a command for each job."""

import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path

from support import HOUR_MS, LAYOUT, MSG_SO, PATIENCE_S, SOURCE, Case, clock, main, until

TOPIC = "it's"
WAITS = "touch started; until [ -e finish ]; do sleep 0.05; done"


class BashWorker(Case):
    def setUp(self) -> None:
        super().setUp()
        self.folder = Path(self.directory)
        self.queue = self.db(timeout=PATIENCE_S)
        self.queue.rows("PRAGMA journal_mode = wal")
        self.queue.rows("INSERT INTO msg_policies(topic, backoff_ms, keep_ms) VALUES ('*', 1, '1d')")

    def start(self, script: str, program: str = "sh", **environment: str) -> subprocess.Popen[str]:
        options = json.dumps({"lease_ms": HOUR_MS, "layout": LAYOUT})
        worker = subprocess.Popen(
            [Path(SOURCE, "examples/bash/worker.sh"), self.path, TOPIC, program, "-c", script],
            cwd=self.folder,
            env={**os.environ, "MSG_SO": MSG_SO, "MSG_OPTIONS": options, "TMPDIR": self.directory, **environment},
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.enterContext(worker)
        self.addCleanup(self.kill, worker)
        return worker

    def kill(self, worker: subprocess.Popen[str]) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)

    def start_waiting_job(self) -> tuple[str, subprocess.Popen[str]]:
        job, worker = self.queue.enqueue(TOPIC), self.start(WAITS)
        until((self.folder / "started").exists)
        return job, worker

    def stop(self, worker: subprocess.Popen[str], errors: str = "") -> None:
        worker.terminate()
        (self.folder / "finish").touch()
        self.assertEqual((worker.communicate(timeout=PATIENCE_S)[1], worker.returncode), (errors, 0))
        self.assertEqual(list(self.folder.glob("tmp.*")), [])

    def ending(self, job: str) -> str:
        return self.queue.one("SELECT msg_status(?, ?) ->> 'state'", job, PATIENCE_S * 1000)

    def test_the_command_gets_the_exact_bytes(self) -> None:
        values = [b"a\n\n", b"\xff\xc3(", b"'\"\\ $HOME | `x` *", bytes(range(256)) * 8192, b"", b"end\n", b" -n\r\n"]
        expected = {
            self.queue.one(f"SELECT msg_enqueue(?, CAST(? AS {kind}))", TOPIC, value): value
            for value in values
            for kind in ("TEXT", "BLOB")
        }
        expected |= {self.queue.enqueue(TOPIC, 7): b"7", self.queue.enqueue(TOPIC, None): b""}
        worker = self.start('cat >"$JOB_TOPIC-$JOB_ID"')
        for job, value in expected.items():
            self.assertEqual(self.ending(job), "done")
            self.assertEqual((self.folder / f"{TOPIC}-{job}").read_bytes(), value)
        self.stop(worker)

    def test_a_failed_job_is_retried_up_to_its_limit(self) -> None:
        recovers, dies = self.queue.enqueue(TOPIC), self.queue.enqueue(TOPIC, max_attempts=2)
        worker = self.start("printf $JOB_ATTEMPT >>$JOB_ID; [ $JOB_ATTEMPT = 3 ] || exit 7")
        self.assertEqual((self.ending(recovers), self.ending(dies)), ("done", "dead"))
        self.assertEqual([(self.folder / job).read_text() for job in (recovers, dies)], ["123", "12"])
        self.assertEqual(self.queue.column("SELECT reason FROM msg_jobs"), ["The command exited with status 7."])
        self.stop(worker)

    def test_a_job_outlasts_its_lease(self) -> None:
        job, worker = self.start_waiting_job()
        first_end = self.queue.one("SELECT until FROM msg_locks")
        clock.advance(HOUR_MS * 2 // 3)
        clock.skip(HOUR_MS * 2 // 3)
        until(lambda: self.queue.one("SELECT until FROM msg_locks") > first_end + HOUR_MS // 2)
        clock.advance(HOUR_MS * 2 // 3)
        self.assertGreater(clock.now_ms(), first_end)
        self.assertIsNone(self.queue.claim(TOPIC))
        self.stop(worker)
        self.assertEqual(self.ending(job), "done")

    def test_sigterm_finishes_the_running_job_and_starts_no_other(self) -> None:
        job, worker = self.start_waiting_job()
        following = self.queue.enqueue(TOPIC)
        self.stop(worker)
        self.assertEqual((self.ending(job), self.queue.state(following)), ("done", "ready"))

    def test_the_job_of_a_killed_worker_returns(self) -> None:
        job, worker = self.start_waiting_job()
        worker.kill()
        (self.folder / "finish").touch()
        worker.communicate(timeout=PATIENCE_S)  # This also waits for sqlite3, which shares the pipe.
        clock.advance(2 * HOUR_MS)
        self.assertEqual(self.queue.claim(TOPIC)["id"], job)

    def test_a_cancelled_job_is_reported(self) -> None:
        job, worker = self.start_waiting_job()
        self.queue.rows("SELECT msg_cancel(?)", job)
        self.stop(worker, f"Job {job} was cancelled or taken over while its command ran.\n")

    def test_a_wrong_command_or_target_ends_the_worker_and_costs_no_attempt(self) -> None:
        self.queue.enqueue(TOPIC)
        for mistake in ({"program": "nonsense"}, {"MSG_SO": "./nonsense"}, {"MSG_TARGET": "local:nonsense"}):
            worker = self.start("true", **mistake)
            self.assertIn("nonsense", worker.communicate(timeout=PATIENCE_S)[1])
            self.assertNotEqual(worker.returncode, 0)
        self.assertEqual(self.queue.claim(TOPIC)["attempts"], 1)


if __name__ == "__main__":
    main()
