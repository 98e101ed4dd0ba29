"""The reference and the man page agree with the extension's functions, tables, columns, options and settings."""

import glob
import os
import re
import sqlite3
import subprocess
import unittest

from test_readme import MSG_SO, SOURCE, SQLITE3, read

# These hidden columns hold a row's key or a function's argument, so a user never writes their names.
UNNAMED = {"name_and_topic", "run_key", "entry", "pattern", "count", "lease_ms", "wait_ms", "timeout_ms", "max",
           "request_id", "request_topic", "request_value"}


class Reference(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.db = sqlite3.connect(":memory:")
        self.addCleanup(self.db.close)
        self.db.enable_load_extension(True)
        self.db.load_extension(MSG_SO)
        self.db.execute("SELECT msg_open()").fetchall()
        self.internal = self.names("SELECT name FROM msg_help WHERE internal")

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
        self.assert_named(names - self.internal, "docs/reference/functions.md")

    def test_tables(self):
        names = self.names("SELECT name FROM pragma_module_list WHERE name GLOB 'msg_*'")
        names -= self.names("SELECT name FROM pragma_function_list") | self.internal
        self.assert_named(names - {"msg_queue"}, "docs/reference/tables.md")  # That stub only lets tables be dropped.

    def test_columns(self) -> None:
        for table in self.names("SELECT name FROM msg_help WHERE kind = 'table'"):
            with self.subTest(table):
                columns = self.names(f"SELECT name FROM pragma_table_xinfo('{table}')")
                hidden = columns - self.names(f"SELECT name FROM pragma_table_info('{table}')")
                row = re.search(rf"^\| `{table}(?:\(.*?\))?` \|.*", read("docs/reference/tables.md"), re.MULTILINE)
                text = row[0] if row else read("docs/reference/messages.md")
                self.assertEqual(columns - set(re.findall(r"\w+", text)) - (hidden & {"node", *UNNAMED}), set())

    def test_nothing_is_named_that_the_extension_lacks(self) -> None:
        known = self.names("SELECT name FROM msg_help") | {"msg_store", "msg_store_destination"}
        known |= {name.removesuffix(".sql") for name in os.listdir(os.path.join(SOURCE, "sql"))}
        for page in ["man/msg.7", *glob.glob("docs/reference/*.md", root_dir=SOURCE)]:
            self.assertEqual(set(re.findall(r"(?<![\w#-])msg_\w+", read(page))) - known, set(), page)

    def test_the_table_of_internal_names_has_exactly_their_usages(self) -> None:
        section = read("docs/internals/protocols.md").split("### Internal names")[1].replace("…", "...")
        usages = self.names("SELECT iif(kind = 'table', name, usage) FROM msg_help WHERE internal")
        self.assertCountEqual(re.findall(r"^\| `(.*?)` \|", section, re.MULTILINE), usages)

    def test_internal_names_are_in_neither_the_reference_nor_the_man_page(self) -> None:
        # The name of an option can also be that of a column, so only its use as an option counts.
        patterns = {rf"\b{name}\b" if name.startswith("msg_") else rf'option `{name}`|("|\[dq]){name}("|\\)'
                    for name in self.internal}
        self.assertTrue(patterns)
        for page in ["man/msg.7", *glob.glob("docs/reference/*.md", root_dir=SOURCE)]:
            self.assertEqual([pattern for pattern in patterns if re.search(pattern, read(page))], [], page)

    def test_counters(self):
        self.assert_named(self.names("SELECT name FROM msg_stats"), "docs/reference/tables.md")

    def test_options(self):
        with self.assertRaisesRegex(sqlite3.Error, "known are ") as caught:
            self.db.execute("SELECT msg_send('t', 1, json_object('zzzzzzzz', 1))")
        names = set(str(caught.exception).split("known are ")[1].split(", "))
        self.assert_named(names, "docs/reference/messages.md")
        others = self.names("SELECT name FROM msg_help WHERE kind = 'option'") - names
        self.assert_named(others, "docs/reference/functions.md")

    def test_settings(self):
        rows = self.db.execute("""SELECT name, iif(runtime, '†', ''), "default", help FROM msg_settings""")
        listed = re.findall(r"^\| `(\w+)`(†?) \| (.*?) \| (.*) \|$", read("docs/reference/settings.md"), re.MULTILINE)
        self.assertEqual(sorted(listed), sorted(rows))


if __name__ == "__main__":
    unittest.main()
