"""What the host tests share: connections with msg.so, threads, and worker processes driven line by line.

Waiting is bounded polling (`until`), and time passes by `clock.advance`.
Run as a program, this file is the worker: one JSON request a line, one JSON answer a line.

With MSG_TEST_STORE=mongodb the messages are in MongoDB, in an empty database, laid out as MSG_TEST_LAYOUT says, and the
file is the host's alone.
"""
# The tests start many workers, which would spend most of their time importing these.
if __name__ == "__main__":
    __lazy_modules__ = ["clock", "databases", "mongod", "shutil", "subprocess", "tempfile", "unittest"]
import faulthandler
import json
import os
import re
import select
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import unittest

SOURCE = os.environ.get("MSG_SOURCE") or os.path.dirname(
    os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
MSG_SO = os.environ.get("MSG_SO") or os.path.join(SOURCE, "build", "tests", "msg.so")
SQLITE3 = os.environ.get("SQLITE3") or "sqlite3"
MONGODB = os.environ.get("MSG_TEST_STORE") == "mongodb"
LAYOUT = os.environ.get("MSG_TEST_LAYOUT")
SKIPPED = 77
sys.path.insert(1, os.path.join(SOURCE, "tests", "support"))
import clock  # noqa: E402
import databases  # noqa: E402
import mongod  # noqa: E402
from scale import costly, for_gate, sampled, scaled, stores_differ, usual_among  # noqa: E402, F401
PATIENCE_S = 20  # only for what must happen: a test that passes never waits so long
# The timeout for a wait that an event must end. It is shorter than what would end the wait without
# the event: the 15 s that the tests pass to it, and MongoDB's fallback poll every 10 s.
WAKE_S = 9
LINGER_MS = 10000  # A process keeps a queue on MongoDB this long after its last connection.
HOUR_MS = 3600000  # A lease, lifetime or delay this long ends only when a test advances the clock.

# The dynamic loader only warns if it cannot preload a library, so .ci/run also names the version that it expects.
if os.environ.get("MSG_TEST_SQLITE", sqlite3.sqlite_version) != sqlite3.sqlite_version:
    sys.exit(f"This run is for SQLite {os.environ['MSG_TEST_SQLITE']}, but Python has loaded {sqlite3.sqlite_version}.")

# Commits are deferred only if SIGTERM has a handler. This one prints the stacks, and then lets the signal act.
faulthandler.register(signal.SIGTERM, sys.__stderr__, chain=True)


def connect(path, timeout=5.0, isolation_level=None, load=True, uri=False):
    """A connection in autocommit, usable from any thread; timeout is SQLite's busy_timeout in seconds."""
    # Nothing is cached: threads that share a connection would meet in one statement.
    con = sqlite3.connect(path, timeout=timeout, isolation_level=isolation_level,
                          check_same_thread=False, uri=uri, cached_statements=0)
    if load:
        con.enable_load_extension(True)
        con.load_extension(MSG_SO)
        con.enable_load_extension(False)
    return con


def database_of(path):
    """The MongoDB database of the tests whose file is `path`."""
    return re.sub(r"\W", "_", os.path.basename(os.path.dirname(path))) or "hosts"  # :memory: has no folder.


def target_of(path):
    """What msg_open takes for the messages that go with `path`."""
    return mongod.with_database(mongod.shared_uri(), database_of(path)) if MONGODB else "local"


def is_poppydb(admin):
    return "poppyDB" in admin.run("admin", {"hello": 1})


def read_views(db):
    """Creates the views of msg_views.sql, on the test's clock."""
    db.con.create_function("test_now", 0, clock.now_ms, deterministic=True)
    with open(os.path.join(SOURCE, "sql", "msg_views.sql"), encoding="utf-8") as script:
        db.con.executescript("CREATE TEMP VIEW msg_now AS SELECT test_now() AS now;" + script.read())


def local_only(why):
    return unittest.skipIf(MONGODB, why)


def mongodb_only(why):
    return lambda test: stores_differ(unittest.skipUnless(MONGODB, why)(test))


def fresh_database(test):
    """Gives a case, or each case of a class, a MongoDB database that no other case uses before or after it.
    Tests of indexes, of collections and of first calls need one."""
    test.fresh_database = True
    return test


class Db:
    """A connection whose statements are always run to their end."""

    def __init__(self, path, node=None, options=None, **how):
        self.path = path
        self.con = connect(path, **how)
        if node or options or (MONGODB and how.get("load", True)):
            self.open(node, options)

    def open(self, node=None, options=None):
        """msg_open on the store under test; the sender id."""
        options = dict(options or {})
        if LAYOUT:
            options.setdefault("layout", LAYOUT)
        if node:
            options["sender_id"] = node
        return self.one("SELECT msg_open(?, ?)", target_of(self.path), json.dumps(options))

    def rows(self, sql, *args):
        return self.con.execute(sql, args).fetchall()

    def column(self, sql, *args):
        return [row[0] for row in self.rows(sql, *args)]

    def one(self, sql, *args):
        rows = self.rows(sql, *args)
        return rows[0][0] if rows else None

    def dicts(self, sql, *args):
        cursor = self.con.execute(sql, args)
        names = [d[0] for d in cursor.description]
        return [dict(zip(names, row)) for row in cursor.fetchall()]

    # The verbs the tests use most; options as a dict.
    def send(self, topic, value=None, **options):
        return self.one("SELECT msg_send(?, ?, ?)", topic, value, json.dumps(options))

    def enqueue(self, topic, value=None, **options):
        return self.one("SELECT msg_enqueue(?, ?, ?)", topic, value, json.dumps(options))

    def wait(self, topic=None, timeout_ms=0):
        """The next message as a dict, or None."""
        got = self.one("SELECT msg_await(?, ?)", topic, timeout_ms)
        return None if got is None else json.loads(got)

    def values(self, topic=None, timeout_ms=0, most=1000):
        """The values of everything msg_await has now."""
        return self.column("SELECT value FROM msg_await(?, ?, ?)", topic, timeout_ms, most)

    def claim(self, topic, lease_ms=30000, wait_ms=0):
        got = self.one("SELECT msg_claim(?, 1, ?, ?)", topic, lease_ms, wait_ms)
        return None if got is None else json.loads(got)

    def claims(self, topic, count=1000, lease_ms=30000, wait_ms=0):
        return self.dicts("SELECT * FROM msg_claim(?, ?, ?, ?)", topic, count, lease_ms, wait_ms)

    def state(self, id):
        return self.one("SELECT state FROM msg_messages WHERE id = ?", id)

    def dump(self):
        """The whole database as text, the messages included."""
        plain = connect(self.path, load=False)
        try:
            return "\n".join([*plain.iterdump(), *self.dump_mongodb()])
        finally:
            plain.close()

    def dump_mongodb(self):
        if MONGODB:
            with mongod.Admin(mongod.shared_uri()) as admin:
                name = database_of(self.path)
                for collection in admin.collections(name):
                    yield "%s %s" % (collection, admin.find(name, collection, exact=True))

    def running(self, sql):
        """Starts sql in the background. Returns once it runs, because SQLite ignores an earlier interrupt.

        The result's event `rolled_back` is set when the call runs ROLLBACK. Another thread cannot ask
        `in_transaction` instead, because in newer versions of SQLite that waits for the call to end.
        """
        started, rolled_back = threading.Event(), threading.Event()

        def trace(text):
            if text == sql:
                started.set()
            elif text.removeprefix("-- ") == "ROLLBACK":
                rolled_back.set()

        def run():
            self.con.set_trace_callback(trace)
            try:
                return self.rows(sql)
            finally:
                self.con.set_trace_callback(None)
        background = Background(run)
        background.rolled_back = rolled_back
        until(started.is_set)
        return background

    def interrupt(self):
        try:
            self.con.interrupt()
        except sqlite3.ProgrammingError:  # closed
            pass

    def close(self):
        self.con.close()


class Worker:
    """A process of its own with one connection. `start` and `result` split a call that waits."""

    def __init__(self, path, node=None, options=None, **how):
        self.process = subprocess.Popen([sys.executable, os.path.abspath(__file__)],
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.pid = self.process.pid
        self.buffer = b""
        self.start({"open": path, "node": node, "options": options, "how": how})
        self.result()

    def start(self, sql, *args):
        request = sql if isinstance(sql, dict) else {"sql": sql, "args": args}
        self.process.stdin.write(json.dumps(request).encode() + b"\n")
        self.process.stdin.flush()

    def result(self, timeout_s=PATIENCE_S):
        end = time.monotonic() + timeout_s
        while b"\n" not in self.buffer:
            ready, _, _ = select.select([self.process.stdout], [], [], max(0, end - time.monotonic()))
            if not ready:
                raise TimeoutError("the worker did not answer")
            piece = os.read(self.process.stdout.fileno(), 65536)
            if not piece:
                raise EOFError("the worker is gone")
            self.buffer += piece
        line, self.buffer = self.buffer.split(b"\n", 1)
        answer = json.loads(line)
        if "error" in answer:
            raise getattr(sqlite3, answer["class"], RuntimeError)(answer["error"])
        return answer["rows"]

    def rows(self, sql, *args):
        self.start(sql, *args)
        return self.result()

    def one(self, sql, *args):
        rows = self.rows(sql, *args)
        return rows[0][0] if rows else None

    def kill(self):
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def close(self):
        self.process.stdin.close()
        try:
            self.process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            self.kill()
            raise
        finally:
            self.process.stdout.close()


class Background:
    """fn() in a thread; `result` gives what it returned, or raises what it raised."""

    def __init__(self, fn, *args):
        self.value = self.error = None
        self.seconds = None
        self.thread = threading.Thread(target=self.run, args=(fn, args), name="background", daemon=True)
        self.thread.start()

    @staticmethod
    def running():
        return [thread for thread in threading.enumerate() if thread.name == "background"]

    def run(self, fn, args):
        begin = time.monotonic()
        try:
            self.value = fn(*args)
        except BaseException as error:  # handed to whoever asks
            self.error = error
        self.seconds = time.monotonic() - begin

    def result(self, timeout_s=PATIENCE_S):
        self.thread.join(timeout_s)
        if self.thread.is_alive():
            raise TimeoutError("the thread did not end")
        if self.error:
            raise self.error
        return self.value


def until(fn, timeout_s=PATIENCE_S):
    """fn() until it gives something true, which is returned."""
    end = time.monotonic() + timeout_s
    while True:
        got = fn()
        if got:
            return got
        if time.monotonic() > end:
            raise TimeoutError("it did not happen")
        time.sleep(0.01)


def woken(fn, *args):
    """The result of a waiting call that an event must end, not its own timeout."""
    return Background(fn, *args).result(WAKE_S)


def serve():
    db = None
    for line in sys.stdin:
        request = json.loads(line)
        try:
            if "open" in request:
                db = Db(request["open"], request["node"], request["options"], **request["how"])
                answer = {"rows": []}
            elif "default_signal" in request:
                signal.signal(request["default_signal"], signal.SIG_DFL)
                answer = {"rows": []}
            else:
                answer = {"rows": db.rows(request["sql"], *request["args"])}
        except Exception as error:
            answer = {"error": str(error), "class": type(error).__name__}
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":  # The worker ends here, because it does not need the classes below.
    sys.exit(serve())


class Case(unittest.TestCase):
    """A temp directory a test; what is opened through it is closed at the end."""

    longMessage = True
    maxDiff = None
    admins = {}
    fresh_database = False

    def setUp(self):
        test = getattr(self, self._testMethodName, None)
        self.fresh_database = self.fresh_database or getattr(test, "fresh_database", False)
        reuses = MONGODB and not self.fresh_database
        name = databases.take(mongod.shared_uri()) if reuses else databases.new_name()
        root = tempfile.mkdtemp(prefix="msg-test-", dir=mongod.roomy())
        self.addCleanup(shutil.rmtree, root, True)
        self.directory = os.path.join(root, name)
        os.mkdir(self.directory)
        self.path = os.path.join(self.directory, "t.db")
        self.dbs = []
        self.addCleanup(clock.reset)
        if MONGODB:
            os.environ["MSG_TARGET"] = target_of(self.path)  # of hosts that open nothing
            self.addCleanup(os.environ.pop, "MSG_TARGET")
            self.addCleanup(self.release_database, name)

    def release_database(self, name):
        clock.skip(LINGER_MS)  # The next case must not find what this process knows of the queue.
        release = databases.drop if self.fresh_database else databases.recycle
        release(self.class_admin(), mongod.shared_uri(), name)

    @classmethod
    def class_admin(cls):
        """One admin process for all tests of the class, because starting it costs as much as a test."""
        key = cls, mongod.shared_uri()
        if key not in cls.admins:
            cls.admins[key] = mongod.Admin(mongod.shared_uri())
            cls.addClassCleanup(lambda: cls.admins.pop(key).close())
        return cls.admins[key]

    def db(self, node=None, options=None, path=None, **how):
        db = Db(path or self.path, node, options, **how)
        self.dbs.append(db)
        self.addCleanup(db.close)
        self.addCleanup(self.end_threads)
        return db

    def end_threads(self):
        """After a test that failed, threads may still wait: Python's sqlite3 crashes when closed under them."""
        while Background.running():
            for db in self.dbs:
                db.interrupt()
            time.sleep(0.02)

    def worker(self, node=None, options=None, path=None, **how):
        worker = Worker(path or self.path, node, options, **how)
        self.addCleanup(worker.process.stdin.close)
        self.addCleanup(worker.process.stdout.close)
        self.addCleanup(worker.kill)
        return worker

    def plain(self, **how):
        """A connection without the extension."""
        con = connect(self.path, load=False, **how)
        self.addCleanup(con.close)
        return con

    def in_child(self, fn):
        """What fn() gives in a forked child, as text."""
        read, write = os.pipe()
        pid = os.fork()
        if pid == 0:
            try:
                signal.alarm(4 * PATIENCE_S)  # A child that hangs fails its own case.
                os.close(read)
                try:
                    text = "fine: %r" % (fn(),)
                except Exception as error:
                    text = str(error)
                os.write(write, text.encode())
            finally:
                os._exit(0)
        os.close(write)
        with os.fdopen(read) as pipe:
            text = pipe.read()
        self.assertEqual(os.waitpid(pid, 0)[1], 0)
        return text

    def assertFails(self, text, fn, *args, kind=sqlite3.Error):
        """fn(*args) raises, and its text holds `text`; returns the whole text."""
        with self.assertRaises(kind) as caught:
            fn(*args)
        self.assertIn(text, str(caught.exception))
        return str(caught.exception)


class WalCase(Case):
    """For cases that use sqlite3 connections directly, on a file in WAL mode."""

    def connect(self, options="{}", timeout=0):
        db = connect(self.path, timeout)
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode = wal")
        db.execute("SELECT msg_open(?, ?)", (target_of(self.path), options))
        return db


def chosen_cases():
    """Returns the names of the script's cases for $MSG_TEST_PART, which is `quick` or `rest`, or None to run all."""
    part, quick = os.environ.pop("MSG_TEST_PART", None), set(os.environ.pop("MSG_QUICK_CLASSES", "").split())
    have_run_locally = os.environ.pop("MSG_TEST_RERUN", None)
    if not part:
        return None
    classes = {name: list(unittest.defaultTestLoader.loadTestsFromTestCase(value))
               for name, value in sorted(vars(sys.modules["__main__"]).items())
               if isinstance(value, type) and issubclass(value, unittest.TestCase)}
    names = {name for name, cases in classes.items() if cases}
    if quick and not quick < names:
        sys.exit("tests/quick.txt lists %s for this file. List some of its classes, or none to run them all: %s"
                 % (" ".join(sorted(quick)), " ".join(sorted(names))))
    chosen = sorted((quick or names) if part == "quick" else names - quick)
    cases = [case for each in classes.values() for case in each]
    in_gate = set(for_gate(cases, have_run_locally, usual_among(cases) if part == "quick" else ()))
    return ["%s.%s" % (name, case._testMethodName) for name in chosen for case in classes[name] if case in in_gate]


def main():
    if MONGODB and not mongod.shared_uri():
        print("SKIPPED: no MongoDB")
        sys.exit(SKIPPED)
    if MONGODB:
        databases.drop_last_at_exit(mongod.shared_uri())
    cases = chosen_cases()
    if cases == []:
        print("SKIPPED: this part of the gate has no case of this file")
        sys.exit(SKIPPED)
    unittest.main(verbosity=1, defaultTest=cases)
