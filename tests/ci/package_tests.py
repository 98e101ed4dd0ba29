"""Chooses and runs the tests of the packages. packages.sh calls it with the Python that has the package installed.

Each class runs in a process of its own, and therefore has its own MongoDB database and clock.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import time
import unittest
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))
from scale import for_gate, is_local, method_of, usual_among  # noqa: E402

# A test declares these with `needs` from tests/packages/installed.py. Each text says why such a test was left out.
NEEDS = {
    "dist": "They need the results of `make dist`. `.ci/run packages` runs them.",
    "source": "They build the packages from a git URL. `.ci/run packages` runs them.",
    "mongodb": "They need MongoDB. `{command}` runs them if it can start a server.",
    "slow": "They are slow. `{command}` runs them.",
    "node": "They need Node.js 26 or newer, and npm.",
    "clock": "They need the controllable clock, which an installed package lacks.",
}
FULL_RUN = "They are costly, or repeat a case on another store. With MSG_TEST_FULL=1 they run too."
TIMEOUT_S = 900  # This only ends a class that hangs.


def reset_signals() -> None:
    """nohup and a shell's `&` ignore some signals, and the processes that the tests signal would inherit that."""
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGHUP, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM):
        signal.signal(number, signal.SIG_DFL)


def cases_in(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for test in suite:
        yield from cases_in(test) if isinstance(test, unittest.TestSuite) else [test]


def needs_of(case: unittest.TestCase) -> set[str]:
    needs = {*getattr(case, "declared_needs", ()), *getattr(method_of(case), "declared_needs", ())}
    if needs - NEEDS.keys():
        sys.exit(f"{case.id()} has an unknown need. Choose from: {', '.join(NEEDS)}.")
    return needs if is_local(case) else needs | {"mongodb"}


def files_in(suite: Path) -> dict[str, Path]:
    """Returns the test files of all folders by their names, which are also the names of their modules."""
    files = {}
    for path in sorted(suite.rglob("test_*.py")):
        if files.setdefault(path.stem, path) != path:
            sys.exit(f"{path} and {files[path.stem]} have the same name. Rename one of them.")
    return files


def find(files: list[str], wanted: str) -> dict[str, unittest.TestCase]:
    """Returns the cases whose names contain `wanted`. If it begins with a file, only that file is imported."""
    part = Path(wanted).name.removesuffix(".py")
    file = part.partition(".")[0]
    loader = unittest.TestLoader()
    suite = loader.loadTestsFromNames([file] if file in files else files)
    if loader.errors:
        sys.exit("\n".join(map(str, loader.errors)))
    found = {case.id(): case for case in cases_in(suite) if part in case.id()}
    if not found:
        sys.exit(f"No test is named like '{wanted}'. Give FILE, FILE.CLASS.CASE or a part of a name.")
    return {part: found[part]} if part in found else found


def quick_entries(listing: Path) -> dict[str, list[str]]:
    """Returns the classes and cases that a quick.txt lists for each file of the package tests."""
    entries = defaultdict(list)
    for file, parts in re.findall(r"^\s*packages\.([^#\s]+)([^#\n]*)", listing.read_text("utf-8"), re.M):
        entries[file] += parts.split()
    return entries


def quick_cases(listing: Path, names: list[str]) -> set[str]:
    quick = set()
    for file, parts in quick_entries(listing).items():
        for listed in [f"{file}.{part}" for part in parts] or [file]:
            found = {name for name in names if f"{name}.".startswith(f"{listed}.")}
            if not found:
                sys.exit(f"{listing} lists '{listed}', which is not a test. Correct that line.")
            quick |= found
    return quick


def choose(options: argparse.Namespace, files: list[str]) -> tuple[list[str], list[str]]:
    """Returns the names of the cases to run, and the lines that say what is left out."""
    listing, part = options.suite.with_name("quick.txt"), None if options.names else options.part
    if part == "quick":  # The other files take seconds to import.
        files = [file for file in files if file in quick_entries(listing)]
    cases = {name: case for wanted in options.names or [""] for name, case in find(files, wanted).items()}
    in_gate = cases
    if part:
        quick = quick_cases(listing, list(cases))
        usual = usual_among(cases[name] for name in quick)
        in_gate = {case.id() for case in for_gate(cases.values(), usual=usual)}
        cases = {name: case for name, case in cases.items() if (name in quick) == (part == "quick")}
    chosen, lacking = [], Counter()
    for name, case in cases.items():
        needs = needs_of(case)
        if options.only and not needs.intersection(options.only):
            continue
        if need := next((need for need in NEEDS if need in needs and need in options.without), None):
            lacking[need] += 1
        elif name not in in_gate:
            lacking["full run"] += 1
        else:
            chosen.append(name)
    command = f"MSG_PACKAGE_TESTS='{' '.join(options.names)}' " * bool(options.names) + "tests/ci/packages.sh all"
    reasons = {need: text.format(command=command) for need, text in NEEDS.items()} | {"full run": FULL_RUN}
    return chosen, [f"LEFT OUT: {count} of the package tests. {reasons[need]}" for need, count in lacking.items()]


def run_class(names: list[str], environment: dict[str, str]) -> tuple[bool, float, str]:
    """Returns whether the cases passed, their time and their output."""
    start = time.monotonic()
    with TemporaryFile("w+", errors="replace") as log:  # A pipe would stay open in a process that a test left behind.
        command = [sys.executable, "-X", "faulthandler", "-m", "unittest", "-v", *names]
        with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process:
            with suppress(subprocess.TimeoutExpired):
                process.wait(TIMEOUT_S)
            process.send_signal(signal.SIGABRT)  # If the process still runs, it prints its stacks and ends.
        log.seek(0)
        output = log.read()
    # A handler that calls os._exit(0) must not pass for the cases that never ran.
    return process.returncode == 0 and bool(re.search(r"^OK\b", output, re.M)), time.monotonic() - start, output


def count_passed(output: str) -> int:
    """Counts the cases that unittest has reported as "ok". The details of failures may quote other output."""
    return len(re.findall(r"(^|\.\.\. )ok$", output.partition(unittest.TextTestResult.separator1)[0], re.M))


def run(names: list[str], environment: dict[str, str], times: dict[str, float]) -> tuple[int, list[str]]:
    """Runs the longest classes first and updates their times. Returns how many cases passed, and the failed classes."""
    classes = defaultdict(list)
    for name in names:
        classes[name.rpartition(".")[0]].append(name)
    order = sorted(classes, key=lambda name: -times.get(name, TIMEOUT_S))
    passed_cases, failed, skipped = 0, [], Counter()
    pool = ThreadPoolExecutor(int(os.environ.get("JOBS") or min(3 * os.cpu_count(), 12)))
    try:
        runs = {pool.submit(run_class, classes[name], environment): name for name in order}
        for finished in as_completed(runs):
            name = runs[finished]
            passed, times[name], output = finished.result()
            print(f"{name:.<55} {'Passed' if passed else 'FAILED'} {len(classes[name]):3} cases {times[name]:6.1f} s")
            if not passed:
                failed.append(name)
                print(output)
            passed_cases += count_passed(output)
            skipped.update(re.findall(r"\.\.\. skipped (.*)", output))
    finally:
        pool.shutdown(cancel_futures=True)
    for reason, count in skipped.items():
        print(f"{count} skipped: {reason}")
    return passed_cases, failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="a file, FILE.CLASS.CASE or any part of such a name")
    parser.add_argument("--suite", type=lambda text: Path(text).resolve(), required=True, help="the tests' folder")
    parser.add_argument("--only", action="append", choices=NEEDS, help="run only the tests with one of these needs")
    parser.add_argument("--without", action="append", choices=NEEDS, default=[], help="leave out tests with this need")
    parser.add_argument("--part", choices=["quick", "rest"], help="without names, run only this side of ../quick.txt")
    parser.add_argument("--summary", type=Path, help="append the closing lines to this file instead of printing them")
    parser.add_argument("--times", type=Path, required=True, help="the file that remembers how long each class takes")
    options = parser.parse_intermixed_args()
    sys.stdout.reconfigure(line_buffering=True)
    reset_signals()
    files = files_in(options.suite)
    folders = sorted({str(options.suite), *(str(path.parent) for path in files.values())})
    sys.path[:0] = folders
    # This copy is made first, because importing the tests changes the environment.
    path = os.pathsep.join(filter(None, [*folders, os.environ.get("PYTHONPATH")]))
    environment = {**os.environ, "PYTHONPATH": path}
    names, left_out = choose(options, list(files))
    times = {}
    with suppress(OSError, ValueError):
        times = json.loads(options.times.read_text())
    start = time.monotonic()
    passed, failed = run(names, environment, times)
    if not options.names:
        options.times.write_text(json.dumps(times))
    if durations := os.environ.get("MSG_DURATIONS"):
        with open(durations, "a") as file:
            for name in {name.rpartition(".")[0] for name in names}:
                print(f"{times[name]:.1f} packages.{name}", file=file)
    if options.summary:
        kind = {"quick": "quick cases", "rest": "other cases", None: "cases"}[options.part]
        lines = [f"PASSED: {passed} {kind} of the packages, in {time.monotonic() - start:.0f} s.", *left_out]
        with options.summary.open("a") as summary:
            print(*lines, *(f"FAILED: {name} in the package tests." for name in failed), sep="\n", file=summary)
    else:
        print("", *left_out, sep="\n")
    if failed or not names:
        sys.exit(f"These classes FAILED: {' '.join(failed)}" if failed else "All chosen tests were left out.")
    print(f"0 of {len(names)} package tests failed.")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("The package tests were interrupted.")
