"""The subcommand `sqlite-msg export`, and how `import` reads its output."""

import io
import json
import sqlite3
import sys
from contextlib import redirect_stdout
from unittest import mock
from unittest.mock import ANY

import sqlite_msg
import test_import
from installed import MONGODB, PATIENCE_S, column, costly, stores_differ
from sqlite_msg import _admin as admin
from sqlite_msg._cli import job_file
from sqlite_msg._cli.command import main

VALUES = r"""NULL; 0; 9223372036854775807; -9223372036854775808; 1.0; -0.0; 0.1 + 0.2; 5e-324; 9e999; -9e999; ''; 'inf';
    ' é😀 '; '7'; '{"a": 1}'; '{"$binary": "AA=="}'; 'a' || char(0, 10, 13, 8232); CAST(x'61ff00eda080' AS TEXT);
    json('{"b":12345678901234567890123,"a":1.10,"a":"\u00e9é"}'); json('null'); json('"x"'); json('1E2');
    json('{"$binary":"AA=="}'); x''; x'00ff'; x'7b7d'""".split(";")
OPTIONS = [
    {"priority": -5, "delay_ms": "1h", "ttl_ms": "2h", "key": " k ", "max_attempts": 7, "msg": ""},
    {"map": {"z": [1, None], "a": "é"}, "additional": [1, "x"], "msg": " m ", "in_answer_to": "c" * 24},
    {"recipients": ["ann", "bob"], "delete_after_processing": True, "delete_after_processing_ms": 5},
    {"call_timeout_ms": "1h"},
    {"deliver_at": 5},
    {"part_of": "set"},
    {"wait_for": "set", "on_failure": "run"},
    {"group": "g"},
    {"group": "g"},
]
EVERYTHING = """SELECT id, topic, value, iif(typeof(value) = 'text', json_quote(value) = value, 0), state, reason,
    msg, map, additional, sender, sender_host, recipients, in_answer_to, priority, timestamp, deliver_at, delete_at,
    ttl, timing_out, delete_after_processing, delete_after_processing_time, key, "group", attempts, max_attempts,
    part_of, wait_for, on_failure FROM msg_jobs ORDER BY id"""


class ExportCase(test_import.ImportCase):
    destination = "local"

    def export(self, *filters):
        """Return the lines and the notes."""
        process = self.start("export", *filters)
        lines, notes = process.communicate(timeout=PATIENCE_S)
        self.assertEqual(process.returncode, 0, notes)
        return lines, notes.decode()

    def copy(self, lines, *options, status=0):
        """Import into another queue. Return its connection and what the command printed."""
        db = sqlite3.connect(self.folder / "copy.db", isolation_level=None)
        self.addCleanup(db.close)
        sqlite_msg.load(db, self.destination, queue=f"{self.queue}copy")
        where = ("--target", self.destination, "--queue", f"{self.queue}copy")
        process = self.start("import", "-", *where, *options, file="copy.db")
        printed = b"".join(process.communicate(lines, PATIENCE_S)).decode()
        self.assertEqual(process.returncode, status, printed)
        return db, printed

    def everything(self, db):
        db.text_factory = lambda data: data.decode(errors="surrogateescape")
        return [repr(row) for row in db.execute(EVERYTHING)]  # Unlike ==, this tells 1 from 1.0, and 0.0 from -0.0.


