"""A released process and a new one share an outbox table."""
# test-labels: slow one-layout
from harness import Background, OwnServer, main
from released.build import released_worker


class SharedTable(OwnServer):
    release = "e213b4c"

    def test_a_released_process_delivers_a_new_delay_and_keeps_the_index_whole(self):
        self.fail_point("alwaysOn", failCommands=["insert"], errorCode=50)
        new = self.worker(None, {"offline": True})
        new.rows("INSERT INTO msg_jobs(topic, value, delay_ms) VALUES ('t', 'new', '1h')")
        new.kill()
        self.fail_point("off")
        old = released_worker(self, None, {"offline": True}, release=self.release)
        old.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 'old')")
        self.assertEqual(old.one("SELECT msg_flush(30000)"), 0)
        self.assertEqual(old.rows("SELECT value, state FROM msg_messages ORDER BY value"),
                         [["new", "delayed"], ["old", "ready"]])
        self.assertEqual(old.one("PRAGMA integrity_check"), "ok")

    def test_released_and_new_processes_commit_at_once(self):
        workers = [released_worker(self, None, {}, release=self.release), self.worker(), self.worker(), self.worker()]
        workers[0].rows("PRAGMA journal_mode = WAL")
        workers[0].rows("CREATE TABLE app(x)")

        def send(worker):
            worker.rows("PRAGMA busy_timeout = 60000")
            for _ in range(15):
                worker.rows("INSERT INTO app SELECT msg_enqueue('t', count(*)) FROM app")
            self.assertEqual(worker.one("SELECT msg_flush(60000)"), 0)

        for thread in [Background(send, worker) for worker in workers]:
            thread.result(120)
        self.assertEqual([int(message["value"]) for message in self.find()], list(range(60)))


class SharedTableOf030(SharedTable):
    release = "e7dbedf"


class SharedTableOf040(SharedTable):
    release = "3d2d655"


class SharedTableOf050(SharedTable):
    release = "79beee4"


class SharedTableOf060(SharedTable):
    release = "ac92d9b"


class SharedTableOf070(SharedTable):
    release = "211da1d"


if __name__ == "__main__":
    main()
