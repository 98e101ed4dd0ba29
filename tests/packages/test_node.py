"""Runs the tests of the npm package where it is installed."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from installed import MONGODB, SOURCE, Case


class Node(Case):
    runner = ("node", "--test-reporter=tap")
    driver = "better-sqlite3"

    def test_on_both_stores(self):
        shutil.copy(SOURCE / "tests/packages/node_driver.js", self.folder)
        tests = shutil.copy(SOURCE / "tests/packages/node.test.js", self.folder)
        start = partial(self.run_program, *self.runner, tests, SQLITE_USE_URI="1", MSG_DRIVER=self.driver)
        with ThreadPoolExecutor() as pool:  # The tests wait for most of their time.
            runs = {
                target: pool.submit(start, MSG_TARGETS=f"{target} {other}")
                for target, other in (("local", MONGODB), (MONGODB, "local"))
            }
        for target, run in runs.items():
            with self.subTest(target=target):
                self.assertRegex(run.result(), r"# pass [1-9]| [1-9]\d* pass\n")
