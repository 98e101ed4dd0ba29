"""Data that the released version wrote (record_released.py) opens whole and can be worked off."""

import json

import support
from record_released import BATCH
from released import dump


@support.fresh_database
class ReleasedData(support.Case):
    def work_off(self, db, topic):
        """Claims and acknowledges everything that is or becomes ready. Returns the values."""
        values = []
        while jobs := db.claims(topic):
            db.rows("BEGIN")
            db.rows("INSERT INTO log VALUES (?)", topic)
            ids = json.dumps([job["id"] for job in jobs])
            self.assertEqual(db.one("SELECT msg_ack(?)", ids), len(jobs))
            db.rows("COMMIT")
            values += [job["value"] for job in jobs]
        return values

    def test_every_message_is_kept_and_delivered(self):
        dump.restore(self)
        worker, shop = self.db("worker"), self.db("shop")
        worker.rows("CREATE TABLE log(topic)")

        with self.subTest("every column reads as it did in the release"):
            recorded = dump.read_lines(dump.ROWS)
            self.assertEqual(dump.messages(shop, list(recorded[0])), recorded)

        with self.subTest("a key still deduplicates"):
            first = shop.one("SELECT id FROM msg_messages WHERE value = 'urgent'")
            self.assertEqual(shop.enqueue("ready", "again", key="k"), first)

        with self.subTest("ready messages keep their order and their types"):
            typed = [None, 2**63 - 1, 19.99, "Grüße", b"\x00\xff", "[1,{}]"]
            expected = ["urgent", *typed, "expiring", "addressed"]
            self.assertEqual(self.work_off(worker, "ready"), expected)

        with self.subTest("ended leases and delays return, acked and expired messages do not"):
            self.assertEqual(self.work_off(worker, "swept"), ["lease ended"] * BATCH + ["due"])

        with self.subTest("claims hold until they are settled by token or by name"):
            self.assertEqual(shop.claims("jobs"), [])
            locks = shop.dicts("SELECT id, token FROM msg_locks ORDER BY id")
            self.assertEqual(shop.one("SELECT msg_release(?)", json.dumps(locks[:1])), 1)
            ids = json.dumps([lock["id"] for lock in locks])
            self.assertEqual(worker.one("SELECT msg_ack(?)", ids), BATCH)
            self.assertEqual(self.work_off(worker, "jobs"), [0, "second", "third"])

        with self.subTest("dead and delayed messages can be brought back"):
            self.assertEqual(shop.one("SELECT msg_redrive('jobs')"), 1)
            shop.rows("UPDATE msg_messages SET deliver_at = timestamp WHERE topic = 'jobs' AND state = 'delayed'")
            self.assertCountEqual(self.work_off(worker, "jobs"), ["rejected", "retried", "delayed"])

        with self.subTest("listeners get what they have not seen"):
            self.assertCountEqual(worker.values("news"), ["unseen", "direct"])
            self.assertEqual(shop.values("news"), ["answer"])


if __name__ == "__main__":
    support.main()
