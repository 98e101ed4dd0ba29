"""No page or table shows the password of a URL."""

import json
import random
import re
import unittest

import sqlite_msg
from installed import MONGODB, column
from sqlite_msg import _admin as admin
from test_incidents import Operator
from web_support import PAGES

SURROUNDINGS = '{"db":"%s","to":"a@b/c"}', "Error('%s')", r"at %s\nnext", "<b>%s</b>"


def spellings(text):
    """Return the text as it is, as PHP writes it in JSON, and as that looks inside another string."""
    return [text.replace("/", slash) for slash in ("/", r"\/", r"\\/")]


class Texts(unittest.TestCase):
    def test_only_the_connection_string_is_hidden(self):
        for url in ("mongodb://me:it's,\"x@h1,h2/app?w=1", "MONGODB+srv://h", "mongodb://me:cut'off"):
            for spelled in spellings(url):
                for text in SURROUNDINGS:
                    self.assertEqual(admin.redact(text % spelled), text % "[connection string]")

    def test_only_the_password_of_another_url_is_hidden(self):
        urls = "postgresql://u:%s@h:5432/db", "redis://:%s@h", "smtp://a@b.example:%s@[::1]", "amqp+ssl://u:%s@h"
        for url in urls:
            for password in "x", "1234", "12ab/c+d=", "12/c", "1?c", "p@ss/word", "it's\"#?:é", "%40":
                for spelled, hidden in zip(spellings(url % password), spellings(url % "***")):
                    for text in SURROUNDINGS:
                        self.assertEqual(admin.redact(text % spelled), text % hidden)
        self.assertEqual(admin.redact("https://u:1234@h:8080/"), "https://u:***@h:8080/")

    def test_a_password_in_the_query_is_hidden(self):
        urls = "jdbc:mysql://h/db?password=%s&ssl=1", "mssql+pyodbc:///?odbc_connect=%s&autocommit=1"
        for url in *urls, r"https://h/?a=1\u0026sslPassword=%s\u0026b=2":
            for spelled, hidden in zip(spellings(url % "it's/7"), spellings(url % "***")):
                for text in SURROUNDINGS:
                    self.assertEqual(admin.redact(text % spelled), text % hidden)

    def test_urls_without_a_password_stay(self):
        urls = "https://h:8080/@ann", "https://h:8080", "http://[::1]:80/a@b", "ssh://git@h:22/x", "http://h/a:b@c"
        for url in urls:
            for spelled in spellings(url):
                for text in *SURROUNDINGS, "%s ann@example.org":
                    self.assertEqual(admin.redact(text % spelled), text % spelled)

    def test_no_cut_reveals_a_part_of_a_password(self):
        choose = random.Random(7)
        for _ in range(300):
            urls = [f"{choose.choice(['mongodb', 'ftp'])}://u:{'Z' * choose.randint(1, 90)}@h" for _ in range(3)]
            value = choose.choice(spellings(json.dumps(urls)))
            for shorten in admin.format_value, admin.quoted:
                self.assertNotIn("Z", shorten(value, choose.randint(1, len(value))))

    def test_long_texts_that_almost_match_stay(self):
        """A pattern that searched the rest of the text from each position would take hours."""
        for part in "a://b:c", "a://b", "\\", ":\\", "&pwd", "?a":
            self.assertEqual(admin.redact(part * 300_000), part * 300_000)


class Local(Operator):
    def test_only_json_and_an_export_have_a_password(self):
        self.keep_history()
        url = f"postgresql://shop:{'hunter2' * 50}@db/shop"  # Every list cuts this before its @.
        ids = []
        for spelled in *spellings(url)[:2], spellings(url.replace("postgresql", "mongodb"))[1]:
            ids.append(self.dead_letter("tasks.copy", f"No route to {spelled}", f'{{"args":["{spelled}"]}}', spelled))
            ids.append(self.dead_letter("t", spelled, spelled, key=spelled))
        id, _ = self.job_with_steps({"connect": url})
        column(self.db, "SELECT msg_signal(?, 'where', ?)", id, url)
        sqlite_msg.schedule(self.db, url, "@daily", "t", url)
        self.assertNotIn("hunter2", self.said("pause", "ftp://u:hunter2@h"))
        pages = [*PAGES, "metrics", "confirm/cancel", "jobs?search=shop", *(f"jobs/{id}" for id in (*ids, id))]
        for page in pages:
            shown = self.get(f"/{page}")
            self.assertNotIn("hunter2", re.sub('(href|action)="[^"]*"', "", shown), page)
        commands = [["jobs"], ["jobs", "--search=shop"], ["runs"], ["dead"], ["schedules"], ["status"]]
        for words in *commands, *(["show", id] for id in (*ids, id)):
            self.assertNotIn("hunter2", self.said(*words), words)
        self.assertIn("postgresql://shop:***@db/shop", self.said("jobs"))
        for words in ["jobs", "--json"], ["show", id, "--json"], ["export"]:
            self.assertIn(url, self.said(*words))


class MongoDB(Local):
    target = MONGODB
