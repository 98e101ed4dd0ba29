"""The dashboard's form that edits a dead letter and retries it. browser.py tests it in Chromium."""

import html
import re
from unittest.mock import patch

import sqlite_msg
import test_web
from installed import MONGODB, column
from sqlite_msg._admin import editing
from test_web import form, link, text
from web_support import markup

EDIT, SAVE = "Edit and retry…", "Save and retry"


def typed(page):
    return html.unescape(re.search(r"(?s)<textarea[^>]*>\n(.*)</textarea>", page)[1])


class Local(test_web.Dashboard):
    def editor(self, id):
        return self.get(link(self.get(f"/jobs/{id}"), EDIT))

    def refusal(self, page, value, status=400):
        address, fields = form(page, SAVE)
        response = self.client.post(address, data={**fields, "value": value})
        self.assertEqual((response.status_code, typed(response.text)), (status, value))
        return text(response.text)

    def stored(self):
        return self.db.execute("SELECT value, json_quote(value) = value, state FROM msg_jobs").fetchall()

    def test_only_the_edited_part_changes(self):
        for value in ('{"z":12345678901234567890123,"a":"x  y","to":1}', r'{"z":1.10,"z":"\u00e9","to":1}'):
            for is_json in (True, False):
                self.db.execute("DELETE FROM msg_jobs")
                [id] = column(self.db, f"SELECT msg_enqueue('t', {'json(?)' if is_json else '?'})", value)
                column(self.db, "SELECT msg_reject(id, 'boom', token) FROM msg_claim('t')")
                page = self.editor(id)
                edited = re.sub(r"1(?=\s*})", "2", typed(page)).replace("\n", "\r\n")
                self.assertIn("1 job was queued", self.press(page, SAVE, value=edited))
                self.assertEqual(self.stored(), [(value.replace("1}", "2}"), is_json, "ready")])

    def test_a_refused_text_stays_in_the_form(self):
        page = self.editor(self.dead_letter("t", "boom", [1]))
        self.assertIn("line 2 column 1", self.refusal(page, '["mongodb://host/db </textarea>",\nx]'))
        for value in ("", "[NaN]", "[2]\0x", "{a: 1}", "[" * 5000 + "]" * 5000):
            self.assertIn("not saved", self.refusal(page, value))
        for value in ('["' + "é" * 25_000 + '"]', '["' + "<" * 600_000 + '"]'):
            self.assertIn("Shorten it to 50,000", self.refusal(page, value))
        moved = self.file.rename(self.folder / "moved.db")
        self.assertIn("No such file", self.refusal(page, "[2]", 503))
        moved.rename(self.file)
        self.assertEqual(self.stored(), [("[1]", 1, "dead")])

    def test_the_editor_lists_the_steps_with_statements_that_delete_them(self):
        id, token = self.job_with_steps({"reserve": 1, markup("charge"): 2})
        column(self.db, "SELECT msg_reject(?, 'boom', ?)", id, token)
        self.db.execute("UPDATE msg_jobs SET value = '[1]'")
        page = self.editor(id)
        self.assertNotIn("<img id=", page)
        for shown in text(page), self.refusal(page, "no JSON"):
            self.assertIn("These steps will not run again", shown)
        newest, _ = re.findall("(DELETE FROM .*?)</code>", page)
        self.db.execute(html.unescape(newest))
        self.assertEqual(column(self.db, "SELECT name FROM msg_steps"), ["reserve"])
        self.assertIn("1 job was queued", self.press(page, SAVE, value="[2]"))
        self.assertNotIn("steps", self.editor(self.dead_letter("t", "boom", [1])))

    def test_a_job_that_has_died_again_with_the_same_value_is_saved(self):
        page = self.editor(self.dead_letter("t", "boom", [1]))
        self.db.execute("UPDATE msg_jobs SET state = 'ready'")
        self.assertEqual(column(self.db, "SELECT msg_reject(id, 'again', token) FROM msg_claim('t')"), [1])
        self.press(page, SAVE, value="[2]")
        self.assertEqual(self.stored(), [("[2]", 1, "ready")])

    def test_the_change_of_somebody_else_is_kept(self):
        id = self.dead_letter("t", "boom", [1])
        page = self.editor(id)
        self.db.execute("UPDATE msg_jobs SET value = json('[2]')")
        self.assertIn("Somebody has changed", self.refusal(page, "[3]"))
        page, select = self.editor(id), editing.select

        def change_before_the_write(*arguments):
            self.db.execute("UPDATE msg_jobs SET value = json('[4]')")
            return select(*arguments)

        with patch.object(editing, "select", change_before_the_write):
            self.assertIn("Somebody has changed", self.refusal(page, "[3]"))
        page = self.editor(id)
        self.db.execute("UPDATE msg_jobs SET state = 'ready'")
        self.assertIn("not a dead letter", self.refusal(page, "[3]"))
        self.assertEqual(self.stored(), [("[4]", 1, "ready")])

    def test_only_a_value_that_is_shown_whole_is_offered(self):
        urls = [[f"{scheme}://ann:hunter2@db.example/app"] for scheme in ("mongodb", "redis")]
        for value in (["é" * 25_001], '["\u202e"]', "text", b"[]", 7, None, *urls):
            id = self.dead_letter("t", "boom", value)
            for page in (self.get(f"/jobs/{id}"), self.get(f"/edit?id={id}", 400)):
                self.assertIn("only in SQL", page)
                self.assertNotRegex(page, f"{EDIT}|<textarea|hunter2")
        value = [[1]] * 12_000  # With indentation, this is longer than a page shows.
        page = self.editor(self.dead_letter("t", "boom", value))
        self.assertEqual(typed(page), str(value).replace(" ", ""))
        self.assertNotIn(EDIT, self.get(f"/jobs/{sqlite_msg.enqueue(self.db, 't', [1])}"))

    def test_the_guards_apply(self):
        id = self.dead_letter("t", "boom", [1])
        address, fields = form(self.editor(id), SAVE)
        fields["value"] = "[2]"
        reader = self.app().test_client()
        self.assertNotIn(EDIT, reader.get(f"/jobs/{id}").text)
        for response in (
            reader.post(address, data=fields),
            self.client.post(address, data={**fields, "csrf_token": ""}),
            self.client.post(address, data=fields, headers={"Sec-Fetch-Site": "cross-site"}),
        ):
            self.assertEqual(response.status_code, 403)
        self.assertEqual(self.stored(), [("[1]", 1, "dead")])


class MongoDB(Local):
    target = MONGODB
