"""Samples, history, listener lag, metrics, the report and sparklines."""
import html.parser
import json
import re
import subprocess
import time

import support
from support import clock, until

TOTALS = ("SELECT sum(sent), sum(acked), sum(expired), sum(dead_lettered), sum(missed)"
          " FROM msg_history WHERE topic = ?")
SAMPLES = "SELECT count(DISTINCT time) FROM msg_history"
AWKWARD = "<img src=x>\"'&amp;\\n{ü} 0=9"
PAYLOAD = "</td><script>document.title = 'ran'</script>"


def repeat(count, sql):
    return f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count}) {sql} FROM n"


def fill_with_awkward_text(case):
    db = case.db("<u>node")
    db.rows("INSERT INTO msg_policies(topic, high_water) VALUES (?, 100)", AWKWARD)
    db.one("SELECT msg_sample()")
    db.one("SELECT msg_listen(?)", AWKWARD)
    for value in (PAYLOAD, b"\xff\x00<", "é" * 5000):
        db.enqueue(AWKWARD, value)
    db.rows("SELECT msg_reject(id, '<i>why', token) FROM msg_claim(?, 3)", AWKWARD)
    db.enqueue(AWKWARD)
    db.one("SELECT msg_sample()")
    return db


class Page(html.parser.HTMLParser):
    def __init__(self, text):
        super().__init__()
        self.tags, self.texts, self.links = [], [], []
        self.feed(text)

    def handle_starttag(self, tag, attrs):
        self.tags.append(tag)
        self.links += [value for name, value in attrs if name in ("src", "href")]

    def handle_data(self, data):
        self.texts.append(data)

    def check(self, case):
        case.assertFalse({"script", "img", "i", "u", "link"} & set(self.tags))
        case.assertEqual([link for link in self.links if not link.startswith("#")], [])
        case.assertEqual(self.tags.count("svg"), 4)
        for text in (AWKWARD, PAYLOAD, "<i>why", "<u>node", "\\xff\\x00<", "é" * 250 + "…"):
            case.assertIn(text, self.texts)


