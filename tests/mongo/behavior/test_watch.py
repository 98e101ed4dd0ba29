"""msg_watch on MongoDB: the locks of Java nodes, and a change stream that is lost."""

from atlas import Atlas
from harness import HOUR_MS, Case, clock, date, home, java_message, lane, locks, main, now_ms, until

CURSOR_NOT_FOUND = {"errmsg": "cursor not found", "code": 43}
HISTORY_LOST = {"errmsg": "the resume point may no longer be in the oplog", "code": 286}
SHUTTING_DOWN = {"errmsg": "the server is shutting down", "code": 91}


class Watching(Case):
    layout = "standard"

    def start(self):
        self.shop = self.db("shop", {"layout": self.layout})
        self.start_watcher()

    def start_watcher(self):
        self.watcher = self.db("watcher", {"layout": self.layout, "read_only": True})
        self.watcher.rows("SELECT * FROM msg_watch('*', 0)")

    def read(self):
        return self.watcher.column("SELECT event || coalesce(' ' || actor, '') FROM msg_watch('*', 100)")

    def events(self):
        """Returns the events before a new marker message."""
        self.shop.send("marker")
        rows = []
        until(lambda: rows.extend(self.read()) or rows[-1:] == ["sent shop"])
        return rows[:-1]

    def java_job(self, collection=None, **fields):
        job = java_message("t", exclusive=True, sender="java", ttl_ms=HOUR_MS, **fields)
        self.insert(job, collection=collection or home("t", self.layout))
        return job["_id"]

    def lock(self, id):
        self.insert({"_id": id, "lock_id": "node"}, collection=locks("t", self.layout))

    def change(self, id, change, collection=None):
        self.admin.update(self.database, collection or home("t", self.layout), {"_id": id}, change)

    def delete(self, collection, id):
        self.admin.run(self.database, {"delete": collection, "deletes": [{"q": {"_id": id}, "limit": 1}]})

    def unlock(self, id):
        self.delete(locks("t", self.layout), id)


class Standard(Watching):
    def test_a_lock_is_a_claim(self):
        self.start()
        id = self.java_job()
        for changes in [], ["$addToSet", "$pull"], ["$addToSet"], []:
            self.lock(id)
            for operator in changes:
                self.change(id, {operator: {"processed_by": "node"}})
            self.unlock(id)
        self.delete(home("t", self.layout), id)
        attempt = ["claimed node", "released node"]
        self.assertEqual(self.events(), ["sent java", *attempt, *attempt, "claimed node", "done node"])

    def test_a_lock_from_before_the_start(self):
        id = self.java_job(processed_by=["node"])
        self.lock(id)
        self.start()
        self.unlock(id)
        self.assertEqual(self.events(), ["done node"])

    def test_a_job_that_is_deleted_under_its_lock(self):
        self.start()
        for deletes, event in (True, "done node"), (False, "removed node"):
            id = self.java_job(delete_after_processing=deletes)
            self.lock(id)
            self.delete(home("t", self.layout), id)
            self.unlock(id)
            self.assertEqual(self.events(), ["sent java", "claimed node", event])

    def test_a_job_that_expires_under_its_lock_is_not_done(self):
        self.start()
        sql, rows = "SELECT event, value FROM msg_watch('*', 100) WHERE event IN ('done', 'removed')", []
        for lock_goes_first in False, True:
            id = self.java_job(delete_at=date(now_ms() - 1000))
            self.lock(id)
            self.change(id, {"$addToSet": {"processed_by": "node"}})
            if lock_goes_first:
                self.unlock(id)
            self.delete(home("t", self.layout), id)
        until(lambda: rows.extend(self.watcher.rows(sql)) or len(rows) == 2)
        self.assertEqual(rows, [("removed", "expired")] * 2)

    def test_a_sent_row_has_the_fields_of_a_subclass(self):
        self.start()
        self.java_job(class_name="com.example.OrderMsg", order_no="A-7")
        rows = []
        until(lambda: rows.extend(self.watcher.column("SELECT extra FROM msg_watch('*', 100)")) or rows)
        self.assertEqual(rows, self.shop.column("SELECT extra FROM msg_jobs"))
        self.assertIn("A-7", rows[0])

    def test_a_java_job_dies_once(self):
        self.start()
        self.java_job()
        self.shop.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
        self.assertEqual(self.events(), ["sent java", "claimed shop", "dead shop"])
        self.shop.rows("SELECT msg_redrive('t')")
        self.shop.rows("SELECT msg_ack(id) FROM msg_claim('t')")
        self.assertEqual(self.events(), ["claimed shop", "done shop"])


class Multi(Standard):
    layout = "multi"

    def test_a_mark_ends_a_job_in_a_lane(self):
        self.start()
        id = self.java_job(lane("node", "multi"), recipients=["node"])
        self.change(id, {"$addToSet": {"processed_by": "node"}}, lane("node", "multi"))
        self.assertEqual(self.events(), ["sent java", "done node"])

    def test_a_queue_with_a_similar_name_is_left_out(self):
        self.start()
        self.db("other", {"layout": "multi", "queue": "msg_x"}).enqueue("t")
        self.assertEqual(self.events(), [])


class LostStream(Watching):
    def setUp(self):
        super().setUp()
        self.shop = self.db("shop")
        self.between = self.link(Atlas)
        self.start_watcher()
        self.java_job()

    def test_a_lost_cursor_is_resumed(self):
        self.between.refuse("getMore", CURSOR_NOT_FOUND, 1)
        self.assertEqual(self.events(), ["sent java"])
        self.assertEqual(self.between.refused, [])

    def test_an_outage_is_an_error_and_loses_nothing(self):
        outage = self.between.refuse("getMore", SHUTTING_DOWN)
        self.assertFails("UNAVAILABLE", self.read)
        outage.end()
        self.assertEqual(self.events(), ["sent java"])

    def test_a_span_outlasts_an_outage_or_ends_with_a_gap(self):
        def drive(event):
            """The first row starts an outage, which ends unless it is the second span."""
            if not outages[spans:]:
                outages.append(self.between.refuse("getMore", SHUTTING_DOWN, *([] if spans else [4])))
                self.shop.send("during")
            if spans or event == "during":
                clock.skip(HOUR_MS + (5000 if spans else 0))
            return event

        outages, sql = [], "SELECT drive(coalesce(topic, event)) FROM msg_watch('*') WHERE duration_ms = '1h'"
        self.watcher.con.create_function("drive", 1, drive)
        spans = 0
        self.assertEqual(self.watcher.column(sql), ["t", "during"])
        spans = 1
        self.java_job()
        self.assertEqual(self.watcher.column(sql), ["t", "missed"])

    def test_a_stream_that_cannot_be_resumed_is_a_gap(self):
        self.between.refuse("getMore", HISTORY_LOST, 2)
        self.assertEqual(self.read(), ["missed"])
        self.shop.rows("SELECT msg_purge('t')")
        self.assertEqual(self.events()[-1:], ["removed"])


if __name__ == "__main__":
    main()
