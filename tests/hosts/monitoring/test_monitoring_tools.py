"""Chromium renders the report, and promtool accepts the metrics and the alerts of the manual."""
# test-labels: slow local-only
import json
import os
import pathlib
import re
import subprocess

import support
import test_monitoring


class Tools(support.Case):
    def test_promtool_accepts_the_metrics(self):
        empty = self.db().one("SELECT msg_metrics()")
        db = test_monitoring.fill_with_awkward_text(self)
        for topic in (b"two\nlines\r", b"\xff", b"\xfe", b"\\"):  # Other clients can store these.
            db.enqueue("renamed")
            db.rows("UPDATE msg_store_ready SET topic = CAST(? AS TEXT) WHERE topic = 'renamed'", topic)
        for text in (empty, db.one("SELECT msg_metrics()")):
            done = subprocess.run(["promtool", "check", "metrics"], input=text.encode(),
                                  capture_output=True, check=False)
            self.assertEqual((done.returncode, done.stderr), (0, b""))

    def test_the_alerts_of_the_manual_fire_for_real_metrics(self):
        db = self.db()
        db.rows("INSERT INTO msg_policies(topic, high_water) VALUES ('full', 1), ('healthy', 9)")
        db.enqueue("waiting")
        support.clock.advance(support.HOUR_MS)
        for topic in ("healthy", "full", "broken"):
            db.enqueue(topic)
        db.rows("SELECT msg_reject(id, 'broken') FROM msg_claim('broken')")
        db.rows("INSERT INTO msg_schedules(name, schedule, topic, next_at) VALUES"
                " ('late', '@daily', 't', '2020-01-01'), ('early', '@daily', 't', '2100-01-01')")
        db.con.executescript("""
            CREATE TABLE msg_store_outbox(seq, destination, writer, batch, created_at, body);
            INSERT INTO msg_store_outbox(destination, created_at) VALUES ('former:27017/app#standard#msg', 1)""")
        samples = re.findall(r"^(msg_\S+) (\S+)$", db.one("SELECT msg_metrics()"), re.MULTILINE)
        page = pathlib.Path(support.SOURCE, "docs/operations/monitoring.md").read_text("utf-8")
        pathlib.Path(self.directory, "rules.yml").write_text(re.search(r"```yaml\n(.*?)```", page, re.DOTALL)[1])
        firing = {"JobsStalled": "waiting", "DeadLetters": "broken", "TopicFull": "full"}
        case = {
            "interval": "1m",
            "input_series": [{"series": series, "values": f"{value}+0x10"} for series, value in samples],
            "promql_expr_test": [{
                "expr": 'count by (alertname, topic) (ALERTS{alertstate="firing"})',
                "eval_time": "10m",
                "exp_samples": [{"labels": f'{{alertname="{name}", topic="{topic}"}}', "value": 1}
                                for name, topic in firing.items()]
                + [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in ("ScheduleLate", "OutboxStranded")],
            }],
        }
        path = pathlib.Path(self.directory, "test.yml")
        path.write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [case]}))
        done = subprocess.run(["promtool", "test", "rules", path], capture_output=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_chromium_shows_text_as_text(self):
        page = pathlib.Path(self.directory, "queues.html")
        db = test_monitoring.fill_with_awkward_text(self)
        page.write_text(db.one("SELECT msg_report()"), encoding="utf-8")
        done = subprocess.run(
            ["chromium", "--headless", "--disable-gpu", "--disable-quic", "--no-first-run",
             "--disable-background-networking", "--disable-component-update", "--disable-sync",
             *(["--no-sandbox"] if os.geteuid() == 0 else []), "--enable-logging=stderr",
             f"--user-data-dir={self.directory}/profile", "--dump-dom", page.as_uri()],
            capture_output=True, encoding="utf-8", timeout=180, check=True)
        test_monitoring.Page(done.stdout).check(self)
        self.assertIn("<title>Queue msg</title>", done.stdout)
        self.assertNotIn(":CONSOLE", done.stderr)  # A bad SVG path or a blocked request is logged.


if __name__ == "__main__":
    support.main()
