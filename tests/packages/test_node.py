"""Runs the tests of the npm package where it is installed."""

import shutil

from installed import MONGODB, SOURCE, Case


class Node(Case):
    def test_on_both_stores(self):
        tests = shutil.copy(SOURCE / "tests/packages/node.test.js", self.folder)
        for target, other in (("local", MONGODB), (MONGODB, "local")):
            with self.subTest(target=target):
                output = self.run_program("node", "--test-reporter=tap", tests, target, other, SQLITE_USE_URI="1")
                self.assertRegex(output, r"# pass [1-9]")