class Monitoring(support.Case):
    def assert_totals(self, db, topic, expected):
        """On MongoDB, other processes publish their counts with a delay."""
        end = time.monotonic() + (support.PATIENCE_S if support.MONGODB else 0)
        db.one("SELECT msg_sample()")
        while db.rows(TOTALS, topic) != [expected] and time.monotonic() < end:
            time.sleep(0.1)
            db.one("SELECT msg_sample()")
        self.assertEqual(db.rows(TOTALS, topic), [expected])

    def shell(self, sql):
        options = json.dumps({"layout": support.LAYOUT} if support.LAYOUT else {})
        opening = f"SELECT msg_open('{support.target_of(self.path)}', '{options}')"
        return subprocess.run([support.SQLITE3, self.path, f".load '{support.MSG_SO}'", opening, sql],
                              capture_output=True, check=False).returncode

    def test_a_sample_has_depths_events_and_waits(self):
        db = self.db(options={"max_attempts": 1})
        self.assertEqual(db.rows("SELECT * FROM msg_history"), [])
        db.enqueue("earlier")
        first = db.one("SELECT msg_sample()")
        db.rows(repeat(45, "INSERT INTO msg_jobs(topic, value) SELECT 'a', i"))
        clock.advance(50)
        ids = [job["id"] for job in db.claims("a", 40)]
        self.assertEqual(db.one("SELECT msg_ack(?)", json.dumps(ids)), 40)
        db.one("SELECT msg_reject(id, 'no') FROM msg_claim('a')")
        db.one("SELECT msg_release(id) FROM msg_claim('a')")
        db.claim("a")
        db.enqueue("a", delay_ms=600000)
        for _ in range(2):
            db.enqueue("a", group="g")
            db.enqueue("a", key="once")
        db.enqueue("a", ttl_ms=1)
        clock.advance(50)
        second = db.one("SELECT msg_sample()")
        row, = db.dicts("SELECT * FROM msg_history WHERE topic = 'a'")
        for name in ("wait_p50_ms", "wait_p99_ms", "oldest_age_ms"):
            self.assertTrue(20 <= row.pop(name) <= 2 * (second - first), name)
        self.assertEqual(row, {
            "time": second, "topic": "a", "depth": 7, "ready": 4, "delayed": 1, "claimed": 1,
            "blocked": 1, "dead": 2, "sent": 50, "acked": 40, "expired": 1, "dead_lettered": 2,
            "missed": 0, "interval_ms": second - first, "depth_time": second})
        self.assert_totals(db, "a", (50, 40, 1, 2, 0))
        self.assert_totals(db, "earlier", (0, 0, 0, 0, 0))

    @support.stores_differ
    def test_a_retried_job_counts_as_one_dead_letter(self):
        db = self.db()
        db.one("SELECT msg_sample()")
        db.rows("INSERT INTO msg_policies(topic, backoff_ms) VALUES('*', 0)")
        for topic, attempts in ("retried", 1), ("handled", 1), ("rejected", 2):
            db.enqueue(topic, max_attempts=attempts)
        db.one("SELECT msg_retry(id, 'failed') FROM msg_claim('retried')")
        db.one("SELECT msg_work('handled', 'SELECT json(:topic)', json_object('max', 1))")
        db.one("SELECT msg_retry(id, 'failed') FROM msg_claim('rejected')")
        db.one("SELECT msg_reject(id, 'no') FROM msg_claim('rejected')")
        for topic in "retried", "handled", "rejected":
            self.assert_totals(db, topic, (1, 0, 0, 1, 0))

    def test_only_committed_work_counts(self):
        db = self.db()
        db.one("SELECT msg_sample()")
        db.enqueue("a", group="g")
        for end in ("ROLLBACK", "COMMIT"):
            db.rows("BEGIN")
            self.assertEqual(db.one("SELECT msg_ack(id) FROM msg_claim('a', 1, 30000, 9000)"), 1)
            db.enqueue("a")
            db.enqueue("a", key="once")
            db.enqueue("a", key="once")
            db.rows(end)
        self.assert_totals(db, "a", (3, 1, 0, 0, 0))

    def test_short_lived_processes_count(self):
        db = self.db()
        db.one("SELECT msg_sample()")
        self.assertEqual(self.shell("SELECT msg_enqueue('a', 1)"), 0)
        # After an error the shell exits without closing its connection.
        self.assertEqual(self.shell("SELECT msg_enqueue('a', 2), msg_monitor(10); SELECT wrong"), 1)
        job = db.claim("a", 600000)
        self.assertEqual(self.shell(f"SELECT msg_ack('{job['id']}', '{job['token']}')"), 0)
        self.assert_totals(db, "a", (2, 1, 0, 0, 0))

    def test_a_lease_that_ends_for_the_last_time_counts_once(self):
        db, other = self.db(options={"max_attempts": 1}), self.worker()
        other.one("SELECT msg_sample()")
        job = db.enqueue("a")
        db.claim("a", 30000)
        clock.advance(30000)
        until(lambda: other.one("SELECT msg_sample()") and db.state(job) == "dead")
        self.assert_totals(db, "a", (1, 0, 0, 1, 0))

    def test_two_monitors_share_a_history_that_survives_them(self):
        db, monitors = self.db(), [self.worker(), self.worker()]
        for monitor in monitors:
            self.assertEqual(monitor.one("SELECT msg_monitor(50)"), 50)
        db.enqueue("a")
        for monitor in monitors:
            goal = db.one(SAMPLES) + 4
            until(lambda goal=goal: db.one(SAMPLES) >= goal, 120)
            monitor.kill()
        self.assertGreaterEqual(db.one("SELECT min(interval_ms) FROM msg_history"), 50)
        self.assertGreaterEqual(db.one(SAMPLES), 8)
        self.assert_totals(db, "a", (1, 0, 0, 0, 0))

    def test_retention_switching_off_and_bad_arguments(self):
        db = self.db()
        db.enqueue("a")
        db.one("SELECT msg_monitor('1h')")
        for arguments in ("NULL", "-1", "9", "'often'", "1000, 999", "1000, 0", "0, -1"):
            self.assertFails("INVALID", db.one, f"SELECT msg_monitor({arguments})")
        doctor = "SELECT value FROM msg_doctor WHERE item = 'monitor'"
        self.assertEqual(db.one(doctor), "every 3600000 ms")
        clock.advance(50)
        db.one("SELECT msg_monitor(0, 10)")
        self.assertEqual((db.one(SAMPLES), db.one(doctor)), (1, None))
        db.enqueue("a")
        db.one("SELECT msg_monitor(0, 0)")
        self.assertEqual(db.one(SAMPLES), 0)
        db.enqueue("a")
        self.assertNotIn("msg_sent_total", db.one("SELECT msg_metrics()"))
        self.assertIn("no history yet", db.one("SELECT msg_report()"))
        self.assert_totals(db, "a", (0, 0, 0, 0, 0))

    def test_a_slow_listener_shows_its_backlog_and_its_losses(self):
        sender, slow = self.db("sender"), self.worker("slow", {"catch_up": False})
        lag = "SELECT backlog, missed FROM msg_listeners ORDER BY node"
        sender.send("news", "too early", ttl_ms=600000)
        sender.one("SELECT msg_listen('news')")
        slow.one("SELECT msg_listen('n*')")
        sender.one("SELECT msg_sample()")
        sender.rows(repeat(100, "INSERT INTO msg_messages(topic, ttl) SELECT 'news', 30000"))
        self.assertEqual(slow.one("SELECT count(*) FROM msg_await('n*', 5000, 18)"), 18)
        self.assertEqual(slow.rows(lag), [[0, 0], [82, 0]])
        clock.advance(30000)
        until(lambda: sender.rows(lag) == [(0, 0), (0, 82)])
        self.assert_totals(sender, "news", (100, 0, 82, 0, 82))
        self.assertEqual(sender.column("SELECT value FROM msg_doctor WHERE item = 'missed broadcasts'"),
                         ["slow missed 82 on n*"])
        self.assertEqual(len(sender.rows("SELECT * FROM msg_listeners")[0]), 3)
        slow.rows("SELECT msg_unlisten('n*'), msg_listen('n*')")
        self.assertEqual(sender.rows(lag), [(0, 0), (0, 0)])

    def test_losses_are_counted_without_monitoring(self):
        sender, slow = self.db("sender"), self.db("slow")
        slow.one("SELECT msg_listen('news')")
        sender.rows(repeat(600, "INSERT INTO msg_messages(topic, ttl) SELECT 'news', 1"))
        clock.advance(50)
        sender.send("news", "fresh")
        self.assertEqual(slow.values("news", 9000), ["fresh"])
        until(lambda: slow.one("SELECT missed FROM msg_listeners") == 600)

    def test_drops_and_senders_are_shown(self):
        db = self.db("flooder")
        db.rows("INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('a', 2, 'drop_oldest')")
        for _ in range(5):
            db.enqueue("a")
        dropped = until(lambda: db.one("SELECT dropped FROM msg_flow"))
        self.assertIn(f'msg_dropped_total{{queue="msg",topic="a"}} {dropped}\n',
                      db.one("SELECT msg_metrics()"))
        report = db.one("SELECT msg_report()")
        self.assertIn("dropped", Page(report).texts)
        self.assertIn("<td>a</td><td>flooder</td>", report)

    def test_the_report_has_schedules_and_dead_letters_before_the_participants(self):
        db = self.db()
        db.rows("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('<b>', '@daily', 'a')")
        report = db.one("SELECT msg_report()")
        self.assertIn("<td>&#60;b&#62;</td><td>@daily</td><td>a</td>", report)
        self.assertLess(report.index("<h2>Dead letters"), report.index("<h2>Participants"))

    def test_a_condition_on_the_time_selects_the_later_samples(self):
        db = self.db()
        db.enqueue("a")
        times = [db.one("SELECT msg_sample()") for _ in range(3)]
        for start in (-1, *times, times[1] - 0.5, times[2] + 1, 2**63 - 1):
            found = db.column("SELECT time FROM msg_history WHERE time >= ?", start)
            self.assertEqual(found, [time for time in times if time >= start])
        later = "SELECT (SELECT count(*) FROM msg_history WHERE time > value) FROM json_each(?)"
        self.assertEqual(db.column(later, json.dumps(times[::-1])), [0, 1, 2])

    def test_text_stays_text(self):
        db = fill_with_awkward_text(self)
        self.assert_totals(db, AWKWARD, (4, 0, 0, 3, 0))
        token = db.claim(AWKWARD)["token"]
        report = db.one("SELECT msg_report()")
        Page(report).check(self)
        self.assertNotIn(token, report)
        lines = db.one("SELECT msg_metrics()").splitlines()
        for line in lines:
            self.assertTrue(re.fullmatch(r'# .*|\w+\{(,?\w+="([^"\\]|\\["\\n])*")+\} [\d.]+', line), line)
        labels = 'queue="msg",topic=' + json.dumps(AWKWARD, ensure_ascii=False)
        self.assertIn(f"msg_sent_total{{{labels}}} 4", lines)
        self.assertIn(f'msg_messages{{{labels},state="dead"}} 3', lines)
        self.assertIn(f'msg_wait_seconds_bucket{{{labels},le="+Inf"}} 4', lines)


