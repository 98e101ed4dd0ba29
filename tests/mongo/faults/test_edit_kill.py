"""An edit takes effect exactly once, at whichever command its relay is killed or frozen."""

import collections
import itertools
import os
import sqlite3
import threading
import uuid
from unittest import mock

import wire
from between import Between
from edits import EditCase, begin, reject_all
from harness import HOUR_MS, Background, clock, costly, main, until

VICTIM = "victim"  # This application name tells the proxy which connections to stop.
MANY = 4  # The store writes fewer edits singly.


class Trap:
    """Stops the victim at the command with this number, counted from the commit of its file."""

    def __init__(self, number, withholds_reply, has_committed, ids):
        self.left, self.withholds_reply, self.has_committed = number, withholds_reply, has_committed
        self.words = [b"outbox:", b"policy/", *map(bytes.fromhex, ids)]
        self.command = self.client = None
        self.writing_session = None  # The victim's open transaction on the server has written.
        self.is_fatal = False
        self.sprung, self.released = threading.Event(), threading.Event()

    def is_delivery(self, command, message):
        """The victim's other threads send heartbeats and sweep meanwhile, and must not shift the count."""
        reads_locks = command.name == "aggregate" and "lck" in (command.collection or "")
        return command.in_transaction or reads_locks or any(word in message for word in self.words)

    def catches(self, command, message):
        if self.command or not self.is_delivery(command, message) or not self.has_committed():
            return False
        self.left -= 1
        if self.left > 0 or self.withholds_reply:
            self.note_passed(command)
        return self.left == 0

    def note_passed(self, command):
        if command.in_transaction and command.name in ("insert", "update", "delete", "findAndModify"):
            self.writing_session = wire.decode(command.body)["lsid"]["id"][5:]
        elif command.name in ("commitTransaction", "abortTransaction"):
            self.writing_session = None

    def hold(self):
        """Returns whether the request or reply goes on after the wait."""
        self.sprung.set()
        self.released.wait()
        return not self.is_fatal


class Trapping(Between):
    def __init__(self, host):
        super().__init__(host)
        self.victims, self.trap, self.current = set(), None, threading.local()

    def observe(self, source, piece):
        if f"{VICTIM} sqlite-msg".encode() in piece and b"\x03client\0" in piece[:1000]:
            self.victims.add(source)

    def holds_requests(self):
        return True

    def note(self, command):
        self.current.command = command

    def admit(self, client, message, command, is_held):
        self.current.command = None
        message, trap = super().admit(client, message, command, is_held), self.trap
        if not (trap and self.current.command and client in self.victims and trap.catches(command, message)):
            return message
        trap.command, trap.client = command, client
        return message if trap.withholds_reply or trap.hold() else b""

    def replies(self, server, client):
        for piece in super().replies(server, client):
            trap = self.trap
            if trap and trap.withholds_reply and trap.client is client and not trap.hold():
                return
            yield piece


class Jobs:
    """The jobs of one trial. Their topics say which edit the victim's transaction makes of them."""

    EDITS = {
        "update": "UPDATE msg_jobs SET priority = 1 WHERE {}",
        "mend": "UPDATE msg_jobs SET value = 'new' WHERE {}",
        "revive": "UPDATE msg_jobs SET state = 'ready' WHERE {}",
        "delete": "DELETE FROM msg_jobs WHERE {}",
        "cancel": "SELECT msg_cancel(id) FROM msg_jobs WHERE {}",
    }
    numbers = itertools.count(1)

    def __init__(self, db, kinds, count):
        self.kinds = {f"{next(self.numbers):024x}": kind for kind in kinds for _ in range(count)}
        self.ids = "id IN ({})".format(", ".join(f"'{id}'" for id in self.kinds))
        self.effects = collections.Counter()
        self.send(db, self.kinds)
        if "revive" in kinds:
            reject_all(db, "revive")

    def send(self, db, ids):
        rows = ", ".join(f"('{self.kinds[id]}', 'old', 5, '{id}', '{id}')" for id in ids)
        db.rows(f"INSERT INTO msg_jobs(topic, value, priority, id, key) VALUES {rows}")

    def statements(self):
        for kind in dict.fromkeys(self.kinds.values()):
            ids = [f"'{id}'" for id in self.kinds if self.kinds[id] == kind]
            yield self.EDITS[kind].format(f"id = {ids[0]}" if len(ids) == 1 else f"id IN ({', '.join(ids)})")

    def undo(self, db):
        """Counts each edit that has taken effect, and restores its job, so that a repetition would fit it again.

        An update is overwritten, a revived job dies again, and a new job takes the id and key of a removed one.
        """
        rows = {id: rest for id, *rest in db.rows(f"SELECT id, value, priority, state FROM msg_jobs WHERE {self.ids}")}
        gone = [id for id in self.kinds if id not in rows]
        changed = [id for id, (value, priority, _) in rows.items() if (value, priority) != ("old", 5)]
        revived = [id for id, (*_, state) in rows.items() if self.kinds[id] == "revive" and state != "dead"]
        self.effects.update(gone + changed + revived)
        if gone:
            self.send(db, gone)
        if changed:
            ids = ", ".join("?" * len(changed))
            db.rows(f"UPDATE msg_jobs SET value = 'old', priority = 5 WHERE id IN ({ids})", *changed)
        for id in revived:
            db.rows("SELECT msg_reject(id, 'again', token) FROM msg_claim('revive', 1, ?) WHERE id = ?", HOUR_MS, id)


