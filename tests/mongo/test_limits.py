"""Queues that are larger than what the server takes in one pipeline or one command."""
import json

from harness import OwnServer, home, java_message, lane, locks, main


class ManyCollections(OwnServer):
    N = 1010  # a pipeline has at most 1,000 stages

    def test_the_tables_show_all_topics_and_lanes(self):
        node = self.db("a", {"layout": "multi", "indexes": "lean", "write_timeout_ms": 60000})
        ids = []
        for i in range(self.N // 2):
            job = java_message("t%d" % i, exclusive=True, ttl_ms=0)
            direct = java_message(job["topic"], recipients=["n%d" % i], ttl_ms=0)
            self.insert(job, collection=home(job["topic"], "multi"))
            self.insert(direct, collection=lane("n%d" % i, "multi"))
            ids += [job["_id"]["$oid"], direct["_id"]["$oid"]]
        self.insert({"_id": job["_id"], "lock_id": "java"}, collection=locks(job["topic"], "multi"))

        self.assertEqual(node.one("SELECT depth FROM msg_queues"), self.N)
        self.assertEqual(node.one("SELECT count(*) FROM msg_topics WHERE depth = 2"), self.N // 2)
        self.assertEqual(node.one("SELECT count(*) FROM msg_lanes WHERE depth = 1"), self.N // 2)
        self.assertEqual(node.rows("SELECT topic, owner FROM msg_locks"), [(job["topic"], "java")])
        self.assertCountEqual([id for id, in node.rows("SELECT id FROM msg_messages")], ids)

        # So many ids, once for each collection, would be more than 16 MiB.
        self.assertEqual(node.one("SELECT count(*) FROM msg_messages WHERE id IN "
                                  "(SELECT value FROM json_each(?))", json.dumps(ids[1:])), self.N - 1)
        worker = self.worker("b", {"layout": "multi", "indexes": "lean"})
        (id, token), = worker.rows("SELECT id, token FROM msg_claim('t7', 1, 600000)")
        claims = [{"id": one, "token": token} for one in [id] + ["%024d" % (i + 1) for i in range(self.N)]]
        self.assertEqual(node.one("SELECT msg_ack(?)", json.dumps(claims)), 1)


if __name__ == "__main__":
    main()
