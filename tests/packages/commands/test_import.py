"""The subcommand `sqlite-msg import`."""

import contextlib
import csv
import io
import json
import os
import signal
import time
import unittest
from datetime import datetime
from unittest import mock

import test_cli
from installed import MONGODB, column, costly
from sqlite_msg._cli import job_file, output
from sqlite_msg._cli.command import main

CSV = 'topic,value,priority\nmail,"Grüße, ""Zoë""; a\tb",5\nbill,007,\nbill,1e5,7\n'
JOBS = [("mail", 'Grüße, "Zoë"; a\tb', 5), ("bill", "007", 1000), ("bill", "1e5", 7)]


def separated(separator):
    return CSV.replace(", ", "\0").replace(",", separator).replace("\0", ", ")


class ImportCase(test_cli.CommandCase):
    def run_import(self, content, *options, file="shop.db"):
        """Run the command in this process, which is quicker. Return its exit status and what it printed."""
        self.db.execute("DELETE FROM msg_jobs")
        (self.folder / "jobs").write_bytes(content if isinstance(content, bytes) else content.encode())
        printed = io.StringIO()
        with contextlib.ExitStack() as stack:
            stack.callback(signal.signal, signal.SIGINT, signal.getsignal(signal.SIGINT))
            stack.enter_context(mock.patch.dict(os.environ, self.environment))
            stack.enter_context(contextlib.chdir(self.folder))
            stack.enter_context(contextlib.redirect_stdout(printed))
            stack.enter_context(contextlib.redirect_stderr(printed))
            return main(["import", file, "jobs", "--queue", self.queue, *options]), printed.getvalue()

    def imported(self, content, *options, columns="topic, value, priority"):
        status, printed = self.run_import(content, *options)
        self.assertEqual(status, 0, printed)
        return self.db.execute(f"SELECT {columns} FROM msg_jobs ORDER BY seq").fetchall()

    def refused(self, content, *options, **how):
        status, printed = self.run_import(content, *options, **how)
        self.assertEqual((status, self.values(), printed.count("\n")), (1, [], 1), printed)
        return printed


