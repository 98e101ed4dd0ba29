"""No page or table shows the password of a URL."""

import html
import json
import random
import re
import unittest
from urllib.parse import quote, quote_plus

import sqlite_msg
from installed import MONGODB, column
from sqlite_msg import _admin as admin
from test_incidents import Operator, hidden_fields
from test_web import form, link
from web_support import PAGES

SURROUNDINGS = '{"db":"%s","to":"a@b/c"}', "Error('%s')", r"at %s\nnext", "<b>%s</b>"
SECRET = f"hunter2|{b'hunter2'.hex()}"


def spellings(text):
    """Return the text as it is, as PHP writes it in JSON, and as that looks inside another string."""
    return [text.replace("/", slash) for slash in ("/", r"\/", r"\\/")]


class Texts(unittest.TestCase):
    def test_only_the_connection_string_is_hidden(self):
        urls = "mongodb://me:it's,\"x@h1,h2/app?w=1", "MONGODB+srv://h", "mongodb://me:cut'off", "mongodb://me:a b@h"
        for url in urls:
            for spelled in spellings(url):
                for text in SURROUNDINGS:
                    self.assertEqual(admin.redact(text % spelled), text % "[connection string]")

    def test_only_the_password_of_another_url_is_hidden(self):
        urls = "postgresql://u:%s@h:5432/db", "redis://:%s@h", "smtp://a@b.example:%s@[::1]", "amqp+ssl://u:%s@h"
        for url in urls:
            for password in "x", "1234", "12ab/c+d=", "12/c", "1?c", "p@ss/word", "it's\"#?:é", "%40", "a b c", "a b@c":
                for spelled, hidden in zip(spellings(url % password), spellings(url % "***")):
                    for text in SURROUNDINGS:
                        self.assertEqual(admin.redact(text % spelled), text % hidden)

    def assert_hidden(self, url, *passwords):
        for password in passwords:
            for spelled, hidden in zip(spellings(url % password), spellings(url % "***")):
                for around in SURROUNDINGS:
                    self.assertEqual(admin.redact(around % spelled), around % hidden)

    def test_a_password_on_the_web_may_begin_like_a_port(self):
        self.assert_hidden("https://u:%s@h:8080/", "1234", "12/c", "1?c", "a b")
        self.assert_hidden("http://first.last:%s@h", "1234", "123456/c")

    def test_oracles_password_is_hidden(self):
        for login in "jdbc:oracle:thin:u/%s@h", "oracle+oracledb://u/%s@h", "sqlplus -S u/%s@h", "ORACLE_DSN=u/%s@h":
            self.assert_hidden(login, "tiger", '"a b@c"')
        for address in "//h/app", "db.example:1521/app", "(DESCRIPTION=x)":
            self.assert_hidden(f"c##scott/%s@{address}", "tiger")

    def test_a_password_in_the_query_may_have_spaces(self):
        self.assert_hidden("jdbc:mysql://h/db?password=%s&ssl=1", "a b c", "true")
        self.assert_hidden("Server=h;Password=%s;User Id=u", "a b")
        self.assert_hidden("odbc:DSN=h;PWD=%s&a=1", "{a b}")
        self.assert_hidden("https://h/?db_password=%s&a=1", "trueish", "10", "1's")

    def test_a_percent_encoded_url_is_shown_decoded_without_its_password(self):
        for url in "ftp://u:%s@h/a", "https://h/?password=%s&a=1", "jdbc:oracle:thin:u/%s@h":
            for encode in quote, quote_plus, lambda url: quote_plus(quote_plus(url)):
                for password in "x", "a b", "a%26b", "it's":
                    shown = admin.redact(f"https://h/?next={encode(url % password)}&b=2")
                    self.assertEqual(shown, f"https://h/?next={url % '***'}&b=2")
        self.assertEqual(admin.redact(quote_plus("mongodb+srv://u:x@h")), "[connection string]")

    def test_the_digits_of_a_blob_leave_out_its_password(self):
        self.assertEqual(admin.format_value(b"\xffftp://u:\xa0secret@h"), f"x'{b'\xffftp://u:***@h'.hex()}'")

    def test_a_password_in_the_query_is_hidden(self):
        urls = "jdbc:mysql://h/db?password=%s&ssl=1", "mssql+pyodbc:///?odbc_connect=%s&autocommit=1"
        for url in *urls, r"https://h/?a=1\u0026sslPassword=%s\u0026b=2":
            for spelled, hidden in zip(spellings(url % "it's/7"), spellings(url % "***")):
                for text in SURROUNDINGS:
                    self.assertEqual(admin.redact(text % spelled), text % hidden)

    def test_urls_without_a_password_stay(self):
        urls = "https://h:8080/@ann", "https://h:8080", "http://[::1]:80/a@b", "ssh://git@h:22/x", "http://h/a:b@c"
        urls += "http://localhost:80/to/a@b", "https://a.example:8443/to/a@b", "http://h:80/send?to=a@b", "redis://h:1,"
        urls += "https://h/?forgot_password=true", "/login?a=1&show_password=0&b=2", "https%3A%2F%2Fh%3A80%2F%40a"
        urls += "actions/checkout@v4", "library/nginx@sha256:12ab", "mail/ann@example.org", "https://h: refused"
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
        for part in "a://b:c", "a://b", "\\", ":\\", "&pwd", "?a", "a://b:c ", "a/b", "=a", "%25", "%3A=", "oracle:":
            self.assertEqual(admin.redact(part * 300_000), part * 300_000)


