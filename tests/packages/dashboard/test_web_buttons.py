"""A confirmation changes only what it showed, and a button or command reports only what has happened."""

import html
import os
import re
import sqlite3
from unittest.mock import patch

import sqlite_msg
from installed import MONGODB, column, needs
from proxy import Proxy
from sqlite_msg import _admin as admin
from sqlite_msg.web import _guards, create_app
from test_incidents import Operator, hidden_fields
from test_web import form, link, text
from web_support import markup


def notice(page):
    found = re.search(r'<p class="notice (\w+)" role="status">(.*?)</p>', page)
    return found and (found[1], html.unescape(found[2]))


class Local(Operator):
    def revive_and_claim(self, id):
        self.db.execute("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", [id])
        self.assertEqual(column(self.db, "SELECT id FROM msg_claim('t', 1, '1h')"), [id])

    def cancel_selected(self, page):
        """Check every box of a list, and return the confirmation."""
        boxes = re.findall(r'form="selection" name="(\w+)" value="(\w+)"', page)
        return self.client.get("/confirm/cancel", query_string=hidden_fields(page, 'id="selection"') + boxes).text

    def waiting_jobs(self):
        """Return a job that sleeps, and one that waits for a signal."""
        ids = [sqlite_msg.enqueue(self.db, "t", value) for value in ("sleep", "wait")]

        def handle(job):
            return job.sleep("cooling-off", "14d") if job.value == "sleep" else job.wait("go")

        sqlite_msg.Worker(self.db, "t", handle, idle_ms=0).run()
        self.assertEqual(self.states(*ids), ["delayed"] * 2)
        return ids

    def test_a_dead_letter_that_is_revived_after_the_question_is_spared(self):
        for name, ask in {
            "row": lambda id: self.get(link(self.get("/jobs"), "Cancel")),
            "page of the job": lambda id: self.get(link(self.get(f"/jobs/{id}"), "Cancel")),
            "selection": lambda id: self.cancel_selected(self.get("/jobs")),
            "search": lambda id: self.cancel_selected(self.get("/jobs?search=boom")),
            "all": lambda id: self.get(link(self.get("/jobs"), "Cancel all…")),
        }.items():
            with self.subTest(name):
                self.db.execute("DELETE FROM msg_jobs")
                id = self.dead_letter("t", "boom")
                question = ask(id)
                self.revive_and_claim(id)
                said = "No job was cancelled. 1 job had finished or changed meanwhile."
                self.assertEqual(notice(self.press(question, "Cancel 1 job")), ("waiting", said))
                self.assertEqual(self.state(id), "claimed")

    def test_a_dead_letter_that_is_revived_before_the_question_is_spared(self):
        dead, revived = self.dead_letters("t", ["a", "b"])
        ready = sqlite_msg.enqueue(self.db, "other", 1)
        page, own_page = self.get("/jobs"), self.get(f"/jobs/{revived}")
        self.revive_and_claim(revived)
        self.assertIn(f"The job {revived} is claimed. 1 job had finished", text(self.get(link(own_page, "Cancel"))))
        question = self.cancel_selected(page)
        self.assertIn("1 job had finished or changed meanwhile.", question)
        self.assertEqual(notice(self.press(question, "Cancel 2 jobs")), ("ok", "2 jobs were cancelled."))
        self.assertEqual(self.states(dead, revived, ready), [None, "claimed", None])

    def test_a_job_is_cancelled_while_it_is_claimed_only_if_it_was_shown_so(self):
        for ask in lambda page: self.get(link(page, "Cancel")), self.cancel_selected:
            id = sqlite_msg.enqueue(self.db, "t", 1)
            page = self.get("/jobs")
            questions = ask(page), self.get(link(page, "Cancel all…"))
            self.assertEqual(column(self.db, "SELECT id FROM msg_claim('t', 1, '1h')"), [id])
            self.assertIn(f"The job {id} is claimed. 1 job had finished or changed", text(ask(page)))
            for question in questions:
                said = "No job was cancelled. 1 job had finished or changed meanwhile."
                self.assertEqual(notice(self.press(question, "Cancel 1 job")), ("waiting", said))
            self.assertEqual(self.state(id), "claimed")
            self.assertIn("1 job was cancelled", self.press(ask(self.get("/jobs")), "Cancel 1 job"))

    def test_the_write_itself_spares_a_job_that_was_shown_as_unclaimed(self):
        ids = [sqlite_msg.enqueue(self.db, "t", n) for n in range(2)]
        with admin.Database(self.file, self.target, self.settings, write=True) as db:
            selection = admin.select(db, "cancel", admin.Filter(ids=ids), shown_unclaimed=set(ids))
            claimed = column(self.db, "SELECT id FROM msg_claim('t', 1, '1h')")
            self.assertEqual(admin.apply(db, selection), 1)
        self.assertEqual(column(self.db, "SELECT id FROM msg_jobs"), claimed)

    def test_the_command_spares_a_dead_letter_that_is_revived_during_its_question(self):
        ids = self.dead_letters("t", ["boom"] * 11)
        said = self.said("cancel", *ids, answer=lambda: self.revive_and_claim(ids[3]) or "y", status=1)
        self.assertRegex(said, r"Cancelled 10 jobs\.\n.*1 job had finished or changed meanwhile\.\n\Z")
        self.assertEqual(column(self.db, "SELECT id FROM msg_jobs"), [ids[3]])

    def test_the_write_itself_tests_that_a_job_is_still_dead(self):
        with admin.Database(self.file, self.target, self.settings, write=True) as db:
            for action in "cancel", "retry":
                self.db.execute("DELETE FROM msg_jobs")
                ids = [self.dead_letter("t", "boom"), sqlite_msg.enqueue(self.db, "other", 1, delay_ms="1h")]
                selection = admin.select(db, action, admin.Filter(ids=ids))
                self.revive_and_claim(ids[0])
                column(self.db, "SELECT msg_snooze(?, '1h')", ids[0])
                done, notes = admin.apply_with_notes(db, selection)
                self.assertEqual((done, notes["changed"], self.state(ids[0])), (1, 1, "delayed"))

    def test_more_jobs_than_were_counted_are_asked_for_again(self):
        def reject(count):
            column(self.db, "SELECT msg_reject(id, 'boom', token) FROM msg_claim('t', ?)", count)

        sqlite_msg.enqueue_many(self.db, "t", range(8))
        reject(5)
        with patch("sqlite_msg.web._actions.QUICK_COUNT", 2):
            flood = self.get(link(self.get("/jobs?state=dead"), "Cancel all…"))
            question = self.get(link(flood, "Count them all"))
            reject(2)
            question = self.press(question, "Cancel 5 jobs")
            said = "Nothing was changed, because 7 jobs matched instead of the 5 that you confirmed."
            self.assertEqual(notice(question), ("warning", said))
            self.assertEqual(column(self.db, "SELECT count(*) FROM msg_jobs"), [8])
            self.db.execute("DELETE FROM msg_jobs WHERE value = 0")
            page = self.press(question, "Cancel 7 jobs")
            self.assertEqual(notice(page), ("ok", "6 jobs were cancelled."))
            self.assertIn("No dead jobs", page)
            reject(1)
            self.assertIn("1 job was cancelled", self.press(flood, "Cancel more than 2 jobs"))

    def test_a_job_that_would_only_wait_again_is_not_run_now(self):
        waiting = self.waiting_jobs()
        for address in "/jobs", "/jobs?state=delayed", "/jobs?search=t", *(f"/jobs/{id}" for id in waiting):
            self.assertNotIn("Run now", self.get(address))
        later = sqlite_msg.enqueue(self.db, "t", 1, delay_ms="1h")
        why = "2 jobs are left out, because they would only sleep or wait for their signal again."
        self.assertIn(why, self.get(f"/confirm/retry?id={waiting[0]}&id={waiting[1]}&id={later}"))
        address, fields = form(self.get("/jobs"), "Run now")
        self.assertIn(later, address)
        page = self.client.post(address.replace(later, waiting[0]), data=fields, follow_redirects=True).text
        self.assertRegex(notice(page)[1], "^No job was queued to run again. 1 job is left out[^.]*.$")
        self.assertEqual(self.said("retry", *waiting, later, status=1), f"Retried 1 job.\nsqlite-msg: {why}\n")
        self.assertEqual(self.states(*waiting, later), ["delayed", "delayed", "ready"])

    def test_a_retry_of_all_delayed_jobs_says_that_some_may_wait_again(self):
        said = "A delayed job that sleeps or waits for a signal will only wait again."
        self.waiting_jobs()
        question = self.get(link(self.get("/jobs?state=delayed"), "Run all now…"))
        self.assertIn(said, question)
        self.assertIn(said, notice(self.press(question, "Retry 2 jobs"))[1])
        self.db.execute("DELETE FROM msg_jobs")
        self.waiting_jobs()
        self.assertIn(said, self.said("retry", "--state=delayed"))

    def test_a_signal_replaces_only_the_value_that_was_shown(self):
        def refusal(page, button):
            address, fields = form(page, button)
            response = self.client.post(address, data={**fields, "value": '"mine"'})
            self.assertEqual(response.status_code, 400)
            self.assertRegex(response.text, '(?s)sent this signal meanwhile.*value="&#34;mine&#34;"')
            return response.text

        id, token = self.job_with_steps({})
        column(self.db, "SELECT msg_snooze(?, '1h', ?, NULL, 'go')", id, token)
        page = self.get(f"/jobs/{id}")
        self.said("signal", id, "go", "1")
        self.assertEqual(column(self.db, "SELECT msg_reject(id, 'no', token) FROM msg_claim('long')"), [1])
        page = refusal(page, "Send signal")
        self.said("signal", id, "go", "2")
        page = refusal(page, "Replace signal")
        self.assertEqual(column(self.db, "SELECT value FROM msg_signals"), ["2"])
        self.assertIn("The signal was replaced.", self.press(page, "Replace signal", value="3"))
        self.assertEqual(column(self.db, "SELECT value FROM msg_signals"), ["3"])

    def test_a_notice_is_shown_once_and_not_to_a_live_update(self):
        sqlite_msg.enqueue(self.db, markup("topic"), 1)
        address, fields = form(self.get("/"), "Pause")
        self.assertEqual(self.client.post(address, data=fields).location, "/")
        self.assertIsNone(notice(self.client.get("/", headers={"X-Live-Update": "1"}).text))
        page = self.get("/")
        self.assertNotIn("<img id=", page)
        self.assertEqual(notice(page), ("ok", f"The topic {markup('topic')!r} was paused."))
        self.assertIsNone(notice(self.get("/")))
        for value in "x", "%ff", "":
            self.client.set_cookie("sqlite_msg_notice", value)
            self.assertIsNone(notice(self.get("/")))

    def test_a_resume_names_the_pause_that_ended_and_those_that_remain(self):
        sqlite_msg.enqueue(self.db, "e.other", 1)
        pause = "SELECT msg_pause_topic(value) FROM json_each(?)", '["e.dup", "e.*", "e.x*", "*.other", "mail"]'
        column(self.db, *pause)
        self.assertIn("still hold: '*.other', 'e.dup', 'e.x*'.", self.said("resume", "e.*"))
        column(self.db, *pause)
        self.said("resume", "*.other", "e.x*")
        page = self.get("/topic?topic=e.other")
        for said in "ended", "had ended already":
            expected = f"The pause of 'e.*' {said}. These pauses remained: 'e.dup'."
            self.assertEqual(notice(self.press(page, "Resume e.*")), ("waiting", expected))
        self.assertEqual(notice(self.press(self.get("/"), "Resume")), ("ok", "The pause of 'e.dup' ended."))

    def test_a_refused_change_returns_to_its_page(self):
        sqlite_msg.schedule(self.db, "sales", "@daily", "report", 1)
        page = self.get("/schedules")
        self.db.execute("DELETE FROM msg_schedules")
        for button in "Run now", "Pause":
            self.assertEqual(notice(self.press(page, button)), ("warning", "There is no schedule named 'sales'."))

    def test_running_a_schedule_enqueues_its_job_and_leaves_its_ticks(self):
        sql = "INSERT INTO msg_schedules(name, schedule, topic, value, options) VALUES (?, ?, 'r', json(?), ?)"
        self.db.execute(sql, [markup("name"), "@every 24h", "[1.10]", '{"priority":3,"key":"k","on_duplicate":"keep"}'])
        self.db.execute("UPDATE msg_schedules SET next_at = datetime('now', '+5 hours')")
        tick, page = column(self.db, "SELECT next_at FROM msg_schedules"), self.get("/schedules")
        self.assertEqual(notice(self.press(page, "Run now")), ("ok", f"A job of {markup('name')!r} was enqueued."))
        self.assertRegex(notice(self.press(page, "Run now"))[1], "^No job .* an earlier job had its key.$")
        claimed = self.db.execute("SELECT json_quote(value), priority FROM msg_claim('r', 5)").fetchall()
        self.assertEqual((claimed, column(self.db, "SELECT next_at FROM msg_schedules")), ([("[1.10]", 3)], tick))

    def test_a_paused_schedule_says_so_also_after_a_run(self):
        sqlite_msg.schedule(self.db, "sales", "@every 1000h", "report", 1)
        before = self.get("/schedules")
        for said in "was paused", "had been paused already":
            self.assertEqual(notice(page := self.press(before, "Pause"))[1], f"The schedule 'sales' {said}.")
        self.said("pause", "report")
        page = self.press(page, "Run now")
        self.assertRegex(notice(page)[1], "was enqueued. The schedule remained paused. 1 job will not run while")
        self.assertIn('data-label="Next tick">paused<', page)
        self.assertRegex(self.said("schedules"), "sales +report +@every 1000h +paused")
        self.assertEqual(notice(self.press(page, "Resume")), ("ok", "The schedule 'sales' was resumed."))
        self.assertEqual(column(self.db, "SELECT paused FROM msg_schedules"), [0])
        self.assertEqual(column(self.db, "SELECT topic FROM msg_jobs"), ["report"])


