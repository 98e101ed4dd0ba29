"""What the pages point at exists: pages, headings, and the tests that their tables name; and every page
of docs/ is linked from README.md or its index. Names of pages in comments and texts elsewhere count too."""
import glob
import os
import re
import subprocess
import tempfile
import unittest

from test_readme import SOURCE, pages, read

BUILD = os.environ.get("MSG_BUILD") or os.path.join(SOURCE, "build")
LINK = re.compile(r"\]\(([^)\s]+)\)")
MENTION = re.compile(r"\bdocs/[\w./-]*\w(?:#[\w-]+)?")
REASON = re.compile(r"<!-- not run: the test is ([\w.]+) -->")


def prose(text):
    """Without fenced blocks."""
    return re.sub(r"^```.*?^```$", "", text, flags=re.MULTILINE | re.DOTALL)


def anchors(text):
    """Of each heading, as GitHub makes them."""
    found = []
    for heading in re.findall(r"^#+ +(.*)$", prose(text), re.MULTILINE):
        name = re.sub(r"[^\w\- ]", "", re.sub(r"\]\([^)]*\)", "", heading).lower()).replace(" ", "-")
        again = sum(1 for other in found if re.fullmatch(re.escape(name) + r"(-\d+)?", other))
        found.append("%s-%d" % (name, again) if again else name)
    return found


def dead(link, page, texts):
    """Why a link of `page` leads nowhere, or None."""
    if re.match(r"https?://", link):
        return None
    path, _, anchor = link.partition("#")
    path = os.path.normpath(os.path.join(os.path.dirname(page), path)) if path else page
    if path not in texts and not os.path.exists(os.path.join(SOURCE, path)):
        return "%s: no file %s" % (page, path)
    if anchor and anchor not in anchors(texts.get(path, "")):
        return "%s: no heading #%s in %s" % (page, anchor, path)
    return None


def named_tests(text):
    """What stands in the columns headed `test`, and what is run instead of an example."""
    names = REASON.findall(text)
    column = None
    for line in prose(text).splitlines():
        cells = [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]]
        if not cells:
            column = None
        elif column is None:
            column = cells.index("test") if "test" in cells else -1
        elif column >= 0 and not re.fullmatch(r"-+", cells[column]):
            names += [name.strip("`") for name in cells[column].split(", ") if name]
    return names


def known_tests():
    """The names of the build's tests. Asked there, ctest would begin the log of the run anew that we are in."""
    with tempfile.TemporaryDirectory() as folder:
        with open(os.path.join(folder, "CTestTestfile.cmake"), "w", encoding="utf-8") as file:
            file.write('subdirs("%s")\n' % BUILD)
        listed = subprocess.run(["ctest", "--test-dir", folder, "-N"], stdout=subprocess.PIPE, text=True, check=True)
    return re.findall(r"^ *Test +#\d+: (\S+)$", listed.stdout, re.MULTILINE)


EXAMPLES = ["examples/bus/README.md", "examples/tills/README.md"]


class Links(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.texts = {page: read(page) for page in [*pages(), "CHANGELOG.md", *EXAMPLES]}

    def test_no_link_is_dead(self):
        found = [dead(link, page, self.texts) for page, text in self.texts.items() for link in LINK.findall(prose(text))]
        self.assertGreater(len(found), 0)
        self.assertEqual([why for why in found if why], [])

    def test_every_page_is_linked_from_the_first(self):
        linked = {os.path.normpath(os.path.join(os.path.dirname(page), link.partition("#")[0]))
                  for page in ("README.md", "docs/README.md") for link in LINK.findall(self.texts[page])}
        files = [os.path.relpath(path, SOURCE) for path in glob.glob(os.path.join(SOURCE, "docs", "**"), recursive=True)
                 if os.path.isfile(path)]
        pictures = {os.path.normpath(os.path.join(os.path.dirname(page), link)) for page, text in self.texts.items()
                    for link in LINK.findall(text) if link.endswith((".png", ".svg"))}
        files = set(files) - pictures  # A picture needs a page that shows it.
        self.assertEqual(sorted(set(files) - linked), [])
        self.assertEqual(sorted(set(files) - set(self.texts)), [], "no page, so nothing checks it")

    def test_no_two_pages_have_one_name(self):
        names = [os.path.basename(page) for page in self.texts if page.startswith("docs/")]
        self.assertEqual(sorted(names), sorted(set(names)))

    def test_every_test_that_is_named_exists(self):
        known = known_tests()
        named = {name for text in self.texts.values() for name in named_tests(text)}
        self.assertGreater(len(named), 0)
        if "mongo.start" not in known:  # built without MongoDB
            named = {name for name in named if "mongo" not in name}
        self.assertEqual(sorted(named - set(known)), [])

    def test_pages_that_are_named_elsewhere_exist(self):
        files = [path for folder in ("ext", "src", "sql", "tests", "cmake", "bindings", "examples", "man") for path in
                 glob.glob(os.path.join(SOURCE, folder, "**", "*.*"), recursive=True)
                 if os.path.isfile(path) and not re.search(r"/(__pycache__|node_modules|target|venv)/", path[len(SOURCE):])]
        found = []
        for path in files + [os.path.join(SOURCE, name) for name in ("Makefile", "CMakeLists.txt", ".ci/run")]:
            with open(path, encoding="utf-8", errors="replace") as file:
                found += [dead(name, os.path.basename(path), self.texts) for name in MENTION.findall(file.read())]
        self.assertEqual([why for why in found if why], [])


class Checker(unittest.TestCase):
    """The check itself."""

    TEXTS = {"README.md": "# A page\n[x](more/a.md#two-words) [y](#a-page)\n", "more/a.md": "## `Two`, words!\n## Two words\n"}

    def test_links(self):
        for link in ("more/a.md", "more/a.md#two-words", "more/a.md#two-words-1", "#a-page", "https://example.org/#x"):
            self.assertIsNone(dead(link, "README.md", self.TEXTS), link)
        for link in ("more/b.md", "more/a.md#two", "more/a.md#two-words-2", "#two-words"):
            self.assertIsNotNone(dead(link, "README.md", self.TEXTS), link)
        self.assertIsNone(dead("../README.md#a-page", "more/a.md", self.TEXTS))

    def test_names_of_tests(self):
        text = "| case | test |\n|---|---|\n| a \\| b | `x.y`, `x.z` |\n| c | |\n\n| test it | b |\n|---|---|\n| `no` | `no` |\n"
        self.assertEqual(named_tests(text), ["x.y", "x.z"])
        self.assertEqual(named_tests("<!-- not run: the test is x.y -->"), ["x.y"])


if __name__ == "__main__":
    unittest.main()