@support.local_only("these do not depend on the store")
class Limits(support.Case):
    @support.costly
    def test_topics_and_rows_are_bounded(self):
        db = self.db(path=":memory:")
        self.assertFails("UNSUPPORTED", db.one, "SELECT msg_monitor(1000)")
        db.one("SELECT msg_sample()")
        db.rows(repeat(1010, "INSERT INTO msg_jobs(topic) SELECT printf('t%04d', i)"))
        db.one("SELECT msg_sample()")
        self.assertEqual(db.rows("SELECT count(*), sum(sent), sum(depth) FROM msg_history"),
                         [(1001, 1010, 1010)])
        self.assertEqual(db.one("SELECT sent FROM msg_history WHERE topic = '*'"), 10)
        db.rows(repeat(111, "SELECT msg_sample()"))
        self.assertEqual(db.one("SELECT count(*) FROM msg_history"), 99 * 1001)
        self.assertEqual(db.one("SELECT count(*) FROM msg_store_record WHERE kind = 'sample'"), 98)

    def test_damaged_history_is_reported_and_stops_no_message(self):
        db = self.db(path=":memory:")
        db.one("SELECT msg_sample()")
        db.enqueue("a")
        db.one("SELECT msg_sample()")
        for _ in db.one("SELECT body FROM msg_store_record WHERE kind = 'monitor'"):
            db.rows("UPDATE msg_store_record SET body = substr(body, 1, length(body) - 1)")
            self.assertFails("msg_monitor(0, 0)", db.one, "SELECT msg_sample()")
        db.enqueue("a")
        db.rows("SELECT msg_monitor(0, 0), msg_sample()")
        self.assertEqual(db.column("SELECT depth FROM msg_history"), [2])

    def test_sparklines(self):
        db = self.db(path=":memory:")
        sql = "SELECT msg_sparkline(value, ?) FROM json_each(?)"
        for values, width, line in (
                ([], 80, None), ([5, 5], 80, "▁▁"), (list(range(8)), 80, "▁▂▃▄▅▆▇█"),
                ([None, -1, "1", None], 80, " ▁█ "), ([-1.7e308, 0, 1.7e308], 80, "▁▅█"),
                ([0, 0, 0, 9, 0, 0], 3, "▁█▁")):
            self.assertEqual(db.one(sql, width, json.dumps(values)), line)
        self.assertEqual(len(db.one(repeat(1000, "SELECT msg_sparkline(i)"))), 80)
        for width, values in ((80, '[1, "x"]'), (80, "[1e999]"), (0, "[1]"), (None, "[1]")):
            self.assertFails("INVALID", db.one, sql, width, values)


if __name__ == "__main__":
    support.main()
