"""The commands and the dashboard serve a MongoDB user who may not read the records, runs and steps."""

import sys

import sqlite_msg
from installed import Case, column, needs
from login_support import root_of_new_server
from sqlite_msg.web import create_app
from web_support import PAGES


@needs("mongodb")
class NarrowRole(Case):
    def setUp(self) -> None:
        super().setUp()
        actions = ["find", "insert", "update", "remove", "listIndexes", "createIndex", "changeStream"]
        names = ["msg", "msg_lck", "msg_leases", "msg_keys", "msg_participants"]
        rights = [{"resource": {"db": "app", "collection": name}, "actions": actions} for name in names]
        rights.append({"resource": {"db": "app", "collection": ""}, "actions": ["listCollections"]})
        with root_of_new_server(self) as (host, admin):
            admin.run("app", {"createRole": "queue", "privileges": rights, "roles": []})
            admin.run("app", {"createUser": "shop", "pwd": "p", "roles": ["queue"]})
        self.target = f"mongodb://shop:p@{host}/app?replicaSet=rs0"

    def command(self, name: str, *arguments: str, fails: bool = False) -> str:
        return self.run_program(sys.executable, "-m", "sqlite_msg", name, self.target, *arguments, fails=fails)

    def test_a_task_can_be_cancelled_without_keeping_its_history(self) -> None:
        db = self.connect(isolation_level=None)
        self.assertTrue(sqlite_msg.cancel(db, sqlite_msg.enqueue(db, "django.default", "{}")))

    def test_the_rest_is_shown_and_what_is_missing_is_named(self) -> None:
        db = self.connect(isolation_level=None)
        dead_letter = "'mail', 'welcome', 'declined', datetime('now')"
        db.execute(f"INSERT INTO msg_jobs(topic, value, reason, timestamp) VALUES ({dead_letter})")
        [job] = column(db, "SELECT id FROM msg_jobs")
        shown = self.command("show", job)
        for words in "welcome", "declined", "may not read the runs", "may not read the steps":
            self.assertIn(words, shown)
        for arguments in ["status"], ["dead"], ["jobs", "--search=welcome"]:
            self.assertIn("mail", self.command(*arguments))
        self.assertIn("AUTH", self.command("runs", fails=True))
        client = create_app(self.folder / "shop.db", self.target, behind_login=True).test_client()
        for page in {*PAGES, "topic?topic=mail", "metrics"} - {"runs", "schedules", "subscriptions"}:
            self.assertEqual(client.get(f"/{page}").status_code, 200, page)
        self.assertRegex(client.get("/runs").text, r"\A(?!(?s:.*)cannot be reached)(?s:.*)AUTH")
        self.assertRegex(client.get(f"/jobs/{job}").text, "(?s)may not read the steps.*welcome")
        self.assertIn("Retried 1 job", self.command("retry", job))