class Trials(EditCase):
    """`heir` has the second relay on the victim's file."""

    fresh_database = True

    def setUp(self):
        super().setUp()
        self.proxy = self.link(Trapping)
        self.heir, self.file, self.victim = self.db(), self.plain(), None
        self.other.one("SELECT msg_cancel(msg_enqueue('first', 0, '{\"key\": \"k\"}'))")  # This creates collections.

    def start_victim(self):
        uri = f"{os.environ['MSG_TEST_MONGODB_URI']}&appName={VICTIM}"
        with mock.patch.dict(os.environ, MSG_TEST_MONGODB_URI=uri):
            self.victim = self.worker(None, {"write_timeout_ms": 60000})

    def count_rows(self):
        return self.file.execute("SELECT count(*) FROM app").fetchone()[0]

    def end_transaction(self, trap):
        """Aborts a transaction that blocks the other nodes. They would do that themselves, but only after seconds."""
        if trap.writing_session:
            id = {"$uuid": str(uuid.UUID(bytes=trap.writing_session))}
            self.admin.run("admin", {"killSessions": [{"id": id}]})

    def trial(self, jobs, number, withholds_reply, kills):
        """Returns the command at which the victim was stopped, or None if its delivery has fewer commands."""
        if not self.victim:
            self.start_victim()
        before = self.count_rows()
        begin(self.victim, *jobs.statements())
        self.proxy.trap = trap = Trap(number, withholds_reply, lambda: self.count_rows() > before, jobs.kinds)
        self.addCleanup(trap.released.set)
        committing = Background(self.victim.rows, "COMMIT")
        until(lambda: trap.sprung.is_set() or not committing.thread.is_alive())
        is_stopped = committing.thread.is_alive() and trap.sprung.is_set()
        if not is_stopped:
            trap.released.set()
        elif kills:
            self.victim.kill()
            self.victim, trap.is_fatal = None, True
            trap.released.set()
            self.assertRaises(EOFError, committing.result)
        if is_stopped:
            self.end_transaction(trap)
            clock.advance(1000)  # A relay takes over a batch of this age without waiting for its writer.

        jobs.undo(self.other)
        self.flush(self.heir)
        jobs.undo(self.heir)
        self.assertEqual(jobs.effects, dict.fromkeys(jobs.kinds, 1), "after the second relay's delivery")
        if self.victim:
            trap.released.set()
            committing.result()
            self.flush(self.victim)
            jobs.undo(self.other)
            self.assertEqual(jobs.effects, dict.fromkeys(jobs.kinds, 1), "after the first relay has gone on")
        self.proxy.trap = None
        cancelled = self.other.column(f"SELECT id FROM msg_runs WHERE {jobs.ids} AND outcome = 'cancelled'")
        self.assertCountEqual(cancelled, [id for id, kind in jobs.kinds.items() if kind in ("delete", "cancel")])
        self.assertEqual(self.count_rows(), before + 1)
        return trap.command if is_stopped else None

    def stop_at_each_step(self, kinds, count, kills):
        for withholds_reply in False, True:
            stopped_at = []
            for number in itertools.count(1):
                try:
                    command = self.trial(Jobs(self.other, kinds, count), number, withholds_reply, kills)
                except (AssertionError, sqlite3.Error):
                    last = self.proxy.trap and self.proxy.trap.command
                    print(f"\nThe relay passed {stopped_at} and stopped at {last and last[:2]}. {withholds_reply=}")
                    raise
                if not command:
                    break
                stopped_at.append(command[:2])
            self.assertIn(("update", "msg_keys"), stopped_at, "The relay never stopped at its receipt.")


class Killed(Trials):
    @costly
    def test_a_batch_of_all_kinds(self):
        self.stop_at_each_step(Jobs.EDITS, MANY, kills=True)

    def test_a_single_update(self):
        self.stop_at_each_step(["update"], 1, kills=True)

    @costly
    def test_a_single_revival(self):
        self.stop_at_each_step(["revive"], 1, kills=True)

    @costly
    def test_a_single_removal(self):
        self.stop_at_each_step(["delete"], 1, kills=True)


class Frozen(Trials):
    @costly
    def test_a_batch_of_all_kinds(self):
        self.stop_at_each_step(Jobs.EDITS, MANY, kills=False)

    def test_a_single_update(self):
        self.stop_at_each_step(["update"], 1, kills=False)

    def test_a_single_change_of_content(self):
        self.stop_at_each_step(["mend"], 1, kills=False)

    def test_a_single_revival(self):
        self.stop_at_each_step(["revive"], 1, kills=False)

    def test_a_single_cancellation(self):
        self.stop_at_each_step(["cancel"], 1, kills=False)


if __name__ == "__main__":
    main()