class Local(Operator):
    def test_only_json_and_an_export_have_a_password(self):
        self.keep_history()
        url = f"postgresql://shop:{'hunter2' * 50}@db/shop"  # Every list cuts this before its @.
        ids = []
        for spelled in *spellings(url)[:2], spellings(url.replace("postgresql", "mongodb"))[1]:
            ids.append(self.dead_letter("tasks.copy", f"No route to {spelled}", f'{{"args":["{spelled}"]}}', spelled))
            ids.append(self.dead_letter("t", spelled, spelled, key=spelled))
        ids.append(self.dead_letter("t", quote_plus(url), url.encode()))
        id, _ = self.job_with_steps({"connect": url})
        column(self.db, "SELECT msg_signal(?, 'where', ?)", id, url)
        sqlite_msg.schedule(self.db, url, "@daily", "t", url)
        self.assertNotIn("hunter2", self.said("pause", "ftp://u:hunter2@h"))
        pages = [*PAGES, "metrics", "confirm/cancel", "jobs?search=shop", *(f"jobs/{id}" for id in (*ids, id))]
        for page in pages:
            self.assertNotRegex(self.get(f"/{page}"), SECRET, page)
        commands = [["jobs"], ["jobs", "--search=shop"], ["runs"], ["dead"], ["schedules"], ["status"]]
        for words in *commands, *(["show", id] for id in (*ids, id)):
            self.assertNotRegex(self.said(*words), SECRET, words)
        self.assertIn("postgresql://shop:***@db/shop", self.said("jobs"))
        for words in ["jobs", "--json"], ["show", id, "--json"], ["export"]:
            self.assertIn(url, self.said(*words))

    def test_links_and_buttons_work_without_the_passwords_of_their_names(self):
        first, second = "ftp://u:hunter2@one", "ftp://u:hunter2@two"
        other = sqlite_msg.enqueue(self.db, second, 1, part_of=second)
        id = sqlite_msg.enqueue(self.db, first, 1, part_of=first)
        column(self.db, "SELECT msg_snooze(id, '1h', token, NULL, ?1) FROM msg_claim(?1)", first)
        sqlite_msg.schedule(self.db, first, "@every 1000h", "report", 1)
        job = self.get(f"/jobs/{id}")
        addresses = re.findall('href="([^"]*)">ftp:', job)
        topic, members = (self.get(html.unescape(address)) for address in addresses)
        checked = [*hidden_fields(topic, 'id="selection"'), ("id", id)]
        selected = self.client.get("/confirm/cancel", query_string=checked).text
        for page in topic, members, selected:
            self.assertEqual((id in page, other in page), (True, False))
        pages = [job, topic, members, selected, self.get("/"), self.get("/sets"), self.press(job, "Send signal")]
        self.assertEqual(column(self.db, "SELECT name FROM msg_signals"), [first])
        pages += [paused := self.press(topic, "Pause"), self.press(self.get("/schedules"), "Run now")]
        self.assertEqual(column(self.db, "SELECT topic FROM msg_policies WHERE paused"), [first])
        self.assertIn("was enqueued", pages[-1])
        pages.append(self.press(paused, "Resume"))
        address, fields = form(self.get(link(members, "Cancel all…")), "Cancel 1 job")
        gone = self.get(self.client.post(address, data=fields).location, 404)
        self.assertRegex(gone, "(?s)1 job was cancelled.*no longer exists")
        self.assertEqual(self.states(id, other), [None, "ready"])
        for page in pages:
            self.assertNotIn("hunter2", page)

    def test_a_link_does_not_depend_on_the_password_and_so_refuses_a_second_name(self):
        ids = [sqlite_msg.enqueue(self.db, f"ftp://u:hunter2{n}@h", 1) for n in (1, 2)]
        first, second = (re.findall('href="([^"]*)">ftp:', self.get(f"/jobs/{id}")) for id in ids)
        self.assertEqual(first, second)
        self.assertIn("differ only in their password", self.get(html.unescape(first[0]), 409))

    def test_the_links_of_a_search_for_a_url_select_the_same_jobs(self):
        sqlite_msg.enqueue_many(self.db, "t", ["mongodb://one", "mongodb://two"])
        page = self.get("/jobs?state=ready&search=mongodb%3A%2F%2Fone")
        self.assertIn("Cancel 1 job?", self.get(link(page, "Cancel all…")))


class MongoDB(Local):
    target = MONGODB
