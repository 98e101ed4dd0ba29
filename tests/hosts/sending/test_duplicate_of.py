"""msg_duplicate_of: asking whether a send would add nothing."""
import json

from support import Case, main


def duplicate_of(db, **options):
    return db.one("SELECT msg_duplicate_of('t', ?)", json.dumps(options))


class DuplicateOf(Case):
    def test_it_answers_as_the_send_would_and_adds_nothing(self):
        db, worker = self.db(), self.db()
        self.assertEqual([duplicate_of(db, key=7), duplicate_of(db, key=7, on_duplicate="keep")], [None, None])
        first = db.enqueue("t", key=7)
        for rule, expected in (("ignore", first), ("keep", first), ("replace", None)):
            self.assertEqual(duplicate_of(db, key="7", on_duplicate=rule), expected, rule)
        self.assertEqual([duplicate_of(db), duplicate_of(db, key=8)], [None, None])
        self.assertEqual(db.column("SELECT id FROM msg_jobs"), [first])
        worker.one("SELECT msg_ack(id, token) FROM msg_claim('t')")
        self.assertEqual([duplicate_of(db, key=7), duplicate_of(db, key=7, on_duplicate="keep")], [first, None])
        self.assertFails("did you mean 'key'", db.one, """SELECT msg_duplicate_of('t', '{"kye": 1}')""")

    def test_it_sees_the_open_transaction(self):
        db = self.db()
        for rule in ("ignore", "keep"):
            db.rows("BEGIN")
            first = db.enqueue("t", key="k", on_duplicate=rule)
            self.assertEqual(duplicate_of(db, key="k", on_duplicate=rule), first)
            db.rows("ROLLBACK")
            self.assertIsNone(duplicate_of(db, key="k", on_duplicate=rule))

    def test_a_job_that_this_node_may_still_settle_keeps_nothing_out(self):
        db, worker = self.db(), self.db()
        first = db.enqueue("t", key="k")
        worker.claim("t")
        self.assertEqual(duplicate_of(db, key="k", on_duplicate="keep"), first)
        self.assertIsNone(duplicate_of(worker, key="k", on_duplicate="keep"))
        self.assertEqual(duplicate_of(worker, key="k"), first)


if __name__ == "__main__":
    main()