class Reading(ImportCase):
    def test_ordinary_forms_of_one_file(self):
        for name, content in {
            "plain": CSV,
            "semicolons": separated(";"),
            "tabs": separated("\t"),
            "CR": CSV.replace("\n", "\r"),
            "CRLF without a final one": CSV.replace("\n", "\r\n").rstrip(),
            **{name: CSV.encode(name) for name in ("utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")},
            "names": CSV.replace("topic,value,priority", ' TOPIC ,"Value", Priority'),
            "spaces around options": CSV.replace("bill,", " bill ,").replace(",5", ", 5 "),
            "spaces around quoted options": CSV.replace("bill,", ' "bill" ,').replace(",5", ', "5"'),
            "spaces after separators": separated(", "),
            "empty rows": CSV.replace("\nbill", "\n\n,,\n  \nbill"),
            "title": f'Jobs, by "topic\nTopic\n\n{separated(";")}',
            "sep line": f"sep=;\n{separated(';')}",
            "empty column": CSV.replace("\n", ",\n"),
            "short row": CSV.replace("007,", "007"),
            "joined files": CSV.replace("bill,007", "\ufefftopic,value,priority\nbill,007"),
            "order": 'priority,value,topic\n5,"Grüße, ""Zoë""; a\tb",mail\n,007,bill\n7,1e5,bill',
            "JSON Lines": "\ufeff"
            + "\r\n\r\n".join(json.dumps({"Value": v, "topic": t, "priority": p}) for t, v, p in JOBS),
        }.items():
            with self.subTest(name):
                self.assertEqual(self.imported(content), JOBS)
        self.assertEqual(self.imported(CSV.encode("cp1252"), "--encoding", "windows-1252"), JOBS)
        self.assertEqual(self.imported("topic,value\nTotal,report"), [("Total", "report", 1000)])

    def test_values_stay_as_they_are(self):
        values = [" padded ", "two\r\n\r\nlines", "", "a\u2028b", "x" * 200_000]
        content = "value,note\n" + "".join(f'"{value}",x\n' for value in values)
        self.assertEqual(self.imported(content, "--topic", "t", "--ignore", "Note", columns="value"), [*zip(values)])
        lines = ['{"a": [0.10000000000000000001], "a}": "\\""}', "7", "1.5", "null", "true", '"{}"']
        content = "".join(f'{{"value" : {line}, "map": {{"value": 1}}, "topic": "t"}}\n' for line in lines)
        expected = ['{"a":[0.10000000000000000001],"a}":"\\""}', 7, 1.5, None, "true", "{}"]
        self.assertEqual(self.imported(content, columns="value"), [*zip(expected)])

    def test_numbers_and_durations(self):
        for text, ms in {"1,5h": 5_400_000, "1\u00a0500": 1500, "1.500.000": 1_500_000, "20,00": 20}.items():
            with self.subTest(text):
                found = self.imported(f"topic;value;Delay (ms)\nt;v;{text}", columns="deliver_at - timestamp")
                self.assertEqual(found, [(ms,)])

    def test_dates(self):
        for text, expected, *options in (
            ("2099-01-31", "01-31 00:00"),
            ("2099-01-31T09:00:00.25+01:00", "01-31 08:00:00.250"),
            ("2099-01-31 09:00:00-05", "01-31 14:00", "--timezone", "Asia/Tokyo"),
            ("2099/02/01 09:00 UTC", "02-01 09:00"),
            ("01.02.2099 9:00", "02-01 09:00"),
            ("31/01/2099", "01-31 00:00"),
            ("1/31/2099 12:30 AM", "01-31 00:30"),
            ("Feb 1, 2099, 1:30 pm", "02-01 13:30"),
            ("1-Feb-2099", "02-01 00:00"),
            ("01-02-2099", "02-01 00:00", "--day-first"),
            ("01/02/2099", "01-02 00:00", "--month-first"),
            ("2099-07-01 09:00", "07-01 07:00", "--timezone", "Europe/Berlin"),
            ("4070908800000", "01-01 00:00"),
            ("20990131", "01-31 00:00"),
            ("209901310900", "01-31 08:00", "--timezone", "Europe/Berlin"),
            ("20990131090005", "01-31 09:00:05"),
            ("20990131T090005+0100", "01-31 08:00:05"),
        ):
            with self.subTest(text):
                content = f"topic;value;deliverAt\nt;v;{text}"
                found = self.imported(content, "--timezone=UTC", *options, columns="deliver_at")
                self.assertEqual(found, [(datetime.fromisoformat(f"2099-{expected}Z").timestamp() * 1000,)])

    @unittest.skipUnless(hasattr(time, "tzset"), "Windows has no TZ.")
    def test_a_time_without_an_offset_needs_a_zone_where_local_time_is_not_utc(self):
        def due(fields, *options):
            content = json.dumps({"topic": "t", "value": 1, **fields})
            return self.imported(content, *options, columns="strftime('%H', deliver_at / 1000, 'unixepoch')")[0][0]

        self.addCleanup(time.tzset)
        self.environment["TZ"] = "GMT0BST,M3.5.0/1,M10.5.0"
        self.enterContext(mock.patch.dict(os.environ, self.environment))
        time.tzset()
        summer, copy = {"deliver_at": "2099-07-01 09:00"}, {"value_type": "integer", "timestamp": 1000}
        for fields in summer, {"deliver_at": "01.07.2099"}, copy | summer:
            content = json.dumps({"topic": "t", "value": 1, **fields})
            self.assertRegex(self.refused(content), "column deliver_at: .* has no offset.*--timezone")
        self.assertEqual([due(summer, "--timezone", zone) for zone in ("UTC", "Asia/Tokyo")], ["09", "00"])
        for text in "2099-01-31 09:00", "2099-07-01T09:00Z", "2099-07-01 10:00+01:00", 4086579600000:
            self.assertEqual([due({"deliver_at": text}), due({"options": {"deliver_at": text}})], ["09", "09"])
        content = json.dumps({"topic": "t", "value": 1, "options": summer})
        for options in [], ["--timezone", "Asia/Tokyo"]:
            self.assertIn("ambiguous in options", self.refused(content, *options))
        self.assertEqual(due({"options": summer}, "--timezone", "UTC"), "09")

    def test_a_compact_time_in_json_and_in_flags(self):
        job = {"topic": "t", "value": 1}
        compact = {"deliver_at": 209901310900}
        self.assertIn("line 1, column options: deliver_at", self.refused(json.dumps(job | {"options": compact})))
        self.assertIn("ambiguous", self.call("enqueue", "t", "v", "--options", json.dumps(compact), status=2))
        self.imported(json.dumps(job | compact))
        self.call("enqueue", "t", "v", "--at", "209901310900")
        found = column(self.db, "SELECT datetime(deliver_at / 1000, 'unixepoch') FROM msg_jobs")
        self.assertEqual(found, ["2099-01-31 09:00:00"] * 2)

    @mock.patch.multiple(job_file, MAX_CELL=20_000, _MAX_LINE=80_000)
    def test_the_limit_of_a_cell(self):
        self.addCleanup(csv.field_size_limit, csv.field_size_limit())
        for content in ("topic,value\nt,%s", 'topic,value\nt,"%s"', '\n{"topic": "t", "value": "%s"}'):
            self.assertEqual(self.imported(content % ("é" * 20_000), columns="length(value)"), [(20_000,)])
            self.assertRegex(self.refused(content % ("é" * 20_001)), "line 2.* at most 16,777,216 characters")
            file = io.StringIO(content % ("x" * 200_000))
            self.assertRaisesRegex(job_file.BadRow, "line 2: The line", list, job_file.read_rows(file, str))
            self.assertLess(file.tell(), 81_000)
        self.assertRegex(self.refused('topic,value\nt,"v\n' + "t,v\n" * 6000), "line 2: .*closing quote")

    def test_a_bad_cell_is_named(self):
        digits = ("990131", "2099013109", "990131090000", "310120990900", "200120990900", "209902300900", "9" * 200)
        dates = ("01/02/2030", "31/01/30", "47514", "1.89E+12", "1896080400", "2030-02-30", "2030-10-27 02:30", "soon")
        for name, text in (
            *(("deliver_at", date) for date in dates + digits),
            *(("priority", number) for number in ("1.500", "1,500", "high", "1,5")),
            ("delay_ms", "2 weeks"),
            ("key", "k" * 600),
            ("options", '{"prio": 1}'),
            ("options", '{"deliver_at": "20990131090000"}'),
        ):
            with self.subTest(text):
                content = f'Title\ntopic;value;{name}\nt;"two\nlines";\n\nt;v;{text}\n'
                self.assertIn(f"line 6, column {name}: ", self.refused(content, "--timezone", "Europe/Berlin"))

    def test_a_bad_row_or_file_is_named(self):
        job = '{"topic": "t", "value": 1}\n'
        for content, message in (
            (CSV + "mail,a,5,b", "line 5, column 4: The header has no name"),
            (CSV + "mail", "line 5, column value: The row ends"),
            (CSV + ",a", "line 5, column topic"),
            (CSV + "mail.*,a", "line 5, column topic"),
            (CSV + 'mail,"a\nmail,b\n', "line 5, column 2: The quotes"),
            (CSV + "Total,,12", "line 5, column topic: This looks like a row of totals"),
            ("bill,first,1\n" + CSV, "line 1, column topic: This looks like a job"),
            (CSV.encode("cp1252"), "line 2, column value: The text is not valid UTF-8"),
            (CSV.encode("utf-16") + b"a", "line 5"),
            ("topic,value,delay\n", "Rename it to delay_ms"),
            ("topic,value,Value\n", "appears twice"),
            ("topic,priority\nmail,1", "column value: The column is missing"),
            ("mail;hello\n", "no header"),
            ("\n", "empty"),
            (b"PK\3\4", "workbook"),
            (f"[{job}]", "JSON array"),
            (job + '{"topic": "t" 1}', "line 2, column 15"),
            (job + "[]", "line 2, column 1"),
            (job + job.replace("1", "NaN"), "line 2: "),
            (job + job.replace("1", "1" * 20), "line 2, column value"),
            (job + job.replace("1", '1, "value": 2'), "line 2, column value: The column appears twice"),
        ):
            with self.subTest(content):
                self.assertIn(message, self.refused(content))


