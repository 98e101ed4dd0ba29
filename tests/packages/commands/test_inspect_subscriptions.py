"""The commands and the dashboard list the subscriptions, find an event's jobs, and explain a wrong wildcard."""

import contextlib
import html
import io
import json
import re
import sys
from unittest.mock import patch
from urllib.parse import urlsplit

import sqlite_msg
from installed import MONGODB, PATIENCE_S, SOURCE, clock, column, needs
from sqlite_msg._cli.command import main
from sqlite_msg.web import create_app
from web_support import WebCase, markup

sys.path.append(str(SOURCE / "tests/mongo"))
from between import Between, is_sweep

HOUR_MS = 3_600_000


class Inspecting(WebCase):
    def setUp(self):
        super().setUp()
        self.enterContext(patch("sqlite_msg._admin.listings.SEARCH_S", PATIENCE_S))
        self.client = create_app(self.file, self.target, behind_login=True, **self.settings).test_client()

    def subscribe(self, *rows):
        self.db.execute("BEGIN")
        self.db.executemany("INSERT INTO msg_subscriptions(name, topic) VALUES (?, ?)", rows)
        self.db.execute("COMMIT")
        column(self.db, "SELECT msg_flush('2m')")

    def publish(self, topic="order.placed", ttl_ms="9h"):
        return sqlite_msg.send(self.db, topic, "tea", ttl_ms=ttl_ms)

    def reject(self, topic):
        self.assertEqual(column(self.db, "SELECT msg_reject(id, 'declined', token) FROM msg_claim(?)", topic), [1])

    def command(self, name, *arguments, terminal=False, target=None):
        queue = [f"--queue={queue}" for queue in self.settings.values()]
        with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(out):
            out.isatty = lambda: terminal
            main([name, str(self.file), f"--target={target or self.target}", *queue, *arguments])
        return out.getvalue()

    def listed(self, *arguments, **how):
        return json.loads(self.command(*arguments, "--json", **how))

    def page(self, address):
        response = self.client.get(address, follow_redirects=True)
        self.assertEqual(response.status_code, 200)
        self.assertNotIn("<img id=", response.text)
        return " ".join(html.unescape(re.sub("<[^>]*>", " ", response.text)).split())


