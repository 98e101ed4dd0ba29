"""A standalone mongod can be read, but a node that may write refuses it."""

import json
import os
from unittest import mock

from harness import OwnServer, costly, main, support, until

REFUSAL = "standalone mongod"
OFFLINE = {"offline": True}


@support.fresh_database
class Standalone(OwnServer):
    how = {"standalone": True}

    def test_a_writable_node_is_refused_with_the_remedy(self):
        reader = self.db(None, {"read_only": True})  # The writers find its store connected.
        target = support.target_of(self.path)
        for settings in {}, {"outbox": False}, {"queue": "other"}:
            for text in "msg: UNSUPPORTED", "mongod --replSet rs0", "rs.initiate()":
                self.assertFails(text, reader.one, "SELECT msg_open(?, ?)", target, json.dumps(settings))
        self.assertEqual(self.admin.collections(self.database), [])

    def test_a_read_only_node_reads_and_is_told_the_remedy(self):
        self.insert({"topic": "mail", "value": "welcome", "exclusive": True, "processed_by": []})
        reader = self.db(None, {"read_only": True})
        self.assertEqual(reader.rows("SELECT topic, value FROM msg_jobs"), [("mail", "welcome")])
        self.assertIn("--replSet", reader.one("SELECT advice FROM msg_doctor WHERE item = 'topology'"))
        self.assertFails("needs change streams", reader.rows, "SELECT * FROM msg_watch('*', 0)")


@support.fresh_database
class Conversion(OwnServer):
    how = {"standalone": True}

    @costly
    def test_an_offline_node_keeps_its_jobs_until_the_server_is_a_replica_set(self):
        db = self.db(None, OFFLINE)
        db.enqueue("mail", 1)
        # The relay would give up a batch that the server had rejected three times.
        until(lambda: db.one("SELECT attempts FROM msg_pending") > 3)
        self.assertFails(REFUSAL, db.claim, "mail")
        self.assertFails(REFUSAL, db.rows, "SELECT * FROM msg_jobs")
        self.assertFails(REFUSAL, db.rows, "SELECT * FROM msg_await('news', 100)")
        second = self.db(None, OFFLINE)
        second.enqueue("mail", 2)
        self.assertEqual(second.one("SELECT msg_flush(100)"), 2)
        pending = second.rows("SELECT state, last_error FROM msg_pending")
        self.assertEqual([state for state, _ in pending], ["waiting"] * 2)
        self.assertIn(REFUSAL, pending[0][1])
        second.close()
        db.close()
        self.assertEqual(self.admin.collections(self.database), [])

        [node] = self.cluster.nodes
        node.kill()
        self.cluster.set_name = "rs0"
        node.start()
        # A member that does not know its set yet must not be taken for a standalone server.
        with mock.patch.dict(os.environ, MSG_TEST_MONGODB_URI=f"mongodb://{node.name}/?directConnection=true"):
            restarted = self.worker(None, {**OFFLINE, "write_timeout_ms": 500})
        self.assertNotIn(REFUSAL, until(lambda: restarted.one("SELECT last_error FROM msg_pending")))
        self.cluster.initiate()
        self.assertEqual(restarted.one("SELECT msg_flush(30000)"), 0)
        self.assertEqual(restarted.rows("SELECT value FROM msg_jobs ORDER BY value"), [[1], [2]])


if __name__ == "__main__":
    main()
