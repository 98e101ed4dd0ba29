"""No thread that the extension or libmongoc starts can receive one of the host's signals."""

import os
import re
import signal
from pathlib import Path

import support

FAULTS = {signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGTRAP, signal.SIGABRT, signal.SIGSYS}
UNBLOCKABLE = {signal.SIGKILL, signal.SIGSTOP}


def open_signals(thread):
    status = Path(f"/proc/self/task/{thread}/status").read_text()
    blocked = int(re.search(r"SigBlk:\s*(\w+)", status)[1], 16)
    return {number for number in signal.valid_signals() if not blocked >> (number - 1) & 1}


class Signals(support.Case):
    @support.stores_differ
    def test_only_the_hosts_threads_receive_signals(self):
        before, own_mask = set(os.listdir("/proc/self/task")), open_signals(os.getpid())
        db = self.db("me")
        db.enqueue("t", 1)
        db.rows("SELECT id FROM msg_claim('t') WHERE renew = 1")
        db.wait("news", 300)
        started = set(os.listdir("/proc/self/task")) - before
        self.assertGreaterEqual(len(started), 5 if support.MONGODB else 1)
        for thread in started:
            self.assertEqual(open_signals(thread), FAULTS | UNBLOCKABLE)
        self.assertEqual(open_signals(os.getpid()), own_mask)


if __name__ == "__main__":
    support.main()
