"""Checks that package_tests.py hides no failure and leaves nothing out silently."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

SAMPLE = """
import os, signal, subprocess, unittest

class Good(unittest.TestCase):
    def test_signals(self):
        for name in ("HUP", "INT", "TERM"):
            status = subprocess.call(["sh", "-c", f"kill -{name} $$"])
            self.assertEqual(status, -getattr(signal, "SIG" + name))

class Remote(Good):
    target = "mongodb://"

class Bad(unittest.TestCase):
    declared_needs = ["dist"]

    def test_fails(self):
        self.fail("the message")
    test_fails.declared_needs = ["node"]

    def test_exits(self):
        os._exit(0)
    test_exits.declared_needs = ["slow"]
"""
STORES = """
import unittest
from scale import costly, scaled, stores_differ

class Local(unittest.TestCase):
    def tearDown(self):
        print(self.id().partition(".")[2], scaled(25), file=open("ran", "a"))

    def test_same(self): pass

    @stores_differ
    def test_differs(self): pass

    @costly
    def test_costly(self): pass

class Remote(Local):
    target = "mongodb://"

    def test_own(self): pass
"""
MIXED = """
import unittest

class Skipping(unittest.TestCase):
    def test_passes(self):
        print("some output", flush=True)

    def test_skips(self):
        self.skipTest("a reason")

class Failing(Skipping):
    def test_fails(self):
        self.fail("quoted ... ok")
"""


class Case(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())) / "packages"
        self.folder.mkdir()
        (self.folder / "test_sample.py").write_text(SAMPLE)

    def check(self, arguments, status, *texts, **variables):
        variables |= {"PATH": os.environ["PATH"], "PYTHONPATH": Path(__file__).parents[1] / "support"}
        ignoring_signals = ["sh", "-c", 'trap "" HUP INT TERM; exec "$@"', "sh"]
        runner = [sys.executable, "-B", Path(__file__).with_name("package_tests.py"), "--suite=.", "--times=times"]
        command = [*ignoring_signals, *runner, *arguments.split()]
        done = subprocess.run(command, cwd=self.folder, env=variables, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        for text in texts:
            self.assertIn(text, done.stdout + done.stderr)


class Runner(Case):
    def test_ignored_signals_are_reset(self):
        self.check("test_sample.Good.test_signals", 0, "0 of 1 package tests")

    def test_what_is_left_out_is_named(self):
        self.check("--without=node --without=slow --without=mongodb", 0, "Node.js", "slow", "MongoDB", "0 of 1 ")
        self.check("--only=mongodb", 0, "test_sample.Remote", "0 of 1 ")
        self.check("--without=dist", 0, "LEFT OUT: 2 ", "0 of 2 ")

    def test_a_failure_or_an_early_exit_fails_the_run(self):
        self.check("test_fails Good", 1, "the message", "FAILED: test_sample.Bad\n")
        self.check("test_exits", 1, "FAILED: test_sample.Bad\n")

    def test_the_summary_counts_exactly_the_cases_that_passed(self):
        (self.folder / "test_mixed.py").write_text(MIXED)
        for name, status in ("Skipping", 0), ("Failing", 1):
            self.check(f"{name} --summary={name}", status, "1 skipped")
            self.assertIn("PASSED: 1 ", (self.folder / name).read_text())

    def test_a_name_that_runs_nothing_fails_the_run(self):
        self.check("Good misspelt", 1, "'misspelt'")
        self.check("Remote --without=mongodb", 1, "All chosen tests were left out.")

    def test_a_file_that_cannot_be_imported_fails_only_runs_that_include_it(self):
        (self.folder / "test_sample_two.py").write_text("import absent")
        self.check("Good", 1, "absent")
        self.check("tests/test_sample.py --only=mongodb", 0, "0 of 1 ")

    def test_the_quick_set_and_the_rest_divide_the_cases(self):
        self.folder.with_name("quick.txt").write_text("unit.*\n packages.test_sample Good\tBad.test_fails # Remote\n")
        self.check("--part=quick --summary=summary", 1, "the message")
        self.assertRegex((self.folder / "summary").read_text(), "PASSED: 1 .*\nFAILED: test_sample.Bad ")
        self.check("--part=rest --without=slow", 0, "test_sample.Remote", "LEFT OUT: 1 ", "0 of 1 ", MSG_TEST_FULL="1")
        self.check("--part=rest Good", 0, "0 of 1 ")

    def test_the_gate_leaves_repeats_and_costly_cases_to_the_full_run(self):
        def ran(*arguments, **variables):
            (self.folder / "ran").write_text("")
            self.check(*arguments, **variables)
            return sorted((self.folder / "ran").read_text().splitlines())

        (self.folder / "test_sample.py").write_text(STORES)
        self.folder.with_name("quick.txt").write_text("")
        gate = ["Local.test_differs", "Local.test_same", "Remote.test_differs", "Remote.test_own"]
        full = sorted([*gate, "Local.test_costly", "Remote.test_costly", "Remote.test_same"])
        self.assertEqual(ran("--part=rest", 0, "LEFT OUT: 3 "), [f"{name} 3" for name in gate])
        self.assertEqual(ran("--part=rest", 0, MSG_TEST_FULL="1"), [f"{name} 25" for name in full])
        self.assertEqual(ran("test_sample", 0), [f"{name} 3" for name in full])

    def test_files_are_found_in_folders_and_import_each_other(self):
        for folder in "one", "two":
            (self.folder / folder).mkdir()
        (self.folder / "test_sample.py").rename(self.folder / "one/test_sample.py")
        (self.folder / "two/test_more.py").write_text("import test_sample\nclass More(test_sample.Good): pass")
        self.check("test_more", 0, "test_more.More", "0 of 1 ", MSG_DURATIONS="durations")
        self.assertRegex((self.folder / "durations").read_text(), r"\A[\d.]+ packages.test_more.More\n\Z")
        (self.folder / "one/test_more.py").touch()
        self.check("test_more", 1, "have the same name")

    def test_the_quick_set_lists_only_tests_that_exist(self):
        self.folder.with_name("quick.txt").write_text("packages.test_sample Goo\n")
        self.check("--part=quick", 1, "'test_sample.Goo'")


if __name__ == "__main__":
    unittest.main()
