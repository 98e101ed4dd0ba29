"""Runs the tests of the npm package where it is installed."""

import shutil
from concurrent.futures import ThreadPoolExecutor

from installed import MONGODB, SOURCE, Case


class Node(Case):
    def test_on_both_stores(self):
        tests = shutil.copy(SOURCE / "tests/packages/node.test.js", self.folder)
        command = ("node", "--test-reporter=tap", tests)
        with ThreadPoolExecutor() as pool:  # The tests wait for most of their time.
            runs = {
                target: pool.submit(self.run_program, *command, target, other, SQLITE_USE_URI="1")
                for target, other in (("local", MONGODB), (MONGODB, "local"))
            }
        for target, run in runs.items():
            with self.subTest(target=target):
                self.assertRegex(run.result(), r"# pass [1-9]")
