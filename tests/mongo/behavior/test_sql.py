"""README.md, docs/ and the examples of sql/, with the messages in MongoDB: what they print is the same."""
import glob
import json
import os
import re
import subprocess
import sys
from unittest import mock

from harness import Case, main, support

sys.path.insert(1, os.path.join(support.SOURCE, "tests", "sql"))
import test_readme  # noqa: E402


def normalise(text):
    """As tests/sql/support.sh."""
    text = re.sub(r"\b[0-9a-f]{24}\b", "<id>", text)
    text = re.sub(r"\b1[0-9]{12}\b", "<time>", text)
    text = re.sub(r" +$", "", text, flags=re.MULTILINE)
    return re.sub(r"\b[a-z0-9.-]+-sqlite3[a-z0-9.-]*-[0-9]+-[0-9]+\b", "<node>", text)


class Sql(Case):
    def test_pages(self):
        """Each in a queue of its own, but for what it opens by itself."""
        for name in support.sampled(test_readme.pages()):
            options = json.dumps({"queue": re.sub(r"\W", "_", name)})
            with self.subTest(page=name), mock.patch.dict(os.environ, MSG_OPTIONS=options):
                page = test_readme.Page(test_readme.read(name), support.target_of(self.path))
                self.assertEqual("\n\n".join(page.errors), "")

    def example(self, script, name):
        """Each in a queue of its own."""
        with open(script, encoding="utf-8") as file:
            text = file.read()
        done = subprocess.run(
            [support.SQLITE3, "-batch", "-bail", "-cmd", ".load '%s'" % support.MSG_SO, "-header", "-list", name + ".db"],
            cwd=self.directory, input=text, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, env=dict(os.environ, MSG_OPTIONS='{"queue":"%s"}' % name), timeout=100)
        return normalise(done.stdout)

    def test_examples(self):
        scripts = sorted(glob.glob(os.path.join(support.SOURCE, "sql", "examples", "*.sql")))
        self.assertGreaterEqual(len(scripts), 8)
        for script in scripts:
            name = os.path.basename(script)[:-len(".sql")]
            with open(os.path.join(support.SOURCE, "tests", "sql", "expected", name + ".out"), encoding="utf-8") as file:
                wanted = file.read()
            with self.subTest(example=name):
                self.assertEqual(self.example(script, name), wanted)


if __name__ == "__main__":
    main()
