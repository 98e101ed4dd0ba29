"""An outage in a process that opens a connection for each request."""
# test-labels: slow

import os
from contextlib import closing
from unittest import mock

from harness import main, support, until
from test_outage_locks import KNOWN, OutageCase, error_of, locked


class Requests(OutageCase):
    def test_connections_that_open_their_queue_inside_a_transaction_share_what_they_know(self):
        def request(value):
            with closing(support.Db(self.path, load=False)) as db:
                db.con.enable_load_extension(True)
                db.con.load_extension(support.MSG_SO)
                return error_of(locked, db, "SELECT msg_enqueue('t', ?)", [value], "COMMIT")

        self.enterContext(mock.patch.dict(os.environ, MSG_TARGET=support.target_of(self.path)))
        self.cluster.nodes[0].suspend()
        self.addCleanup(self.cluster.nodes[0].resume)
        self.assertIn("msg: UNAVAILABLE: open", request(1))
        self.assertRegex(request(2), KNOWN)
        self.assertFails("UNAVAILABLE", self.db)
        self.cluster.nodes[0].resume()
        db = self.db()
        until(lambda: not error_of(db.rows, "SELECT msg_ping()"))
        self.assertEqual(request(3), "")
        db.rows("SELECT msg_flush()")
        self.assertEqual(db.column("SELECT value FROM msg_jobs"), [3])


if __name__ == "__main__":
    main()
