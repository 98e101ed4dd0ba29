"""The reference names every function, table and option, and has each setting's help. The man page is up to date."""

import os
import re
import sqlite3
import subprocess
import unittest

from test_readme import MSG_SO, SOURCE, SQLITE3, read


class Reference(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.db = sqlite3.connect(":memory:")
        self.addCleanup(self.db.close)
        self.db.enable_load_extension(True)
        self.db.load_extension(MSG_SO)
        self.db.execute("SELECT msg_open()").fetchall()

    def names(self, sql):
        return {name for (name,) in self.db.execute(sql)}

    def assert_named(self, names, page):
        self.assertTrue(names)
        self.assertEqual(names - set(re.findall(r"\w+", read(page))), set(), page)

    def test_the_man_page_has_the_names_of_msg_help(self):
        shell = [SQLITE3, "-batch", "-bail", "-init", os.devnull, "-cmd", f".load '{MSG_SO}'", ":memory:"]
        page = subprocess.check_output(shell, input=read("man/generate.sql"), cwd=SOURCE, text=True)
        self.assertEqual(read("man/msg.7"), page, "Run make man.")
        self.assert_named(self.names("SELECT name FROM msg_help WHERE kind <> 'setting'"), "man/msg.7")

    def test_functions(self):
        names = self.names("SELECT name FROM pragma_function_list WHERE name GLOB 'msg_*'")
        self.assert_named(names, "docs/reference/functions.md")

    def test_tables(self):
        names = self.names("SELECT name FROM pragma_module_list WHERE name GLOB 'msg_*'")
        names -= self.names("SELECT name FROM pragma_function_list")
        self.assert_named(names - {"msg_queue"}, "docs/reference/tables.md")  # That stub only lets tables be dropped.

    def test_columns_of_messages(self):
        names = self.names("SELECT name FROM pragma_table_info('msg_messages')")
        self.assert_named(names, "docs/reference/messages.md")

    def test_counters(self):
        self.assert_named(self.names("SELECT name FROM msg_stats"), "docs/reference/tables.md")

    def test_options(self):
        with self.assertRaisesRegex(sqlite3.Error, "known are ") as caught:
            self.db.execute("SELECT msg_send('t', 1, json_object('zzzzzzzz', 1))")
        names = set(str(caught.exception).split("known are ")[1].split(", "))
        self.assert_named(names, "docs/reference/messages.md")

    def test_settings(self):
        rows = self.db.execute("""SELECT name, iif(runtime, '†', ''), "default", help FROM msg_settings""")
        listed = re.findall(r"^\| `(\w+)`(†?) \| (.*?) \| (.*) \|$", read("docs/reference/settings.md"), re.MULTILINE)
        self.assertEqual(sorted(listed), sorted(rows))


if __name__ == "__main__":
    unittest.main()
