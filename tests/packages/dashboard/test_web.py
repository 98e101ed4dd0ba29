"""The dashboard as a WSGI application and as a command. browser.py tests it in Chromium."""

import html
import json
import os
import re
import signal
import socket
import sqlite3
import sys
from contextlib import closing
from unittest.mock import patch

import sqlite_msg
from installed import MONGODB, PATIENCE_S, SOURCE, column, costly, until
from sqlite_msg import _admin as admin
from sqlite_msg.web import create_app
from web_support import PAGES, WebCase, markup, printed_address, sign_in
from werkzeug.middleware.proxy_fix import ProxyFix

RECIPES = re.findall(r"```python\n(.*?)```", (SOURCE / "docs/operations/cli.md").read_text("utf-8"), re.DOTALL)


def text(page):
    return " ".join(html.unescape(re.sub("<[^>]*>", "", page)).split())


def link(page, label):
    return html.unescape(re.search(rf'href="([^"]*)"[^>]*>\s*{re.escape(html.escape(label))}\s*</a>', page)[1])


def form(page, label):
    """Return the address and the fields of the first form with this button."""
    for address, body in re.findall(r'(?s)<form[^>]* action="([^"]*)">(.*?)</form>', page):
        if f">{label}</button>" in body:
            return html.unescape(address), dict(re.findall(r'name="(\w+)" value="([^"]*)"', body))
    raise AssertionError(f"There is no button {label!r} in: {text(page)}")


class Dashboard(WebCase):
    def setUp(self):
        super().setUp()
        self.client = self.app(write=True).test_client()
        self.enterContext(patch("sqlite_msg._admin.listings.SEARCH_S", PATIENCE_S))

    def app(self, **options):
        return create_app(self.file, self.target, behind_login=True, **self.settings, **options)

    def get(self, address, status=200):
        response = self.client.get(address)
        self.assertEqual(response.status_code, status, text(response.text))
        return response.text

    def press(self, page, label, **typed):
        address, fields = form(page, label)
        response = self.client.post(address, data={**fields, **typed})
        self.assertEqual(response.status_code, 303, text(response.text))
        return self.get(response.location)


