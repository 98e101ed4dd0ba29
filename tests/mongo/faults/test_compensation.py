"""Which sends stay after a direct write has failed, and what a retry then gets."""

import contextlib
import sqlite3
import threading

from harness import HOUR_MS, Background, OwnServer, WithoutTransactions, main, until
from intercept import intercepted

ID, OTHER_ID = "ab" * 12, "cd" * 12
# The driver does not repeat a commit after this error, so the call fails without a wait.
UNSATISFIABLE = {"code": 100, "errmsg": "not enough members"}


class CompensationCase(OwnServer):
    def setUp(self):
        super().setUp()
        self.plain().executescript("CREATE TABLE app(x)")
        self.n = self.db("sender")

    def values(self, topic="t"):
        return sorted(self.n.column("SELECT value FROM msg_jobs WHERE topic = ?", topic))

    @contextlib.contextmanager
    def unconfirmed(self, command="commitTransaction", **only):
        """The server applies the command, but the block fails."""
        self.fail_point("alwaysOn", failCommands=[command], writeConcernError=UNSATISFIABLE, **only)
        with self.assertRaisesRegex(sqlite3.Error, "UNAVAILABLE"):
            yield
        self.fail_point("off")

    def await_compensation(self):
        """Compensations run in order, so the earlier ones are done when a later send is gone."""
        with self.unconfirmed("insert"):
            self.n.enqueue("sentinel", "x")
        until(lambda: not self.values("sentinel"))

    def commit(self, *statements, **jobs):
        self.n.rows("BEGIN")
        for sql in statements:
            self.n.rows(sql)
        for value, options in jobs.items():
            self.n.enqueue("t", value, **options)
        self.n.rows("COMMIT")


class ReplicaSet(CompensationCase):
    def test_a_job_stays_after_another_process_was_told_that_its_id_exists(self):
        with self.unconfirmed("insert"):
            self.n.enqueue("t", "first", id=ID)
        self.await_compensation()
        other = self.worker("other")
        other.start("SELECT msg_enqueue('t', 'second', json_object('id', ?))", ID)
        self.assertRaisesRegex(sqlite3.Error, "EXISTS", other.result)
        self.assertEqual(self.values(), ["first"])

    def test_a_waiting_job_with_a_key_stays(self):
        self.n.enqueue("member", part_of="s")
        for how in "ignore", "keep", "replace":
            with self.unconfirmed():
                self.n.enqueue("t", how, key=how, on_duplicate=how, wait_for="s")
        self.await_compensation()
        self.assertEqual(self.values(), ["ignore", "keep", "replace"])

    def test_a_job_that_stays_keeps_the_members_of_nested_sets(self):
        for root in {"key": "k"}, {"id": ID, "part_of": "top"}, {"key": "r", "on_duplicate": "replace"}:
            with self.subTest(root):
                with self.unconfirmed():
                    self.commit(
                        leaf={"part_of": "inner"},
                        middle={"part_of": "outer", "wait_for": "inner"},
                        root={"wait_for": "outer", **root},
                        member={"part_of": "top"},
                        last={"wait_for": "top"},
                        plain={},
                    )
                until(lambda: "plain" not in self.values())
                self.assertEqual(self.values(), ["leaf", "middle", "root"])
                self.n.rows("SELECT msg_purge('t')")

    def test_a_waiting_job_and_its_members_are_removed_in_one_transaction(self):
        with self.unconfirmed():
            self.commit(member={"part_of": "s"}, waiting={"wait_for": "s"})
        until(lambda: not self.values())
        removal = {"op": "d", "ns": self.database + ".msg"}
        query = {"txnNumber": {"$exists": True}, "o.applyOps": {"$elemMatch": removal}}
        self.assertTrue(self.admin.find("local", "oplog.rs", query))

    def claimed(self):
        self.n.enqueue("work")
        return self.n.claim("work", HOUR_MS)["id"]

    def test_a_release_is_no_acknowledgement(self):
        job = self.claimed()
        with self.unconfirmed():
            self.commit(f"SELECT msg_release('{job}')", keyed={"key": "k"}, named={"id": ID}, plain={})
        self.await_compensation()
        self.assertEqual(self.values(), ["keyed", "named"])

    def test_sends_to_any_queue_go_with_an_acknowledgement_that_is_undone(self):
        self.n = self.db("second", {"outbox": False, "queue": "second"})
        self.n.open("first", {"outbox": False})
        job = self.claimed()
        with self.unconfirmed():
            self.commit(
                "INSERT INTO app VALUES (1)",
                f"SELECT msg_ack('{job}')",
                keyed={"key": "k"},
                elsewhere={"id": ID, "node": "second"},
            )
        until(lambda: self.n.state(job) == "ready")
        self.assertEqual(self.values(), [])
        until(lambda: not self.find({"topic": "t"}, "mmsg_second"))

    def test_the_timeout_of_one_queue_counts_for_the_others(self):
        self.n = self.db("second", {"queue": "second"})
        self.n.open("first", {})
        with self.unconfirmed("insert", namespace=self.database + ".mmsg_second"):
            self.commit(named={"id": ID}, plain={}, elsewhere={"node": "second"})
        self.await_compensation()
        self.assertEqual(self.values(), ["named"])

    def test_only_a_replacement_and_its_members_stay_if_the_commit_of_sqlite_fails(self):
        self.n, reader = self.db("direct", {"outbox": False}), self.plain()
        self.n.rows("PRAGMA busy_timeout = 0")
        reader.executescript("BEGIN; SELECT * FROM app")
        with self.assertRaisesRegex(sqlite3.Error, "locked"):
            self.commit(
                "INSERT INTO app VALUES (1)",
                keyed={"key": "k"},
                named={"id": ID},
                member={"part_of": "s"},
                replacing={"key": "r", "on_duplicate": "replace", "wait_for": "s"},
            )
        self.n.rows("ROLLBACK")
        self.assertEqual(self.values(), ["member", "replacing"])

    def test_a_process_repeats_its_own_send_once(self):
        ways = {
            "call": lambda id: self.assertEqual(self.n.enqueue("t", "again", id=id), id),
            "commit": lambda id: self.commit(again={"id": id}),
            "outbox": lambda id: self.commit("INSERT INTO app VALUES (1)", again={"id": id}),
        }
        for number, (name, repeat) in enumerate(ways.items(), 1):
            with self.subTest(name):
                id = f"{number:024x}"
                with self.unconfirmed("insert"):
                    self.n.enqueue("t", "first", id=id)
                repeat(id)
                self.assertEqual(self.values(), ["first"] * number)
                self.assertEqual(self.n.rows("SELECT * FROM msg_pending"), [])
                self.assertFails("EXISTS", repeat, id)

    def test_a_repeated_commit_adds_what_was_taken_back(self):
        for id, sql in (ID, "SELECT 1"), (OTHER_ID, "INSERT INTO app VALUES (1)"):
            with self.unconfirmed():
                self.commit(named={"id": id}, plain={})
            self.commit(sql, named={"id": id}, plain={})
        self.await_compensation()
        self.assertEqual(self.values(), ["named", "named", "plain", "plain"])

    def test_a_repetition_waits_for_the_majority_and_removes_nothing_if_it_fails(self):
        for command in "insert", "commitTransaction":
            with self.unconfirmed(command):
                self.n.enqueue("t", command, id=ID)
        self.await_compensation()
        self.assertEqual((self.n.enqueue("t", "third", id=ID), self.values()), (ID, ["insert"]))


