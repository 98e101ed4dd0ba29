"""A local lease outlasts an orderly close or a normal exit, but not a killed process."""

# test-labels: local-only
import os
import signal
import subprocess
import sys

import support
from support import HOUR_MS

# The C library's exit() runs the exit handlers, but Python closes no connection before it.
PRELUDE = f"""
import ctypes, os, signal, sys, support
def connect(**options): return support.Db(sys.argv[1], options=options)
def claim(db): assert db.claim("t", {HOUR_MS})
def exit_without_close(): ctypes.CDLL(None).exit(0)
def kill(): os.kill(os.getpid(), signal.SIGKILL)
def in_child(action):
    if os.fork() == 0:
        action()
    assert os.wait()[1] == 0
"""


class Leases(support.Case):
    def setUp(self):
        super().setUp()
        self.files = 0

    def free_after(self, program, journal_mode="wal"):
        """Runs the program on a new file with one job, and returns how many jobs are then free."""
        self.files += 1
        path = f"{self.path}.{self.files}"
        db = self.db(path=path)
        db.rows(f"PRAGMA journal_mode = {journal_mode}")
        db.enqueue("t")
        db.close()
        command = [sys.executable, "-c", PRELUDE + program, path]
        environment = {**os.environ, "PYTHONPATH": os.path.dirname(support.__file__)}
        status = subprocess.run(command, env=environment, check=False, timeout=support.PATIENCE_S).returncode
        self.assertEqual(status, -signal.SIGKILL if "kill()" in program else 0)
        return len(self.db(path=path).claims("t"))

    def test_a_later_run_of_the_shell_acknowledges(self):
        def shell(sql):
            command = [support.SQLITE3, "-cmd", f".load '{support.MSG_SO}'", self.path, sql]
            return subprocess.check_output(command, text=True).strip()

        shell("INSERT INTO msg_jobs(topic) VALUES ('t'), ('t')")
        claims = shell("SELECT quote(id) || ',' || quote(token) FROM msg_claim('t', 2, '1h')").split()
        self.assertEqual(shell("SELECT count(*) FROM msg_claim('t')"), "0")
        self.assertEqual(shell(f"SELECT msg_ack({claims[0]})"), "1")
        self.assertEqual(os.listdir(self.directory), ["t.db"])
        support.clock.advance(HOUR_MS)
        self.assertEqual([job["attempts"] for job in self.db().claims("t")], [2])

    @support.costly
    def test_an_orderly_end_keeps_the_lease(self):
        for program in (
            "a.close(); kill()",
            "a.rows('SELECT msg_close()'); kill()",
            "exit_without_close()",
            "b = connect(queue='other'); a.close(); b.close(); kill()",
            "b = connect(queue='other'); a.close(); exit_without_close()",
            "a.rows('BEGIN IMMEDIATE'); a.close(); kill()",
            "a.rows('PRAGMA locking_mode = exclusive'); a.enqueue('u'); a.close(); kill()",
            "a.rows('BEGIN IMMEDIATE'); a.rows('SELECT msg_close()'); a.rows('COMMIT'); kill()",
            "a.rows('PRAGMA locking_mode = exclusive'); a.enqueue('u'); a.rows('SELECT msg_close()'); kill()",
        ):
            for journal_mode in ("wal", "delete"):
                with self.subTest(program, journal_mode=journal_mode):
                    self.assertEqual(self.free_after("a = connect(); claim(a); " + program, journal_mode), 0)

    def test_a_killed_process_frees_its_jobs_while_any_node_is_open(self):
        for program in (
            "a = connect(); claim(a); b = connect(queue='other'); b.close()",
            "a = connect(); claim(a); b = connect(queue='other'); a.close()",
            "a = connect(); claim(a); a.open('second'); a.rows('SELECT msg_close()')",
            "a = connect(); claim(a); in_child(exit_without_close)",
        ):
            with self.subTest(program):
                self.assertEqual(self.free_after(program + "; kill()"), 1)

    def test_a_new_claim_ties_the_leases_to_the_process_again(self):
        program = "a = connect(); claim(a); a.close(); a = connect(); a.enqueue('t'); claim(a); kill()"
        self.assertEqual(self.free_after(program), 2)

    def test_a_forked_child_keeps_its_own_lease(self):
        child = "in_child(lambda: (b := connect(), claim(b), exit_without_close()))"
        program = f"connect().rows('SELECT msg_open()'); {child}; kill()"
        self.assertEqual(self.free_after(program, "delete"), 0)  # In WAL mode the child would be refused.

    def test_a_job_that_was_claimed_in_the_dispatch_buffer_stays_leased(self):
        program = "a = connect(dispatch='concurrent'); claim(a); a.enqueue('t'); claim(a); "
        for end in ("exit_without_close()", "a.close(); kill()"):
            self.assertEqual(self.free_after(program + end), 0, end)

    def test_an_exit_does_not_wait_for_the_programs_own_exclusive_lock(self):
        program = "a = connect(busy_timeout_ms=60000); a.rows('PRAGMA locking_mode = exclusive'); claim(a)"
        self.assertEqual(self.free_after(program + "; exit_without_close()"), 1)

    def test_a_close_waits_for_a_locked_file(self):
        db, worker = self.db(), self.worker(options={"busy_timeout_ms": support.PATIENCE_S * 1000})
        db.rows("PRAGMA journal_mode = wal")
        db.enqueue("t")
        worker.one("SELECT msg_claim('t', 1, '1h')")
        db.rows("BEGIN IMMEDIATE")
        worker.process.stdin.close()
        with self.assertRaises(subprocess.TimeoutExpired):
            worker.process.wait(0.3)
        db.rows("COMMIT")
        worker.close()
        self.assertEqual(db.claims("t"), [])

    def test_a_file_that_stays_locked_frees_the_job(self):
        db, worker = self.db(), self.worker(options={"busy_timeout_ms": 1})
        worker.one("SELECT msg_enqueue('t', 1)")
        worker.one("SELECT msg_claim('t', 1, '1h')")
        db.rows("BEGIN IMMEDIATE")
        worker.close()
        db.rows("COMMIT")
        self.assertEqual([job["attempts"] for job in db.claims("t")], [2])


if __name__ == "__main__":
    support.main()
