"""Messages never share a rowid, however similar their ids are."""

import itertools

import support


def message_id(middle, counter=0):
    return f"65000000{middle:010x}{counter:06x}"


class Rowids(support.Case):
    def test_ids_that_differ_only_in_their_middle_bytes(self):
        db = self.db()
        db.rows("BEGIN")
        ids = [db.enqueue("t", id=message_id(1 << bit)) for bit in range(40)]
        db.rows("COMMIT")
        rows = sorted(db.rows("SELECT rowid, id FROM msg_messages"))
        self.assertEqual(len({rowid for rowid, _ in rows}), 40)
        self.assertEqual(
            db.one("SELECT rowid FROM msg_messages WHERE id = ?", rows[7][1]), rows[7][0]
        )

        # On MongoDB, adding the smallest gap to an id's counter makes two usual rowids collide.
        gap, lower = min((b[0] - a[0], a[1]) for a, b in itertools.pairwise(rows))
        ids.append(db.enqueue("t", id=f"{int(lower, 16) + gap:024x}"))
        either = f"WHERE id = '{ids[-1]}' OR topic = 't'"
        self.assertCountEqual(db.column(f"SELECT id FROM msg_messages {either}"), ids)
        self.assertEqual(db.one("SELECT count(DISTINCT rowid) FROM msg_jobs"), 41)

        db.rows(f"UPDATE msg_messages SET priority = priority + 1 {either}")
        self.assertEqual(db.column("SELECT priority FROM msg_messages"), [1001] * 41)
        db.rows("DELETE FROM msg_jobs WHERE id <> ?", ids[0])
        self.assertEqual(db.column("SELECT id FROM msg_messages"), ids[:1])

    def test_rowids_follow_the_order_of_one_sender(self):
        db = self.db()
        ids = [db.enqueue("t", id=message_id(7, counter)) for counter in (1, 2, 300, 0xFFFFFF)]
        ids.append(db.enqueue("t"))
        self.assertEqual(db.column("SELECT id FROM msg_messages ORDER BY rowid"), ids)


if __name__ == "__main__":
    support.main()
