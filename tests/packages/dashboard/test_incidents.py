"""What an operator does in an incident: search, choose failures, act on them, and learn what the action did."""

import html
import io
import json
import random
import re
import unittest
from contextlib import redirect_stderr, redirect_stdout
from datetime import datetime
from unittest.mock import patch

import sqlite_msg
from installed import MONGODB, column, until
from sqlite_msg import _admin as admin
from sqlite_msg._admin import actions, listings
from sqlite_msg._admin.calls import format_call
from sqlite_msg._admin.error_groups import error_kind
from sqlite_msg._cli.command import main
from test_web import Dashboard, form, link, text


def django_call(task, *args, **kwargs):
    return json.dumps({"task": task, "enqueued_at": "2030-01-31", "args": args, "kwargs": kwargs})


def hidden_fields(page, mark):
    body = re.search(rf"(?s)<form[^>]*{mark}.*?</form>", page)[0]
    return [(name, html.unescape(value)) for name, value in re.findall(r'"hidden" name="(\w+)" value="([^"]*)"', body)]


class Operator(Dashboard):
    def command(self, name, *words, status=0, answer=None):
        """Return stdout and stderr. `answer` is called for a question, and makes standard input a terminal."""
        queue = [f"--queue={queue}" for queue in self.settings.values()]
        stdin = patch("sys.stdin", isatty=lambda: bool(answer), readline=answer)
        with stdin, redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as error:
            returned = main([name, str(self.file), f"--target={self.target}", *queue, *words])
        self.assertEqual(returned, status, error.getvalue())
        return out.getvalue(), error.getvalue()

    def said(self, *words, **how):
        return "".join(self.command(*words, **how))

    def found(self, search):
        rows = json.loads(self.command("jobs", f"--search={search}", "--limit=0", "--json")[0])
        return [(row["kind"], row["id"]) for row in rows]

    def states(self, *ids):
        return [self.state(id) for id in ids]

    def settled(self, topic, value, action):
        id = sqlite_msg.enqueue(self.db, topic, value)
        error, delay = "boom" if action == "retry" else None, None if action == "ack" else "1h"
        sql = "INSERT INTO msg_acks(id, token, action, error, delay_ms) SELECT id, token, ?, ?, ? FROM msg_claim(?)"
        self.db.execute(sql, (action, error, delay, topic))
        until(lambda: not column(self.db, "SELECT 1 FROM msg_locks WHERE id = ?", id))
        return id

    def dead_letters(self, topic, errors):
        sqlite_msg.enqueue_many(self.db, topic, errors)
        claims = self.db.execute("SELECT id, value, token FROM msg_claim(?, 1000, '1h')", [topic]).fetchall()
        for claim in claims:
            column(self.db, "SELECT msg_reject(?, ?, ?)", *claim)
        return [id for id, _, _ in claims]


