"""The recipes of docs/languages/shell.md work with pandas, sqlite-utils, Datasette and Litestream."""

import json
import os
import re
import shlex
import sqlite3
import uuid
from urllib.parse import urlencode, urlsplit

import sqlite_msg
from installed import MONGODB, SOURCE, Case, column

PAGE = (SOURCE / "docs/languages/shell.md").read_text("utf-8")
IMPORTED = [("welcome", "ready"), ("reminder", "delayed")]


def recipe(heading: str) -> str:
    """Returns the first example under a heading as a shell command."""
    language, code = re.search(rf"^#+ {heading}.*?^```(\w+)\n(.*?)\n```", PAGE, re.DOTALL | re.MULTILINE).groups()
    return f"python -c {shlex.quote(code)}" if language == "python" else code.removeprefix("$ ")


class ToolCase(Case):
    def setUp(self) -> None:
        super().setUp()
        (self.folder / "build").mkdir()
        (self.folder / "build/msg.so").symlink_to(sqlite_msg.loadable_path())

    def shell(self, command: str, *, fails: bool = False) -> str:
        path = f"{os.environ['MSG_DATA_TOOLS']}/bin:{os.environ['PATH']}"
        return self.run_program("bash", "-ec", command, fails=fails, PATH=path)

    def assert_jobs(self, expected: list[tuple[str, str]]) -> None:
        self.assertCountEqual(self.connect().execute("SELECT value, state FROM msg_messages").fetchall(), expected)


class Local(ToolCase):
    def test_pandas_enqueues_all_rows_or_none(self) -> None:
        self.shell(recipe("Declare"))
        self.assertIn("msg: INVALID", self.shell(recipe("pandas").replace("2h", "soon"), fails=True))
        self.shell(recipe("pandas"))
        self.connect().execute("DROP TABLE msg_jobs")
        self.assert_jobs(IMPORTED)

    def test_sqlite_utils_enqueues_or_fails_without_the_extension(self) -> None:
        self.shell(recipe("Declare"))
        self.assertIn("no such module", self.shell(recipe("sqlite-utils").split("--load")[0], fails=True))
        self.shell(recipe("sqlite-utils"))
        self.assert_jobs(IMPORTED)

    def test_the_doctor_recovers_an_import_without_the_declaration(self) -> None:
        for done, tool in enumerate(("pandas", "sqlite-utils")):
            self.shell(recipe(tool))
            db = sqlite3.connect(self.folder / "shop.db")
            self.addCleanup(db.close)
            with self.assertRaisesRegex(sqlite3.OperationalError, "ordinary table msg_jobs"):
                sqlite_msg.load(db, self.target)
            [(_, advice)] = db.execute(recipe("If a tool")).fetchall()
            rename, insert = advice.split("one line: ")[1].split("INSERT")
            db.executescript(rename)
            self.assert_jobs(IMPORTED * done)
            self.connect().executescript(f"INSERT{insert} DROP TABLE msg_jobs_copy")
            self.assert_jobs(IMPORTED * (done + 1))

    def test_datasette_shows_jobs_and_changes_none(self) -> None:
        def get(page: str, *, fails: bool = False, **query: str) -> str:
            return self.shell(f"{recipe('Datasette')} --get '{page}?{urlencode(query)}'", fails=fails)

        self.shell(recipe("Declare"))
        self.shell(recipe("sqlite-utils"))
        self.assertIn("reminder", get("/shop/msg_jobs"))
        topics = get("/shop.json", sql="SELECT topic, ready, delayed FROM msg_topics")
        self.assertEqual(json.loads(topics)["rows"], [["mail", 1, 1]])
        for call in ("msg_purge('mail')", "msg_claim('mail')", "msg_enqueue('mail', 1)"):
            self.assertIn("msg: READONLY", get("/shop.json", sql=f"SELECT {call}", fails=True))
        self.assert_jobs(IMPORTED)


class MongoDB(Local):
    target = MONGODB

    def setUp(self) -> None:
        super().setUp()
        self.target = urlsplit(MONGODB)._replace(path=f"/p{uuid.uuid4().hex}").geturl()


class Litestream(ToolCase):
    def test_rows_and_jobs_return_from_the_same_moment(self) -> None:
        db = self.connect()
        db.executescript("""
            PRAGMA journal_mode = wal;
            CREATE TABLE orders AS SELECT 'tea' AS item UNION ALL SELECT 'rice';
            INSERT INTO msg_jobs(topic, value) SELECT 'ship', item FROM orders;
        """)
        self.shell(recipe("Declare"))
        [claimed] = column(db, "SELECT id FROM msg_claim('ship', 1, '1h')")
        self.shell(recipe("Litestream"))
        self.assertEqual(column(db, "SELECT msg_ack(?)", claimed), [1])
        db.executescript("""
            INSERT INTO orders VALUES ('late');
            INSERT INTO msg_jobs(topic, value) VALUES ('ship', 'late');
        """)
        db.close()
        self.shell("rm shop.db*")
        self.shell(recipe("Restoring"))
        db = self.connect()
        self.assertEqual(column(db, "PRAGMA integrity_check"), ["ok"])
        self.assertEqual(column(db, "SELECT item FROM orders"), ["tea", "rice"])
        self.assertEqual(column(db, "SELECT value FROM msg_claim('ship', 10)"), ["tea", "rice"])
