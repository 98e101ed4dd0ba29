"""The shop of examples/bus in headless Chromium. The leg `browser` of .ci/run runs this."""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

from chromium import start_chromium
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, until
from selenium.webdriver.common.by import By
from web_support import markup


def descendants(pid):
    children = map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
    return [each for child in children for each in (child, *descendants(child))]


class Local(Case):
    @classmethod
    def setUpClass(cls):
        cls.browser = start_chromium(cls)
        cls.blank_page = cls.browser.current_window_handle

    def setUp(self):
        super().setUp()
        if self.target != "local":  # Each case has a database in which no subscription exists yet.
            self.target = urlsplit(self.target)._replace(path=f"/bus{os.urandom(8).hex()}").geturl()
        self.db = self.connect(isolation_level=None, timeout=PATIENCE_S)

    def start_shop(self, price_timeout=f"{PATIENCE_S}s"):
        skipped = shutil.ignore_patterns("shop.db*", "node_modules", "venv")
        shutil.copytree(SOURCE / "examples/bus", self.folder, ignore=skipped, dirs_exist_ok=True)
        command = [sys.executable, self.folder / "run.py", "0"]
        environment = {**os.environ, "MSG_TARGET": self.target, "PRICE_TIMEOUT": price_timeout}
        self.log = self.folder / "log"
        with self.log.open("w") as log:
            self.shop = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
        self.addCleanup(self.shop.wait, PATIENCE_S)
        self.addCleanup(self.shop.terminate)
        self.address = until(self.find_address)[0]

    def find_address(self):
        self.assertIsNone(self.shop.poll(), self.log.read_text())
        return re.search(r"http://127\.0\.0\.1:\d+(?=\s)", self.log.read_text())

    def open_page(self):
        self.browser.switch_to.window(self.blank_page)
        self.browser.switch_to.new_window()
        page = self.browser.current_window_handle
        self.addCleanup(self.browser.close)
        self.addCleanup(self.browser.switch_to.window, page)
        self.browser.get(self.address)
        until(lambda: self.text("status") == "Connected.")
        return page

    def text(self, id):
        return self.browser.find_element(By.ID, id).text

    def order(self, customer, item):
        for name, text in (("customer", customer), ("item", item)):
            field = self.browser.find_element(By.NAME, name)
            field.clear()
            field.send_keys(text)
        self.browser.find_element(By.TAG_NAME, "button").click()

    def check_events(self, order):
        until(lambda: len(self.text("events").splitlines()) >= 3)
        expected = [f"order.{step}: {order}" for step in ("billed", "placed", "shipped")]
        self.assertEqual(sorted(self.text("events").splitlines()), expected)
        self.assertEqual(self.text("error"), "")

    def check_end(self, parts, status):
        self.assertEqual(self.shop.wait(PATIENCE_S), status, self.log.read_text())
        until(lambda: not any(Path(f"/proc/{pid}/cwd").exists() for pid in parts))
        self.assertNotIn("Traceback", self.log.read_text())

    def test_two_pages_see_an_order_until_ctrl_c_stops_the_shop(self):
        self.start_shop()
        pages = self.open_page(), self.open_page()
        self.order(markup("Ann"), "tea")
        for page in pages:
            self.browser.switch_to.window(page)
            self.check_events(f"#1, tea for {markup('Ann')}, €1.20")
        rows = "SELECT * FROM orders, invoices, shipments"
        self.assertEqual(self.db.execute(rows).fetchall(), [(1, markup("Ann"), "tea", 120, 1, 120, 1, "label-1")])
        parts = descendants(self.shop.pid)
        self.shop.send_signal(signal.SIGINT)
        self.check_end(parts, 0)
        until(lambda: self.text("status") == "Reconnecting…")

    def test_an_unknown_item_is_refused(self):
        self.start_shop()
        self.open_page()
        self.order("Ann", markup("cake"))
        self.assertEqual(until(lambda: self.text("error")), f'We do not sell "{markup("cake")}".')
        self.assertEqual(column(self.db, "SELECT id FROM orders"), [])

    def test_an_order_is_refused_while_the_pricing_service_does_not_answer(self):
        self.db.execute("INSERT INTO msg_policies(topic, paused) VALUES ('price', 1)")
        self.start_shop(price_timeout="200ms")
        self.open_page()
        self.order("Ann", "tea")
        self.assertIn("The pricing service does not answer.", until(lambda: self.text("error")))
        self.assertEqual(column(self.db, "SELECT id FROM orders"), [])

    def test_the_shop_stops_when_a_part_dies(self):
        self.start_shop()
        parts = descendants(self.shop.pid)
        [services] = [pid for pid in parts if b"services.mjs" in Path(f"/proc/{pid}/cmdline").read_bytes()]
        os.kill(services, signal.SIGKILL)
        self.check_end(parts, 1)
        self.assertIn("because services.mjs has ended", self.log.read_text())


class MongoDB(Local):
    target = MONGODB