class Local(Dashboard):
    def test_an_empty_queue_says_what_to_turn_on_and_is_not_changed(self):
        version = column(self.db, "PRAGMA data_version")
        pages = {name: text(self.get(f"/{name}")) for name in PAGES}
        self.assertIn("SELECT msg_monitor(1000)", pages[""])
        self.assertNotIn("The queue cannot be reached", pages["outbox"])
        self.assertIn("INSERT INTO msg_policies(topic, keep_ms)", pages["runs"])
        self.assertIn("not in the queue", self.get(f"/jobs/{'0' * 24}", 404))
        self.assertEqual(column(self.db, "PRAGMA data_version"), version)

    def test_markup_stays_text_on_every_page(self):
        for address, fields in self.fill_with_markup().items():
            with self.subTest(address):
                page = self.get(f"/{address}")
                self.assertNotIn("<img id=", page)
                for field in fields:
                    self.assertIn(markup(field), text(page))

    def test_bytes_controls_and_connection_strings_in_users_text(self):
        self.keep_history()
        secret = "mongodb://ann:hunter2@db.example/app"
        ids = [
            self.dead_letter("t", f"cannot reach {secret}", secret, secret),
            self.dead_letter("t", "\x1b[2J", b"\xff"),
        ]
        ids += column(self.db, "SELECT msg_enqueue('t', '[' || ?)", "[" * 5000)
        ids.append(self.job_with_steps({secret: secret, "\x1b[2J": "\x1b[2J"})[0])
        for address in ("jobs", "runs", "dead", *(f"jobs/{id}" for id in ids)):
            self.assertNotRegex(self.get(f"/{address}"), "hunter2|db.example|\x1b")
        self.assertIn("x'ff'", text(self.get(f"/jobs/{ids[1]}")))

    def test_no_page_shows_where_the_server_is(self):
        for name in (*PAGES, "metrics"):
            self.assertNotIn("mongodb://", self.get(f"/{name}"))

    def test_a_job_shows_all_its_attempts(self):
        self.db.execute("INSERT INTO msg_policies(topic, keep_ms, backoff_ms) VALUES ('t', '1d', 0)")
        id = sqlite_msg.enqueue(self.db, "t", {"order": 7})
        column(self.db, "SELECT msg_retry(id, 'declined', token, 'Traceback of one') FROM msg_claim('t')")
        self.db.execute(
            "INSERT INTO msg_acks(id, token, result) SELECT id, token, 'paid' FROM msg_claim('t', 1, '1h', '1m')"
        )
        shown = text(self.get(self.client.get(f"/jobs?pattern={id}").location))
        self.assertRegex(shown, '"order": 7.*paid.*Attempt 2 done.*Attempt 1 failed.*declined.*Traceback of one')
        self.assertNotRegex(shown, "Steps|Progress")

    def test_progress_is_a_bar_or_text(self):
        bars = [0, 42.5, 100]
        texts = {"-1": "-1", "101": "101", "true": "True", '"50"': "50", '{"rows":7}': '{ "rows": 7 }'}
        texts[json.dumps(markup("progress"))] = markup("progress")
        values = [*map(str, bars), *texts]
        sqlite_msg.enqueue_many(self.db, "t", values)
        claims = self.db.execute("SELECT value, id, token FROM msg_claim('t', 10, '1h') WHERE renew = 1").fetchall()
        for value, id, token in claims:
            self.assertEqual(column(self.db, "SELECT msg_progress(?, ?, json(?))", id, token, value), [1])
        until(lambda: all(sqlite_msg.status(self.db, id).get("progress") is not None for _, id, _ in claims))
        pages = {value: self.get(f"/jobs/{id}") for value, id, _ in claims}
        for number in bars:
            self.assertRegex(pages[str(number)], f'<progress [^>]*value="{number}" max="100" aria-label="Progress">')
            self.assertIn(f"Progress {number}% Value", text(pages[str(number)]))
        for value, shown in texts.items():
            self.assertNotRegex(pages[value], "<progress|<img id=")
            self.assertIn(f"Progress{shown} Value", text(pages[value]))

    def test_many_steps_are_paged_and_long_results_are_cut(self):
        id, token = self.job_with_steps({**{f"s{n:03}": n for n in range(119)}, "s119": "x" * 1_000_000})
        column(self.db, "SELECT msg_reject(?, 'broken', ?)", id, token)
        pages = [self.get(f"/jobs/{id}")]
        while ">Next<" in pages[-1]:
            pages.append(self.get(link(pages[-1], "Next")))
        steps = re.findall(r"s(\d{3}) \d{4}-\S+ \S+ (\S+)", text("".join(pages)))
        self.assertEqual(steps, [("119", "x" * 199 + "…"), *((f"{n:03}", str(n)) for n in reversed(range(119)))])
        self.assertIn("120 recorded", text(pages[0]))
        self.assertEqual(["Long results are cut" in page for page in pages], [True, False, False])
        self.assertLess(len(pages[0]), 30_000)

    def test_the_page_of_a_waiting_job_sends_its_signal(self):
        id, token = self.job_with_steps({})
        column(self.db, "SELECT msg_snooze(?, '1h', ?, NULL, ?)", id, token, name := markup("signal"))
        waiting = self.get(f"/jobs/{id}")
        self.assertRegex(text(waiting), r"Waits for the signal.* Until ?20")
        self.assertIn('<input name="value" required autocomplete="off">', waiting)
        address, fields = form(waiting, "Send signal")
        refused = self.client.post(address, data={**fields, "value": '"yes'})
        self.assertEqual(refused.status_code, 400)
        self.assertRegex(refused.text, '(?s)is not JSON.*<input name="value" [^>]*value="&#34;yes"')
        self.assertEqual(form(refused.text, "Send signal")[0], address)
        self.assertIn(f"Waits for {name}", text(listing := self.get("/jobs")))
        page = self.press(waiting, "Send signal", value="false")
        self.assertIn("The signal was sent.", page)
        self.assertNotIn(name, waiting + listing + page)
        self.assertEqual(self.db.execute("SELECT name, value FROM msg_signals").fetchall(), [(name, "false")])
        self.assertEqual(self.state(id), "ready")
        self.assertIn("with the same value", self.press(waiting, "Send signal", value="false"))
        self.assertIn("with another value", self.client.post(address, data={**fields, "value": "true"}).text)
        self.assertNotIn("Replace signal", page)
        column(self.db, "SELECT msg_reject(id, 'no', token) FROM msg_claim('long')")
        self.assertIn("The signal was replaced.", self.press(self.get(f"/jobs/{id}"), "Replace signal", value="[7]"))
        self.assertEqual((column(self.db, "SELECT value FROM msg_signals"), self.state(id)), (["[7]"], "dead"))

    def test_no_page_shows_a_date_for_a_wait_without_a_timeout(self):
        self.keep_history()
        id = sqlite_msg.enqueue(self.db, "t", "value")
        sqlite_msg.Worker(self.db, "t", lambda job: job.wait("go"), idle_ms=0).run()
        self.assertIn("Waits for go", text(self.get("/topic?topic=t")))
        for address in *PAGES, f"jobs/{id}", "topic?topic=t", "jobs?search=value", f"confirm/cancel?id={id}":
            self.assertNotRegex(self.get(f"/{address}"), r"\b2[1-9]\d\d-\d\d-|\b\d{5}d\b", address)

    def test_retrying_and_cancelling_one_job(self):
        id, other = self.dead_letter("t", "boom"), self.dead_letter("other", "boom")
        page = self.press(self.get(f"/jobs/{id}"), "Retry")
        self.assertIn("1 job was queued", page)
        self.assertEqual(self.state(id), "ready")
        self.press(self.get(link(page, "Cancel")), "Cancel 1 job")
        self.assertEqual((self.state(id), self.state(other)), (None, "dead"))

    def test_a_group_of_dead_letters_is_counted_and_retried_alone(self):
        for error in (markup("error"), "two\r\nlines", "long" * 2000, "mongodb://db.example"):
            with self.subTest(error[:10]):
                self.db.execute("DELETE FROM msg_jobs")
                group = [self.dead_letter(markup("topic"), error) for _ in range(2)]
                self.dead_letter(markup("topic"), error + "!")
                self.dead_letter("other", error)
                question = self.get(link(self.get("/dead"), "Retry…"))
                self.assertIn("2 jobs were queued", self.press(question, "Retry 2 jobs"))
                self.assertCountEqual(column(self.db, "SELECT id FROM msg_jobs WHERE state = 'ready'"), group)

    def test_cancelling_all_spares_jobs_that_were_not_counted(self):
        sqlite_msg.enqueue_many(self.db, "t", [1, 2, 3])
        sqlite_msg.enqueue(self.db, "other", 4)
        question = self.get(link(self.get("/topic?topic=t"), "Cancel all…"))
        counted_at = int(re.search(r"until=(\d+)", question)[1])
        until(lambda: sqlite_msg.status(self.db, sqlite_msg.enqueue(self.db, "other", 4))["sent_at"] > counted_at + 100)
        sqlite_msg.enqueue(self.db, "t", 5)
        self.assertIn("3 jobs were cancelled", self.press(question, "Cancel 3 jobs"))
        self.assertEqual(column(self.db, "SELECT DISTINCT value FROM msg_jobs ORDER BY 1"), [4, 5])

    def test_a_large_count_is_finished_on_request(self):
        sqlite_msg.enqueue_many(self.db, "t", range(5))
        with patch("sqlite_msg.web._actions.QUICK_COUNT", 2):
            question = self.get(link(self.get("/jobs"), "Cancel all…"))
            self.assertIn("Cancel 5 jobs?", self.get(link(question, "Count them all")))
        self.assertIn("5 jobs were cancelled", self.press(question, "Cancel more than 2 jobs"))

    def test_pausing_keeps_the_limits_of_a_topic_with_any_name(self):
        self.db.execute("INSERT INTO msg_policies(topic, max_claimed) VALUES ('*', 3)")
        for topic in (markup("topic"), "..", "/a//b c", "grüße\\."):
            with self.subTest(topic):
                self.db.execute("DELETE FROM msg_jobs")
                sqlite_msg.enqueue(self.db, topic, "the job")
                addresses = re.findall(r'title="([^"]*)" href="(/topic[^"]*)"', self.get("/"))
                page = self.get({html.unescape(name): address for name, address in addresses}[topic])
                self.assertIn("the job", page)
                page = self.press(page, "Pause")
                limits = "SELECT paused || ' ' || msg_policy(topic, 'max_claimed') FROM msg_policies WHERE topic = ?"
                self.assertEqual(column(self.db, limits, topic), ["1 3"])
                self.press(page, "Resume")
                self.assertEqual(column(self.db, "SELECT topic FROM msg_policies WHERE paused"), [])

    def test_resuming_a_pattern(self):
        self.db.execute("INSERT INTO msg_policies(topic, paused) VALUES ('mail.*', 1)")
        sqlite_msg.enqueue(self.db, "mail.new", 1)
        self.press(self.get("/topic?topic=mail.new"), "Resume mail.*")
        self.assertEqual(column(self.db, "SELECT topic FROM msg_policies WHERE paused"), [])

    def test_lists_are_paged(self):
        self.keep_history()
        rows = "SELECT 'item' || (1000 + key) AS name FROM json_each(?)", str([0] * 60)
        self.db.execute(f"INSERT INTO msg_jobs(topic, value, part_of) SELECT name, 0, name FROM ({rows[0]})", rows[1:])
        for address in ("/", "/jobs", "/sets", "/dead", "/runs"):
            if address == "/dead":
                self.assertEqual(sum(column(self.db, "SELECT msg_reject(id, 'no', token) FROM msg_claim('*', 60)")), 60)
            first = self.get(address)
            second = self.get(link(first, "Next"))
            names = [set(re.findall(r"item\d+", text(page))) for page in (first, second)]
            self.assertEqual([len(names[0]), len(names[1]), len(names[0] | names[1])], [50, 10, 60], address)
            self.assertNotIn(">Next<", second)

    def test_a_set_shows_its_progress(self):
        sqlite_msg.enqueue_many(self.db, "t", [1, 2, 3], part_of="album")
        self.assertIn("3 of 3 left", self.get("/sets"))
        self.db.execute("INSERT INTO msg_acks(id, token) SELECT id, token FROM msg_claim('t')")
        self.assertIn("2 of 3 left", self.get("/sets"))

    def test_without_samples_the_charts_come_from_the_runs(self):
        self.db.execute("REPLACE INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        sqlite_msg.enqueue_many(self.db, "t", [1, 2, 3])
        self.db.execute("INSERT INTO msg_acks(id, token) SELECT id, token FROM msg_claim('t', 3)")
        until(lambda: column(self.db, "SELECT total(acked) FROM msg_rates") == [3])
        for address in ("/", "/?span=5m", "/topic?topic=t&span=1d"):
            page = self.get(address)
            self.assertRegex(page, r"(?s)Done: (?!0\n)\d.*Median: .*newest attempts in the history")
            self.assertNotRegex(page, "No samples|Sent: |slowest topic")
        self.assertIn("No samples", self.get("/topic?topic=other"))

    def test_the_legend_has_the_current_counts_instead_of_the_last_peak(self):
        sqlite_msg.enqueue(self.db, "t", 1)
        peak = {"time": admin.now_ms(), "interval_ms": 36_000, "depth": 501, "dead": 7, "oldest_age_ms": 7_200_000}
        with patch.object(admin, "samples", lambda *_, **__: [peak] * 100):
            for address in "/", "/topic?topic=t":
                page = self.get(address)
                self.assertRegex(page, r"(?s)Unfinished <b>1<.*Dead <b>0<.*Oldest waiting <b>(?!2h)")
                self.assertIn("Unfinished: 501", page)

    def test_a_list_explains_the_ready_messages_that_are_no_jobs(self):
        self.keep_history()
        self.db.execute("INSERT INTO msg_policies(topic, max_attempts) VALUES ('label', 2)")
        for words in "1 broadcast or direct message, which is", "2 broadcasts or direct messages, which are":
            sqlite_msg.send(self.db, "label", 1, recipient="printer", ttl_ms="1h")
            page = text(self.get("/topic?topic=label&state=ready"))
            self.assertIn(f"policy is label. The counts include {words} not listed.", page)
            self.assertIn(f"No ready jobs The counts above include {words} not listed. Jobs", page)
        self.assertRegex(text(self.get("/jobs?state=ready")), "No ready jobs The counts .* direct messages")

    def test_charts_with_and_without_samples(self):
        sqlite_msg.enqueue_many(self.db, "t", [1, 2, 3])
        self.assertIn("Unfinished: 3", self.get("/"))
        sqlite_msg.enqueue(self.db, "t", 4)
        self.assertRegex(self.get("/"), "(?s)Unfinished: 3.*Unfinished: 4.*No samples")
        until(
            lambda: (
                column(self.db, "SELECT msg_sample()")
                and column(self.db, "SELECT max(interval_ms) FROM msg_history")[0]
            )
        )
        for address in ("/", "/?span=5m", "/topic?topic=t&span=1d"):
            self.assertRegex(self.get(address), "(?s)Unfinished: 4.*Sent: ")
        response = self.client.get("/metrics")
        self.assertEqual(response.content_type, "text/plain; version=0.0.4; charset=utf-8")
        self.assertRegex(response.text, r'msg_messages\{.*topic="t",state="ready"\} 4')


class MongoDB(Local):
    target = MONGODB


class Guards(Dashboard):
    def setUp(self):
        super().setUp()
        self.id = self.dead_letter("t", "boom")
        self.retry, self.fields = form(self.get(f"/jobs/{self.id}"), "Retry")

    def test_it_is_read_only_by_default(self):
        reader = self.app().test_client()
        reader.set_cookie("sqlite_msg_csrf", self.fields["csrf_token"])
        for address in (*PAGES, f"jobs/{self.id}", "topic?topic=t", f"confirm/cancel?id={self.id}"):
            self.assertNotIn("csrf_token", reader.get(f"/{address}").text)
        schedules = "/run?name=n", "/pause_schedule?name=n", "/resume_schedule?name=n"
        for address in (self.retry, f"/cancel?id={self.id}", "/pause?topic=t", "/resume?topic=t", *schedules):
            self.assertEqual(reader.post(address, data=self.fields).status_code, 403)
        self.assertEqual(self.state(self.id), "dead")

    def test_a_change_needs_a_post_with_the_token_from_the_same_origin(self):
        self.assertEqual(self.client.get(self.retry, data=self.fields).status_code, 405)
        for fields in ({}, {"csrf_token": ""}, {"csrf_token": "0" * 64}, {"csrf_token": "ü"}):
            self.assertEqual(self.client.post(self.retry, data=fields).status_code, 403)
        for origin in ("http://other.example", "http://localhost:81", "null"):
            self.assertEqual(
                self.client.post(self.retry, data=self.fields, headers={"Origin": origin}).status_code, 403
            )
        for site in ("same-site", "cross-site"):
            response = self.client.post(self.retry, data=self.fields, headers={"Sec-Fetch-Site": site})
            self.assertEqual(response.status_code, 403)
        other_process = self.app(write=True).test_client()
        self.assertEqual(other_process.post(self.retry, data=self.fields).status_code, 403)
        self.assertEqual(self.client.post("/cancel?topic=t", data=self.fields).status_code, 400)
        self.assertEqual(self.state(self.id), "dead")
        other_process.set_cookie("sqlite_msg_csrf", self.fields["csrf_token"])
        other_process.post(self.retry, data=self.fields, headers={"Origin": "http://localhost"})
        self.assertEqual(self.state(self.id), "ready")

    def test_an_action_never_leads_out_of_the_dashboard(self):
        for back in ("//other.example", "https://other.example/", "/\\other.example", "/jobs?%0aX:1", "javascript:1"):
            response = self.client.post(f"/retry?id={self.id}&back={back}", data=self.fields)
            self.assertEqual(response.location, "/")

    def test_the_host_header_is_checked(self):
        named = self.app(hosts=["Shop.example"]).test_client()
        for host in ("localhost:8000", "127.0.0.1", "[::1]:8000", "192.0.2.1", "shop.example:8443"):
            self.assertEqual(named.get("/lanes", headers={"Host": host}).status_code, 200, host)
        for host in ("other.example", "localhost.other.example", "127.0.0.1.example", "a@localhost", ""):
            for address in ("/", "/metrics", "/static/dashboard.css"):
                response = named.get(address, headers={"Host": host})
                self.assertEqual(response.status_code, 400, host)
                self.assertNotIn("shop.db", response.text)

    def test_every_response_forbids_frames_and_inline_scripts(self):
        for address in ("/", "/unknown", "/jobs?state=x", "/metrics"):
            headers = self.client.get(address).headers
            self.assertRegex(
                headers["Content-Security-Policy"], "default-src 'none'; script-src 'self';.*ancestors 'none'"
            )
            self.assertEqual((headers["X-Content-Type-Options"], headers["Cache-Control"]), ("nosniff", "no-store"))

    def test_bad_addresses_are_explained(self):
        for address in ("jobs?state=x", "jobs?after=x", "runs?since=x", "?span=x", "topic", f"jobs/{'x' * 24}"):
            self.assertIn('id="error"', self.get(f"/{address}", 400))
        for address in ("jobs?until=1800000000", "runs?until=1800000000"):
            self.assertIn("looks like seconds", self.get(f"/{address}", 400))
        for address in (f"workers?page={10**30}", "?page=-1", "sets?after=%ff", "topic?topic=*"):
            self.get(f"/{address}")

    def test_a_missing_file_is_not_created(self):
        response = create_app(self.folder / "missing.db", behind_login=True).test_client().get("/")
        self.assertEqual((response.status_code, "No such file" in response.text), (503, True))
        self.assertFalse((self.folder / "missing.db").exists())

    def test_an_unreachable_server_leaves_the_outbox_readable_and_its_password_hidden(self):
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            target = f"mongodb://ann:hunter2@127.0.0.1:{closed.getsockname()[1]}/app?serverSelectionTimeoutMS=100"
            with closing(sqlite3.connect(self.file)) as db:
                sqlite_msg.load(db, target, offline=True)
                with db:
                    sqlite_msg.enqueue(db, markup("topic"), markup("value"))
            self.client = create_app(self.file, target, behind_login=True, write_timeout_ms=200).test_client()
            pages = self.get("/", 503), self.get("/metrics", 503), self.get("/outbox")
            metrics = self.get("/metrics?offline=1")
        self.assertIn('msg_store_up{queue="msg"} 0', metrics)
        self.assertIn('msg_outbox_entries{queue="msg",state="waiting"} 1', metrics)
        self.assertNotRegex("".join(pages), "hunter2|mongodb://|<img id=")
        self.assertIn(markup("value"), text(pages[2]))
        for page in pages[0], pages[2]:
            self.assertIn("The queue cannot be reached. Its server does not answer", page)
            self.assertNotRegex(page, "127.0.0.1|UNAVAILABLE|Service Unavailable")

    def test_no_page_holds_back_a_checkpoint(self):
        self.db.execute("PRAGMA busy_timeout = 0")
        for name in PAGES:
            sqlite_msg.enqueue_many(self.db, "t", range(60))
            with self.client.get(f"/{name}", buffered=False):
                self.assertEqual(column(self.db, "PRAGMA wal_checkpoint(TRUNCATE)"), [0], name)


class Mounted(Dashboard):
    def test_behind_a_proxy_with_a_prefix(self):
        app = self.app(write=True, hosts=["shop.example"])
        app.wsgi_app = ProxyFix(app.wsgi_app, x_proto=1, x_host=1, x_prefix=1)
        self.dead_letter("t", "boom")
        headers = {"X-Forwarded-Proto": "https", "X-Forwarded-Host": "shop.example", "X-Forwarded-Prefix": "/ops/q"}
        response = app.test_client().get("/topic?topic=t", headers=headers)
        self.assertEqual(re.findall(r'(?:href|src|action)="(?!/ops/q/|#)[^"]*', response.text), [])
        self.assertRegex(response.headers["Set-Cookie"], "Secure; HttpOnly; Path=/ops/q; SameSite=Lax")

    def test_the_recipe_for_flask(self):
        id, recipe = self.dead_letter("t", "boom"), {"__name__": "shop"}
        exec(RECIPES[1].replace('"shop.db"', repr(os.fspath(self.file))), recipe)
        recipe["app"].config.update(SECRET_KEY="key", SERVER_NAME="shop.example.com")
        self.client = recipe["app"].test_client()
        for address in ("/queue/", "/queue/metrics"):
            self.get(address, 403)
        with self.client.session_transaction() as session:
            session["is_operator"] = True
        self.press(self.get(link(self.get("/queue/"), "Jobs")), "Retry")
        self.assertEqual(self.state(id), "ready")

    @costly
    def test_the_recipe_for_django(self):
        id = self.dead_letter("t", "boom")
        (self.folder / "urls.py").write_text(RECIPES[0])
        self.run_program(sys.executable, SOURCE / "tests/packages/dashboard/web_in_django.py")
        self.assertEqual(self.state(id), "ready")


class Command(WebCase):
    def test_it_serves_read_only_on_loopback_until_ctrl_c(self):
        self.dead_letter("t", "boom")
        process, address = self.serve()
        self.assertRegex(address, r"^http://127\.0\.0\.1:\d+/\?token=[0-9a-f]{48}$")
        fetch = sign_in(address)
        self.assertRegex(fetch("dead"), "(?s)Read-only.*boom")
        for name in ("dashboard.css", "dashboard.js", "icon.svg"):
            self.assertTrue(fetch(f"static/{name}"))
        process.send_signal(signal.SIGINT)
        self.assertEqual(process.wait(PATIENCE_S), 0)

    @costly
    def test_mistakes_are_one_line(self):
        with socket.create_server(("127.0.0.1", 0)) as taken:
            for arguments, environment, expected in (
                (["shop.db"], {"MSG_WEB_PASSWORD": ""}, "password is empty"),
                (["missing.db"], {}, "No such file"),
                (["shop.db"], {}, "Cannot listen"),
            ):
                command = (sys.executable, "-m", "sqlite_msg", "web", f"--port={taken.getsockname()[1]}", *arguments)
                self.assertRegex(self.run_program(*command, fails=True, **environment), rf"\A.*{expected}.*\n\Z")

    def test_the_demo_works_and_leaves_nothing_behind(self):
        temporary = self.folder / "tmp"
        temporary.mkdir()
        process = self.start(SOURCE / "examples/python/dashboard_demo.py", "--port=0", TMPDIR=temporary)
        fetch = sign_in(printed_address(process))
        until(lambda: "charged" in fetch("runs?state=done&topic=orders.charge"))
        process.send_signal(signal.SIGINT)
        self.assertEqual((process.wait(PATIENCE_S), list(temporary.iterdir())), (0, []))