class LocalToLocal(ExportCase):
    def test_jobs_return_whole_and_only_once(self):
        for value in VALUES:
            self.db.execute(f"INSERT INTO msg_jobs(topic, value) VALUES ('values', {value})")
        for options in OPTIONS:
            column(self.db, "SELECT msg_enqueue('options', 1, ?)", json.dumps(options, ensure_ascii=False))
        sqlite_msg.enqueue(self.db, "dead", 1, ttl_ms="1h", group="g")
        sqlite_msg.enqueue(self.db, "dead", 2, part_of="failed")
        sqlite_msg.enqueue(self.db, "dies with its set", 3, wait_for="failed")
        self.assertEqual(column(self.db, "SELECT msg_reject(id, ' boom\n', token) FROM msg_claim('dead', 2)"), [1, 1])
        before = self.everything(self.db)
        self.assertEqual(len(before), len(VALUES) + len(OPTIONS) + 3)
        lines, _ = self.export()
        copy, printed = self.copy(lines)
        self.assertEqual(printed, f"Imported {len(before)} jobs.\n")
        self.assertEqual(self.everything(copy), before)
        self.assertRegex(self.copy(lines, status=1)[1], "EXISTS.*leave the id out")
        self.assertEqual((self.everything(copy), self.everything(self.db)), (before, before))
        self.copy(lines, "--ignore", "id")
        self.assertEqual(len(self.everything(copy)), 2 * len(before))

    @stores_differ
    def test_a_group_keeps_its_order_whatever_its_ids_and_times(self):
        times = (5000, 5000, 4000) if self.target == "local" else (5000, 5001, 5002)
        sql = "INSERT INTO msg_jobs(topic, value, id, timestamp, \"group\") VALUES ('t', ?, ?, ?, 'g')"
        self.db.executemany(sql, [(digit, digit * 24, time) for digit, time in zip("cba", times)])
        copy, printed = self.copy(self.export()[0])
        taken = [copy.execute("SELECT value, msg_ack(id, token) FROM msg_claim('t')").fetchall() for _ in times]
        self.assertEqual(taken, [[(digit, 1)] for digit in "cba"])
        self.assertEqual("2 jobs was moved" in printed, self.target == "local" != self.destination)

    @costly
    def test_a_group_from_one_statement_keeps_its_order(self):
        rows = ", ".join(f"('t', '{digit}', '{digit * 24}', 'g')" for digit in "cba")
        self.db.execute(f'INSERT INTO msg_jobs(topic, value, id, "group") VALUES {rows}')
        copy, _ = self.copy(self.export()[0])
        taken = [copy.execute("SELECT value, msg_ack(id, token) FROM msg_claim('t')").fetchall() for _ in "cba"]
        self.assertEqual(taken, [[(digit, 1)] for digit in "cba"])

    @costly
    def test_an_export_that_is_terminated_or_killed_cannot_be_imported(self):
        sql = "INSERT INTO msg_jobs(topic, value) SELECT 't', hex(zeroblob(5000)) FROM json_each(?)"
        self.db.execute(sql, [str([*range(200)])])
        for end, signal_number in ("terminate", 15), ("kill", 9):
            process = self.start("export")
            first = process.stdout.readline()  # The rest does not fit into the pipe, so the export is still running.
            getattr(process, end)()
            lines = first + process.stdout.read()
            process.communicate(timeout=PATIENCE_S)
            self.assertEqual(process.returncode, 1 if sys.platform == "win32" else -signal_number)
            self.assertEqual(self.everything(self.copy(lines, status=1)[0]), [])

    @costly
    def test_only_the_last_write_of_an_export_ends_a_line(self):
        sqlite_msg.enqueue_many(self.db, "t", ["a", "b", "c"])
        arguments = ["export", str(self.folder / "shop.db"), "--target", self.target, "--queue", self.queue]
        with mock.patch("sys.stdout") as stdout, mock.patch("sys.stderr"):
            self.assertEqual(main(arguments), 0)
        writes = [call.args[0].encode() for call in stdout.write.call_args_list if call.args[0]]
        for count in range(1, len(writes)):
            self.copy(b"".join(writes[:count]), status=1)
        self.assertEqual(self.copy(b"".join(writes))[1], "Imported 3 jobs.\n")

    @costly
    @stores_differ
    def test_what_is_left_out_is_said(self):
        claims = {}
        for topic in ("claimed", "signal", "retried"):
            sqlite_msg.enqueue(self.db, topic, 1)
            [claims[topic]] = self.db.execute("SELECT id, token FROM msg_claim(?, 1, '1h')", [topic])
        self.db.execute("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 's', 1)", claims["claimed"])
        column(self.db, "SELECT msg_snooze(?, '3d', ?, NULL, 'approval')", *claims["signal"])
        retry = "INSERT INTO msg_acks(id, token, action, error, delay_ms) VALUES (?, ?, 'retry', 'boom', '1h')"
        self.db.execute(retry, claims["retried"])
        column(self.db, "SELECT msg_signal(?, 'early', 1)", claims["retried"][0])
        column(self.db, "SELECT msg_enqueue('waiter', json(CAST(x'22ff22' AS TEXT)), '{\"wait_for\": \"set\"}')")
        lines, notes = self.export()
        expected = "4 jobs, without history|signals of 2 jobs|claim of 1 job|1 job for a signal|1 job with wait_for"
        self.assertEqual([note for note in f"{expected}|last error of 1 job".split("|") if note not in notes], [])
        steps = {job["topic"]: job.get("steps") for job in map(json.loads, lines.splitlines())}
        self.assertEqual(steps["claimed"], [{"name": "s", "result": 1, "result_type": "integer", "recorded_at": ANY}])
        self.assertEqual(steps["retried"], [{"signal": "early", "value": 1, "value_type": "integer", "sent_at": ANY}])
        self.assertEqual((steps["signal"], steps["waiter"]), (None, None))
        copy, printed = self.copy(lines, status=1)
        self.assertRegex(printed, "line 1, column 'steps': .*--ignore steps.*Nothing was enqueued")
        self.assertEqual(self.everything(copy), [])
        copy, printed = self.copy(lines, "--ignore", "steps")
        states = dict(copy.execute("SELECT topic, state FROM msg_jobs"))
        self.assertEqual(states, {"claimed": "ready", "signal": "delayed", "retried": "delayed", "waiter": "ready"})
        self.assertEqual("JSON of 1 job is not UTF-8" in printed, self.target == "local" != self.destination)


@costly
class LocalToMongoDB(LocalToLocal):
    destination = MONGODB
    declared_needs = ("mongodb",)


class MongoDBToLocal(LocalToLocal):
    target = MONGODB

    def test_a_java_subclass_needs_ignore_extra(self):
        sqlite_msg.enqueue(self.db, "t", 1, extra={"class_name": "com.example.Order"})
        lines, _ = self.export()
        self.assertIn("add --ignore extra", self.copy(lines, status=1)[1])
        db, _ = self.copy(lines, "--ignore", "extra")
        self.assertEqual(column(db, "SELECT extra FROM msg_jobs"), [None])


