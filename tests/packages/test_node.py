"""Runs the tests of the npm package where it is installed."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from installed import MONGODB, SOURCE, Case


class Node(Case):
    runner = ("node", "--test-reporter=tap")
    driver = "better-sqlite3"
    slow_tests = ""

    def test_on_both_stores(self):
        self.check("node.test.js")

    def test_steps_and_progress(self):
        self.check("node_steps.test.js", MSG_SLOW_TESTS=self.slow_tests)

    def check(self, name, **environment):
        shutil.copy(SOURCE / "tests/packages/node_driver.js", self.folder)
        tests = shutil.copy(SOURCE / "tests/packages" / name, self.folder)
        environment.update(SQLITE_USE_URI="1", MSG_DRIVER=self.driver)
        start = partial(self.run_program, *self.runner, tests, **environment)
        with ThreadPoolExecutor() as pool:  # The tests wait for most of their time.
            runs = {
                target: pool.submit(start, MSG_TARGETS=f"{target} {other}")
                for target, other in (("local", MONGODB), (MONGODB, "local"))
            }
        for target, run in runs.items():
            with self.subTest(target=target):
                self.assertRegex(run.result(), r"# pass [1-9]| [1-9]\d* pass\n")
