"""A released process that cannot read a change of a schedule still delivers the jobs behind it."""

# test-labels: slow one-layout
from harness import OwnServer, main
from released.build import released_worker


class ReleasedRelay(OwnServer):
    def test_it_refuses_the_change_and_delivers_the_job(self):
        worker, other = self.worker(), self.db(path=self.path + ".other")
        worker.rows("BEGIN")
        worker.rows("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s', '@yearly', 't')")
        worker.rows("SELECT msg_enqueue('t', 1), msg_enqueue('t', 2, '{\"delay_ms\": 60000}')")
        reached = self.stall("commitTransaction")
        worker.start("COMMIT")
        reached()
        worker.kill()
        self.fail_point("off")
        self.admin.run("admin", {"killAllSessions": []})  # The killed relay has left its transaction open.

        released = released_worker(self, release="e213b4c")
        self.assertEqual(released.one("SELECT msg_flush(15000)"), 1)
        self.assertEqual(other.column("SELECT value FROM msg_jobs ORDER BY 1"), [1, 2])
        self.assertEqual(other.column("SELECT name FROM msg_schedules"), [])
        released.close()
        self.assertEqual(self.db().one("SELECT msg_flush(15000)"), 0)
        self.assertEqual(other.column("SELECT name FROM msg_schedules"), ["s"])


if __name__ == "__main__":
    main()