class Local(ImportCase):
    MANY = "topic,value,id\n" + "".join(f"t,{number},\n" for number in range(1500))

    @costly
    def test_standard_input_and_the_progress_bar(self):
        self.assertEqual(self.call("import", "-", input=CSV.encode("utf-16")), "Imported 3 jobs.\n")
        (self.folder / "jobs.csv").write_text(CSV, "utf-8")
        self.assertRegex(self.on_terminal("import", "jobs.csv"), "(?s)Importing.*%.*Imported 3 jobs")
        self.assertIn("Imported 3 jobs", self.on_terminal("import", "jobs.csv", command=test_cli.WITHOUT_EXTRA))
        self.assertEqual(self.values(), [value for _, value, _ in JOBS] * 3)

    def test_a_late_mistake_enqueues_nothing(self):
        self.assertIn("line 1502, column id", self.refused(self.MANY + "t,v,x"))
        self.refused(self.MANY + f"t,v,{'a' * 24}\n" * 2)
        self.assertEqual(column(self.db, "SELECT count(*) FROM msg_pending"), [0])
        self.assertEqual(len(self.imported(self.MANY)), 1500)

    def test_a_full_topic_enqueues_nothing(self):
        self.db.execute("INSERT INTO msg_policies(topic, high_water) VALUES ('bill', 1)")
        self.assertIn("line 4, column topic: FULL", self.refused(CSV))

    def test_ctrl_c_enqueues_nothing(self):
        interrupting = contextlib.nullcontext(lambda done: signal.raise_signal(signal.SIGINT))
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        with mock.patch.object(output, "progress_bar", return_value=interrupting):
            status, printed = self.run_import(self.MANY)
        self.assertEqual((status, self.values()), (130, []))
        self.assertIn("Nothing was enqueued", printed)


class MongoDB(Local):
    target = MONGODB

    def test_a_url_in_place_of_the_file(self):
        self.refused(self.MANY + "t,v,x", file=MONGODB)
        self.refused(self.MANY + f"t,v,{'a' * 24}\n" * 2, file=MONGODB)
        self.assertEqual(self.run_import(self.MANY, file=MONGODB), (0, "Imported 1500 jobs.\n"))
        self.assertEqual(len(self.values()), 1500)

    def test_more_than_the_outbox_holds_is_refused(self):
        options = json.loads(self.environment["MSG_OPTIONS"]) | {"outbox_max_bytes": 100_000}
        self.environment["MSG_OPTIONS"] = json.dumps(options)
        self.assertIn("outbox_max_bytes", self.refused(self.MANY))
