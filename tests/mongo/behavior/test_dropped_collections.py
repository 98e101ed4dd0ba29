"""A collection that is dropped while a node is open gets its indexes back."""

from harness import Case, home, java_message, lane, locks, long, main, now_ms, support, until


@support.fresh_database
class Standard(Case):
    layout = "standard"

    def node(self, **options):
        return self.db("n", {"layout": self.layout, "registry_update_interval_s": 1, **options})

    def indexes(self, collection):
        if collection not in self.admin.collections(self.database):
            return set()
        return {x["name"] for x in self.admin.run(self.database, {"listIndexes": collection})["cursor"]["firstBatch"]}

    def all_indexes(self):
        found = {name: self.indexes(name) for name in self.admin.collections(self.database)}
        return {name: indexes for name, indexes in found.items() if len(indexes) > 1}

    def await_heartbeats(self):
        for _ in range(2):
            later = {"last_seen": {"$gt": long(now_ms())}}
            until(lambda later=later: self.find(later, "msg_participants"))

    def test_collections_that_another_program_recreates(self):
        n = self.node()
        n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1h')")
        n.enqueue("t", key="k", group="g")
        n.one("SELECT msg_ack(?)", n.claim("t")["id"])
        before = self.all_indexes()
        self.assertLessEqual({home("t", self.layout), locks("t", self.layout), "msg_keys", "sq.runs.msg"}, set(before))
        for collection in before:
            self.admin.run(self.database, {"drop": collection})
            self.insert(java_message("t"), collection=collection)
        until(lambda: self.all_indexes() == before)

    def test_the_database_of_a_sender_that_polls(self):
        n = self.node(use_change_stream=False, indexes="lean")
        n.send("t")
        before = self.indexes(home("t", self.layout))
        self.await_heartbeats()
        self.admin.run(self.database, {"dropDatabase": 1})
        n.send("t")
        until(lambda: self.indexes(home("t", self.layout)) == before)

    def test_the_change_stream_reports_a_drop_before_the_heartbeat(self):
        n = self.node(registry_update_interval_s=3600)
        n.send("t")
        before = self.indexes(home("t", self.layout))
        until(lambda: n.one("SELECT state FROM msg_cursors") == "running")
        self.admin.run(self.database, {"drop": home("t", self.layout)})
        until(lambda: n.send("t") and self.indexes(home("t", self.layout)) == before)

    def test_a_repair_creates_no_collection(self):
        n = self.node()
        n.send("t", recipient="absent")
        collection = "msg" if self.layout == "standard" else lane("absent", self.layout)
        self.admin.run(self.database, {"drop": collection})
        self.await_heartbeats()
        self.assertNotIn(collection, self.admin.collections(self.database))


class Dual(Standard):
    layout = "dual"


class Multi(Standard):
    layout = "multi"


if __name__ == "__main__":
    main()
