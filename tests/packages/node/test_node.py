"""Runs the tests of the npm package where it is installed. $NODE_CASE chooses cases by a pattern of their names."""

import os
import shutil
import time

from installed import MONGODB, SOURCE, Case, needs


@needs("node")
class Local(Case):
    runner = ("node", "--test-reporter=tap")
    driver = "better-sqlite3"
    slow_tests = ""

    def test_package(self):
        self.check("node.test.js")

    def test_steps(self):
        self.check("node_steps.test.js", MSG_SLOW_TESTS=self.slow_tests)

    def test_tasks(self):
        self.check("node_tasks.test.js")

    def test_values(self):
        self.check("node_values.test.js")

    def test_bus(self):
        self.check("node_bus.test.js")

    def test_event_loop(self):
        self.check("node_loop.test.js")

    @needs("clock")
    def test_claims(self):
        start_ms = (time.time_ns() - time.monotonic_ns()) // 1_000_000 + 1
        self.check("node_claims.test.js", MSG_TEST_CLOCK_START_MS=str(start_ms))

    def check(self, name, **environment):
        shutil.copy(SOURCE / "tests/packages/node_driver.js", self.folder)
        tests = shutil.copy(SOURCE / "tests/packages/node" / name, self.folder)
        # Only load() gets the target, so a connection that forgets it opens the wrong store.
        environment.update(SQLITE_USE_URI="1", MSG_DRIVER=self.driver, MSG_TEST_TARGET=self.target, MSG_TARGET="local")
        flags = [f"--test-name-pattern={pattern}"] if (pattern := os.environ.get("NODE_CASE")) else []
        output = self.run_program(*self.runner, *flags, tests, **environment)
        self.assertRegex(output[-300:], r"# pass [1-9]| [1-9]\d* pass\n", f"No case of {name} ran.")


class MongoDB(Local):
    target = MONGODB

    def test_the_cases_in_which_the_stores_differ(self):
        for name in "node.test.js", "node_steps.test.js", "node_bus.test.js", "node_loop.test.js":
            with self.subTest(name):
                self.check(name, MSG_STORES_DIFFER="1")
