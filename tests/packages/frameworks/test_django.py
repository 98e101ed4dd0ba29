"""The Django backend, in the project of django_project and in the example shop."""

import json
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import uuid
import zipfile
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from os import environ
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener
from zoneinfo import ZoneInfo

import sqlite_msg
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, costly, needs, stores_differ, until

PROJECT = SOURCE / "tests/packages/django_project"
SHOP = SOURCE / "examples/django_shop"
MANAGE = (sys.executable, "-m", "django")
REAL_OPTIONS = '{"queue": "real", "sender_id": "web", "intake": "outgoing", "dispatch": "concurrent"}'


class Project(Case):
    def setUp(self):
        super().setUp()
        self.use(PROJECT)

    def use(self, project):
        self.environment = {"PYTHONPATH": str(project), "DJANGO_SETTINGS_MODULE": "settings"}

    def python(self, *arguments, **how):
        return self.run_program(sys.executable, *arguments, **self.environment, **how)

    def manage(self, *arguments, **how):
        return self.python("-m", "django", *arguments, **how)

    def start(self, *command, pass_fds=(), **environment):
        environment = {**environ, "MSG_TARGET": self.target, **self.environment, **environment}
        with open(self.folder / "log", "a") as log:
            process = subprocess.Popen(
                command, cwd=self.folder, env=environment, pass_fds=pass_fds, stdout=log, stderr=log
            )
        self.addCleanup(process.wait, PATIENCE_S)
        self.addCleanup(process.terminate)
        return process

    def serve(self, application, *flags, **environment):
        """Start gunicorn, and return a function that requests a path from it."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            fd, port = listener.fileno(), listener.getsockname()[1]
            command = (sys.executable, "-m", "gunicorn", "-w2", "-t0", "-b", f"fd://{fd}", *flags, application)
            self.start(*command, pass_fds=[fd], HOME=self.folder, **environment)

        def request(path, data=None):
            with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/{path}", data, PATIENCE_S) as response:
                return response.read().decode()

        return request

    def log(self):
        return (self.folder / "log").read_text()


class OnMongoDB:
    target = MONGODB

    def setUp(self):
        super().setUp()
        self.target = MONGODB.replace("/p", f"/{uuid.uuid4().hex[:8]}", 1)


class Contract(Project):
    def test_the_contract_of_a_backend(self):
        self.python("-m", "in_production", "Contract")


class ContractOnMongoDB(OnMongoDB, Contract):
    pass


class Complete(Project):
    def test_complete_and_atomic_blocks(self):
        wal = "DATABASES['default']['OPTIONS']['init_command'] = 'PRAGMA journal_mode = wal'"
        self.python("-m", "in_production", "Complete", CHANGE_SETTINGS=wal)


class CompleteOnMongoDB(OnMongoDB, Complete):
    pass


class Local(Project):
    @costly
    def test_the_worker_command(self):
        self.python("-m", "in_production", "Command")

    def test_batches(self):
        self.python("-m", "in_production", "Batches")

    def test_steps_and_progress(self):
        wal = "DATABASES['default']['OPTIONS']['init_command'] = 'PRAGMA journal_mode = wal'"
        self.python("-m", "in_production", "Steps", CHANGE_SETTINGS=wal)

    @costly
    @stores_differ
    def test_tests_never_touch_the_real_queue(self):
        with self.connect() as db:
            sqlite_msg.enqueue(db, "django.default", "real")
        in_files = "for alias in DATABASES: DATABASES[alias]['TEST'] = {'NAME': f'test_{alias}.db'}"
        for flags, change in (([], ""), (["--parallel=2"], ""), (["--parallel=2"], in_files)):
            with self.subTest(flags=flags, change=change):
                output = self.manage("test", "in_tests", *flags, CHANGE_SETTINGS=change, MSG_OPTIONS=REAL_OPTIONS)
                self.assertIn("Ran 14 tests", output)
        self.assertEqual(column(db, "SELECT value || attempts FROM msg_jobs"), ["real0"])
        self.assertFalse((self.folder / "other.db").exists())

    @needs("mongodb")
    def test_flush_spares_a_closed_node_and_the_policies_in_mongodb(self):
        script = f"""if True:
            import sqlite_msg
            from django.core.management import call_command
            from django.db import connection
            run = connection.cursor().execute
            sqlite_msg.load(connection.connection, "local")
            sqlite_msg.enqueue(connection.connection, "local", 1)
            run("SELECT msg_close()").fetchall()
            call_command("flush", "--no-input")
            run("SELECT msg_open('{MONGODB}', json_object('queue', 'flushed'))").fetchall()
            run("INSERT INTO msg_policies(topic, keep_ms) VALUES ('kept', 1000)")
            call_command("flush", "--no-input")
            print(run("SELECT topic FROM msg_policies").fetchall())"""
        self.assertIn("[('kept',)]", self.manage("shell", "-c", script))

    def test_gunicorn_enqueues_in_the_transaction_of_the_request(self):
        self.manage("migrate", "--run-syncdb")
        (self.folder / "preload.py").write_text(
            "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\nimport app.urls"
        )
        persistent = "DATABASES['default']['CONN_MAX_AGE'] = None"
        self.connect().execute("PRAGMA journal_mode = wal").fetchall()
        request = self.serve("preload", "--preload", "--threads=2", PRELOAD="1", CHANGE_SETTINGS=persistent)
        with self.assertRaises(HTTPError) as refused:
            request("fail")
        refused.exception.close()
        with ThreadPoolExecutor(4) as pool:
            ids = list(pool.map(request, range(20)))
        self.manage("msg_worker", "--burst")
        db = self.connect(timeout=PATIENCE_S)
        self.assertEqual([sqlite_msg.result(db, job_id) for job_id in ids], [str(n) for n in range(20)])
        self.assertCountEqual(column(db, "SELECT result FROM msg_runs"), ["preloaded", *map(str, range(20))])

    @costly
    def test_the_example_shop(self):
        self.use(SHOP)
        self.manage("migrate", "--run-syncdb")
        request = self.serve("django.core.wsgi:get_wsgi_application()")
        page = json.loads(request("orders", b"email=ada@example.com"))
        self.assertEqual(list(page.values()), [["READY"]] * 5)
        worker = self.start(*MANAGE, "msg_worker", "--processes", "3")
        deadline = time.monotonic() + PATIENCE_S
        while any(status in ("READY", "RUNNING") for status, *_ in page.values()):
            self.assertLess(time.monotonic(), deadline, (page, self.log()))
            time.sleep(0.1)
            page = json.loads(request("orders/1"))
        worker.send_signal(signal.SIGTERM)
        self.assertEqual(worker.wait(PATIENCE_S), 0, self.log())
        # Another worker may bury the killed task just before the supervisor records its timeout.
        page = json.loads(request("orders/1"))
        expected = {
            "send_receipt": ["SUCCESSFUL"],
            "charge_card": ["FAILED", "builtins.ConnectionError", "builtins.ConnectionError"],
            "ask_supplier": ["FAILED", "builtins.TimeoutError"],
            "print_label": ["SUCCESSFUL", "sqlite_msg.JobFailed"],
            "zip_thumbnails": ["SUCCESSFUL"],
        }
        self.assertEqual(page, expected, self.log())
        self.assertEqual(self.log().count("To: ada@example.com"), 1)
        with zipfile.ZipFile(self.folder / "1.zip") as archive:
            self.assertEqual(len(archive.namelist()), 20)
        [next_at] = column(self.connect(timeout=PATIENCE_S), "SELECT next_at FROM msg_schedules")
        local_time = datetime.fromtimestamp(next_at / 1000, ZoneInfo("Europe/Berlin")).strftime("%H:%M")
        self.assertIn(local_time, ("02:30", "03:00"))  # The clock skips 02:30 once a year.


@needs("slow")
class MongoDB(OnMongoDB, Local):
    pass


class Settings(Project):
    def test_the_project_of_the_manual(self):
        (self.folder / "shop").mkdir()
        (self.folder / "shop/__init__.py").touch()
        page = (SOURCE / "docs/python/django.md").read_text()
        for name, code in re.findall(r"```python\n# (\S+)\n(.*?)```", page, re.S):
            (self.folder / name).write_text(code)
        self.use(self.folder)
        self.assertIn("Ran 1 test", self.manage("test"))

    def test_the_system_checks(self):
        change = (
            "INSTALLED_APPS = ['app', 'django.tasks'];"
            "TASKS['other']['OPTIONS'] = {'database': 'absent', 'target': 'x', 'timeout_ms': 'y', 'max_attempts': 0}"
        )
        output = self.manage("check", fails=True, CHANGE_SETTINGS=change)
        for text in ("to INSTALLED_APPS", "none named 'absent'", "'target' is unknown", "not 'y'", "not 0"):
            self.assertIn(text, output)

    @costly
    def test_a_default_database_that_is_not_sqlite(self):
        change = "DATABASES['default'] = {}; TASKS['default']['OPTIONS'] = {'database': 'other'}"
        self.manage("shell", "-c", "from app.tasks import echo; echo.enqueue()", CHANGE_SETTINGS=change)
        self.assertRegex(self.manage("msg_worker", "--burst", CHANGE_SETTINGS=change), "app.tasks.echo .* done")

    @costly
    def test_without_autocommit(self):
        change = "DATABASES['default']['AUTOCOMMIT'] = False"
        code = "import app.tasks, django.db; app.tasks.echo.enqueue(7); django.db.transaction.commit()"
        self.manage("shell", "-c", code, CHANGE_SETTINGS=change)
        self.manage("msg_worker", "--burst", CHANGE_SETTINGS=change)
        self.assertEqual(column(self.connect(), "SELECT result FROM msg_runs, msg_schedules"), [7])

    def test_a_job_in_the_outbox_has_a_result_and_survives_flush(self):
        code = (
            "import app.tasks, django.core.management as commands; result = app.tasks.echo.enqueue(7);"
            "commands.call_command('flush', interactive=False); result = result.task.get_result(result.id);"
            "print(result.status, result.args)"
        )
        with socket.socket() as unreachable:
            unreachable.bind(("127.0.0.1", 0))
            self.target = f"mongodb://127.0.0.1:{unreachable.getsockname()[1]}/shop"
            self.assertIn("READY [7]", self.manage("shell", "-c", code, MSG_OPTIONS='{"offline": true}'))

    @costly
    def test_workers_wait_for_a_file_that_is_locked_when_they_start(self):
        def wait_for(text):
            deadline = time.monotonic() + PATIENCE_S
            while text not in self.log():
                self.assertTrue(worker.poll() is None and time.monotonic() < deadline, self.log())
                time.sleep(0.05)

        db = self.connect()
        db.execute("BEGIN EXCLUSIVE")
        sqlite_msg.enqueue(db, "django.default", {"task": "app.tasks.echo"})
        impatient = {"CHANGE_SETTINGS": "DATABASES['default']['OPTIONS']['timeout'] = 0.1"}
        worker = self.start(*MANAGE, "msg_worker", MSG_OPTIONS='{"busy_timeout_ms": 100}', **impatient)
        wait_for("cannot start yet")
        db.commit()
        wait_for("done after")

    def enqueue(self, *calls):
        with self.connect() as db:
            db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', 0)")
            return [
                sqlite_msg.enqueue(db, f"django.{queue}", {"task": f"app.tasks.{name}", **value}, max_attempts=2)
                for queue, name, value in calls
            ]

    @costly
    def test_admins_get_one_mail_for_each_dead_letter(self):
        calls = ("fail", {"max_attempts": 2}), ("crash", {}), ("hang", {"timeout_ms": 50}), ("crash_once", {})
        ids = self.enqueue(*(("default", *call) for call in calls))
        change = (
            "ADMINS = ['ann@example.org']; LOGGING = {'version': 1};"
            "MAILERS = {'default': {'BACKEND': 'django.core.mail.backends.filebased.EmailBackend',"
            " 'OPTIONS': {'file_path': 'mails'}}}"
        )
        log = self.manage("msg_worker", "--burst", "--processes", "2", CHANGE_SETTINGS=change)
        mails = "".join(path.read_text() for path in (self.folder / "mails").iterdir())
        self.assertEqual(mails.count("Subject: "), 3, mails)
        self.assertCountEqual(re.findall(r"Subject: .*\s+app\S+\s+(\w{24})", mails), ids[:3], log)
        self.assertEqual(log.count(" ERROR "), 6, log)

    @costly
    def test_a_mail_server_that_hangs_does_not_hold_up_the_supervisor(self):
        (self.folder / "slow.py").write_text(
            "import time\nclass Backend:\n  def __init__(self, *_, **__): print('mailing', flush=True); time.sleep(999)"
        )
        ids = self.enqueue(("default", "crash", {}), ("default", "crash", {}))
        change = "ADMINS = ['ann@example.org']; MAILERS = {'default': {'BACKEND': 'slow.Backend'}}"
        worker = self.start(*MANAGE, "msg_worker", CHANGE_SETTINGS=change)
        self.addCleanup(worker.kill)
        until(lambda: self.log().count("mailing") == len(ids))

    @costly
    def test_an_explicit_backend_runs_only_its_queues(self):
        ids = self.enqueue(("mail", "echo", {}), ("mail", "echo", {}), ("video", "echo", {}))
        log = self.manage("msg_worker", "--burst", "--backend", "default", "--batch", "5", "--max-tasks", "1")
        self.assertEqual([job_id in log for job_id in ids], [True, True, False], log)
        self.assertIn(ids[2], self.manage("msg_worker", "--burst"))

    @costly
    def test_reload(self):
        shutil.copytree(PROJECT, self.folder / "project")
        self.use(self.folder / "project")
        worker = self.start(*MANAGE, "msg_worker", "--reload")
        until(lambda: "Starting workers" in self.log())
        with open(self.folder / "project/app/tasks.py", "a") as file:
            file.write("@task\ndef added():\n    return 7\n")
        until(lambda: self.log().count("Starting workers") >= 2)
        [job_id] = self.enqueue(("default", "added", {}))
        self.assertEqual(sqlite_msg.result(self.connect(), job_id, timeout_ms=PATIENCE_S * 1000), 7)
        worker.terminate()
        self.assertEqual(worker.wait(PATIENCE_S), 0, self.log())

    def test_workers_refuse_a_queue_in_memory(self):
        change = "DATABASES['default']['NAME'] = ':memory:'"
        self.assertIn("is in memory", self.manage("msg_worker", "--burst", fails=True, CHANGE_SETTINGS=change))

    def test_a_test_without_a_test_database_is_refused(self):
        (self.folder / "plain.py").write_text(
            "import unittest, app.tasks\nclass Plain(unittest.TestCase):\n  def test(self): app.tasks.echo.enqueue()"
        )
        self.assertIn("cannot use the tasks in the real database", self.manage("test", "plain", fails=True))
        self.assertFalse((self.folder / "shop.db").exists())
