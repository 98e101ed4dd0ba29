"""A released process and a new one share an outbox table."""
# test-labels: slow one-layout
from harness import OwnServer, main
from released.build import released_worker


class SharedTable(OwnServer):
    def test_a_released_process_delivers_a_new_delay_and_keeps_the_index_whole(self):
        self.fail_point("alwaysOn", failCommands=["insert"], errorCode=50)
        new = self.worker(None, {"offline": True})
        new.rows("INSERT INTO msg_jobs(topic, value, delay_ms) VALUES ('t', 'new', '1h')")
        new.kill()
        self.fail_point("off")
        old = released_worker(self, None, {"offline": True}, release="e213b4c")
        old.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 'old')")
        self.assertEqual(old.one("SELECT msg_flush(30000)"), 0)
        self.assertEqual(old.rows("SELECT value, state FROM msg_messages ORDER BY value"),
                         [["new", "delayed"], ["old", "ready"]])
        self.assertEqual(old.one("PRAGMA integrity_check"), "ok")


if __name__ == "__main__":
    main()
