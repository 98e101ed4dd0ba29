"""The lanes of killed processes are dropped, and no message is lost by that."""

import threading

from harness import HOUR_MS, Case, clock, costly, java_message, lane, long, main, now_ms, support, until
from intercept import intercepted


@support.fresh_database
class Dual(Case):
    layout = "dual"

    def settings(self, **changes):
        return {"layout": self.layout, "registry_update_interval_s": 1, **changes}

    def sweeper(self, **changes):
        return self.db(None, self.settings(**changes))

    def owner(self, name=None):
        """Starts a process that neither drops lanes nor sends heartbeats."""
        settings = self.settings(dm_cleanup_orphans_on_startup=False, registry_update_interval_s=3600)
        worker = self.worker(name, settings)
        worker.id = worker.one("SELECT node FROM msg_participants WHERE pid = ?", worker.pid)
        worker.lane = lane(worker.id, self.layout)
        self.assertTrue(self.collections(worker))
        return worker

    def killed(self, name=None):
        worker = self.owner(name)
        worker.kill()
        return worker

    def collections(self, owner):
        return [name for name in self.admin.collections(self.database) if name.startswith(owner.lane)]

    def put(self, owner):
        message = java_message("t", recipients=[owner.id], ttl_ms=HOUR_MS)
        self.insert(message, collection=owner.lane)
        return {"_id": message["_id"]}

    def await_sweep(self):
        """A sweep runs between two heartbeats."""
        for _ in range(2):
            later = {"last_seen": {"$gt": long(now_ms())}}
            until(lambda later=later: self.find(later, "msg_participants"))

    def finding(self, node):
        return node.rows("SELECT value, advice IS NOT NULL FROM msg_doctor WHERE item = 'orphaned lanes'")

    def test_a_process_that_starts_much_later_drops_them(self):
        owners = [self.killed(), self.killed()]
        clock.advance(HOUR_MS)
        n = self.sweeper(registry_update_interval_s=3600)
        until(lambda: not any(map(self.collections, owners)))
        self.assertEqual(self.finding(n), [])

    @costly
    def test_other_lanes_stay_and_the_doctor_reports_them(self):
        live, named, remote, java = self.owner(), self.killed("named-1-12345678901"), self.killed(), self.killed("java")
        for owner, change in (remote, {"$set": {"sq.process": "other:machine:1:1"}}), (java, {"$unset": {"sq": 1}}):
            self.admin.update(self.database, "msg_participants", {"_id": owner.id}, change)
        clock.advance(2 * HOUR_MS)
        n = self.sweeper(participant_timeout_ms=HOUR_MS)
        self.await_sweep()
        self.assertEqual(self.finding(n), [("3", 1)])
        clock.advance(2 * HOUR_MS)  # The participants are pruned.
        self.await_sweep()
        for owner in live, named, remote, java:
            self.assertEqual(self.collections(owner), [owner.lane])
        live.close()
        n.rows("DELETE FROM msg_lanes WHERE orphan AND NOT depth")
        self.assertEqual(self.finding(n), [])

    def test_named_nodes_and_other_queues_cause_no_warning(self):
        self.killed("named")
        self.worker(None, self.settings(queue="other"))
        self.assertEqual(self.finding(self.sweeper()), [("1", 0)])

    def test_the_setting_turns_it_off(self):
        owner = self.killed()
        self.sweeper(dm_cleanup_orphans_on_startup=False)
        self.await_sweep()
        self.assertEqual(self.collections(owner), [owner.lane])

    @costly
    def test_messages_that_outlast_the_participant(self):
        owner = self.killed()
        message = self.put(owner)
        first = self.worker(None, self.settings())
        self.await_sweep()
        first.close()
        self.admin.delete(self.database, "msg_participants", {})
        self.sweeper()
        for _ in range(2):  # The second message arrives after the drop.
            self.await_sweep()
            self.assertTrue(self.find(message, owner.lane))
            clock.advance(HOUR_MS + 1000)
            until(lambda: not self.collections(owner))
            message = self.put(owner)

    def test_an_interrupted_drop_is_finished(self):
        owner = self.killed()
        message, name = self.put(owner), f"{self.database}.{owner.lane}"
        self.admin.run("admin", {"renameCollection": name, "to": f"{name}~dropped{'a' * 24}"})
        self.sweeper()
        until(lambda: self.collections(owner) == [owner.lane])
        self.assertTrue(self.find(message, owner.lane))

    def test_a_send_that_races_with_two_drops(self):
        owner, arrived, released = self.killed(), [], threading.Event()
        self.addCleanup(released.set)

        def hold():
            arrived.append(True)
            released.wait()

        with intercepted(self, "renameCollection", f"{self.database}.{owner.lane}", hold):
            sweepers = [self.worker(name, self.settings()) for name in "ab"]
        until(lambda: len(arrived) >= len(sweepers))
        message = self.put(owner)
        later = {"last_seen": {"$gt": long(now_ms())}}
        released.set()
        until(lambda: len(self.find(later, "msg_participants")) == len(sweepers))
        self.assertEqual(self.collections(owner), [owner.lane])
        self.assertTrue(self.find(message, owner.lane))


class Multi(Dual):
    layout = "multi"


if __name__ == "__main__":
    main()