class MongoDB(Local):
    target = MONGODB

    def test_a_dead_letter_that_is_revived_between_the_scan_and_the_write_is_not_counted(self):
        def change_slowly(db, sql, *parameters):
            db.connection.execute("BEGIN")
            changed = db.connection.execute(sql, parameters).rowcount
            if revived in str(parameters):
                self.revive_and_claim(revived)
            with db.errors():
                db.connection.execute("COMMIT")
            return changed

        self.db = sqlite3.connect(":memory:", isolation_level=None)  # The command holds the lock of the file.
        self.addCleanup(self.db.close)
        sqlite_msg.load(self.db, self.target, **self.settings)
        for action, past in ("cancel", "Cancelled"), ("retry", "Retried"):
            self.db.execute("DELETE FROM msg_jobs")
            revived = self.dead_letter("t", "a")
            self.dead_letter("other", "b")
            with patch.object(admin.Database, "change", change_slowly):
                self.assertRegex(self.said(action, "--all"), f"{past} 1 job.\n.*1 job had finished or changed")
            self.assertEqual(self.state(revived), "claimed")

    def dashboard_behind_proxy(self):
        proxy, file = Proxy(self), self.folder / f"{os.urandom(4).hex()}.db"
        file.touch()
        settings = {**self.settings, "write_timeout_ms": 500}
        return proxy, create_app(file, proxy.target, write=True, behind_login=True, **settings).test_client()

    def press_in_outage(self, page, button, command, has_reached_server=True):
        """Press a button on a server that fails at the first such command, and return the text of the answer."""
        proxy, client = self.dashboard_behind_proxy()
        address, fields = form(client.get(page).text, button)
        if not has_reached_server:
            proxy, client = self.dashboard_behind_proxy()
            client.set_cookie(_guards._COOKIE, fields["csrf_token"])
            proxy.down.set()
        proxy.countdown = [f"\x02{command}\0".encode()]
        response = client.post(address, data=fields)
        self.assertEqual(response.status_code, 503)
        return text(response.text)

    @needs("slow")
    def test_pause_and_run_now_say_what_an_outage_has_left(self):
        sqlite_msg.schedule(self.db, "sales", "@every 1000h", "report", 1)
        sqlite_msg.enqueue(self.db, "t", 1)
        # The queue fails to open only in a process that has never reached the server.
        self.assertIn("Nothing was changed.", self.press_in_outage("/", "Pause", "update", has_reached_server=False))
        for page, button, command, said in (
            ("/", "Pause", "update", "Nothing was changed for 't'."),  # This command announces the node.
            ("/", "Pause", "find", "Nothing was changed for 't'."),
            ("/", "Pause", "insert", "The change stays in the file's outbox"),
            ("/schedules", "Pause", "find", "The schedule was not changed."),
            ("/schedules", "Pause", "insert", "The change stays in the file's outbox"),
            ("/schedules", "Run now", "find", "No job was enqueued."),
            ("/schedules", "Run now", "insert", "The job may have been enqueued"),
        ):
            with self.subTest(said):
                self.assertIn(said, self.press_in_outage(page, button, command))
        self.assertEqual(column(self.db, "SELECT paused FROM msg_schedules"), [0])
        self.assertEqual(column(self.db, "SELECT topic FROM msg_policies WHERE paused"), [])

    @needs("slow")
    def test_a_cancellation_that_an_outage_interrupts_is_a_503_that_says_what_was_done(self):
        for deletes, outcome in (2, "has not confirmed 16 of the changes"), (4, "16 jobs were changed before that"):
            self.db.execute("DELETE FROM msg_jobs")
            self.dead_letters("t", ["boom"] * 20)
            proxy, file = Proxy(self), self.folder / f"operator{deletes}.db"
            file.touch()
            self.client = create_app(file, proxy.target, write=True, behind_login=True, **self.settings).test_client()
            address, fields = form(self.get("/confirm/cancel"), "Cancel 20 jobs")
            proxy.countdown = [b"\x02delete\0"] * deletes  # A statement's own command only checks the right.
            response = self.client.post(address, data=fields)
            self.assertEqual(response.status_code, 503)
            self.assertRegex(text(response.text), f"The queue cannot be reached. Its server does not answer.*{outcome}")
