"""Every file that states the version has that of the extension."""

import re
import subprocess
import unittest

from test_readme import MSG_SO, SQLITE3, read

# Every match of a file's pattern must be the current version.
PATTERNS = {
    "CMakeLists.txt": r"^project\(sqlite_msg VERSION (\S+)",
    "CHANGELOG.md": r"\A(?s:.*?)^## (\d\S+)$",
    "bindings/rust/Cargo.toml": r'^version = "(.+)"$',
    "docs/start/comparison.md": r"\bsqlite-msg (\d+\.\d+\.\d+)",
    "man/msg.7": r'^\.TH .*"sqlite-msg (\S+)"',
    "package.json": r'^  "version": "(.+)",$',
    "pyproject.toml": r'^version = "(.+)"$',
}


class Version(unittest.TestCase):
    def test_all_files_have_the_version_of_the_extension(self) -> None:
        command = [SQLITE3, "-init", "/dev/null", "-cmd", f'.load "{MSG_SO}"', ":memory:", "SELECT msg_version()"]
        version = subprocess.check_output(command, text=True).strip()
        found = {name: set(re.findall(pattern, read(name), re.MULTILINE)) for name, pattern in PATTERNS.items()}
        self.assertEqual(found, dict.fromkeys(PATTERNS, {version}))


if __name__ == "__main__":
    unittest.main()
