"""The dashboard in headless Chromium, against real workers. The leg `browser` of .ci/run runs this."""

import json
from urllib.parse import urlsplit

import sqlite_msg
from chromium import start_chromium
from installed import MONGODB, PATIENCE_S, until
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from web_support import PAGES, WebCase, markup

SHOP = """
import json, os, sqlite_msg

tasks = sqlite_msg.Tasks("shop.db", **json.loads(os.environ["SETTINGS"]))

@tasks.task(max_attempts=1)
def charge(text):
    if not os.path.exists("repaired"):
        raise ValueError(text)
    return "charged " + text
"""

# This counts the page's updates, and shortens the wait between them.
WATCH = """{
    const { fetch, setTimeout } = window;
    Object.assign(window, { waits: 0, fetches: 0 });
    window.fetch = (...given) => (window.fetches++, fetch(...given));
    window.setTimeout = (then) => (window.waits++, setTimeout(then, 200));
}"""

FILL = "for (const each of document.querySelectorAll(arguments[0])) each.textContent = arguments[1]"
TOO_WIDE = """return [...document.querySelectorAll('html, .card, .scroll, .tile')]
    .filter(e => e.scrollWidth > e.clientWidth).map(e => `${e.className} ${e.scrollWidth} > ${e.clientWidth}`)"""


