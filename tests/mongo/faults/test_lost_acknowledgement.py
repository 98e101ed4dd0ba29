"""A job is done although the renewal thread has never learned that its acknowledgement has arrived."""

import json
import threading
from collections.abc import Callable
from contextlib import ExitStack

from between import AWAY, Command
from harness import Case, clock, main, until

CLAIM = "SELECT id, token FROM msg_claim('t', 1, '1h') WHERE renew = 1"
WRITES = "update", "delete", "findAndModify"


class LostReply(Case):
    def setUp(self) -> None:
        super().setUp()
        self.other = self.db("other", path=self.path + ".other")
        self.between = self.link()
        self.me = self.db("me", {"write_timeout_ms": 2000})

    def lose_reply(self, finish: Callable[[], object], jobs_left: int) -> None:
        """Let the first write after `finish` reach the server only when the thread has failed with it."""
        first, may_pass = threading.Lock(), threading.Event()
        self.addCleanup(may_pass.set)

        def is_refused(command: Command) -> bool:
            if command.name in WRITES and first.acquire(blocking=False):
                return not may_pass.wait()
            return command.name in WRITES

        refusal = self.between.refuse(is_refused, AWAY)
        finish()
        until(lambda: refusal.commands)
        may_pass.set()
        until(lambda: self.other.one("SELECT count(*) FROM msg_jobs") == jobs_left)
        refusal.end()

    def finished_job(self) -> tuple[str, str]:
        self.other.enqueue("t")
        [job] = self.me.rows(CLAIM)
        self.lose_reply(lambda: self.me.one("SELECT msg_claim_finish(?, ?)", *job), jobs_left=0)
        return job

    def test_the_workers_own_acknowledgement_succeeds(self) -> None:
        job = self.finished_job()
        self.me.rows("BEGIN")
        self.me.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", *job)
        self.me.rows("COMMIT")

    def test_the_claim_stays_held_when_the_thread_finds_the_job_gone(self) -> None:
        job = self.finished_job()
        self.other.enqueue("t")
        [cancelled] = self.me.rows(CLAIM)
        self.other.one("SELECT msg_cancel(?)", cancelled[0])
        clock.skip(2000)  # The thread now reads both jobs.
        until(lambda: self.me.one("SELECT msg_claim_state(?, ?)", *cancelled) == "cancelled")
        self.assertEqual(self.me.one("SELECT msg_claim_state(?, ?)", *job), "held")
        self.assertEqual(self.me.one("SELECT msg_ack(?, ?)", *job), 1)

    def test_msg_work_counts_the_jobs_as_done(self) -> None:
        for n in range(5):
            self.other.enqueue("t", n)
        errors: list[str] = []
        paused = self.enterContext(ExitStack())
        paused.enter_context(clock.paused())  # All jobs seem quick, so the second claim has the last four.
        self.me.con.create_function("run", 1, lambda n: self.lose_reply(paused.close, jobs_left=1) if n == 4 else None)
        self.me.con.create_function("note", 1, errors.append)
        options = {"max": 5, "lease_ms": "1h", "run": "SELECT run(:value)", "on_error": "SELECT note(:error)"}
        self.assertEqual((self.me.one("SELECT msg_work('t', NULL, ?)", json.dumps(options)), errors), (5, []))


if __name__ == "__main__":
    main()
