"""Every example of README.md and of docs/ runs, and a console block prints what the page says.

Fenced blocks, by language (a block in another one needs `not run`):
  console  lines `$ COMMAND` run in bash, `sqlite> ` (continued by `   ...> `) in the shell that the last
           `$ sqlite3 ...` of the terminal opened; the other lines are the output. Ids, times and automatic sender ids
           are normalised. An id that the page has shown as output stands for the real one in later statements.
  sql      runs in an empty database with msg loaded; it must not fail, and must print the line of each `-- prints LINE`.
  python   runs by python3; c: is compiled with -lsqlite3 and run. They must not fail.
Comments right before a block change that:
  <!-- not run: REASON -->           is left alone
  <!-- mongodb -->                   runs only where the messages are in MongoDB (mongo/test_sql.py), with SERVERS
                                     standing for the server; `mongodb, ` may also precede the notes below
  <!-- java -->                      needs the documents of Java nodes, so only mongo/test_on_call.py runs it
  <!-- file NAME -->                 is saved under that name instead of being run
  <!-- continues -->                 sql: in the database of the sql block before
  <!-- eventually -->                console: each query is repeated until it prints what the page says
  <!-- terminal NAME -->             console: in a terminal of its own, kept between blocks ("1" if not named)
  <!-- terminal NAME, waits -->      the same, but its last statement ends only during the next block of another
                                     terminal
  <!-- terminal NAME, keeps running -->  one command that must run until the next such block of its terminal, or the
                                     end of the page
The blocks of a page share one directory, where msg.so, build/msg.so and the repository's sql/ and examples/ are found.
"""
import glob
import json
import os
import queue
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import unittest

