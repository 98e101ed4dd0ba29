"""Lapsed leases are taken back together. One by one, the first would lapse again before the last is extended."""

import json

from harness import HOUR_MS, Case, clock, main, support, until

MANY = 200


@support.fresh_database
class LapsedBatches(Case):
    def test_the_writes_do_not_grow_with_the_claim(self):
        node = self.db("me")
        node.rows("INSERT INTO msg_jobs(topic) SELECT 't' FROM json_each(?)", str([0] * MANY))
        claims = json.dumps(node.dicts("SELECT id, token FROM msg_claim('t', ?, '1h')", MANY))
        clock.advance(2 * HOUR_MS)
        sweep = "SELECT id FROM msg_claim('t') WHERE value = 'none'"
        until(lambda: not node.rows(sweep) and not self.find({"sq.state": "claimed"}))
        with self.profiling():
            self.assertEqual(node.one("SELECT msg_extend(?, '1h', NULL, 1)", claims), MANY)
        writes = self.profile({"op": "update", "ns": f"{self.database}.msg"})
        self.assertIn(len(writes), range(1, MANY // 4))


if __name__ == "__main__":
    main()
