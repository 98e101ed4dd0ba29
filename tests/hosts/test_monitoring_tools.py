"""Chromium renders the report, and promtool accepts the metrics."""
# test-labels: slow local-only
import os
import pathlib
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
