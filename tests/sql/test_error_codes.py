"""docs/reference/errors.md lists exactly the error codes of the source, with their SQLite results."""

import glob
import os
import re
import unittest

from test_readme import SOURCE, read

PAGE = read("docs/reference/errors.md")
RESULTS = dict(re.findall(r"^\| `([A-Z_]+)` \| (.*?) \| (?:No|Maybe) \| .+ \|$", PAGE, re.MULTILINE))


class Codes(unittest.TestCase):
    def test_every_code_of_the_extension_has_a_row(self):
        enumeration = re.search(r"enum msg_rc \{(.*?)\};", read("src/base/err.h"), re.DOTALL)[1]
        codes = set(re.findall(r"^ +MSG_(\w+)", enumeration, re.MULTILINE)) - {"OK"}
        self.assertEqual(sorted(RESULTS), sorted(codes))

    def test_each_row_names_the_result_that_sqlite_is_given(self):
        mapped = dict(re.findall(r"case MSG_(\w+): return .*SQLITE_([A-Z]+)\w*;", read("ext/host/errors.c")))
        self.assertIn("BUSY", mapped)
        for code, results in RESULTS.items():
            self.assertIn(f"`{mapped.get(code, 'ERROR')}`", results, code)

    def test_every_code_of_the_node_package_has_a_row(self):
        source = "".join(read(path) for path in glob.glob(os.path.join(SOURCE, "bindings", "node", "*.js")))
        codes = re.findall(r'code(?:: | = .*\()"(\w+)"', source)  # A class field has its value in a cast.
        self.assertEqual(set(re.findall(r"`(MSG_\w+)` \|", PAGE)), set(codes))


if __name__ == "__main__":
    unittest.main()
