"""msg_retry after a sweep has ended the claim: it moves nothing, but its error is recorded."""

# test-labels: local-only
import support
from support import HOUR_MS


class LateRetry(support.Case):
    def test_the_error_replaces_only_that_of_the_sweep(self):
        db = self.db()
        db.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '7d')")
        db.rows("INSERT INTO msg_jobs(topic, max_attempts) VALUES ('t', 2)")
        claims = []
        for _ in range(2):
            claims.append(db.claim("t", HOUR_MS))
            support.clock.advance(HOUR_MS + 1)
        self.assertIsNone(db.claim("t"))
        job, first, second = claims[0]["id"], claims[0]["token"], claims[1]["token"]

        def retry(error, token):
            self.assertEqual(db.one("SELECT msg_retry(?, ?, ?, 'trace')", job, error, token), 0)
            errors = [row[0] for row in db.rows("SELECT error FROM msg_runs WHERE id = ?", job)]
            return [*errors, db.one("SELECT reason FROM msg_jobs")]

        dead = "max_attempts: the lease ended"
        self.assertEqual(retry("no token", None), ["the lease ended", dead, dead])
        self.assertEqual(retry("first", first), ["first", dead, dead])
        self.assertEqual(retry("second", second), ["first", "second", "second"])
        self.assertEqual(retry("again", second), ["first", "second", "second"])
        runs = db.rows("SELECT outcome, detail FROM msg_runs WHERE id = ?", job)
        self.assertEqual(runs, [("lost", "trace"), ("dead", "trace")])


if __name__ == "__main__":
    support.main()