class Local(Operator):
    def test_a_failure_after_an_action_says_what_was_changed(self):
        ids = self.dead_letters("t", ["a", "b"])
        with patch("sqlite_msg._admin.effects.pausing_policies", side_effect=admin.AdminError("The store is down.")):
            self.assertIn("2 jobs were changed", self.command("retry", *ids, "--yes", status=1)[1])
        self.assertEqual(self.states(*ids), ["ready"] * 2)

    def test_a_search_finds_text_in_jobs_and_runs(self):
        self.keep_history()
        done = self.settled("django.default", django_call("shop.mail", 4711, name='Özil "M"'), "ack")
        dead = self.dead_letter("bill", "No customer 4711", b"\xff 50%_off")
        ready = sqlite_msg.enqueue(self.db, "report.4711", "/(/ 500 off")
        of_dead = [("run", dead), ("job", dead)]
        for search, expected in {
            "4711": [("job", ready), *of_dead, ("run", done)],
            " NO CUSTOMER ": of_dead,
            "50%_": of_dead,
            'özil "m': [("run", done)],
            "/(/": [("job", ready)],
            "rep*": [("job", ready)],
            f"…{dead[-8:]}": of_dead,
            done[-8:].upper(): [("run", done)],
            done: [("run", done)],
            done[:7]: [],
            "2030": [],
            '"args": [4711': [("run", done)],
            "' OR 1 --": [],
        }.items():
            with self.subTest(search):
                self.assertCountEqual(self.found(search), expected)
                page = self.client.get("/runs", query_string={"search": search}, follow_redirects=True).text
                self.assertEqual({id for id in (done, dead, ready) if id in page}, {id for _, id in expected})
        self.assertEqual(self.client.get(f"/jobs?pattern={dead[-8:]}").location, f"/jobs?search={dead[-8:]}")
        self.assertIn("Cancel 2 jobs? Add --yes", self.said("cancel", "--search=4711", status=1))
        self.assertIn("1,000 characters", self.get("/jobs?search=" + "x" * 1001, 400))

    def test_a_search_that_runs_out_of_time_goes_on_without_gaps_or_repeats(self):
        self.keep_history()
        choose = random.Random(7).choices
        for topic in ("a", "b", "kept"):
            sqlite_msg.enqueue_many(self.db, topic, choose(["needle", "hay"], [1, 5], k=30))
            column(self.db, "SELECT msg_purge('?')")
        expected = [("run", id) for id in column(self.db, "SELECT id FROM msg_runs WHERE value = 'needle'")]
        expected += [("job", id) for id in column(self.db, "SELECT id FROM msg_jobs WHERE value = 'needle'")]
        self.assertEqual({kind for kind, _ in expected}, {"job", "run"})
        with patch.object(listings, "SEARCH_S", 0):
            rows = json.loads(self.command("runs", "--search=needle", "--limit=0", "--json")[0])
            first, note = self.command("jobs", "--search=needle", "--json")
            page = self.get("/jobs?search=needle")
        self.assertCountEqual([(row["kind"], row["id"]) for row in rows], expected)
        self.assertEqual([row["time"] for row in rows], sorted((row["time"] for row in rows), reverse=True))
        self.assertRegex(note, r"got back to \d{4}-.* --after \S+\n")
        rest = self.command("jobs", "--search=needle", "--json", "--limit=0", "--after", note.split()[-1])[0]
        self.assertEqual(json.loads(first) + json.loads(rest), rows)
        self.assertEqual(link(page, "Search further back"), f"/jobs?search=needle&after={note.split()[-1]}")

    def test_failures_are_chosen_by_their_time_and_backoff_only_on_request(self):
        self.assertIn("History is off", self.said("retry", "--failed-since=1h", status=1))
        for name in "dead", "jobs":
            page = self.get(f"/{name}?failed_since=1h&search=boom&topic=t", 400)
            self.assertRegex(page, '(?s)name="search" value="boom".*<option value="1h" selected>.*History is off')
            self.assertEqual(hidden_fields(page, 'role="search"'), [("topic", "t")])
        self.db.execute("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t*', '1d')")
        unrecorded, old = self.dead_letter("other", "boom"), self.dead_letter("t", "boom")
        recent = sqlite_msg.enqueue(self.db, "t", "sent before the deployment")
        since = sqlite_msg.status(self.db, recent)["sent_at"] + 2
        until(lambda: admin.now_ms() > since)
        column(self.db, "SELECT msg_reject(id, 'boom', token) FROM msg_claim('t')")
        backoff, snoozed = self.settled("t", 1, "retry"), self.settled("t", 1, "snooze")
        later = sqlite_msg.enqueue(self.db, "t", 1, delay_ms="1h")
        flag = f"--failed-since={datetime.fromtimestamp(since / 1000).isoformat()}"
        self.assertIn("'other' keeps no history", self.said("retry", flag, "--topic=other", status=1))
        for name in "jobs", "dead":
            for shown in self.said(name, flag), text(self.get(f"/{name}?failed_since=1h")):
                self.assertIn("The history of 'other' does not reach back", shown)
        question = self.get(f"/confirm/retry?failed_since={flag.partition('=')[2]}")
        self.assertIn("Retry 2 jobs?", self.get(link(question, "Include jobs in backoff")))
        self.assertRegex(self.said("retry", flag), "Retried 1 job.\n.*1 job still in backoff.*when 1 job failed")
        self.assertIn("Retried 1 job.", self.said("retry", flag, "--include-backoff", "--topic=t"))
        self.assertIn("Retried 0 jobs.", self.said("retry", flag, "--state=delayed"))
        self.assertIn("Cancelled 0 jobs.", self.said("cancel", flag, "--include-backoff"))
        expected = ["dead", "dead", "ready", "ready", "delayed", "delayed"]
        self.assertEqual(self.states(unrecorded, old, recent, backoff, snoozed, later), expected)

    def test_dead_letters_are_grouped_by_task_and_kind_and_shown_as_calls(self):
        mail = django_call("shop.tasks.send_mail", "welcome", to="a@example.com")
        alike = [self.dead_letter("django.default", f"KeyError: {key!r}", mail) for key in (1, "x", 23.5)]
        other_kind = self.dead_letter("django.default", "OSError: 1", mail)
        other_task = self.dead_letter("django.default", "KeyError: 1", django_call("shop.tasks.resend_mail"))
        groups = json.loads(self.said("dead", "--json"))
        self.assertEqual([group["count"] for group in groups], [3, 1, 1])
        self.assertRegex(self.said("dead"), r"\n\w{12} +3 +django.default +shop.tasks.send_mail +KeyError: …\n")
        for shown in self.said("jobs"), self.said("show", alike[0]), self.get("/jobs"), self.get(f"/jobs/{alike[0]}"):
            self.assertIn("send_mail('welcome', to='a@example.com')", html.unescape(shown))
        self.assertNotIn(other_task, self.get(link(self.get("/jobs"), "shop.tasks.send_mail")))
        question = text(self.get(link(self.get("/dead"), "Retry…")))
        self.assertRegex(question, "Retry 3 jobs[?].*Task ?shop.tasks.send_mail Error ?KeyError: … ")
        self.assertNotIn(groups[0]["key"], question)
        self.assertEqual(self.said("retry", "--error-group", groups[0]["key"]), "Retried 3 jobs.\n")
        self.command("cancel", "--task=send_mail", "--state=dead")
        self.assertEqual(self.states(*alike, other_kind, other_task), ["ready"] * 3 + [None, "dead"])

    def test_only_selected_rows_are_changed_and_none_means_none(self):
        for address, name in (("/jobs", "id"), ("/dead", "error_group")):
            self.db.execute("DELETE FROM msg_jobs")
            ids = self.dead_letters("t", ["a", "b", "c"])
            page = self.get(address)
            boxes = [(name, value) for value in re.findall(rf'"selection" name="{name}" value="(\w+)"', page)]
            fields = hidden_fields(page, 'id="selection"')
            self.assertIn("No row is selected", self.client.get("/confirm/cancel", query_string=fields).text)
            self.press(self.client.get("/confirm/retry", query_string=fields + boxes[:2]).text, "Retry 2 jobs")
            self.assertEqual(self.states(*ids), ["dead", "ready", "ready"])

    def test_the_search_form_and_the_confirmation_keep_every_condition(self):
        kept = {"topic": "t", "task": "x", "state": "dead", "error": "", "part_of": "s", "until": "5"}
        for address in ("/jobs", "/runs", "/dead"):
            page = self.client.get(address, query_string={**kept, "since": "90m"}).text
            self.assertEqual(dict(hidden_fields(page, 'role="search"')), kept)
            self.assertIn('<option value="90m" selected>', page)
        self.dead_letter("t", "boom")
        self.assertIn("No job was sent before", self.get("/confirm/cancel?until=5"))
        self.get("/confirm/cancel?until=x", 400)
        self.assertRegex(form(self.get("/confirm/retry?since=1h"), "Retry 1 job")[0], r"since=\d{4}-")

    def test_a_confirmation_does_not_cover_a_job_that_dies_after_it(self):
        def reject_late():
            self.assertEqual(column(self.db, "SELECT msg_reject(id, 'boom', token) FROM msg_claim('late')"), [1])
            return "y"

        late = [sqlite_msg.enqueue(self.db, "late", n) for n in range(2)]
        self.dead_letters("t", ["boom"] * 11)
        self.assertIn("Retried 11 jobs", self.said("retry", "--all", answer=reject_late))
        gone = self.dead_letter("other", "boom")
        question = self.get("/confirm/retry?state=dead")
        reject_late()
        self.db.execute("DELETE FROM msg_jobs WHERE id = ?", [gone])
        self.assertRegex(self.press(question, "Retry 2 jobs"), "1 job was queued.* 1 job had finished or changed")
        self.assertEqual(self.states(*late), ["ready", "dead"])

    def test_an_empty_filter_changes_nothing(self):
        id = sqlite_msg.enqueue(self.db, "tasks.mail", {"args": []})
        self.assertIn("needs --state dead", self.said("cancel", "--error=", status=1))
        self.get("/confirm/cancel?error=", 400)
        self.command("cancel", "--search= ", status=1)
        for flags in (["--error=", "--state=dead"], ["--topic="], ["--task="], ["--error-group="]):
            self.assertRegex(self.said("cancel", *flags), "Cancelled 0 jobs.\nsqlite-msg: No ")
        self.assertEqual(self.state(id), "ready")

    def test_a_command_without_an_effect_says_why(self):
        backoff = self.settled("tasks.mail", 1, "retry")
        ready, dead = sqlite_msg.enqueue(self.db, "t", 1), self.dead_letter("bill", "KeyError: 1")
        for words, expected in {
            "retry --topic=mail": "No topic with jobs matches 'mail'. A similar one is 'tasks.mail'",
            "retry --task=mial": "No job calls a task named 'mial'",
            "retry --task=mail": "is dead. 1 job still in backoff is not included. Add --include-backoff",
            "retry --error=KeyError": "No job has exactly this error",
            "retry --since=2099-01-01": "was sent since that time",
            "pause bil": "A similar one is 'bill'. The pause applies to jobs that arrive later",
            "resume bill": "'bill' was not paused",
            "pause bill bill": "'bill' was already paused",
            f"retry {dead}": "1 job will not run while its topic is paused",
        }.items():
            self.assertIn(expected, self.command(*words.split())[1])
        self.assertIn(f"The job {ready} is ready", self.said("retry", ready, status=1))
        self.assertIn("A similar one is 'bill'", text(self.get("/confirm/retry?topic=bil")))
        self.assertEqual(self.state(backoff), "delayed")

    def test_a_job_that_dies_again_for_its_set_is_not_reported_as_retried(self):
        self.dead_letter("member", "boom", part_of="s")
        waiting = sqlite_msg.enqueue(self.db, "zip", 1, wait_for="s")
        until(lambda: self.state(waiting) == "dead")
        self.assertRegex(self.said("retry", waiting, status=1), "Retried 0 jobs.\n.*1 job died again at once")
        self.assertRegex(self.press(self.get(f"/jobs/{waiting}"), "Retry"), "No job was queued.* 1 job died again")
        self.assertIn("1 job that waited for a retried job is still dead", self.said("retry", "--topic=member"))

    def test_the_commands_hide_a_connection_string_in_a_job(self):
        url = "mongodb://ann:hunter2@db.example/" + "app" * 50
        id = self.dead_letter("tasks.copy", f"No route to {url}", {"args": [url]})
        for words in ["jobs"], ["dead"], ["show", id]:
            self.assertRegex(self.said(*words), r"\A(?!(?s:.*)hunter2)(?s:.*)No route to \[connection string\]")

    def test_cancelling_the_last_members_names_the_jobs_that_it_starts(self):
        members = [sqlite_msg.enqueue(self.db, "member", n, part_of="s") for n in range(2)]
        waiting = sqlite_msg.enqueue(self.db, "zip", 1, wait_for="s", on_failure="run")
        failing = sqlite_msg.enqueue(self.db, "erase", 1, wait_for="s")
        self.assertRegex(self.get("/confirm/cancel?topic=member"), f"(?s)starts 1 waiting job.*{waiting}")
        self.assertNotIn("waiting job", self.get("/confirm/cancel"))
        self.assertIn("1 job that waited for a cancelled job is dead", self.said("cancel", members[0]))
        self.assertEqual(self.state(failing), "dead")
        self.assertIn(f"1 waiting job: {waiting} (zip)", self.said("cancel", members[1], answer=str, status=1))
        self.assertEqual(self.state(waiting), "blocked")
        self.assertIn(waiting, self.said("cancel", members[1]))
        until(lambda: self.state(waiting) == "ready")

    def test_a_chain_that_was_sent_backwards_is_revived_in_order(self):
        self.db.executescript(
            "BEGIN; INSERT INTO msg_jobs(topic, part_of, wait_for)"
            " VALUES ('c', NULL, 'y'), ('b', 'y', 'x'), ('a', 'x', NULL); COMMIT"
        )
        column(self.db, "SELECT msg_reject(id, 'boom', token) FROM msg_claim('a', 1, '1h', '2m')")
        until(lambda: column(self.db, "SELECT state FROM msg_jobs") == ["dead"] * 3)
        with patch.multiple(actions, FIRST_BATCH=1, LARGEST_BATCH=1):
            self.assertEqual(self.said("retry", "--all"), "Retried 3 jobs.\n")
        self.assertEqual(column(self.db, "SELECT state FROM msg_jobs ORDER BY topic"), ["ready", "blocked", "blocked"])

    def test_a_page_keeps_both_ends_of_a_long_traceback(self):
        self.keep_history()
        detail = "First" + " " * 100_000 + "mongodb://ann:" + "hunter2@db.example".ljust(24_996) + "Last"
        page = text(self.get(f"/jobs/{self.dead_letter('t', 'boom', detail=detail)}"))
        self.assertRegex(page, "First .*characters are left out.* Last")
        self.assertNotIn("hunter2", page)


class MongoDB(Local):
    target = MONGODB


class Texts(unittest.TestCase):
    def test_the_kind_of_an_error(self):
        for error, kind in {
            "KeyError: -7": "KeyError: …",
            r"""KeyError: b'it\'s' or "isn't" """: "KeyError: … or … ",
            "Http404: can't find order17, won't wait 1,200.5s": "Http404: can't find order…, won't wait …s",
            "<User at 0x7f3a> 550e8400-e29b-41d4-a716-446655440000 added": "<User at …> … added",
            "a stray ' before 7 words": "a stray ' before … words",
            "ValueError: '" + "cut " * 100: "ValueError: …",
        }.items():
            self.assertEqual(error_kind(error), kind)

    def test_a_value_that_is_no_call_is_not_shown_as_one(self):
        for value in (None, 7, b"\xff", "[1]", '{"order": 7}', '{"args": 1}', '{"args": ["cut', "[" * 100_000):
            self.assertIsNone(format_call({"task": "mail", "value": value}))
