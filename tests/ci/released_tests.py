"""released_tests.py LIST FOLDER: unpacks a release from the git history, and disables the cases that LIST leaves out.

released_tests.toml is that list, and describes its format. FOLDER/tests/quick.txt gets the package tests that the gate
runs: today's quick set, and the files that differ from today's.
"""

import ast
import json
import re
import subprocess
import sys
import tomllib
from pathlib import Path

from package_tests import quick_entries

REASONS = {
    "private_name": "It uses the private name",
    "wrong_result": "It expects a wrong result:",
    "former_page": "It looks for the manual's former page",
}
FORMS = [
    *({"file", "case", reason} for reason in ("private_name", "wrong_result")),
    *({"file", "line", reason} for reason in ("private_name", "former_page")),
]


def the_one(matches: list):
    if len(matches) != 1:
        raise ValueError(f"it matches {len(matches)} places in its file instead of one")
    return matches[0]


def skip_python(text: str, case: str) -> str:
    node = ast.parse(text)
    for name in case.split("."):
        definitions = (inner for inner in ast.walk(node) if isinstance(inner, (ast.ClassDef, ast.FunctionDef)))
        node = the_one([definition for definition in definitions if definition.name == name])
    lines = text.split("\n")
    lines.insert(node.lineno - 1, " " * node.col_offset + "@__import__('unittest').skip('It is listed as left out.')")
    return "\n".join(lines)


def skip_javascript(text: str, case: str) -> str:
    end = the_one(list(re.finditer(rf"\btest(?=\(([\"'`]){re.escape(case)}\1)", text))).end()
    return f"{text[:end]}.skip{text[end:]}"


def remove_scenario(text: str, case: str) -> str:
    scenarios = json.loads(text)
    del scenarios[the_one([name for name in scenarios if name == case])]
    return json.dumps(scenarios)


def remove_line(text: str, line: str) -> str:
    start, end = the_one(list(re.finditer(rf"^ *({re.escape(line)})$", text, re.M))).span(1)
    return f"{text[:start]}pass{text[end:]}"


def leave_out(folder: Path, entry: dict[str, str]) -> str:
    """Applies one entry of the list, and returns the line that reports it."""
    if set(entry) not in FORMS or not all(entry.values()):
        raise ValueError("give a case with private_name or wrong_result, or a line with private_name or former_page")
    if (page := entry.get("former_page")) and not (re.fullmatch(r"docs/.*\.md", page) and page in entry["line"]):
        raise ValueError("a former page is a file docs/*.md that the line names")
    if "private_name" in entry and not re.search(r"\b_|\.js\b", entry["private_name"]):
        raise ValueError("a private name has a part that begins with an underscore, or names an internal .js file")
    path = folder / entry["file"]
    edits = {".py": skip_python, ".js": skip_javascript, ".json": remove_scenario}
    edit, what = (remove_line, entry["line"]) if "line" in entry else (edits[path.suffix], entry["case"])
    path.write_text(edit(path.read_text("utf-8"), what), "utf-8")
    [reason] = REASONS.keys() & entry.keys()
    return f"LEFT OUT: {entry['file']}: {what}. {REASONS[reason]} {entry[reason]}"


def imports_of(path: Path) -> set[str]:
    nodes = list(ast.walk(ast.parse(path.read_text("utf-8"))))
    plain = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    return plain | {node.module for node in nodes if isinstance(node, ast.ImportFrom)}


def changed_modules(release: Path, today: Path, reads: dict[str, list[str]]) -> set[str]:
    """Returns the modules of the release's package tests that differ from today's, or import or read what does."""

    def differs(path: Path) -> bool:
        current = today / path.relative_to(release)
        return path.is_file() and not (current.is_file() and current.read_bytes() == path.read_bytes())

    modules = {path.stem: path for path in release.glob("tests/packages/*.py")}
    imports = {name: imports_of(path) for name, path in modules.items()}
    changed = {name for name, path in modules.items() if differs(path)}
    while importers := {name for name in modules if imports[name] & changed} - changed:
        changed |= importers

    unread = {path for path in release.glob("tests/packages/**/*") if path.is_file()} - set(modules.values())
    for name, patterns in reads.items():
        for pattern in patterns:
            paths = set(release.glob(pattern))
            if name not in modules or not paths:
                raise ValueError(f"the release lacks {name} or {pattern}")
            unread -= paths
            if any(map(differs, paths)):
                changed.add(name)
    if unread:
        raise ValueError(f"enter the test that reads {min(unread).relative_to(release)}")
    return changed


def write_quick_set(release: Path, today: Path, reads: dict[str, list[str]]) -> None:
    files = {path.stem for path in release.glob("tests/packages/test_*.py")}
    changed = sorted(files & changed_modules(release, today, reads))
    entries = quick_entries(today / "tests/quick.txt") | {file: [] for file in changed}
    lines = [f"packages.{file} {' '.join(parts)}\n" for file, parts in entries.items() if file in files]
    (release / "tests/quick.txt").write_text("".join(lines), "utf-8")
    print(f"These package tests have changed since the release: {' '.join(changed) or 'none'}.")


def unpack(commit: str, folder: Path) -> None:
    archive = subprocess.run(["git", "archive", commit], stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        sys.exit(f"Commit {commit} is missing. Use a full clone (git fetch --unshallow).")
    folder.mkdir()
    # The release's own product stays behind, so that no test can use it by mistake.
    without_product = [f"--exclude={name}" for name in ("bindings", "ext", "src")]
    tests_in_product = ["--wildcards", "bindings/go/*_test.go", "bindings/rust/tests"]
    for members in (without_product, tests_in_product):
        subprocess.run(["tar", "-x", "--anchored", *members], input=archive.stdout, cwd=folder, check=True)


def main(listing: Path, folder: Path) -> None:
    release = tomllib.loads(listing.read_text("utf-8"))
    commit, entries = release["commit"], release.get("left_out", [])
    unpack(commit, folder)
    try:
        write_quick_set(folder, Path.cwd(), release["reads"])
    except ValueError as error:
        sys.exit(f"The table [reads] of {listing} does not fit commit {commit}: {error}.")
    for entry in entries:
        try:
            print(leave_out(folder, entry))
        except (OSError, ValueError) as error:
            sys.exit(f"{listing} has an invalid entry {entry}: {error}.")
    print(f"{listing} leaves out {len(entries)} cases or lines of commit {commit}.")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