@stores_differ
class MongoDBToMongoDB(LocalToLocal):
    target = destination = MONGODB


class Command(ExportCase):
    @costly
    def test_the_filters_of_jobs(self):
        for topic, value in (("a.x", "one"), ("a.y", "two"), ("tasks.b", "three")):
            sqlite_msg.enqueue(self.db, topic, value)
        column(self.db, "SELECT msg_reject(id, 'boom', token) FROM msg_claim('a.y')")
        [group] = json.loads(self.call("dead", "--json"))
        for filters, values in {
            "--topic a.*": ["one", "two"],
            "--state dead": ["two"],
            f"--error-group {group['key']}": ["two"],
            "--task b --search hre": ["three"],
            "--until 1h": [],
        }.items():
            lines, _ = self.export(*filters.split())
            self.assertEqual([json.loads(line)["value"] for line in lines.splitlines()], values)

    def test_a_closed_pipe_or_a_failure_is_no_success(self):
        sqlite_msg.enqueue_many(self.db, "t", ["x" * 1000] * 500)
        process = self.start("export")
        process.stdout.close()
        self.assertEqual((process.wait(PATIENCE_S), process.stderr.read()), (141, b""))
        failing = mock.patch("sqlite_msg._admin.copies._losses", side_effect=[[], admin.AdminError("It failed.")])
        with failing, redirect_stdout(io.StringIO()) as lines, mock.patch("sys.stderr"):
            self.assertEqual(main(["export", str(self.folder / "shop.db"), "--queue", self.queue]), 1)
        self.assertIn("line 1", self.refused(lines.getvalue()))

    def test_a_value_may_be_longer_than_a_cell_and_a_line(self):
        sqlite_msg.enqueue_many(self.db, "t", ["é" * 500, "x"])
        lines, _ = self.export()
        self.addCleanup(job_file.csv.field_size_limit, job_file.csv.field_size_limit())
        with mock.patch.multiple(job_file, MAX_CELL=100, _MAX_LINE=400):
            self.assertEqual(self.imported(lines, columns="value"), [("é" * 500,), ("x",)])

    def test_malformed_json_and_a_dead_letter_without_a_reason(self):
        sqlite_msg.enqueue(self.db, "t", [1])
        column(self.db, "SELECT msg_reject(id, 'boom', token) FROM msg_claim('t')")
        self.db.execute("UPDATE msg_store_message SET value = '[Inf]', reason = NULL")
        lines, notes = self.export()
        self.assertRegex(notes, "(?s)1 job is malformed.*'unknown error' to 1 job")
        self.assertEqual(self.imported(lines, columns="value, state, reason"), [("[Inf]", "dead", "unknown error")])

    def test_the_results_of_steps_keep_their_bytes(self):
        sqlite_msg.enqueue(self.db, "t", 1)
        [claim] = self.db.execute("SELECT id, token FROM msg_claim('t', 1, '1h')")
        for name, result in enumerate(("x'00ff'", "CAST(x'61ff' AS TEXT)", "9e999", "json('[1.10]')")):
            self.db.execute(f"INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 's{name}', {result})", claim)
        results = [(step["result_type"], step["result"]) for step in json.loads(self.export()[0])["steps"]]
        binary = [("blob", {"$binary": "AP8="}), ("text", {"$binary": "Yf8="})]
        self.assertEqual(results, [*binary, ("real", "inf"), ("json", "[1.10]")])

    def test_a_listing_points_to_export(self):
        sqlite_msg.enqueue(self.db, "t", 1)
        listing = self.call("jobs", "--json")
        for content in (listing, json.dumps(json.loads(listing)[0]), "topic,value,timestamp,reason\nt,v,5,late"):
            self.assertIn("use sqlite-msg export", self.refused(content))

    def test_value_type_in_other_files(self):
        content = 'value,value_type\n007,integer\n1,real\n,null\n7,\n[ 1 ],json\n"{""$binary"": ""AA==""}",blob'
        found = self.imported(content, "--topic", "t", columns="quote(value)")
        self.assertEqual(found, [*zip(["7", "1.0", "NULL", "'7'", "'[1]'", "X'00'"])])
        for value, value_type in (
            *((1.5, "integer"), (2**63, "integer"), (True, "integer"), ("nan", "real"), (1, "null"), (None, "text")),
            *(("{", "json"), ("1\0x", "json"), ({"$binary": "!"}, "blob"), ({"$binary": "!"}, "text"), (1, "float")),
        ):
            with self.subTest((value, value_type)):
                row = {"topic": "t", "value": value, "value_type": value_type}
                self.assertIn("line 1, column value: ", self.refused(json.dumps(row)))
        row = {"value_type": "null", "topic": "t", "value": None, "timestamp": 1000}
        self.assertIn("column state", self.refused(json.dumps(row | {"state": "Dead"})))
        self.assertIn("lifetime of 1 job has ended", self.run_import(json.dumps(row | {"delete_at": 2000}))[1])
