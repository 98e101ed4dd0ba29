"""Checks that the scripts behind `make run`, `make test` and `.ci/run` hide no failure and skip no test."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import features

CI = Path(__file__).resolve().parent


class Case(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())) / "a checkout"
        self.folder.mkdir()

    def output(self, *command, status=0, **variables):
        environment = {"PATH": os.environ["PATH"], "MSG_CACHE": self.folder.parent, **variables}
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(command, cwd=self.folder, env=environment, text=True, check=False, **streams)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def shell(self, script):
        self.output("sh", "-ec", script)

    def tests_of_the_build(self, *flags):
        # In the build's own folder, ctest would overwrite the log of the current run.
        (self.folder / "CTestTestfile.cmake").write_text(f'subdirs("{os.environ["MSG_BUILD"]}")\n')
        listed = json.loads(self.output("ctest", "--show-only=json-v1", *flags))["tests"]
        return {test["name"]: {each["name"]: each["value"] for each in test["properties"]} for test in listed}


class Quietly(Case):
    def test_a_success_shows_only_progress_and_warnings(self):
        output = self.output(CI / "quietly.sh", "Title", "sh", "-c", "seq 500; echo 'a.c:1:2: warning: x' >&2")
        self.assertRegex(output, r"\ATitle \.{30,} done in \d+ s\na.c:1:2: warning: x\n\Z")

    def test_a_failure_shows_everything_and_keeps_its_status(self):
        output = self.output(CI / "quietly.sh", "Title", "sh", "-c", "seq 500; echo why >&2; exit 7", status=7)
        self.assertEqual(output.partition(" FAILED\n")[2].split(), [*map(str, range(1, 501)), "why"])


class Resume(Case):
    LEGS = """set -euo pipefail
        leg_deps() { :; }
        leg_a() { :; }
        leg_b() { eval "${IN_B:-}"; :; }
        . "$0"
        run_legs "$1" deps a b"""
    COMMIT = "git add --all; git -c user.name=test -c user.email=test@localhost commit -m Test"

    def setUp(self):
        super().setUp()
        self.shell(f"git init; echo build >.gitignore; echo 1 >file; {self.COMMIT}")

    def check(self, expected, resume="true", **how):
        output = self.output("bash", "-c", self.LEGS, CI / "legs.sh", resume, **how)
        self.assertEqual(re.findall(r"^===== (\w+)", output, re.M), ["deps", *expected, "summary"])
        self.assertEqual(set(re.findall(r"^(\w+) +skipped", output, re.M)), set("ab") - set(expected))
        return output

    def test_only_resume_skips_and_only_what_has_passed(self):
        self.check("ab", resume="false", IN_B="false", status=1)
        self.check("b")
        self.check("")
        self.check("ab", resume="false")

    def test_a_later_failure_or_kill_cancels_a_pass(self):
        self.check("ab")
        self.check("ab", resume="false", IN_B="false", status=1)
        self.check("b")
        self.output("bash", "-c", self.LEGS, CI / "legs.sh", "false", IN_B="kill $$", status=-15)
        self.check("b")

    def test_each_kind_of_change_runs_every_leg(self):
        for change in ":", "echo 2 >file", "touch 'ä b'", "echo 1 >'ä b'", "mv 'ä b' c", "chmod +x c", "rm file":
            with self.subTest(change):
                self.shell(change)
                self.check("ab")

    def test_a_commit_or_an_ignored_file_is_no_change(self):
        self.shell("touch new; rm file")
        self.check("ab")
        self.assertEqual(self.output("git", "status", "--short"), " D file\n?? new\n")
        self.shell(f"touch build; {self.COMMIT}")
        self.check("")

    def test_a_leg_does_not_count_if_the_tree_changes_meanwhile(self):
        self.assertIn("changed during the leg b", self.check("ab", IN_B="touch new"))
        self.check("ab")
        self.shell("rm new")
        self.check("b")

    def test_chosen_tests_do_not_count_as_their_leg(self):
        self.check("ab", MSG_PACKAGE_TESTS="one")
        self.check("ab")

    def test_only_old_records_are_removed(self):
        self.check("ab")
        self.shell("cd ../passed; touch -d '29 days ago' *; mkdir old; touch old/a; touch -d '31 days ago' old .")
        self.check("")
        self.assertFalse((self.folder.parent / "passed/old").exists())

    def test_the_summary_names_the_five_slowest_tests(self):
        output = self.check("ab", IN_B='for n in 3 10 1 5 2 4; do echo "$n.2 t$n"; done >>"$MSG_DURATIONS"')
        self.assertIn("SLOWEST: t10 in b (10 s), t5 in b (5 s), t4 in b (4 s), t3 in b (3 s), t2 in b (2 s).", output)

    def test_nothing_is_skipped_without_git(self):
        shutil.rmtree(self.folder / ".git")
        self.check("ab")
        self.check("ab")


class Sets(Case):
    SCRIPT = """if True:
        import unittest, support
        class Base(unittest.TestCase):
            pass
        class Usual(Base):
            def test(self):
                print(type(self).__name__, file=open("ran", "a"))
        class Rare(Usual):
            pass
        class Multi(Usual):
            layout = "multi"
        @support.stores_differ
        class Differs(Multi):
            pass
        @support.costly
        class Costly(Usual):
            pass
        support.main()"""

    def setUp(self):
        """Makes a build with a test of each kind, and a stand-in for the package tests."""
        super().setUp()
        self.shell("mkdir -p tests/ci; cd tests/ci; echo '[ ! -e packages.fails ]' >packages.sh; chmod +x *")
        shutil.copy(CI / "run-tests.sh", self.folder / "tests/ci")
        labels = "quick", "other", "slow", "repeat"
        tests = {name: f'sh -c "echo {name} >>ran; [ ! -e {name}.fails ]"' for name in labels}
        tests["partly-quick"] = f'"{sys.executable}" -Bc [[{self.SCRIPT}]]'
        template = "add_test(t.{0} {1})\nset_tests_properties(t.{0} PROPERTIES LABELS {0})\n"
        (self.folder / "CTestTestfile.cmake").write_text("".join(template.format(*test) for test in tests.items()))

    def check(self, sets, expected, classes="Usual", status=0, **variables):
        (self.folder / "ran").write_text("")
        variables |= {"PYTHONPATH": CI.parent / "hosts", "MSG_QUICK_CLASSES": classes}
        output = self.output(CI / "make-test.sh", ".", *sets.split(), status=status, **variables)
        self.assertCountEqual((self.folder / "ran").read_text().split(), expected.split())
        summary = output.partition("===== summary")[2]
        self.assertEqual("have passed" in summary, status == 0)
        return summary

    def test_each_test_runs_once(self):
        self.assertRegex(self.check("quick", "quick Usual"), "(?s)PASSED: 2 .*`make check`")
        self.check("quick rest", "quick Usual other Rare Differs")
        self.check("quick rest", "quick Usual other Rare Differs Multi Costly repeat", MSG_TEST_FULL="1")
        self.check("all", "quick Usual other Rare Differs Multi Costly repeat slow")

    def test_the_gate_repeats_on_mongodb_only_the_cases_in_which_the_stores_differ(self):
        self.check("rest", "other Differs", MSG_TEST_RERUN="1")
        self.check("rest", "other Rare Differs Multi Costly repeat", MSG_TEST_RERUN="1", MSG_TEST_FULL="1")

    def test_the_summary_names_the_slowest_tests(self):
        self.assertRegex(self.check("quick", "quick Usual"), r"SLOWEST: t\.\S+ \(\d+ s\), t\.\S+ \(\d+ s\)\.\n")

    def test_a_feature_runs_its_own_tests_and_only_test_all_its_slow_ones(self):
        self.shell("echo 'echo $1 $MSG_PACKAGE_TESTS >>ran' >tests/ci/packages.sh")
        with open(self.folder / "CTestTestfile.cmake", "a") as file:
            for name in "hosts.replace", "mongo.hosts_replace", "mongo.dual_replace", "hosts.claim":
                print(f'add_test({name} sh -c "echo {name} >>ran")', file=file)
            print("set_tests_properties(mongo.dual_replace PROPERTIES LABELS slow)", file=file)
        usual = "hosts.replace mongo.hosts_replace test_exit test_failed_commit test_intake"
        self.check("quick", f"{usual} usual", FEATURE="sending")
        self.check("all", f"{usual} mongo.dual_replace all", FEATURE="sending")
        self.assertIn("claims", self.output(CI / "make-test.sh", ".", "quick", status=1, FEATURE="clams"))

    def test_the_summary_names_a_failure_and_later_tests_still_run(self):
        self.shell("touch quick.fails")
        summary = self.check("quick rest", "quick Usual other Rare Differs", status=1)
        self.assertRegex(summary, r"PASSED: 1 .*\nFAILED: .*: t\.quick\nPASSED: 2 ")
        self.shell("mv quick.fails packages.fails")
        self.assertRegex(self.check("quick", "quick Usual", status=1), "FAILED: .*packages")

    def test_a_listed_class_must_have_cases(self):
        for classes in "Misspelt", "Base":
            self.assertIn("t.partly-quick", self.check("quick", "quick", classes, status=1))

    def test_the_build_has_the_quick_classes_on_both_stores(self):
        tests = self.tests_of_the_build()
        for name in {"hosts.call"} | ({"mongo.hosts_call"} & tests.keys()):
            self.assertIn("partly-quick", tests[name]["LABELS"])
            self.assertIn("MSG_QUICK_CLASSES=Calling", tests[name]["ENVIRONMENT"])
        for name, properties in tests.items():
            if name.startswith(("unit.", "contract.")):
                self.assertEqual(len({"quick", "slow"}.intersection(properties["LABELS"])), 1, name)


class Features(Case):
    def test_every_test_has_a_feature(self):
        found = {"mongo.start", "mongo.stop", "mongo.available"}
        for feature in features.features():
            if pattern := self.output(sys.executable, CI / "features.py", feature, "extension").strip():
                found |= self.tests_of_the_build("-R", pattern).keys()
        self.assertEqual(self.tests_of_the_build().keys() - found, set(), "Enter these in tests/features.txt.")
        self.assertEqual(list(CI.parent.glob("packages/test_*")), [], "Move these into the folder of a feature.")

    def test_every_entry_names_a_test(self):
        tests = self.tests_of_the_build()
        for name in {name for names in features.features().values() for name in names}:
            with self.subTest(name):
                if name.startswith("packages."):
                    file, *case = name.split(".")[1:]
                    [path] = CI.parent.glob(f"packages/*/{file}.py")
                    for part in case:
                        self.assertRegex(path.read_text(), rf"(class|def) {part}\(")
                elif "mongo.start" in tests or "mongo" not in name:
                    self.assertTrue(any(re.search(features.ctest_pattern([name]), test) for test in tests))


class QuickList(Case):
    def configure(self, listing, status=0):
        (self.folder / "quick.txt").write_bytes(listing.encode())
        (self.folder / "CMakeLists.txt").write_text(f"""
            cmake_minimum_required(VERSION 4.4)
            project(sample NONE)
            include("{CI}/../../cmake/MsgTests.cmake")
            enable_testing()
            foreach(name unit.a hosts.a hosts.ab mongo.available)
              add_test(${{name}} true)
            endforeach()
            msg_label_quick_tests()""")
        return self.output("cmake", "-G", "Ninja", ".", status=status)

    def test_comments_and_white_space_are_ignored(self):
        self.configure(" # This – a comment; [\r\n  \r\n unit.* # Why\r\nhosts.a\tA\r\n packages.test_a")
        for label, names in ("^quick", ["unit.a"]), ("partly", ["hosts.a", "mongo.available"]):
            self.assertEqual(re.findall(r"#\d: (.*)", self.output("ctest", "-N", "-L", label)), names)

    def test_an_unknown_or_repeated_test_is_refused(self):
        self.assertIn("'hosts.b'", self.configure("hosts.b", status=1))
        self.assertIn("Two lines", self.configure("hosts.*\nhosts.a A", status=1))


if __name__ == "__main__":
    unittest.main()