SOURCE = os.environ.get("MSG_SOURCE") or os.path.dirname(
    os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
MSG_SO = os.environ.get("MSG_SO") or os.path.join(SOURCE, "build", "msg.so")
SQLITE3 = os.environ.get("SQLITE3") or "sqlite3"
SERVERS = re.compile(r"mongodb://(db1,db2,db3/app|127\.0\.0\.1:27717/shop)\?replicaSet=rs0")
# This is a call that names its target, with its settings if it has any.
OPEN = re.compile(r"(?P<start>msg_open\('[^']*')(?:, '(?P<settings>{.*?})')?\)")
ID = re.compile(r"\b[0-9a-f]{24}\b")
PATIENCE_S = 60

ANY_FENCE = re.compile(r"^\s*(?:```|~~~)", re.MULTILINE)
FENCE = re.compile(r"(?:<!--\s*(?P<note>[^>]*?)\s*-->\s*\n)?^```(?P<lang>\w+)\n(?P<body>.*?)^```$",
                   re.MULTILINE | re.DOTALL)


def pages():
    """The names of all pages, from the top of the repository."""
    return ["README.md", "CONTRIBUTING.md", "tests/README.md"] + sorted(os.path.relpath(path, SOURCE) for path in glob.glob(
        os.path.join(SOURCE, "docs", "**", "*.md"), recursive=True))


def read(page):
    with open(os.path.join(SOURCE, page), encoding="utf-8") as file:
        return file.read()


def on_server(body, target):
    """Adapts a block to the test's server. A call that names its target keeps the default queue despite MSG_OPTIONS."""

    def with_queue(call):
        settings = {"queue": None, **json.loads(call["settings"] or "{}")}
        return f"{call['start']}, '{json.dumps(settings)}')"

    return SERVERS.sub(target, OPEN.sub(with_queue, body))


def blocks(text):
    """(line, language, note, body) of each fenced block."""
    for found in FENCE.finditer(text):
        yield (text.count("\n", 0, found.start("lang")) + 1, found["lang"], found["note"] or "",
               found["body"])


def normalise(text):
    text = ID.sub("<id>", text)
    text = re.sub(r"\b1[0-9]{12}\b", "<time>", text)
    text = re.sub(r"\b[a-z0-9.-]+-sqlite3[a-z0-9.-]*-[0-9]+-[0-9]+\b", "<node>", text)
    # Shells differ: in what they call an error, in the lines of boxes, in alignment, in where they wrap cells.
    text = re.sub(r"^((Runtime|Parse) error|Error)( near line \d+)?:( in prepare,| stepping,)?", "Error:", text,
                  flags=re.MULTILINE)
    lines = []
    for line in text.strip().splitlines():
        if re.fullmatch("[┌┐└┘├┤┬┴┼╭╮╰╯╞╪╡─═ +-]+", line):
            continue
        line = re.sub(r"\s+", " ", line).strip()
        cells = [cell.replace(" ", "") for cell in re.split("[│|]", line)[1:-1]]
        if cells and not cells[0] and lines and isinstance(lines[-1], list) and len(lines[-1]) == len(cells):
            lines[-1] = [above + below for above, below in zip(lines[-1], cells)]
        else:
            lines.append(cells if line[:1] in "│|" else line)
    return "\n".join(" | ".join(line) if isinstance(line, list) else line for line in lines)


def steps(body):
    """Pairs of (kind, input) with the output lines that follow: [kind, text, output]."""
    found = []
    for line in body.splitlines():
        if line.startswith("$ "):
            found.append(["bash", line[2:], []])
        elif line.startswith("sqlite> "):
            found.append(["sql", line[8:], []])
        elif line.startswith("   ...> ") and found:
            found[-1][1] += "\n" + line[8:]
        elif not found:
            raise ValueError("output before any command: " + line)
        elif found[-1][0] == "bash" and found[-1][1].endswith("\\"):
            found[-1][1] += "\n" + line
        else:
            found[-1][2].append(line)
    return [(kind, text, "\n".join(output)) for kind, text, output in found]


class Shell:
    """A sqlite3 process; `send` a statement, `take` what it printed."""

    def __init__(self, command, directory):
        command = re.sub(r"^sqlite3\b", SQLITE3 + " -batch", command)
        self.process = subprocess.Popen("exec stdbuf -oL " + command, shell=True, cwd=directory,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        stderr=subprocess.STDOUT, text=True)
        self.lines = queue.Queue()
        self.sent = 0
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            self.lines.put(line)
        self.lines.put(None)

    def send(self, statement):
        self.sent += 1
        self.process.stdin.write("%s\n.print --- end %d\n" % (statement, self.sent))
        self.process.stdin.flush()

    def take(self, n):
        output = ""
        while True:
            line = self.lines.get(timeout=PATIENCE_S)
            if line is None or line == "--- end %d\n" % n:
                return output
            output += line

    def poll(self, query, wanted):
        """Repeats a query until it prints `wanted` or an error, or the patience ends. Returns its last output."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            self.send(query)
            output = normalise(self.take(self.sent))
            if output == normalise(wanted) or output.startswith("Error:") or time.monotonic() > deadline:
                return output
            time.sleep(0.1)

    def close(self):
        self.process.stdin.close()
        self.process.wait(PATIENCE_S)
        self.process.stdout.close()


class Page:
    """Runs the blocks of one text and collects what differs."""

    def __init__(self, text, mongodb=None):
        self.directory = tempfile.mkdtemp(prefix="msg-readme-")
        os.mkdir(os.path.join(self.directory, "build"))
        for name in ("msg.so", "build/msg.so"):
            os.symlink(MSG_SO, os.path.join(self.directory, name))
        for name in ("sql", "examples"):
            os.symlink(os.path.join(SOURCE, name), os.path.join(self.directory, name))
        self.shells, self.waiting, self.errors = {}, None, []
        self.running = {}
        self.real_ids = {}
        self.database = 0
        self.ran = {"console": 0, "sql": 0, "python": 0, "c": 0}
        if len(ANY_FENCE.findall(text)) != 2 * len(list(blocks(text))):
            self.errors.append("a fence is not written as ```LANGUAGE and ``` at the beginning of a line")
        try:
            for line, lang, note, body in blocks(text):
                if not note.startswith(("not run", "java")) and (mongodb or not note.startswith("mongodb")):
                    self.run(line, lang, note.removeprefix("mongodb, "), on_server(body, mongodb) if mongodb else body)
        finally:
            for name in list(self.running):
                self.stop(name)
            for shell in self.shells.values():
                shell.close()
            shutil.rmtree(self.directory, True)

    def run(self, line, lang, note, body):
        if note.startswith("file "):
            with open(os.path.join(self.directory, note.removeprefix("file ")), "w", encoding="utf-8") as file:
                file.write(body)
            return
        if lang not in self.ran:
            self.errors.append("line %d: nothing runs %s: say why it is not run" % (line, lang))
            return
        self.ran[lang] += 1
        try:
            getattr(self, lang)(line, note, body)
        except (OSError, ValueError, subprocess.SubprocessError, queue.Empty) as error:
            self.errors.append("line %d: %s: %s" % (line, type(error).__name__, error))

    def compare(self, line, what, got, wanted):
        self.real_ids.update(zip(ID.findall(wanted), ID.findall(got)))
        if normalise(got) != normalise(wanted):
            self.errors.append("line %d: %s\n--- printed\n%s\n--- the page says\n%s" % (
                line, what, normalise(got), normalise(wanted)))

    def command(self, line, argv, **how):
        done = subprocess.run(argv, cwd=self.directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True, timeout=PATIENCE_S, **how)
        if done.returncode:
            self.errors.append("line %d: ended with %d:\n%s" % (line, done.returncode, done.stdout))
        return done.stdout

    def start(self, line, name, command):
        """Starts a command that keeps running. One that names its own target does not get the test's options."""
        self.stop(name)
        env = {key: value for key, value in os.environ.items() if key != "MSG_OPTIONS" or "MSG_TARGET=" not in command}
        env["TMPDIR"] = self.directory  # The command will be killed, so it cannot remove its temporary files.
        command = re.sub(r"\bsqlite3\b", SQLITE3, command)
        process = subprocess.Popen("exec env " + command, shell=True, cwd=self.directory, env=env,
                                   stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.running[name] = (line, process)
        return process

    def stop(self, name):
        if name in self.running:
            line, process = self.running.pop(name)
            ended = process.poll() is not None
            process.kill()
            output = process.communicate()[0]
            if ended:
                self.errors.append("line %d: did not keep running:\n%s" % (line, output))

    def console(self, line, note, body):
        if found := re.match(r"terminal (\w+), keeps running$", note):
            [(_, command, _)] = steps(body)
            self.start(line, found[1], command)
            return
        found = re.match(r"terminal (\w+)(, waits)?$", note)
        name, waits = (found[1], bool(found[2])) if found else ("1", False)
        earlier, self.waiting = self.waiting, None
        todo = steps(body)
        for i, (kind, text, wanted) in enumerate(todo):
            if kind == "bash" and re.match(r"sqlite3\b(?!.*[<|>])(?!.*\.db +[\"'])", text):
                if name in self.shells:
                    self.shells.pop(name).close()
                self.shells[name] = Shell(text, self.directory)
            elif kind == "bash":
                self.compare(line, text, self.command(line, ["bash", "-c", text]), wanted)
            else:
                shell = self.shells[name]
                text = ID.sub(lambda shown: self.real_ids.get(shown[0], shown[0]), text)
                if note == "eventually":
                    self.compare(line, text, shell.poll(text, wanted), wanted)
                    continue
                shell.send(text)
                if waits and i == len(todo) - 1:
                    self.waiting = (line, text, shell, shell.sent, wanted)
                else:
                    self.compare(line, text, shell.take(shell.sent), wanted)
        if earlier:
            line, text, shell, n, wanted = earlier
            self.compare(line, text, shell.take(n), wanted)

    def sql(self, line, note, body):
        if note != "continues":
            self.database += 1
        output = self.command(line, [SQLITE3, "-batch", "-bail", "-cmd", ".load '%s'" % MSG_SO,
                                     "sql-%d.db" % self.database], input=body)
        for wanted in re.findall(r"-- prints (.*)", body):
            if wanted not in output.splitlines():
                self.errors.append("line %d: did not print %s:\n%s" % (line, wanted, output))

    def python(self, line, note, body):
        self.command(line, [sys.executable, "-c", body])

    def c(self, line, note, body):
        self.command(line, ["gcc", "-x", "c", "-", "-o", "example", "-lsqlite3"], input=body)
        self.command(line, ["./example"])


class Checker(unittest.TestCase):
    """The check itself: it accepts a true page and refuses a false one."""

    TRUE = """
```console
$ sqlite3 app.db
sqlite> .load ./msg
sqlite> PRAGMA journal_mode = WAL;
wal
sqlite> SELECT msg_enqueue('work',
   ...>        'hello');
0123456789abcdef01234567
sqlite> SELECT value FROM msg_jobs WHERE id = '0123456789abcdef01234567';
hello
sqlite> SELECT msg_send('no*', 1);
Runtime error: msg: INVALID: topic 'no*' holds a GLOB character: send to an exact name, listen with patterns
```
text
<!-- terminal 2, waits -->
```console
$ sqlite3 -cmd '.load ./msg' app.db
sqlite> SELECT value FROM msg_claim('later', 1, 1000, 20000);
hi
```
```console
sqlite> SELECT msg_enqueue('later', 'hi') IS NULL;
0
$ echo $((1 + 1))
2
```
```sql
SELECT msg_version();
```
<!-- not run: it would fail -->
```sql
SELECT nothing();
```
"""

    def test_a_true_page(self):
        page = Page(self.TRUE)
        self.assertEqual(page.errors, [])
        self.assertEqual(page.ran, {"console": 3, "sql": 1, "python": 0, "c": 0})

    def test_false_pages(self):
        for text in ("```console\n$ echo 1\n2\n```\n", "```sql\nSELECT nothing();\n```\n",
                     "```console\n$ sqlite3 :memory:\nsqlite> SELECT 1;\n2\n```\n",
                     "```console\n$ sqlite3 :memory:\nsqlite> SELECT 1;\n```\n",
                     "<!-- eventually -->\n```console\n$ sqlite3 :memory:\nsqlite> SELECT missing();\n```\n",
                     "```python\nraise SystemExit(1)\n```\n", "```java\nclass A {}\n```\n",
                     "```sql\nSELECT 1;  -- prints 2\n```\n",
                     "  ```sql\n  SELECT nothing();\n  ```\n"):
            self.assertEqual(len(Page(text).errors), 1, text)


class Pages(unittest.TestCase):
    def test_pages(self):
        for name in pages():
            with self.subTest(page=name):
                page = Page(read(name))
                self.assertEqual("\n\n".join(page.errors), "")
                if name == "README.md":
                    self.assertGreater(page.ran["console"] + page.ran["sql"], 0)


if __name__ == "__main__":
    unittest.main()