class Local(WebCase):
    @classmethod
    def setUpClass(cls):
        cls.browser = start_chromium(cls)
        cls.browser.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": WATCH})

    def setUp(self):
        super().setUp()
        self.server, printed = self.serve("--write")
        self.browser.get(printed)
        self.address = self.browser.current_url
        self.assertEqual(self.address, printed.partition("?")[0])
        self.addCleanup(self.browser.get, "about:blank")
        self.browser.get_log("browser")
        self.leave_the_rows()

    def leave_the_rows(self):
        self.browser.execute_cdp_cmd("Input.dispatchMouseEvent", {"type": "mouseMoved", "x": 1, "y": 1})

    def script(self, code, *arguments):
        return self.browser.execute_script(code, *arguments)

    def open(self, page=""):
        self.browser.get(self.address + page)

    def shows(self, text):
        return text in self.script("return document.body?.innerText ?? ''")

    def control(self, label):
        return self.browser.find_element(By.XPATH, f"(//a | //button)[normalize-space() = '{label}']")

    def let_updates_pass(self):
        waits = self.script("return waits")
        until(lambda: self.script("return waits") >= waits + 2)

    def start_workers(self):
        (self.folder / "shop.py").write_text(SHOP)
        self.start("-m", "sqlite_msg", "worker", "shop:tasks", "--processes=2", SETTINGS=json.dumps(self.settings))

    def test_a_failed_job_is_retried_by_its_button(self):
        self.keep_history()
        self.open("dead")
        self.start_workers()
        call = {"args": [markup("card")], "kwargs": {}}
        id = sqlite_msg.enqueue(self.db, "tasks.charge", call, max_attempts=1)
        self.browser.find_element(By.PARTIAL_LINK_TEXT, "ValueError: card").click()
        self.browser.find_element(By.PARTIAL_LINK_TEXT, id[-8:]).click()
        until(lambda: self.shows("raise ValueError(text)"))
        (self.folder / "repaired").touch()
        self.control("Retry").click()
        until(lambda: self.shows("1 job was queued") and self.shows("charged " + markup("card")))
        self.assertEqual(self.state(id), "done")
        self.assertEqual(self.browser.get_log("browser"), [])

    def test_a_dead_letter_is_edited_and_retried(self):
        value = '\n{"z": 12345678901234567890123,\n "a": "</textarea>&amp; é", "to": 1}'
        id = self.dead_letter("t", "boom", value)
        self.open(f"jobs/{id}")
        self.control("Edit and retry…").click()
        self.browser.find_element(By.NAME, "value").send_keys(Keys.BACKSPACE * 2, "2")
        self.control("Save and retry").click()
        until(lambda: self.shows("The value is not JSON"))
        self.assertEqual(self.state(id), "dead")
        self.browser.find_element(By.NAME, "value").send_keys("}")
        self.control("Save and retry").click()
        until(lambda: self.shows("1 job was queued"))
        jobs = self.db.execute("SELECT id, state, value FROM msg_jobs").fetchall()
        self.assertEqual(jobs, [(id, "ready", value.replace("1}", "2}"))])

    def test_the_value_of_a_signal_outlasts_the_updates_and_is_sent(self):
        id, token = self.job_with_steps({})
        self.db.execute("SELECT msg_snooze(?, '3d', ?, NULL, 'approval')", [id, token]).fetchall()
        self.open(f"jobs/{id}")
        self.browser.find_element(By.NAME, "value").send_keys('{"by":7}')
        self.let_updates_pass()
        self.control("Send signal").click()
        until(lambda: self.shows("The signal was sent."))
        self.assertEqual(self.db.execute("SELECT value FROM msg_signals").fetchall(), [('{"by":7}',)])

    def test_the_keyboard_confirms_a_change_of_many_jobs(self):
        ids = [self.dead_letter(markup("topic"), markup("error")) for _ in range(3)]
        self.open("dead")
        for label, outcome in (("Retry…", "Retry 3 jobs?"), ("Retry 3 jobs", "3 jobs were queued")):
            for _ in range(30):
                webdriver.ActionChains(self.browser).send_keys(Keys.TAB).perform()
                if self.browser.switch_to.active_element.text == label:
                    break
            self.assertEqual([self.state(id) for id in ids], ["dead"] * 3)
            webdriver.ActionChains(self.browser).send_keys(Keys.ENTER).perform()
            until(lambda outcome=outcome: self.shows(outcome))
        self.assertEqual([self.state(id) for id in ids], ["ready"] * 3)

    def test_markup_stays_text_and_every_page_fits_a_phone(self):
        pages = self.fill_with_markup()
        self.open()
        topic = self.browser.find_element(By.CSS_SELECTOR, "td a[title^=topic]")
        pages[topic.get_attribute("href")[len(self.address) :]] = ["topic"]
        phone = {"width": 360, "height": 700, "deviceScaleFactor": 1, "mobile": False}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
        self.addCleanup(self.browser.execute_cdp_cmd, "Emulation.clearDeviceMetricsOverride", {})
        for page, fields in pages.items():
            with self.subTest(page):
                self.open(page)
                if self.script("return document.getElementById('live')"):
                    self.let_updates_pass()
                self.assertEqual([field for field in fields if not self.shows(markup(field))], [])
                self.assertIsNone(self.script("return document.getElementById('injected')"))
                self.assertEqual(self.script(TOO_WIDE), [])
                loaded = self.script("return performance.getEntriesByType('resource').map(entry => entry.name)")
                self.assertEqual([name for name in loaded if not name.startswith(self.address)], [])
        self.assertEqual(self.browser.get_log("browser"), [])

    def test_dark_mode_follows_the_system(self):
        self.open()
        self.addCleanup(self.browser.execute_cdp_cmd, "Emulation.setEmulatedMedia", {"features": []})
        for scheme in ("light", "dark"):
            feature = {"name": "prefers-color-scheme", "value": scheme}
            self.browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [feature]})
            red = self.script("return Number(getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0])")
            self.assertEqual(red < 128, scheme == "dark")

    def test_an_update_keeps_focus_scroll_and_typing(self):
        ids = [sqlite_msg.enqueue(self.db, "t", n) for n in range(40)]
        self.open("jobs")
        self.browser.find_element(By.NAME, "search").send_keys("half typed")
        focused = self.browser.find_element(By.PARTIAL_LINK_TEXT, ids[10][-8:])
        self.script("arguments[0].focus()", focused)
        top = self.script("return arguments[0].getBoundingClientRect().top", focused)
        sqlite_msg.cancel(self.db, ids[0])
        sqlite_msg.enqueue(self.db, "t", "a newer job")
        until(lambda: self.shows("a newer job") and not self.shows(ids[0][-8:]))
        self.assertEqual(self.browser.switch_to.active_element, focused)
        self.assertAlmostEqual(self.script("return arguments[0].getBoundingClientRect().top", focused), top, delta=2)
        self.assertEqual(self.browser.find_element(By.NAME, "search").get_property("value"), "half typed")

    def test_updates_wait_for_a_selection_a_hidden_tab_and_the_button(self):
        self.open("jobs")
        hide = "Object.defineProperty(document, 'hidden', {value: %s, configurable: true})"
        toggle = "document.getElementById('live').click()"
        holds = {
            "selected": ("getSelection().selectAllChildren(document.querySelector('h1'))", "getSelection().empty()"),
            "hidden": (hide % "true", hide % "false"),
            "toggled": (toggle, toggle),
        }
        for name, (hold, release) in holds.items():
            fetches = self.script(f"{hold}; return fetches")
            sqlite_msg.enqueue(self.db, "t", name)
            self.let_updates_pass()
            self.assertEqual((self.shows(name), self.script("return fetches")), (False, fetches))
            self.script(release)
            until(lambda name=name: self.shows(name))

    def test_rows_stay_under_the_pointer_and_while_some_are_selected(self):
        ids = [self.dead_letter("t", "boom", "aimed at")]
        self.open("jobs?state=dead")
        webdriver.ActionChains(self.browser).move_to_element(self.control("Retry")).perform()
        ids += [self.dead_letter("t", "boom", "newcomer") for _ in range(2)]
        self.let_updates_pass()
        self.assertEqual((self.shows("newcomer"), self.shows("Updates paused")), (False, True))
        webdriver.ActionChains(self.browser).click().perform()
        until(lambda: self.shows("1 job was queued"))
        self.browser.find_element(By.CSS_SELECTOR, f"input[value='{ids[1]}']").click()
        self.leave_the_rows()
        self.dead_letter("other", "boom", "latecomer")
        self.let_updates_pass()
        self.assertFalse(self.shows("latecomer"))
        self.control("Cancel selected…").click()
        self.control("Cancel 1 job").click()
        until(lambda: self.shows("1 job was cancelled"))
        self.assertEqual([self.state(id) for id in ids], ["ready", None, "dead"])

    def test_a_click_on_a_button_that_has_just_arrived_does_nothing(self):
        self.open("jobs?state=dead")
        self.script("performance.now = () => 0")
        id = self.dead_letter("t", "boom")
        self.control("Retry").click()
        self.leave_the_rows()
        self.let_updates_pass()
        self.assertEqual((self.shows("nothing was done"), self.state(id)), (True, "dead"))
        self.script("performance.now = () => 1000")
        self.control("Retry").click()
        until(lambda: self.state(id) == "ready")

    def test_a_form_is_sent_only_once(self):
        self.dead_letter("t", "boom")
        self.open("confirm/cancel")
        count = "let sent = 0; addEventListener('submit', e => { sent += !e.defaultPrevented; e.preventDefault() });"
        clicks = "arguments[0].click(); arguments[0].click(); return sent"
        self.assertEqual(self.script(count + clicks, self.control("Cancel 1 job")), 1)

    def test_the_charts_follow_the_queue(self):
        self.open()
        until(lambda: self.shows("No samples"))
        sqlite_msg.enqueue_many(self.db, "t", range(7))
        until(lambda: self.shows("Unfinished 7"))
        self.db.execute("SELECT msg_monitor(200)").fetchall()
        until(lambda: not self.shows("No samples"))
        widths = "return [...document.querySelectorAll('.area')].map(path => path.getBoundingClientRect().width > 0)"
        until(lambda: self.script(widths) == [True] * 3)

    def test_a_page_says_when_the_server_or_the_store_is_gone(self):
        self.open("jobs")
        self.server.terminate()
        self.server.wait(PATIENCE_S)
        until(lambda: self.shows("server cannot be reached"))
        _, printed = self.serve("--write", port=urlsplit(self.address).port)
        until(lambda: self.shows("has been restarted"))
        self.script("fetch(arguments[0])", printed)  # This stands for another tab.
        until(lambda: not self.shows("keeps trying"))
        moved = self.file.rename(self.folder / "moved.db")
        until(lambda: self.shows("The queue cannot be reached") and self.shows("No such file"))
        moved.rename(self.file)
        until(lambda: not self.shows("keeps trying"))

    def test_the_page_that_follows_an_outage_has_its_own_title_and_a_confirmation_stays_still(self):
        self.dead_letter("t", "boom")
        moved = self.file.rename(self.folder / "moved.db")
        self.open("confirm/cancel")
        self.assertEqual(self.browser.title, "The queue cannot be reached · sqlite-msg")
        moved.rename(self.file)
        until(lambda: self.browser.title == "Cancel jobs · sqlite-msg" and self.shows("Cancel 1 job?"))
        self.assertIsNone(self.script("return document.getElementById('live')"))

    def test_a_notice_outlasts_the_updates_but_not_a_reload(self):
        sqlite_msg.enqueue(self.db, "t", 1)
        self.open()
        self.control("Pause").click()
        until(lambda: self.shows("The topic 't' was paused."))
        self.leave_the_rows()
        self.let_updates_pass()
        self.assertTrue(self.shows("was paused"))
        self.browser.refresh()
        self.assertFalse(self.shows("was paused"))

    def test_pages_fit_a_laptop_and_a_phone_with_large_text(self):
        id, token = self.job_with_steps({"charge": 1})
        self.db.execute("SELECT msg_snooze(?, '3d', ?, NULL, 'approval')", [id, token]).fetchall()
        dead = self.dead_letter("orders.charge", "ValueError: The card was declined.", [1])
        sqlite_msg.schedule(self.db, "daily-sales", "30 6 * * *", "reports.sales", {"format": "pdf"})
        sqlite_msg.enqueue(self.db, "photos.resize.thumbnails.for.the.catalogue", 1)
        worker = self.node(sender_id="catalogue-worker-7f9c6d5b8-x2x9z")
        worker.execute("SELECT id FROM msg_claim('/^(photos|reports)[.]/', 1, '1h')").fetchall()
        pages = *PAGES, "jobs?state=dead", "topic?topic=orders.charge&state=dead", f"jobs/{id}", f"edit?id={dead}"
        self.addCleanup(self.browser.execute_cdp_cmd, "Emulation.clearDeviceMetricsOverride", {})
        for width, text_size in (1280, "100%"), (360, "200%"):
            screen = {"width": width, "height": 700, "deviceScaleFactor": 1, "mobile": False}
            self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
            for page in *pages, "confirm/cancel", "dead?failed_since=1h":
                with self.subTest(width=width, page=page):
                    self.open(page)
                    self.script("document.documentElement.style.fontSize = arguments[0]", text_size)
                    self.script(FILL, "[data-label=Host] > span", "ip-172-31-20-117.eu-central-1.compute.internal")
                    self.script(FILL, "[data-label=Started] > span, [data-label=Sent] > span", "23h 59m ago")
                    self.assertEqual(self.script(TOO_WIDE), [])


class MongoDB(Local):
    target = MONGODB
