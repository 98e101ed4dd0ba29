"""Seeded property tests: what a send accepts arrives unchanged, in any locale."""

# test-labels: one-layout
import base64
import json
import locale
import math
import os
import random
import shutil
import struct
import subprocess
import sys
from pathlib import Path
from unittest import mock, skipUnless

import support

REALS = [19.99, 0.1 + 0.2, 1700000000.123456, -0.0, 3.0, 1e15, 5e-324, sys.float_info.max]
REALS += [math.inf, -math.inf]
PIECES = [*"a $.\"'\\/\n\x01\x7fä€\u2028\uffff🎉", "$ref", "$id", "$oid", "_id", "\\u0041", "1,5"]


class Generator(random.Random):
    def real(self):
        (value,) = struct.unpack("<d", self.randbytes(8))
        return self.choice(REALS) if math.isnan(value) or self.random() < 0.2 else value

    def integer(self):
        limit = 1 << self.choice([7, 31, 53, 63])
        return self.choice([-limit, limit - 1, self.randrange(-limit, limit)])

    def text(self):
        return "".join(self.choices(PIECES, k=self.randint(1, 4)))

    def scalar(self):
        return self.choice([None, "", self.real(), self.integer(), self.text(), "\0" + self.text()])

    def value(self):
        return self.randbytes(self.randrange(9)) if self.random() < 0.2 else self.scalar()

    def element(self, depth):
        if depth and self.random() < 0.4:
            return self.choice([self.object, self.array])(depth - 1)
        return self.choice([True, False]) if self.random() < 0.1 else self.scalar()

    def object(self, depth=3):
        return {self.text(): self.element(depth) for _ in range(self.randrange(5))}

    def array(self, depth=3):
        return [self.element(depth) for _ in range(self.randrange(5))]

    def dumps(self, value):
        return json.dumps(value, ensure_ascii=self.random() < 0.5).replace("Infinity", "9e999")


class RoundTrip(support.Case):
    def loads(self, text):
        return json.loads(text, parse_constant=self.fail)

    def assert_same(self, got, sent):
        """Unlike ==, this tells 1 from 1.0 and True, 0.0 from -0.0, and the order of keys."""
        self.assertEqual(repr(got), repr(sent))

    def check_messages(self, db, generate, count):
        values = REALS + [generate.value() for _ in range(count)]
        sent = {}
        db.rows("BEGIN")
        for value in values:
            options = {"map": generate.object(), "additional": generate.array()}
            key = db.one("SELECT msg_enqueue('t', ?, ?)", value, generate.dumps(options))
            sent[key] = (value, *options.values())
        db.rows("COMMIT")

        for _ in range(len(REALS) + count // 10):
            got = self.loads(db.one("SELECT msg_claim('t', 1, 600000)"))
            value, *rest = sent.pop(got["id"])
            if isinstance(value, bytes):
                value = {"$binary": base64.b64encode(value).decode()}
            self.assert_same([got["value"], got["map"], got["additional"]], [value, *rest])
            reason = generate.text()
            db.one("SELECT msg_reject(?, ?)", got["id"], reason)
            stored = db.one("SELECT reason FROM msg_messages WHERE id = ?", got["id"])
            self.assertEqual(stored, reason)
        for row in db.claims("t"):
            got = (row["value"], self.loads(row["map"]), self.loads(row["additional"]))
            self.assert_same(got, sent.pop(row["id"]))
        self.assertEqual(sent, {})

    def test_generated_messages(self):
        db = self.db("a")
        self.check_messages(db, Generator(1), 200)

    @skipUnless(shutil.which("localedef"), "needs glibc's localedef")
    def test_a_locale_with_a_decimal_comma(self):
        folder = Path(self.path).parent
        characters = "".join(f"<U{c:04X}> \\x{c:02x}\n" for c in range(128))
        (folder / "ascii").write_text(f"CHARMAP\n{characters}END CHARMAP\n")
        (folder / "source").write_text(
            'LC_NUMERIC\ndecimal_point ","\nthousands_sep "."\ngrouping 3\nEND LC_NUMERIC\n'
        )
        # localedef exits with 1 because the other categories are missing.
        command = ["localedef", "-c", "-f", "./ascii", "-i", "./source", "./comma"]
        subprocess.run(command, cwd=folder, capture_output=True, check=False)
        self.addCleanup(locale.setlocale, locale.LC_NUMERIC, "C")
        with mock.patch.dict(os.environ, LOCPATH=str(folder)):
            locale.setlocale(locale.LC_NUMERIC, "comma")

        db = self.db("a")
        self.check_messages(db, Generator(3), 20)
        db.enqueue("price", 19.99, additional=[2.5])
        self.assertEqual(locale.localeconv()["decimal_point"], ",")
        locale.setlocale(locale.LC_NUMERIC, "C")
        got = db.claim("price")
        self.assertEqual((got["value"], got["additional"]), (19.99, [2.5]))

    def test_json_that_sqlite_wrote_wrongly_is_delivered(self):
        db = self.db("a")
        text = db.one("SELECT json_array(9e999)")
        db.one("SELECT msg_enqueue('t', json_array(9e999))")
        self.assertEqual(db.claim("t")["value"], text if text == "[Inf]" else [math.inf])


if __name__ == "__main__":
    support.main()
