"""The pages of the manual that have examples for MongoDB print the same with a distant server."""

import json
import os
from unittest import mock

from distant import Case
from test_readme import Page, pages, read


class Manual(Case):
    def test_pages(self):
        names = [name for name in pages() if "<!-- mongodb" in read(name)]
        self.assertIn("README.md", names)
        with self.measured():
            for n, name in enumerate(names):
                options = json.dumps({"queue": f"page{n}"})
                with self.subTest(name), mock.patch.dict(os.environ, MSG_TARGET=self.target, MSG_OPTIONS=options):
                    self.assertEqual("\n\n".join(Page(read(name), self.target).errors), "")
