"""A kill at any command of a member's removal never starts the job that waits for its set."""

import itertools
import threading
import uuid

from between import Between, is_sweep
from harness import Background, Case, costly, main, support, until

SESSION = b"\x05id\0\x10\0\0\0\x04"  # The 16 bytes of a session's id follow this.


class Cutting(Between):
    """Withholds the command with the number `stop` and all later ones, counted from the first of a transaction."""

    stop = None

    def arm(self, stop):
        self.stop, self.count, self.sessions, self.reached = stop, 0, set(), threading.Event()

    def admit(self, client, message, command, is_held):
        if self.stop and command and (self.count or command.in_transaction) and not is_sweep(command):
            self.count += 1
            if self.count >= self.stop:
                self.reached.set()
                return b""
            if command.in_transaction:
                self.sessions.add(command.body.partition(SESSION)[2][:16])
        return super().admit(client, message, command, is_held)

    def holds_requests(self):
        return True


class Kill(Case):
    def check(self, removal):
        db, outcomes = self.db(path=self.path + ".other"), set()
        proxy = self.link(Cutting)
        for stop in itertools.count(1):
            name = f"set {stop}"
            member, job = db.enqueue("m", part_of=name), db.enqueue("w", wait_for=name)
            proxy.stop = None
            victim = self.worker()
            victim.rows("SELECT count(*) FROM msg_sets")
            proxy.arm(stop)
            removing = Background(victim.rows, removal.format(member))
            until(lambda r=removing: proxy.reached.is_set() or not r.thread.is_alive())
            victim.kill()
            removing.thread.join(support.PATIENCE_S)
            for session in proxy.sessions:  # The other node would end an open transaction only after seconds.
                self.admin.run("admin", {"killSessions": [{"id": {"$uuid": str(uuid.UUID(bytes=session))}}]})
            db.enqueue("probe", wait_for=name)  # This makes the node decide about the set at once.
            outcome = db.state(member), db.state(job)
            self.assertIn(outcome, [("ready", "blocked"), (None, "dead")], stop)
            outcomes.add(outcome)
            if outcome[0] is None:
                break
            db.rows("DELETE FROM msg_jobs")
        self.assertEqual(len(outcomes), 2)

    @costly
    def test_a_cancellation(self):
        self.check("SELECT msg_cancel('{}')")

    @costly
    def test_a_deletion(self):
        self.check("DELETE FROM msg_jobs WHERE id = '{}'")

    def test_a_purge(self):
        self.check("SELECT msg_purge('m')")


if __name__ == "__main__":
    main()
