"""msg_help describes every name, and its usages agree with what the extension accepts."""

# test-labels: local-only
import os
import re
from pathlib import Path
from unittest import mock

from support import SOURCE, Case, Db, main

# These statements stand for the usages of options, whose other arguments are left out.
CALLS = {
    "msg_send": "SELECT msg_send('t', 1, {})",
    "msg_enqueue": "SELECT msg_enqueue('t', 1, {})",
    "msg_request": "SELECT * FROM msg_request('t', 1, 1, {})",
    "msg_listen": "SELECT msg_listen('t', {})",
    "msg_work": "SELECT msg_work('t', 'SELECT 1', json_set({}, '$.idle_ms', 0))",
    "msg_extend": "SELECT msg_extend('[]', 1, NULL, {})",
}


def argument_counts(usage: str) -> set[int]:
    """Returns the counts as pragma_function_list shows them. A call may end before each bracket."""
    if "..." in usage:
        return {-1}
    return {len(re.findall(r"\w+", usage[: end.start()])) - 1 for end in re.finditer(r"[\[)]", usage)}


class Help(Case):
    def fresh(self) -> Db:
        return self.db("ann", path=":memory:")

    def entries(self, kind: str) -> list[tuple[str, str, str]]:
        rows = self.db().rows("SELECT name, usage, summary FROM msg_help WHERE kind = ? AND internal IN (0, 1)", kind)
        self.assertTrue(rows)
        return rows

    def core(self) -> list[str]:
        return list(dict.fromkeys(self.db().column("SELECT name FROM msg_help WHERE core")))

    def test_the_core_comes_first_here_in_the_reference_and_in_the_man_page(self) -> None:
        core = self.core()
        self.assertEqual(core[15:], ["msg_claim", "msg_ack", "msg_locks", "msg_participants", "msg_lanes"])
        self.assertEqual(list(dict.fromkeys(self.db().column("SELECT name FROM msg_help")))[:20], core)
        rows = self.db().column("SELECT name FROM msg_help WHERE core")  # A name can have several rows.
        for page, entry, wanted in (
            ("docs/reference/functions.md", r"^\| `(msg_\w+)", core),
            ("man/msg.7", r"^\.TP\n.*?(msg_\w+)", rows),
        ):
            names = re.findall(entry, Path(SOURCE, page).read_text("utf-8"), re.MULTILINE)
            self.assertEqual(names[: len(wanted)], wanted, page)

    def test_rows_are_sorted_and_have_short_sentences(self) -> None:
        rows = self.db().rows("SELECT * FROM msg_help WHERE internal IN (0, 1)")
        rank = {name: n for n, name in enumerate(self.core())}
        self.assertEqual(rows, sorted(set(rows), key=lambda row: (rank.get(row[1], len(rank)), row)))
        self.assertEqual({row[0] for row in rows}, {"function", "table", "option", "setting"})
        for kind, name, usage, summary in rows:
            with self.subTest(name):
                self.assertIn(name, usage)
                self.assertRegex(summary or "", r"^[A-Z].+\.$")
                self.assertLessEqual(len(summary), 160 if kind == "setting" else 80)

    def test_every_function_has_a_usage_with_its_argument_counts(self) -> None:
        self.assertCountEqual(
            [(name, count) for name, usage, _ in self.entries("function") for count in argument_counts(usage)],
            self.db().rows("SELECT name, narg FROM pragma_function_list WHERE name GLOB 'msg_*'"),
        )

    def test_a_function_is_listed_once(self) -> None:
        names = [name for name, _, _ in self.entries("function")]
        self.assertCountEqual(names, set(names))

    def test_internal_names_are_listed_only_on_request(self) -> None:
        db = self.db()
        public, internal = db.rows("SELECT * FROM msg_help"), db.rows("SELECT * FROM msg_help WHERE internal")
        self.assertLessEqual({"msg_claim_finish", "msg_file", "msg_outbox", "renew"}, {row[1] for row in internal})
        self.assertEqual(db.rows("SELECT * FROM msg_help WHERE NOT internal"), public)
        self.assertCountEqual(db.rows("SELECT * FROM msg_help WHERE internal IN (0, 1)"), public + internal)
        self.assertEqual(db.rows("SELECT * FROM msg_help WHERE name = 'msg_outbox'"), [])

    def test_functions_name_their_arguments_as_the_manual_does(self) -> None:
        for internal, page in enumerate(["docs/reference/functions.md", "docs/internals/protocols.md"]):
            text = Path(SOURCE, page).read_text("utf-8").replace("…", "...")
            usages = self.db().column("SELECT usage FROM msg_help WHERE kind = 'function' AND internal = ?", internal)
            self.assertTrue(usages)
            self.assertEqual([usage for usage in usages if f"`{usage}`" not in text], [], page)

    def test_every_table_has_a_usage_that_runs(self) -> None:
        modules = self.db().column("SELECT name FROM pragma_module_list WHERE name GLOB 'msg_*'")
        # The stub of the typed queues is left out.
        self.assertCountEqual([name for name, _, _ in self.entries("table")], set(modules) - {"msg_queue"})
        for name, usage, _ in self.entries("table"):
            with self.subTest(name):
                db = self.fresh()
                db.enqueue("t")
                db.con.execute(usage.replace("'5s'", "1"), db.claim("t")).fetchall()

    def test_every_option_that_an_error_offers_has_a_row(self) -> None:
        def family(function: str) -> str:
            return "msg_send" if function in {"msg_enqueue", "msg_request"} else function

        known = set()
        for function, sql in CALLS.items():
            error = self.assertFails("known are ", self.fresh().rows, sql.format("json_object('zzzzzzzz', 1)"))
            known |= {(family(function), name) for name in error.split("known are ")[1].split(", ")}
        self.assertCountEqual([(family(usage.split("(")[0]), name) for name, usage, _ in self.entries("option")], known)

    def test_the_example_of_every_option_is_accepted(self) -> None:
        examples = {name: usage[:-1].split("(..., ")[1] for name, usage, _ in self.entries("option")}
        for name, usage, summary in self.entries("option"):
            with self.subTest(usage):
                function, example = usage[:-1].split("(..., ")
                if needed := re.search(r"needs the option (\w+)", summary):
                    example = f"json_patch({example}, {examples[needed[1]]})"
                self.assertIn(name, example)
                self.fresh().rows(CALLS[function].format(example))

    def test_every_setting_has_a_usage_that_sets_its_default(self) -> None:
        settings = "SELECT name, value FROM msg_settings WHERE name <> 'sender_id'"
        defaults = self.db().rows(settings)
        described = [(name, summary) for name, _, summary in self.entries("setting")]
        self.assertCountEqual(described, self.db().rows("SELECT name, help FROM msg_settings"))
        for _, usage, _ in self.entries("setting"):
            db = self.db(path=":memory:")
            db.rows("SELECT " + usage.replace("...", "'local'"))
            self.assertEqual(db.rows(settings), defaults, usage)

    def test_it_opens_no_node_and_creates_nothing(self) -> None:
        for target in ("local", "nonsense"):
            with mock.patch.dict(os.environ, MSG_TARGET=target):
                db = self.db()
                self.assertTrue(db.rows("SELECT * FROM msg_help"))
                self.assertIsNone(db.one("SELECT msg_node_serial()"))
                self.assertEqual(db.rows("SELECT name FROM temp.sqlite_schema"), [])
                self.assertEqual([file.stat().st_size for file in Path(self.directory).iterdir()], [0])


if __name__ == "__main__":
    main()