class Local(Inspecting):
    @needs("clock")
    def test_subscriptions_are_listed_with_their_jobs(self):
        self.assertIn("There are no subscriptions", self.command("subscriptions"))
        self.subscribe(("billing", "refund"), ("billing", "order.*"), ("audit", "/^user/"))
        self.db.execute("CREATE TABLE msg_subscriptions(mine)")
        for _ in range(5):
            self.publish()
        self.publish("audit")  # This event is on the topic of a subscription, but it is no job.
        self.reject("billing")
        column(self.db, "SELECT id FROM msg_claim('billing', 1, '9h')")
        column(self.db, "SELECT msg_snooze(id, '9h', token) FROM msg_claim('billing')")
        clock.advance(HOUR_MS)
        audit, billing = self.listed("subscriptions")
        idle = {"waiting": 0, "claimed": 0, "dead": 0, "oldest_age_ms": None}
        self.assertEqual(audit, {"name": "audit", "patterns": ["/^user/"], **idle})
        self.assertGreaterEqual(billing.pop("oldest_age_ms"), HOUR_MS)
        busy = {"waiting": 3, "claimed": 1, "dead": 1}
        self.assertEqual(billing, {"name": "billing", "patterns": ["order.*", "refund"], **busy})
        self.assertRegex(self.command("subscriptions"), r"\nbilling +order\.\*, refund +3 +1 +1 +1h")
        self.assertIn("audit /^user/ 0 0 0 – billing order.* refund 3 1 1 1h", self.page("/subscriptions"))

    def test_users_text_stays_text(self):
        name, topic = markup("name"), markup("topic")
        self.subscribe((name, topic), (name, "[bold]\u202e"))
        event = self.publish(topic)
        [job] = column(self.db, "SELECT id FROM msg_jobs")
        self.assertIn(f"{name} [bold]\\u202e {topic}", self.page("/subscriptions"))
        self.assertIn(f"Event {event} Topic of the event {topic}", self.page(f"/jobs/{job}"))
        self.assertIn(f"{name}  [bold]\\u202e, {topic}", self.command("subscriptions"))
        self.assertIn("[bold]\\u202e", self.command("subscriptions", terminal=True))

    @needs("clock")
    def test_the_id_of_an_event_finds_its_jobs_also_after_it_has_expired(self):
        self.keep_history()
        self.subscribe(("billing", "order.*"), ("mail", "order.*"), ("shipping", "order.*"))
        event = self.publish(ttl_ms="1h")
        self.reject("billing")
        column(self.db, "SELECT msg_ack(id, token) FROM msg_claim('shipping')")
        self.publish()
        dead, ready = column(self.db, "SELECT id FROM msg_jobs WHERE event_id = ? ORDER BY topic", event)
        for _ in "alive", "expired":
            shown = self.listed("show", event.upper())
            self.assertEqual([job["id"] for job in shown.pop("jobs")], [dead, ready])
            self.assertEqual(shown, {"event_id": event, "event_topic": "order.placed"})
            self.assertRegex(self.command("show", event), r"(?s)order.placed.* billing +dead .*declined.* mail +ready")
            found = [(row["id"], row["kind"]) for row in self.listed("jobs", "--search", event)]
            self.assertEqual(found, [(dead, "job"), (ready, "job")])
            self.assertEqual([job["id"] for job in self.listed("jobs", "--search", event, "--state=dead")], [dead])
            self.assertEqual(set(re.findall(r"…(\w{8})", self.page(f"/jobs?search={event}"))), {dead[-8:], ready[-8:]})
            clock.advance(2 * HOUR_MS)
        self.assertRegex(self.command("show", dead), f"event_id +{event}\nevent_topic +order.placed\n")
        self.assertIn(f'href="/jobs?search={event}"', self.client.get(f"/jobs/{dead}").text)

    def test_an_action_takes_the_jobs_that_the_search_shows(self):
        self.keep_history()
        self.subscribe(("billing", "order.*"), ("shipping", "order.*"))
        event = self.publish()
        self.reject("billing")
        mention = sqlite_msg.enqueue(self.db, "mail", f"about {event}")
        found = self.listed("jobs", "--search", event)
        self.assertEqual(([job["topic"] for job in found], found[2]["id"]), (["billing", "shipping", "mail"], mention))
        self.assertEqual(self.command("retry", "--yes", "--state=dead", "--search", event), "Retried 1 job.\n")
        self.assertEqual(self.command("cancel", "--yes", "--search", event), "Cancelled 3 jobs.\n")
        self.assertIn("has no job", self.command("show", event))

    def test_the_jobs_of_an_event_come_before_newer_matches_and_only_once(self):
        self.keep_history()
        self.subscribe(("billing", "order.*"))
        event = self.publish()
        for _ in range(3):
            sqlite_msg.enqueue(self.db, "mail", f"about {event}")
        self.assertEqual(self.listed("jobs", "--search", event, "--limit=0")[0]["topic"], "billing")
        self.assertEqual(len(self.listed("jobs", "--search", event, "--limit=0")), 4)

    def test_status_notes_the_ready_events(self):
        self.enterContext(patch("sqlite_msg._admin.overview.backlogs", return_value={}))  # The machine may be slow.
        for topic in "a", "a", "b":
            self.publish(topic)
        for topic in "a", "c":
            sqlite_msg.enqueue(self.db, topic, 1)
        self.command("pause", "b")
        notes = [re.split("  +", line)[-1] for line in self.command("status").splitlines()]
        self.assertEqual(notes, ["NOTE", "2 ready messages are events", "paused (1 ready message is an event)", "-"])
        self.assertIn("\na: 2 ready messages are events\n", self.command("status", terminal=True))

    def wildcards(self):
        return {row["value"]: row["advice"] for row in self.listed("doctor") if row["item"] == "unknown wildcard"}

    def test_the_doctor_translates_the_wildcards_of_other_systems(self):
        meant = {"order.>": "order.*", "order.#": "order.*", "order.%": "order.*", "#": "*", "order%": "order*"}
        meant |= {"home/+/heat/#": "home/*/heat/*", "%paid%": "*paid*", "*.[ab].>": "*.[ab].*", "user:%": "user:*"}
        meant["x" * 508 + ".*.>"] = "x" * 508 + ".*.*"
        ordinary = "order.* order c++ lang.c# issue.#7 a->b sale.50% a%20b %2Fhome tel.+49 a.[#] a[.+/]b".split()
        self.subscribe(*(("s", pattern) for pattern in (*meant, *ordinary, "/order.+/", "/^a/#/", "/.%/")))
        found = {value: re.search("mean '(.*)':", advice)[1] for value, advice in self.wildcards().items()}
        self.assertEqual(found, {f"s: {wrong}": right for wrong, right in meant.items()})
        self.assertIn("Warning: unknown wildcard: s: order.>.", self.command("doctor", "--quiet"))
        self.subscribe(("t", "a.>"), ("t", "b.>"))
        self.assertEqual(list(self.wildcards())[10:], ["and 2 more"])


class MongoDB(Local):
    target = MONGODB


@needs("clock")
class Costs(Inspecting):
    target = MONGODB

    def cost(self, *arguments):
        """Return a command's rows, its number of MongoDB commands, and the bytes that it has downloaded."""
        link = Between(urlsplit(MONGODB).netloc)
        target = urlsplit(MONGODB)._replace(netloc=self.enterContext(link), query="directConnection=true").geturl()
        with clock.paused():
            rows = self.listed(*arguments, target=target)
        return rows, sum(not is_sweep(command) for command in link.commands), link.downloaded_bytes

    def test_more_subscriptions_take_no_more_commands(self):
        counts = []
        for new in range(2), range(2, 60):
            self.subscribe(*((f"service{n}", "order.*") for n in new))
            self.publish()
            rows, commands, _ = self.cost("subscriptions")
            self.assertEqual(sum(row["waiting"] > 0 for row in rows), new.stop)
            counts.append(commands)
        self.assertEqual(counts[0], counts[1])

    def test_finding_an_events_jobs_downloads_no_other_jobs(self):
        self.keep_history()
        self.subscribe(("billing", "order.*"))
        others = "INSERT INTO msg_messages(topic) SELECT 'order.paid' FROM json_each(?)", [json.dumps([0] * 1000)]
        self.db.execute(*others)
        event = self.publish()
        self.db.execute(*others)
        column(self.db, "SELECT msg_flush('2m')")
        self.assertEqual(column(self.db, "SELECT depth FROM msg_topics WHERE topic = 'billing'"), [2001])
        found, _, downloaded = self.cost("show", event)
        self.assertEqual([job["topic"] for job in found["jobs"]], ["billing"])
        self.assertLess(downloaded, 50_000)  # The keys of 1,000 other jobs alone have more bytes.