class PoppyDb(CompensationCase, WithoutTransactions):
    def interrupt(self, collection, **options):
        """Sends a job that fails after its insert into the collection."""
        with self.unconfirmed("insert", namespace=f"{self.database}.{collection}"):
            self.n.enqueue("t", "first", **options)

    def test_a_retry_stores_the_job_of_a_lone_key(self):
        # Version 0.9.0 could leave the key of a replacement behind.
        for key, (first, pending) in enumerate([({}, "send"), ({"id": ID}, "send"), ({}, "replace")]):
            with self.subTest(first=first, pending=pending):
                self.interrupt("msg_keys", key=str(key), **first)
                self.admin.update(self.database, "msg_keys", {"pending": "send"}, {"$set": {"pending": pending}})
                id = self.n.enqueue("t", "second", key=str(key))
                self.assertEqual(self.n.state(id), "ready")
                self.assertEqual(self.n.enqueue("t", "third", key=str(key)), id)
        self.assertEqual(self.values(), ["second"] * 3)

    def test_a_batch_goes_on_after_a_job_that_the_failed_send_has_stored(self):
        self.interrupt("msg", key="stored")
        self.interrupt("msg_keys", key="lone")
        self.commit("INSERT INTO app VALUES (1)", a={}, b={"key": "stored"}, c={"key": "lone"}, d={})
        self.assertEqual(self.values(), ["a", "c", "d", "first"])

    def test_a_key_outlasts_its_job(self):
        id = self.n.enqueue("t", "first", key="k")
        self.admin.delete(self.database, "msg", {"topic": "t"})
        self.assertEqual((self.n.enqueue("t", "second", key="k"), self.values()), (id, []))

    def test_a_send_that_overtakes_the_first_adds_no_second_job(self):
        arrived, overtaken = threading.Event(), threading.Event()
        with intercepted(self, "insert", "msg", lambda: (arrived.set(), overtaken.wait())):
            slow = self.db("slow", {"write_timeout_ms": 60000})
        first = Background(lambda: slow.enqueue("t", "first", key="k"))
        until(arrived.is_set)
        id = self.n.enqueue("t", "second", key="k")
        overtaken.set()
        self.assertEqual((first.result(), self.values()), (id, ["second"]))

    def test_a_refused_send_leaves_neither_jobs_nor_keys(self):
        self.n.enqueue("other", id=ID)
        self.assertFails("EXISTS", lambda: self.n.enqueue("t", "refused", id=ID, key="k"))
        self.assertFails("EXISTS", lambda: self.commit(free={"id": OTHER_ID}, taken={"id": ID}))
        self.n.enqueue("t", "second", key="k")
        self.assertEqual(self.values(), ["second"])

    def test_a_process_repeats_its_own_send(self):
        self.interrupt("msg", id=ID)
        self.assertEqual((self.n.enqueue("t", "again", id=ID), self.values()), (ID, ["first"]))


if __name__ == "__main__":
    main()
