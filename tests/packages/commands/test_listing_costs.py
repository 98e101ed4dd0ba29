"""A listing fetches little more than it shows, counted in rows that reach Python and in MongoDB's traffic."""

import io
import json
import os
from contextlib import redirect_stdout
from functools import partial
from unittest import mock
from urllib.parse import urlsplit

from between import Between
from installed import MONGODB, column
from sqlite_msg import _admin as admin
from sqlite_msg._admin import Filter, scanning
from sqlite_msg._cli.command import main
from test_admin import Queue, pages

JOBS = 2000


class Local(Queue):
    def setUp(self):
        super().setUp()
        self.keep_history()
        self.add("t", JOBS)
        self.settle("t", 3, "rare")
        self.rare = column(self.app, "SELECT id FROM msg_jobs WHERE reason = 'rare'")
        for _ in range(40):  # The sample takes all runs of a millisecond or none, so they must not share one.
            self.settle("t", JOBS // 40, "common")
        self.reached = self.enterContext(mock.patch.object(scanning, "if_matching", wraps=scanning.if_matching))

    def listed(self, command):
        self.reached.reset_mock()
        environment = mock.patch.dict(os.environ, MSG_OPTIONS=json.dumps(self.settings))
        with environment, redirect_stdout(io.TextIOWrapper(io.BytesIO())) as printed:
            self.assertEqual(main([command, str(self.path), "--error", "rare", "--json"]), 0)
        printed.seek(0)
        return [row["id"] for row in json.load(printed)]

    def test_the_commands_leave_most_other_rows_to_sqlite(self):
        for command in "jobs", "runs":
            with self.subTest(command):
                self.assertCountEqual(self.listed(command), self.rare)
                self.assertLess(self.reached.call_count, JOBS / 2)

    def test_a_selection_leaves_most_other_jobs_to_sqlite(self):
        selection = admin.select(self.open(), "retry", Filter(error="rare"))
        self.assertCountEqual([job.id for job in selection.jobs], self.rare)
        self.assertLess(self.reached.call_count, JOBS / 10)

    def test_sparse_pages_have_every_match_once(self):
        for listing in admin.jobs, admin.runs:
            with self.subTest(listing.__name__), mock.patch.object(scanning, "SCAN_LIMIT", 2):
                rows = pages(partial(listing, sparse=True), self.open(), Filter(error="rare"), limit=2)
                self.assertCountEqual([row["id"] for row in rows], self.rare)


class MongoDB(Queue):
    target = MONGODB

    def open_behind_link(self):
        self.link = Between(urlsplit(MONGODB).netloc)
        target = urlsplit(MONGODB)._replace(netloc=self.enterContext(self.link), query="directConnection=true")
        self.sql("SELECT msg_flush()")
        db = self.enterContext(admin.Database(self.path, target.geturl(), self.settings))
        admin.jobs(db, Filter(topic="none"))  # The first query also connects.
        return db

    def test_a_page_of_jobs_downloads_little_more_than_its_rows(self):
        self.add("t", JOBS)
        db = self.open_behind_link()
        for which in Filter(), Filter(topic="t"), Filter(topic="t*"), Filter(state="ready"), Filter(since=1):
            after = None
            for _ in range(2):
                before = self.link.downloaded_bytes
                page = admin.jobs(db, which, after=after, limit=20)
                self.assertEqual(len(page.rows), 20)
                self.assertLess(self.link.downloaded_bytes - before, 100_000, which)  # All jobs take 400,000.
                after = page.next

    def test_jobs_behind_the_head_of_their_group_need_no_status(self):
        self.add("t", 40, group="g")
        db = self.open_behind_link()
        self.link.commands.clear()
        self.assertEqual([row["wait"] for row in admin.jobs(db, Filter(state="blocked")).rows], [None] * 39)
        self.assertLess(len(self.link.commands), 10)

    def test_pages_have_jobs_with_the_same_seq_once(self):
        ids = [f"65000000{process:010x}{counter:06x}" for counter in range(3) for process in range(8)]
        self.sql("INSERT INTO msg_jobs(topic, id) SELECT 't', value FROM json_each(?)", json.dumps(ids))
        db = self.open_behind_link()
        self.assertEqual(self.sql("SELECT count(DISTINCT seq) FROM msg_jobs"), [(3,)])
        for limit in 1, 3, 7, 22, 24:
            self.assertEqual([row["id"] for row in pages(admin.jobs, db, limit=limit)], ids[::-1], limit)
